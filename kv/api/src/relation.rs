//! The relations that the comparisons of both kinds of transaction can test.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

/// The relation that a comparison tests between a key's property and a constant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    /// The property equals the constant.
    #[serde(rename = "=", alias = "equal")]
    Equal,
    /// The property differs from the constant.
    #[serde(rename = "!=", alias = "not_equal")]
    NotEqual,
    /// The property is less than the constant.
    #[serde(rename = "<", alias = "less")]
    Less,
    /// The property is greater than the constant.
    #[serde(rename = ">", alias = "greater")]
    Greater,
}

impl Relation {
    /// Returns whether the relation depends on the order of two values, and not only on their equality.
    pub fn is_ordering(self) -> bool {
        matches!(self, Relation::Less | Relation::Greater)
    }

    /// Returns whether the relation holds between two values that compare as `ordering`.
    pub fn holds(self, ordering: Ordering) -> bool {
        match self {
            Relation::Equal => ordering.is_eq(),
            Relation::NotEqual => ordering.is_ne(),
            Relation::Less => ordering.is_lt(),
            Relation::Greater => ordering.is_gt(),
        }
    }
}
