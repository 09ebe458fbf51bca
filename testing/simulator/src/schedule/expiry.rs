//! The phase of a run that measures time in the repaired cluster: an [`ExpiryProbe`] measures a lease and a session, and
//! then the log time must follow the world's time while the cluster is idle.

use std::time::Duration;

use consensus_api::{NodeId, SeededRandom};

use super::run::{Run, RunError};
use crate::checks::Violation;
use crate::clients::expiry_probe::{ExpiryProbe, STEP};
use crate::world::request_log::RequestKind;
use crate::world::{LinkFaults, SpanUs};

/// One in this many runs has the phase, which takes about as long as the faults.
const RUNS_PER_PROBE: u64 = 4;
/// The maximum delay of a link in the phase, as a part of the election timeout.
const DELAYS_PER_TIMEOUT: u64 = 10;
const WRITERS_MAX: u64 = 2;
/// The cluster is idle for this many election timeouts, which is several times as long as a clock runs without news.
const IDLE_TIMEOUTS: u32 = 6;
/// The share by which the log time may differ, on top of the drift of the clocks.
const LOG_TIME_ERROR_MAX: f64 = 0.02;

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
        self.check_idle_log_time(any_member())
    }

    /// Compares the log times of two commands with the idle time between them, unless the leader changes meanwhile.
    fn check_idle_log_time(&mut self, member: NodeId) -> Result<(), RunError> {
        let (elections, began_at) = (self.world.counts().elections, self.world.now());
        self.commit_probe(member)?;
        let (before, idle) = (self.world.log_time(member), self.election_timeout() * IDLE_TIMEOUTS);
        self.run_until(self.world.now() + idle)?;
        self.commit_probe(member)?;
        let Some((before, after)) = before.zip(self.world.log_time(member)) else { return Ok(()) };
        let advance = Duration::from_millis(after.millis - before.millis);
        let error = LOG_TIME_ERROR_MAX + self.world.config.drift_ppm_max as f64 / 1e6;
        // A follower that sets a timestamp knows the leader's clock only as of a message.
        let delay = self.election_timeout() / DELAYS_PER_TIMEOUT as u32;
        let allowed = idle.mul_f64(1.0 - error) - delay..=self.world.now().since(began_at).mul_f64(1.0 + error) + delay;
        if allowed.contains(&advance) || self.world.counts().elections != elections {
            return Ok(());
        }
        let details = format!("it advances by {advance:?} while the cluster is idle for {idle:?}");
        Err(Violation::Property { property: "log time", details }.into())
    }
}
