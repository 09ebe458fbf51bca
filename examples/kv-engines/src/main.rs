//! `kv-service` with the engines for experiments: `kv-engines --engine raft-rs`. See docs/engines.md.

use std::process::ExitCode;

fn main() -> ExitCode {
    kv_service::engines::add::<engine_fixed::FixedLeader>();
    kv_service::engines::add::<engine_raft_rs::RaftRs>();
    kv_service::engines::add::<engine_omnipaxos::OmniPaxos>();
    kit_engines::register(kv_simulation::ServiceEngines);
    kv_simulation::run(std::env::args_os())
}
