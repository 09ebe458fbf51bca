//! `kv-service` with the command `simulate`. It has the built-in engines, and needs no RocksDB.

use std::process::ExitCode;

fn main() -> ExitCode {
    kv_simulation::run(std::env::args_os())
}
