//! An engine whose type is chosen at run time. A tool such as the simulator is compiled once for this type, and can then
//! run any engine of its program.

use std::fmt::Debug;

use consensus_api::{
    Data, Effects, Engine, EngineConfig, EngineError, EngineInfo, EngineSet, EngineStatus, Input, MonoTime, Outgoing,
    Recovered, codec,
};

/// Any engine, with its messages in their encoded form. [`EngineFactory::recover`](crate::EngineFactory::recover)
/// creates it; [`Engine::recover`] panics, because it cannot know the engine.
#[derive(Debug)]
pub struct ErasedEngine(Box<dyn EncodedEngine>);

/// The methods of [`Engine`], with encoded messages.
trait EncodedEngine: Debug + Send {
    fn step_encoded(&mut self, now: MonoTime, input: Input<Data>);
    fn take_encoded(&mut self) -> Effects<Data>;
    fn next_deadline(&self) -> MonoTime;
    fn current_status(&self) -> EngineStatus;
}

pub(crate) fn recover<E: Engine>(
    config: EngineConfig,
    recovered: Recovered,
    now: MonoTime,
) -> Result<ErasedEngine, EngineError> {
    Ok(ErasedEngine(Box::new(E::recover(config, recovered, now)?)))
}

impl Engine for ErasedEngine {
    type Message = Data;

    const ENGINES: EngineSet = EngineSet::new(&[EngineInfo::new("erased")]);

    fn recover(_: EngineConfig, _: Recovered, _: MonoTime) -> Result<Self, EngineError> {
        unreachable!("only a factory can recover an erased engine")
    }

    fn step(&mut self, now: MonoTime, input: Input<Data>) {
        self.0.step_encoded(now, input);
    }

    fn take_effects(&mut self) -> Effects<Data> {
        self.0.take_encoded()
    }

    fn deadline(&self) -> MonoTime {
        self.0.next_deadline()
    }

    fn status(&self) -> EngineStatus {
        self.0.current_status()
    }
}

impl<E: Engine> EncodedEngine for E {
    fn step_encoded(&mut self, now: MonoTime, input: Input<Data>) {
        let decode = |Data(bytes)| {
            codec::decode_shared(&bytes).unwrap_or_else(|error| panic!("a message cannot be decoded: {error}"))
        };
        self.step(now, input.map(decode));
    }

    fn take_encoded(&mut self) -> Effects<Data> {
        let Effects { write, messages, committed, reads_ready, rejected, log_read, snapshots, role, connected_peers } =
            self.take_effects();
        let mut encoded = Vec::with_capacity(messages.len());
        for same in messages.chunk_by(|one, next| one.message == next.message) {
            let bytes = codec::encode(&same[0].message).unwrap_or_else(|error| panic!("a message is invalid: {error}"));
            let copy =
                |it: &Outgoing<_>| Outgoing { to: it.to, lane: it.lane, after: it.after, message: Data(bytes.clone()) };
            encoded.extend(same.iter().map(copy));
        }
        Effects {
            write,
            messages: encoded,
            committed,
            reads_ready,
            rejected,
            log_read,
            snapshots,
            role,
            connected_peers,
        }
    }

    fn next_deadline(&self) -> MonoTime {
        self.deadline()
    }

    fn current_status(&self) -> EngineStatus {
        self.status()
    }
}
