//! What the search needs from a model.

use std::hash::Hash;

use stateright::Model;

use crate::model::Scope;

/// A model whose search can be stopped and reported.
pub(crate) trait Searchable:
    Model<State: Clone + PartialEq + Hash + Send + Sync, Action: Clone + PartialEq> + Send + Sync + 'static
{
    fn engine(&self) -> &'static str;

    fn scope(&self) -> &Scope;

    /// Describes the bounds that apply to this model.
    fn bounds(&self) -> String;

    /// Sets whether the search is stopped. Paths can be reconstructed only while this is `false`.
    fn set_stopped(&self, stopped: bool);

    /// The number of distinct node states.
    fn local_states(&self) -> usize;

    /// The descriptions of all distinct messages.
    fn messages(&self) -> Vec<String>;

    fn describe(&self, action: Self::Action) -> String;
}
