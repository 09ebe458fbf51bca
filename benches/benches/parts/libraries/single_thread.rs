//! Replicas of a library that is driven by hand: all in this thread, with messages delivered at once.

use engine_benches::replicas::{Failover, Replicas};

/// One replica.
pub(crate) trait LibraryNode: Sized {
    type Message;

    /// Creates replica `id` of a cluster with the voters 1 to `voters`.
    fn new(id: u64, voters: u64) -> Self;

    fn campaign(&mut self);

    fn leads(&self) -> bool;

    fn propose(&mut self, data: &[u8]);

    /// Proposes entries whose acceptance this leader never learns. Returns how many: at most `count`, and at least one.
    fn propose_open(&mut self, count: u64, data: &[u8]) -> u64;

    /// Writes, applies and sends what is due. Returns whether there was any work.
    fn run(&mut self, in_flight: &mut Vec<Self::Message>) -> bool;

    fn receiver(message: &Self::Message) -> u64;

    fn receive(&mut self, message: Self::Message);

    /// Returns the number of commands in the log.
    fn accepted(&self) -> u64;

    fn applied_bytes(&self) -> u64;
}

/// Replicas in one thread.
pub(crate) struct SingleThread<N: LibraryNode> {
    nodes: Vec<N>,
    in_flight: Vec<N::Message>,
    /// Messages to this node are lost.
    isolated: Option<u64>,
}

impl<N: LibraryNode> SingleThread<N> {
    fn settle_until(&mut self, is_enough: impl Fn(&Self) -> bool) {
        loop {
            let mut busy = false;
            for node in &mut self.nodes {
                busy |= node.run(&mut self.in_flight);
            }
            for message in std::mem::take(&mut self.in_flight) {
                busy = true;
                let to = N::receiver(&message);
                if Some(to) != self.isolated {
                    self.nodes[to as usize - 1].receive(message);
                }
            }
            if !busy || is_enough(self) {
                return;
            }
        }
    }

    fn campaign(&mut self, place: usize) {
        self.nodes[place].campaign();
        self.settle_until(|replicas| replicas.nodes[place].leads());
        assert!(self.nodes[place].leads(), "replica {} leads", place + 1);
    }
}

impl<N: LibraryNode> Replicas for SingleThread<N> {
    fn elected(voters: u64) -> SingleThread<N> {
        let nodes = (1..=voters).map(|id| N::new(id, voters)).collect();
        let mut replicas = SingleThread { nodes, in_flight: Vec::new(), isolated: None };
        replicas.campaign(0);
        replicas.settle();
        replicas
    }

    fn commit(&mut self, count: u64, data: &[u8]) {
        for _ in 0..count {
            self.nodes[0].propose(data);
        }
        self.settle();
    }

    fn applied_bytes(&self) -> Vec<u64> {
        self.nodes.iter().map(N::applied_bytes).collect()
    }
}

impl<N: LibraryNode> Failover for SingleThread<N> {
    fn with_open_tail(entries: u64, data: &[u8]) -> SingleThread<N> {
        let mut replicas = SingleThread::<N>::elected(3);
        replicas.isolated = Some(1);
        let mut left = entries;
        while left > 0 {
            left -= replicas.nodes[0].propose_open(left, data);
            replicas.settle();
        }
        assert_eq!(replicas.nodes[1].accepted(), entries, "accepted by the others");
        replicas
    }

    fn elect(&mut self) {
        self.campaign(1);
    }

    fn settle(&mut self) {
        self.settle_until(|_| false);
    }
}
