//! Wraps the whole engine, and prints what [`ProtocolEngine`] does for direct acknowledgements and local reads. The
//! protocol sees none of these events. A node without the options prints nothing here.

use std::time::Duration;

use consensus_api::{
    Diagnostics, Effects, Engine, EngineConfig, EngineError, EngineSet, EngineStatus, Input, MonoTime, NodeId,
    Protocol, ReadMode, ReadReady, Recovered, RequestId, Rollback, WallTime,
};
use engine_core::forwarding::Forwarded;
use engine_core::local_reads::LocalReadsMessage;
use engine_core::{EngineMessage, ProtocolEngine, Varied, direct_acks};
use serde_json::{Value, json};
use simulator::protocol::{
    CarriedEntries, DescribedProtocol, DurableClaims, Families, Family, InvariantError, Sending, UnmodelledMessages,
};

use crate::traced::{self, Traced};

type Inner<P> = ProtocolEngine<Varied<Traced<P>>>;

#[derive(Debug)]
pub(crate) struct TracedEngine<P: Protocol> {
    inner: Inner<P>,
    node: NodeId,
    has_direct_acks: bool,
    started_at: MonoTime,
    now: MonoTime,
    /// The reading of the wall clock at `now`, with the kernel's bound on its error.
    reading: Option<(WallTime, Option<Duration>)>,
    /// The number of local reads that positions have served.
    served: u64,
}

impl<P: Protocol> TracedEngine<P> {
    fn print(&self, mut line: Value) {
        let (time, error_max) = self.reading.unzip();
        let uptime = self.now.since(self.started_at).as_micros();
        let error = error_max.flatten().map(|error| error.as_micros());
        line["clocks"] = json!({ "uptime": uptime, "time": time, "error": error });
        traced::print_engine_line(self.node, line);
    }

    /// Returns the line for an input of the options.
    fn line_of(input: &Input<EngineMessage<P::Message>>) -> Option<Value> {
        Some(match input {
            Input::Message { from, message: EngineMessage::Acknowledgement(ack) } => {
                json!({ "kind": "Acknowledgement", "from": from, "run": ack.run, "at": ack.held_at })
            }
            Input::Message { from, message: EngineMessage::LocalReads(LocalReadsMessage::Position(position)) } => {
                json!({ "kind": "Position", "from": from, "last": position.last, "at": position.at })
            }
            Input::Read { id, mode: ReadMode::Local } => json!({ "kind": "LocalRead", "id": id }),
            _ => return None,
        })
    }

    /// Returns the reads in an input whose index the leader determines.
    fn leader_reads(&self, input: &Input<EngineMessage<P::Message>>) -> Vec<RequestId> {
        let (mode, ids) = match input {
            Input::Read { id, mode } => (*mode, vec![*id]),
            Input::Message { message: EngineMessage::Forwarded(Forwarded::Read { mode, ids, .. }), .. } => {
                (*mode, ids.clone())
            }
            _ => return Vec::new(),
        };
        let is_for_leader = matches!(self.inner.protocol().read_mode(mode), Some(ReadMode::Index | ReadMode::Lease));
        if is_for_leader { ids } else { Vec::new() }
    }

    /// Divides the reads that are ready into the others, and those that positions have served. The latter come last.
    fn divide_reads<'a>(&mut self, ready: &'a [ReadReady]) -> (&'a [ReadReady], &'a [ReadReady]) {
        let state = if ready.is_empty() { None } else { self.inner.diagnostics().local_reads };
        let count = state.map_or(0, |state| state.served - std::mem::replace(&mut self.served, state.served));
        ready.split_at(ready.len() - count as usize)
    }

    fn effects_line(&mut self, effects: &Effects<EngineMessage<P::Message>>) -> Value {
        let (reads, local_reads) = self.divide_reads(&effects.reads_ready);
        let (mut reads, mut acks, mut positions) = (reads.to_vec(), Vec::new(), Vec::new());
        for outgoing in &effects.messages {
            match &outgoing.message {
                EngineMessage::Acknowledgement(ack) => acks.push((ack.run, ack.held_at, outgoing.after.0)),
                EngineMessage::LocalReads(LocalReadsMessage::Position(it)) => positions.push((it.last, it.at)),
                EngineMessage::Forwarded(Forwarded::ReadIndex { ready }) => reads.extend(ready),
                _ => {}
            }
        }
        // All receivers get the same message.
        acks.dedup();
        positions.dedup();
        json!({
            "kind": "Effects",
            "acks": acks,
            "positions": positions,
            "emitted": effects.committed.last().map(|record| record.last_index()),
            "reads": reads,
            "local_reads": local_reads,
        })
    }
}

#[deny(clippy::missing_trait_methods)]
impl<P: Protocol> Engine for TracedEngine<P> {
    type Message = EngineMessage<P::Message>;

    const ENGINES: EngineSet = Inner::<P>::ENGINES;

    fn recover(config: EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Self, EngineError> {
        let (node, has_direct_acks) = (config.node, direct_acks::enabled_by(&config.options).is_some());
        let inner = Inner::recover(config, recovered, now)?;
        Ok(TracedEngine { inner, node, has_direct_acks, started_at: now, now, reading: None, served: 0 })
    }

    fn step(&mut self, now: MonoTime, input: Input<Self::Message>) {
        if !self.has_direct_acks {
            return self.inner.step(now, input);
        }
        if now > self.now {
            (self.now, self.reading) = (now, None);
        }
        if let Input::WallClock { time, error_max } = input {
            self.reading = Some((time, error_max));
        }
        let (line, reads) = (Self::line_of(&input), self.leader_reads(&input));
        self.inner.step(now, input);
        if let Some(line) = line {
            self.print(line);
        }
        if !reads.is_empty() && self.inner.protocol().leadership().leader == Some(self.node) {
            self.print(json!({ "kind": "LeaderReads", "ids": reads }));
        }
    }

    fn take_effects(&mut self) -> Effects<Self::Message> {
        let effects = self.inner.take_effects();
        if self.has_direct_acks {
            let line = self.effects_line(&effects);
            self.print(line);
        }
        effects
    }

    fn deadline(&self) -> MonoTime {
        self.inner.deadline()
    }

    fn status(&self) -> EngineStatus {
        self.inner.status()
    }

    fn diagnostics(&self) -> Diagnostics {
        self.inner.diagnostics()
    }

    fn needs_wall_clock(&self) -> bool {
        self.inner.needs_wall_clock()
    }

    fn rollback(&self) -> Option<Rollback> {
        self.inner.rollback()
    }
}

/// The simulator checks the wrapped engine as usual.
impl<P: DescribedProtocol> simulator::SimulatedEngine for TracedEngine<P> {
    const SKIPPED_CHECKS: &'static [&'static str] = P::SKIPPED_CHECKS;
    const FAMILY: Family = P::FAMILY;
    const FAMILIES: Families = P::FAMILIES;
    const UNMODELLED: UnmodelledMessages = P::UNMODELLED;

    fn check_sent(message: &Self::Message, sending: Sending<'_>) -> Result<(), InvariantError> {
        Inner::<P>::check_sent(message, sending)
    }

    fn describe(message: &Self::Message) -> String {
        Inner::<P>::describe(message)
    }

    fn claims(message: &Self::Message) -> DurableClaims {
        Inner::<P>::claims(message)
    }

    fn is_vote(message: &Self::Message) -> bool {
        Inner::<P>::is_vote(message)
    }

    fn carried_entries(message: &Self::Message) -> Option<CarriedEntries<'_>> {
        Inner::<P>::carried_entries(message)
    }

    fn largest_value_bytes(message: &Self::Message) -> usize {
        Inner::<P>::largest_value_bytes(message)
    }
}
