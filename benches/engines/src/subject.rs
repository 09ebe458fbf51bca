//! [`Subject`]: an engine or a library as a value, so that the benches can loop over all of them.

use std::any::Any;
use std::hash::Hash;

use consensus_api::{Engine, EngineConfig, MonoTime, Protocol, Recovered};
use engine_core::{ProtocolEngine, Registry};

use crate::cluster::{Cluster, hedges};
use crate::encodable::Encodable;
use crate::replicas::{Failover, Replicas};

/// An implementation of consensus that the benches measure.
#[derive(Debug)]
pub struct Subject {
    /// The name in the names of cases and in the table.
    pub(crate) name: String,
    /// Calls [`Replicas::elected`].
    pub(crate) elected: fn(u64) -> Box<dyn Replicas>,
    /// This is `None` if the bench `election` cannot replace the subject's leader.
    pub(crate) elections: Option<Elections>,
    /// This is `None` for a library that does not implement [`Engine`].
    pub(crate) engine: Option<EngineFunctions>,
}

/// What the bench `election` needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Elections {
    /// Calls [`Failover::with_open_tail`].
    pub(crate) with_open_tail: fn(u64, &[u8]) -> Box<dyn Failover>,
    /// Cases with a longer open tail are skipped.
    pub(crate) open_entries_max: u64,
}

/// What the benches `recovery` and `codec` need.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EngineFunctions {
    /// Calls [`Engine::recover`], and returns the engine so that it is dropped outside the measured time.
    pub(crate) recover: fn(EngineConfig, Recovered) -> Box<dyn Any>,
    /// Calls [`Cluster::append_and_reply`] on a new cluster.
    pub(crate) append_and_reply: fn(u64, &[u8]) -> AppendAndReply,
    /// Whether the engine [hedges](crate::cluster::hedges).
    pub(crate) hedges: bool,
}

/// A leader's message with entries, and a follower's reply.
pub(crate) type AppendAndReply = [Box<dyn Encodable>; 2];

impl Subject {
    /// Returns an engine that runs in every bench.
    pub fn engine<E: Engine>() -> Subject {
        let engine = EngineFunctions {
            recover: |config, recovered| Box::new(E::recover(config, recovered, MonoTime::from_micros(1)).unwrap()),
            append_and_reply: |count, data| {
                let (append, reply) = Cluster::<E>::elected(3).append_and_reply(count, data);
                [Box::new(append), Box::new(reply)]
            },
            hedges: hedges::<E>(),
        };
        let subject = Subject::library::<Cluster<E>>(E::ENGINES.name().as_str()).with_elections::<Cluster<E>>();
        Subject { engine: Some(engine), ..subject }
    }

    /// Returns the name, unless the subject is a library.
    pub fn engine_name(&self) -> Option<&str> {
        self.engine.map(|_| self.name.as_str())
    }

    /// Returns a library that is driven through its own interface. It runs in the bench `engine`.
    pub fn library<R: Replicas + 'static>(name: &str) -> Subject {
        Subject { name: name.to_owned(), elected: |voters| Box::new(R::elected(voters)), elections: None, engine: None }
    }

    /// Adds a library to the bench `election`.
    pub fn with_elections<F: Failover + 'static>(self) -> Subject {
        let elections = Elections {
            with_open_tail: |entries, data| Box::new(F::with_open_tail(entries, data)),
            open_entries_max: u64::MAX,
        };
        Subject { elections: Some(elections), ..self }
    }

    /// Skips the cases of the bench `election` that have more open entries.
    pub fn with_open_entries_max(self, open_entries_max: u64) -> Subject {
        Subject { elections: self.elections.map(|elections| Elections { open_entries_max, ..elections }), ..self }
    }

    /// Skips the bench `election`, for an engine that cannot replace its leader without a timeout.
    pub fn without_elections(self) -> Subject {
        Subject { elections: None, ..self }
    }
}

/// The subjects of a run, to which a crate adds its protocols.
#[derive(Debug, Default)]
pub struct Subjects(pub Vec<Subject>);

impl Registry for Subjects {
    fn add<P: Protocol<Message: Clone + Eq + Hash + Sync>>(mut self) -> Subjects {
        // An experiment need not hold the longest tail. If every node proposes, no failure of a leader leaves a tail open.
        let subject = Subject::engine::<ProtocolEngine<P>>().with_open_entries_max(1_000);
        self.0.push(if P::ENGINES[0].appends_at_any_node { subject.without_elections() } else { subject });
        self
    }
}

/// Returns the subjects that implement [`Engine`], each with its name.
pub(crate) fn engines(subjects: &[Subject]) -> impl Iterator<Item = (&str, EngineFunctions)> {
    subjects.iter().filter_map(|subject| Some((subject.name.as_str(), subject.engine?)))
}
