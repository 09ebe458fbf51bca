//! `kv-service` with the variation: `node cluster --engine linger`.

use std::process::ExitCode;

fn main() -> ExitCode {
    kv_service::engines::add::<linger::LingerEngine>();
    kv_service::cli::run(std::env::args_os())
}
