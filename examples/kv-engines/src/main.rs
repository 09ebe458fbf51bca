//! `kv-service` with the engines for experiments: `kv-engines --engine raft-rs`. See docs/engines.md.

use std::process::ExitCode;

use engine_core::{ProtocolEngine, Switchable};
use engine_kit::Kit;
use engine_raft::RaftProtocol;

/// An engine of the kit, whose clusters can switch to Raft and back.
type WithRaft<R> = ProtocolEngine<Switchable<Kit<R>, RaftProtocol>>;

fn main() -> ExitCode {
    kv_service::engines::add::<engine_fixed::FixedLeader>();
    kv_service::engines::add::<engine_raft_rs::RaftRs>();
    kv_service::engines::add::<engine_omnipaxos::OmniPaxos>();
    kv_service::engines::add::<WithRaft<kit_engines::MultiPaxos>>();
    kv_service::engines::add::<WithRaft<kit_engines::Mencius>>();
    kv_service::engines::add::<WithRaft<kit_engines::FastPaxos>>();
    kv_service::engines::add::<WithRaft<kit_engines::PigPaxos>>();
    kv_simulation::run(std::env::args_os())
}
