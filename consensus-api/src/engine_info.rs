//! Describes engines as values: what one engine supports, and between which engines a cluster can switch.

use crate::entry::Payload;
use crate::ids::{EngineName, Era};
use crate::options::{self, EngineOption};
use crate::read_mode::ReadMode;

/// The properties of one engine. Start from [`EngineInfo::new`], and override what differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EngineInfo {
    /// The name that identifies the engine in data directories, in handshakes and on the command line.
    pub name: EngineName,
    /// The supported read modes. [`ReadMode::Log`] works with every protocol. To support [`ReadMode::Lease`], use
    /// `engine_core::lease`.
    pub reads: &'static [ReadMode],
    /// The options that the engine reads from [`EngineConfig::options`](crate::EngineConfig::options).
    pub options: &'static [EngineOption],
    /// The names of the options that all engines share, and that would have no effect on this engine. A node refuses them.
    pub ignored_options: &'static [&'static str],
    /// Whether quorums follow [`EngineConfig::write_quorum`](crate::EngineConfig::write_quorum). If not, a node starts
    /// only with majorities.
    pub has_flexible_quorums: bool,
    /// Whether [`Protocol::append`](crate::Protocol::append) takes commands at every node. The protocol then decides
    /// where a command goes, and may propose it several times as a [`Payload::Hedged`](crate::Payload::Hedged). Its
    /// leader only coordinates: it appends ticks, checks membership changes and ends eras.
    pub appends_at_any_node: bool,
    /// Whether each slot is accepted independently of the slots before it, so that a log can mix the values of several
    /// leaders. If not, a log is a prefix of one leader's log.
    pub has_independent_slots: bool,
    /// Whether only the round of a ballot counts, and is called a term.
    pub has_terms: bool,
    /// Whether entries have the ballots of their leaders although the protocol [extends](crate::HardState::encode_with)
    /// the hard state. Otherwise `inspect` assumes that such a protocol may have replaced any uncommitted entry.
    pub has_leader_ballots: bool,
    /// Whether a no-op may be committed without a write quorum, because recovery can choose nothing else for its slot. An
    /// example is a slot that its owner skips in Mencius.
    pub has_implicit_noops: bool,
}

impl EngineInfo {
    /// Describes a leader-based engine with majority quorums, no options, and the read modes `Index` and `Log`.
    ///
    /// # Panics
    /// If the name has more than eight bytes. In a `const`, this is a compile-time error.
    pub const fn new(name: &str) -> EngineInfo {
        EngineInfo {
            name: EngineName::new(name),
            reads: &[ReadMode::Index, ReadMode::Log],
            options: &[],
            ignored_options: &[],
            has_flexible_quorums: false,
            appends_at_any_node: false,
            has_independent_slots: false,
            has_terms: false,
            has_leader_ballots: false,
            has_implicit_noops: false,
        }
    }

    /// Returns whether a committed entry with this payload is recoverable only if a write quorum stores it. A linearizable
    /// read need not wait for other entries, since they change no state.
    pub fn needs_quorum(&self, payload: &Payload) -> bool {
        !(self.has_implicit_noops && matches!(payload, Payload::Noop))
    }
}

/// The engines that one cluster can run. Most sets have one engine; only `engine_core::Switchable` has several.
///
/// The engine with which the cluster was bootstrapped has [position](Era::position) zero, and the others follow in
/// cyclic order. That order is part of the data format, because ballots and StopSigns name an engine by its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EngineSet {
    engines: &'static [EngineInfo],
    shared_options: &'static [EngineOption],
    // The index in `engines` of position zero.
    first: usize,
}

impl EngineSet {
    /// Creates a set whose clusters are bootstrapped with `engines[0]`.
    ///
    /// # Panics
    /// If there is no engine.
    pub const fn new(engines: &'static [EngineInfo]) -> EngineSet {
        assert!(!engines.is_empty(), "a set needs an engine");
        EngineSet { engines, shared_options: &[], first: 0 }
    }

    /// Sets the options that each engine of the set has, unless it [ignores](EngineInfo::ignored_options) them.
    pub const fn with_shared_options(self, shared_options: &'static [EngineOption]) -> EngineSet {
        EngineSet { shared_options, ..self }
    }

    /// Returns the same engines for a cluster that is bootstrapped with `first`.
    ///
    /// # Panics
    /// If the set lacks that engine.
    pub const fn starting_with(self, first: EngineName) -> EngineSet {
        let mut index = 0;
        while !self.engines[index].name.is(first) {
            index += 1;
            assert!(index < self.engines.len(), "the first engine is not in the set");
        }
        EngineSet { first: index, ..self }
    }

    /// Returns the engine with which a cluster is bootstrapped.
    pub const fn first(&self) -> &'static EngineInfo {
        &self.engines[self.first]
    }

    /// Returns the name of the [first](Self::first) engine, which identifies the set in data directories and handshakes.
    pub const fn name(&self) -> EngineName {
        self.first().name
    }

    /// Returns whether the set has more than one engine.
    pub const fn can_switch(&self) -> bool {
        self.engines.len() > 1
    }

    /// Returns the index of the engine at this [position](Era::position), in the list from which the set was created.
    pub const fn index_of(&self, position: u8) -> usize {
        (self.first + position as usize) % self.engines.len()
    }

    /// Returns the engine at this [position](Era::position).
    pub const fn at(&self, position: u8) -> &'static EngineInfo {
        &self.engines[self.index_of(position)]
    }

    /// Returns the engine that runs in this era.
    pub const fn in_era(&self, era: Era) -> &'static EngineInfo {
        self.at(era.position)
    }

    /// Returns the [position](Era::position) of an engine, if the set has it.
    pub fn position_of(&self, name: EngineName) -> Option<u8> {
        self.iter().zip(0..).find_map(|(engine, position)| (engine.name == name).then_some(position))
    }

    /// Returns the engines in the order of their positions.
    pub fn iter(&self) -> impl Iterator<Item = &'static EngineInfo> + use<> {
        let (before, from_first) = self.engines.split_at(self.first);
        from_first.iter().chain(before)
    }

    /// Returns the names of the engines in the order of their positions.
    pub fn names(&self) -> Vec<EngineName> {
        self.iter().map(|engine| engine.name).collect()
    }

    /// Returns the options that a node accepts: those of all engines, since each may run after a switch.
    pub fn options(&self) -> Vec<EngineOption> {
        let is_used = |option: &&EngineOption| self.iter().any(|engine| !engine.ignored_options.contains(&option.name));
        options::union(self.iter().flat_map(|engine| engine.options).chain(self.shared_options.iter().filter(is_used)))
    }

    /// Returns the options that have an effect while the first engine runs.
    pub fn first_options(&self) -> Vec<EngineOption> {
        let is_used = |option: &&EngineOption| !self.first().ignored_options.contains(&option.name);
        options::union(self.first().options.iter().chain(self.shared_options.iter().filter(is_used)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARED: EngineOption = EngineOption::optimisation("shared", "Applies to all.");
    const OF_A: EngineOption = EngineOption::optimisation("of-a", "Applies to a.");
    const SET: EngineSet = EngineSet::new(&[
        EngineInfo { options: &[OF_A], ..EngineInfo::new("a") },
        EngineInfo::new("b"),
        EngineInfo::new("c"),
    ])
    .with_shared_options(&[SHARED]);

    #[test]
    fn positions_count_from_the_first_engine() {
        let set = SET.starting_with(EngineName::new("c"));
        let names = ["c", "a", "b"].map(EngineName::new);
        assert_eq!(set.names(), names);
        assert_eq!([0, 1, 2].map(|position| set.in_era(Era::FIRST.next(position)).name), names);
        assert_eq!(names.map(|name| set.position_of(name)), [Some(0), Some(1), Some(2)]);
        assert_eq!(set.position_of(EngineName::new("d")), None);
    }

    #[test]
    fn a_node_refuses_a_shared_option_that_all_its_engines_ignore() {
        const IGNORING: EngineInfo = EngineInfo { ignored_options: &["shared"], ..EngineInfo::new("d") };
        assert_eq!(EngineSet::new(&[IGNORING]).with_shared_options(&[SHARED]).options(), []);
        let set = EngineSet::new(const { &[IGNORING, EngineInfo::new("e")] }).with_shared_options(&[SHARED]);
        assert_eq!((set.options(), set.first_options()), (vec![SHARED], vec![]));
    }

    #[test]
    fn a_node_accepts_the_options_of_engines_that_do_not_run_yet() {
        let set = SET.starting_with(EngineName::new("b"));
        assert_eq!((set.options(), set.first_options()), (vec![OF_A, SHARED], vec![SHARED]));
    }
}
