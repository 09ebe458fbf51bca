//! The playground with Raft and the variation. `make playground CRATE=FOLDER` builds its page.

use std::process::ExitCode;

use engine_raft::Raft;
use linger::LingerEngine;
use simulator::playground::Playground;

fn main() -> ExitCode {
    playground::serve(|| Playground::default().engine::<Raft>().engine::<LingerEngine>())
}
