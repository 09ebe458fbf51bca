//! The phase of a run in which an [`ExpiryProbe`] measures a lease and a session in the repaired cluster.

use consensus_api::{NodeId, SeededRandom};

use super::run::{Run, RunError};
use crate::clients::expiry_probe::{ExpiryProbe, STEP};
use crate::world::request_log::RequestKind;
use crate::world::{LinkFaults, SpanUs};

/// One in this many runs has the phase, which takes about as long as the faults.
const RUNS_PER_PROBE: u64 = 4;
/// The maximum delay of a link in the phase, as a part of the election timeout.
const DELAYS_PER_TIMEOUT: u64 = 10;
const WRITERS_MAX: u64 = 2;

impl Run {
    /// Measures the expiry with the holder and the writers at random members, and with slow links.
    pub(super) fn check_expiry_under_load(&mut self) -> Result<(), RunError> {
        let mut random = SeededRandom::new(self.world.config.seed ^ 0x6578_7069_7279);
        let members = self.world.intact_members();
        if random.below(RUNS_PER_PROBE) != 0 || members.is_empty() {
            return Ok(());
        }
        // The faults may have left a queue of commands that is longer than any time to live.
        for member in &members {
            self.commit_probe(*member)?;
        }
        // Each wait above has proposed further commands behind that queue.
        self.wait("the writes at a repaired cluster get no response", |run| {
            Ok(members.iter().all(|member| run.world.request_log.of(*member, RequestKind::Write).oldest().is_none()))
        })?;
        let delay = SpanUs::new(1000, 1000 * self.knobs.election_timeout_ms / DELAYS_PER_TIMEOUT);
        self.world.set_links(LinkFaults { delay, ..LinkFaults::default() });
        let writer_count = random.below(WRITERS_MAX + 1);
        let mut any_member = || members[random.below(members.len() as u64) as usize];
        let writers: Vec<NodeId> = (0..writer_count).map(|_| any_member()).collect();
        let mut probe = ExpiryProbe::new(any_member(), writers, self.world.now());
        while !probe.step(&mut self.world)? {
            self.run_until(self.world.now() + STEP)?;
        }
        Ok(())
    }
}
