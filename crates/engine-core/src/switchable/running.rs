//! The protocol of the current era. It numbers its writes and log reads from one, while the driver's ids continue
//! through all eras, so this module translates them.

use consensus_api::{
    EngineConfig, EngineError, Era, LogReadId, MonoTime, Protocol, ProtocolInput, ProtocolOutput, Recovered, Write,
    WriteId,
};

use super::{Either, EraMessage, MessageOf};

/// Evaluates an expression with whichever protocol runs.
macro_rules! either {
    (&mut $running:expr, $it:ident => $call:expr) => { either!(@ &mut $running.protocol, $it => $call) };
    (&$running:expr, $it:ident => $call:expr) => { either!(@ &$running.protocol, $it => $call) };
    (@ $protocol:expr, $it:ident => $call:expr) => {
        match $protocol {
            Either::Even($it) => $call,
            Either::Odd($it) => $call,
        }
    };
}
pub(super) use either;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Running<A, B> {
    pub(super) protocol: Either<A, B>,
    era: Era,
    // The driver's last ids when this protocol started, and its last ids now.
    before: LastIds,
    last: LastIds,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct LastIds {
    write: u64,
    read: u64,
}

impl<A: Protocol, B: Protocol> Running<A, B> {
    pub(super) fn recover(config: &EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Self, EngineError> {
        let era = recovered.membership.era;
        let config = EngineConfig { seed: config.seed ^ era.first_ballot().round, ..config.clone() };
        let protocol = match era.is_even() {
            true => Either::Even(A::recover(config, recovered, now)?),
            false => Either::Odd(B::recover(config, recovered, now)?),
        };
        Ok(Running { protocol, era, before: LastIds::default(), last: LastIds::default() })
    }

    /// Starts the protocol of a later era, from an empty log.
    pub(super) fn replace(&mut self, config: &EngineConfig, empty: Recovered, now: MonoTime) {
        match Running::recover(config, empty, now) {
            Ok(next) => *self = Running { before: self.last, last: self.last, ..next },
            Err(error) => panic!("the next protocol does not start from an empty log: {error}"),
        }
    }

    /// Returns the write with which this node entered the era, or zero if it did so before its last restart.
    pub(super) fn era_write(&self) -> WriteId {
        WriteId(self.before.write)
    }

    /// Returns an empty write with the next id. The protocol must be replaced next, since it would use that id too.
    pub(super) fn empty_write(&mut self) -> Write {
        self.last.write += 1;
        Write { id: WriteId(self.last.write), ..Write::default() }
    }

    /// Steps the protocol. An input that was meant for its predecessor becomes a tick.
    pub(super) fn step(&mut self, now: MonoTime, input: ProtocolInput<MessageOf<A, B>>) {
        let input = match input {
            ProtocolInput::Persisted { write } if write.0 > self.before.write => {
                ProtocolInput::Persisted { write: WriteId(write.0 - self.before.write) }
            }
            ProtocolInput::EntriesRead { id, entries } if id.0 > self.before.read => {
                ProtocolInput::EntriesRead { id: LogReadId(id.0 - self.before.read), entries }
            }
            ProtocolInput::Persisted { .. } | ProtocolInput::EntriesRead { .. } => ProtocolInput::Tick,
            input => input,
        };
        match &mut self.protocol {
            Either::Even(protocol) => protocol.step(now, unwrap_input(input, Either::even)),
            Either::Odd(protocol) => protocol.step(now, unwrap_input(input, Either::odd)),
        }
    }

    /// Takes the protocol's output. Every message waits at least for [`Running::era_write`].
    pub(super) fn take_output(&mut self) -> ProtocolOutput<MessageOf<A, B>> {
        let era = self.era;
        let mut output = match &mut self.protocol {
            Either::Even(protocol) => wrap_output(protocol.take_output(), era, Either::Even),
            Either::Odd(protocol) => wrap_output(protocol.take_output(), era, Either::Odd),
        };
        if let Some(write) = &mut output.write {
            assert_eq!(either!(&self, it => it.ballot()).era(), era, "the era has no rounds left");
            write.id.0 += self.before.write;
            self.last.write = write.id.0;
        }
        for message in &mut output.messages {
            message.after.0 += self.before.write;
        }
        for read in &mut output.log_read {
            read.id.0 += self.before.read;
            self.last.read = self.last.read.max(read.id.0);
        }
        output
    }
}

fn unwrap_input<A, B, M>(
    input: ProtocolInput<EraMessage<A, B>>,
    own: impl Fn(Either<A, B>) -> Option<M>,
) -> ProtocolInput<M> {
    match input {
        ProtocolInput::Message { from, message: EraMessage::Protocol { message, .. } } => {
            own(message).map_or(ProtocolInput::Tick, |message| ProtocolInput::Message { from, message })
        }
        ProtocolInput::Message { .. } | ProtocolInput::Tick => ProtocolInput::Tick,
        ProtocolInput::ReadIndex { context, mode } => ProtocolInput::ReadIndex { context, mode },
        ProtocolInput::Campaign => ProtocolInput::Campaign,
        ProtocolInput::StepDown => ProtocolInput::StepDown,
        ProtocolInput::Persisted { write } => ProtocolInput::Persisted { write },
        ProtocolInput::EntriesRead { id, entries } => ProtocolInput::EntriesRead { id, entries },
        ProtocolInput::SnapshotInstalled { base, membership } => ProtocolInput::SnapshotInstalled { base, membership },
        ProtocolInput::Trimmed { base } => ProtocolInput::Trimmed { base },
    }
}

fn wrap_output<A, B, M>(
    output: ProtocolOutput<M>,
    era: Era,
    side: impl Fn(M) -> Either<A, B>,
) -> ProtocolOutput<EraMessage<A, B>> {
    let ProtocolOutput { write, messages, commit_index, read_states, log_read, snapshots, connected_peers } = output;
    let wrap = |message| EraMessage::Protocol { era, message: side(message) };
    let messages = messages.into_iter().map(|outgoing| outgoing.map(wrap)).collect();
    ProtocolOutput { write, messages, commit_index, read_states, log_read, snapshots, connected_peers }
}
