//! A [`Variation`] has the messages and the invariants of its base protocol.

use engine_core::{Variation, Varied};

use super::{
    CarriedEntries, DescribedProtocol, DurableClaims, Families, Family, InvariantError, Sending, UnmodelledMessages,
};

#[deny(clippy::missing_trait_methods)]
impl<V: Variation> DescribedProtocol for Varied<V>
where
    V::Base: DescribedProtocol,
{
    const SKIPPED_CHECKS: &'static [&'static str] = <V::Base as DescribedProtocol>::SKIPPED_CHECKS;

    const FAMILY: Family = <V::Base as DescribedProtocol>::FAMILY;

    const FAMILIES: Families = <V::Base as DescribedProtocol>::FAMILIES;
    const UNMODELLED: UnmodelledMessages = <V::Base as DescribedProtocol>::UNMODELLED;

    fn check_sent(message: &Self::Message, sending: Sending<'_>) -> Result<(), InvariantError> {
        <V::Base as DescribedProtocol>::check_sent(message, sending)
    }

    fn describe(message: &Self::Message) -> String {
        <V::Base as DescribedProtocol>::describe(message)
    }

    fn claims(message: &Self::Message) -> DurableClaims {
        <V::Base as DescribedProtocol>::claims(message)
    }

    fn is_vote(message: &Self::Message) -> bool {
        <V::Base as DescribedProtocol>::is_vote(message)
    }

    fn carried_entries(message: &Self::Message) -> Option<CarriedEntries<'_>> {
        <V::Base as DescribedProtocol>::carried_entries(message)
    }

    fn largest_value_bytes(message: &Self::Message) -> usize {
        <V::Base as DescribedProtocol>::largest_value_bytes(message)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::marker::PhantomData;

    use consensus_api::{EngineConfig, EngineInfo, EngineName, EngineOption, MonoTime, Protocol};
    use engine_core::{Variation, Varied};
    use engine_multipaxos::MultiPaxosProtocol;
    use engine_raft::RaftProtocol;

    use crate::protocol::DescribedProtocol;

    const ADDED: EngineOption = EngineOption::optimisation("added", "Does nothing.");

    #[derive(Debug)]
    struct Renamed<P>(PhantomData<P>);

    impl<P: Protocol> Variation for Renamed<P> {
        type Base = P;

        const NAME: EngineName = EngineName::new("renamed");

        const OPTIONS: &'static [EngineOption] = &[ADDED];

        fn new(_: &EngineConfig, _: MonoTime) -> Self {
            Renamed(PhantomData)
        }
    }

    fn assert_inherits<P: DescribedProtocol, W: DescribedProtocol>() {
        let (&[base], &[varied]) = (P::ENGINES, W::ENGINES) else { panic!("each is one engine") };
        assert_eq!(varied, EngineInfo { name: EngineName::new("renamed"), options: varied.options, ..base });
        assert_eq!(varied.options, [base.options, &[ADDED]].concat());
        assert_eq!((W::SKIPPED_CHECKS, W::FAMILY), (P::SKIPPED_CHECKS, P::FAMILY));
        assert_eq!(W::FAMILIES, P::FAMILIES);
    }

    #[test]
    fn a_variation_has_its_own_name_and_the_capabilities_of_its_base() {
        assert_inherits::<RaftProtocol, Varied<Renamed<RaftProtocol>>>();
        assert_inherits::<MultiPaxosProtocol, Varied<Renamed<MultiPaxosProtocol>>>();
    }

    /// Returns the names of the constants and methods in the first top-level block whose head contains `head`.
    fn items<'a>(source: &'a str, head: &str) -> BTreeSet<&'a str> {
        let block = source.lines().skip_while(|line| !line.contains(head)).take_while(|line| *line != "}");
        let declarations = block.filter_map(|line| line.strip_prefix("    fn ").or(line.strip_prefix("    const ")));
        let names: BTreeSet<&str> = declarations.filter_map(|rest| rest.split(['(', '<', ':']).next()).collect();
        assert!(!names.is_empty(), "no block begins with '{head}'");
        names
    }

    /// Clippy has no lint for a constant that keeps its default, so this test compares the source texts.
    #[test]
    fn the_wrapper_defines_every_constant_and_method() {
        let declared = items(include_str!("../protocol.rs"), "pub trait DescribedProtocol:");
        assert_eq!(items(include_str!("variation.rs"), "DescribedProtocol for Varied<V>"), declared);
    }
}
