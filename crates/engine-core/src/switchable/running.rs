//! The protocol of the current era. It numbers its writes and log reads from one, while the driver's ids continue
//! through all eras, so this module translates them.

use consensus_api::{
    EngineConfig, EngineError, Era, LogReadId, MonoTime, Protocol, ProtocolInput, ProtocolOutput, Recovered, Write,
    WriteId,
};

use super::{EraMessage, MessageOf, OneOf, Switchable};

/// Evaluates an expression with whichever protocol runs.
macro_rules! dispatch {
    (&mut $running:expr, $it:ident => $call:expr) => { dispatch!(@ &mut $running.protocol, $it => $call) };
    (&$running:expr, $it:ident => $call:expr) => { dispatch!(@ &$running.protocol, $it => $call) };
    (@ $protocol:expr, $it:ident => $call:expr) => {
        match $protocol {
            OneOf::First($it) => $call,
            OneOf::Second($it) => $call,
            OneOf::Third($it) => $call,
        }
    };
}
pub(super) use dispatch;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Running<A, B, C> {
    pub(super) protocol: OneOf<A, B, C>,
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

impl<A: Protocol, B: Protocol, C: Protocol> Running<A, B, C> {
    pub(super) fn recover(config: &EngineConfig, recovered: Recovered, now: MonoTime) -> Result<Self, EngineError> {
        let era = recovered.membership.era;
        let config = EngineConfig { seed: config.seed ^ era.first_ballot().round, ..config.clone() };
        let protocol = match Switchable::<A, B, C>::engines(&config).index_of(era.position) {
            0 => OneOf::First(A::recover(config, recovered, now)?),
            1 => OneOf::Second(B::recover(config, recovered, now)?),
            _ => OneOf::Third(C::recover(config, recovered, now)?),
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
    pub(super) fn step(&mut self, now: MonoTime, input: ProtocolInput<MessageOf<A, B, C>>) {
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
            OneOf::First(protocol) => protocol.step(now, unwrap_input(input, OneOf::first)),
            OneOf::Second(protocol) => protocol.step(now, unwrap_input(input, OneOf::second)),
            OneOf::Third(protocol) => protocol.step(now, unwrap_input(input, OneOf::third)),
        }
    }

    /// Takes the protocol's output. Every message waits at least for [`Running::era_write`].
    pub(super) fn take_output(&mut self) -> ProtocolOutput<MessageOf<A, B, C>> {
        let era = self.era;
        let mut output = match &mut self.protocol {
            OneOf::First(protocol) => wrap_output(protocol.take_output(), era, OneOf::First),
            OneOf::Second(protocol) => wrap_output(protocol.take_output(), era, OneOf::Second),
            OneOf::Third(protocol) => wrap_output(protocol.take_output(), era, OneOf::Third),
        };
        if let Some(write) = &mut output.write {
            assert_eq!(dispatch!(&self, it => it.leadership()).ballot.era(), era, "the era has no rounds left");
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

fn unwrap_input<A, B, C, M>(
    input: ProtocolInput<EraMessage<A, B, C>>,
    own: impl Fn(OneOf<A, B, C>) -> Option<M>,
) -> ProtocolInput<M> {
    match input {
        ProtocolInput::Message { from, message: EraMessage::Protocol { message, .. } } => {
            own(message).map_or(ProtocolInput::Tick, |message| ProtocolInput::Message { from, message })
        }
        ProtocolInput::Message { .. } | ProtocolInput::Tick => ProtocolInput::Tick,
        ProtocolInput::ReadIndex { context, mode } => ProtocolInput::ReadIndex { context, mode },
        ProtocolInput::Campaign => ProtocolInput::Campaign,
        ProtocolInput::SuspectLeader { leader, campaigns } => ProtocolInput::SuspectLeader { leader, campaigns },
        ProtocolInput::StepDown => ProtocolInput::StepDown,
        ProtocolInput::ResumeLeadership => ProtocolInput::ResumeLeadership,
        ProtocolInput::DiskStalled { is_stalled } => ProtocolInput::DiskStalled { is_stalled },
        ProtocolInput::Clock { log_time } => ProtocolInput::Clock { log_time },
        ProtocolInput::Stored { run } => ProtocolInput::Stored { run },
        ProtocolInput::Persisted { write } => ProtocolInput::Persisted { write },
        ProtocolInput::EntriesRead { id, entries } => ProtocolInput::EntriesRead { id, entries },
        ProtocolInput::SnapshotInstalled { base, membership, duplicates } => {
            ProtocolInput::SnapshotInstalled { base, membership, duplicates }
        }
        ProtocolInput::Trimmed { base } => ProtocolInput::Trimmed { base },
    }
}

fn wrap_output<A, B, C, M>(
    output: ProtocolOutput<M>,
    era: Era,
    side: impl Fn(M) -> OneOf<A, B, C>,
) -> ProtocolOutput<EraMessage<A, B, C>> {
    let ProtocolOutput { write, messages, commit_index, read_states, log_read, snapshots, connected_peers } = output;
    let wrap = |message| EraMessage::Protocol { era, message: side(message) };
    let messages = messages.into_iter().map(|outgoing| outgoing.map(wrap)).collect();
    ProtocolOutput { write, messages, commit_index, read_states, log_read, snapshots, connected_peers }
}
