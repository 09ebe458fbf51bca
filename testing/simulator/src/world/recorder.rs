//! Shows the world to a [`Recorder`]. An ordinary run has no recorder, and then each call here costs one comparison.

use std::collections::VecDeque;
use std::ops::Range;

use consensus_api::codec::CodecError;

use crate::recording::{NodeState, Recorder};
use crate::trace::Event;
use crate::world::World;
use crate::world::node::SimulatedNode;

impl World {
    /// Records the events with these numbers. The next event has the number 0.
    pub(crate) fn start_recording(&mut self, window: Range<u64>) {
        self.recorder = Some(Box::new(Recorder::new(window)));
        self.record_states();
    }

    pub(super) fn record_event(&mut self, event: &Event) {
        if let Some(recorder) = &mut self.recorder {
            recorder.add_event(self.now, event);
            self.record_states();
        }
    }

    /// Announces that the next event sends a message of this size.
    pub(super) fn record_send(&mut self, size: impl FnOnce() -> Result<usize, CodecError>) {
        if let Some(recorder) = &mut self.recorder {
            recorder.announce_send(size().unwrap_or(0));
        }
    }

    pub(crate) fn record_states(&mut self) {
        if self.recorder.as_ref().is_some_and(|recorder| recorder.wants_states()) {
            self.add_states();
        }
    }

    #[cold]
    fn add_states(&mut self) {
        let states = self.nodes.values().map(|node| self.state_of(node)).collect();
        let last_committed = self.last_committed();
        let Some(recorder) = &mut self.recorder else { return };
        recorder.add_states(self.now, last_committed, states);
        // A node's timers are unknown until it has dispatched its effects.
        let is_settled = |node: &&SimulatedNode| node.process.as_ref().is_none_or(|it| !it.has_pending_effects);
        for node in self.nodes.values().filter(is_settled) {
            recorder.add_timer(self.now, node.id, node.timer_expires_at());
        }
    }

    fn state_of(&self, node: &SimulatedNode) -> NodeState {
        let no_writes = VecDeque::new();
        let pending = node.process.as_ref().map_or(&no_writes, |process| &process.writes);
        let status = node.status();
        let violated_slot = self.recorder.as_ref().and_then(|recorder| recorder.violated_slot());
        let mut state = NodeState::new(node.id, status.as_ref(), &node.disk, pending, violated_slot);
        state.engine = status.map(|status| self.engine.engines.in_era(status.ballot.era()).name.to_string());
        state.is_paused = node.process.as_ref().is_some_and(|process| process.paused);
        state.cut_to = self.nodes.keys().filter(|to| self.network.is_cut(node.id, **to)).map(|to| to.0).collect();
        state.slow_to = self.nodes.keys().filter(|to| self.network.is_slow(node.id, **to)).map(|to| to.0).collect();
        state
    }
}
