//! `kv-service` with the variation: `node cluster --engine linger`. Plans run it for real or simulated.

use std::process::ExitCode;

fn main() -> ExitCode {
    kv_service::engines::add::<linger::LingerEngine>();
    kv_simulation::run(std::env::args_os())
}
