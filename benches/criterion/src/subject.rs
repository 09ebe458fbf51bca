//! The engines of this project, in a [`Cluster`].

use benches::Cluster;
use consensus_api::{Engine, EngineOptions, Limits, NodeId, OptionValue};
use engine_multipaxos::options::RECONFIGURATION_WINDOW;

use super::{Failover, Replicas};

const SECOND: NodeId = NodeId(2);
/// The maximum length of the open tail. In production a leader has at most 4,096 open entries.
const OPEN_MAX: u64 = 1 << 18;

impl<E: Engine> Replicas for Cluster<E> {
    fn name() -> String {
        E::NAME.to_string()
    }

    fn elected(voters: u64) -> Cluster<E> {
        Cluster::elected(voters).unwrap()
    }

    fn commit(&mut self, count: u64, data: &[u8]) {
        Cluster::commit(self, count, data);
    }

    fn applied_bytes(&self) -> Vec<u64> {
        Cluster::applied_bytes(self)
    }
}

impl<E: Engine> Failover for Cluster<E> {
    fn with_open_tail(entries: u64, data: &[u8]) -> Cluster<E> {
        let limits = Limits { uncommitted_entries_max: OPEN_MAX as usize, ..Limits::default() };
        let mut options = EngineOptions::default();
        options.set(&RECONFIGURATION_WINDOW, OptionValue::Number(OPEN_MAX));
        let mut cluster = Cluster::elected_within(3, &limits, &options).unwrap();
        cluster.leave_open(entries, data);
        cluster
    }

    fn elect(&mut self) {
        self.campaign(SECOND);
        self.settle_until(|cluster| cluster.leads(SECOND));
        assert!(self.leads(SECOND), "the second engine leads");
    }

    fn settle(&mut self) {
        Cluster::settle(self);
    }
}
