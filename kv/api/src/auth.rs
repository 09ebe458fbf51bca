//! Roles on key prefixes.

use std::fmt;

use consensus_api::Data;
use serde::{Deserialize, Serialize};

use crate::KeyRange;

/// A role defines what a user may do with the keys under a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UserRole {
    /// Allows gets, scans, watches and comparisons.
    Read,
    /// Allows puts and deletes, but not reads.
    Write,
    /// Allows reading, writing, and granting roles within the prefix. On the empty prefix, it also allows administering
    /// the cluster.
    Admin,
}

impl fmt::Display for UserRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            UserRole::Read => "read",
            UserRole::Write => "write",
            UserRole::Admin => "admin",
        })
    }
}

/// A role granted on all keys with a given prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// What the user may do with the keys.
    pub role: UserRole,
    /// The key prefix. An empty prefix matches all keys.
    pub prefix: Data,
}

impl Grant {
    /// Returns whether this grant gives `role` on `key`, and therefore on all keys that begin with `key`.
    pub fn covers(&self, role: UserRole, key: &[u8]) -> bool {
        (self.role == role || self.role == UserRole::Admin) && key.starts_with(&self.prefix)
    }

    /// Returns whether this grant gives `role` on all keys from `start` (inclusive) to `end` (exclusive).
    pub fn covers_range(&self, role: UserRole, start: &[u8], end: Option<&[u8]>) -> bool {
        self.covers(role, start)
            && KeyRange::prefix(self.prefix.clone()).end.is_none_or(|limit| end.is_some_and(|end| end <= &*limit))
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on '{}'", self.role, self.prefix.escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_covered_exactly_when_all_its_keys_have_the_prefix() {
        let mut keys = vec![Vec::new()];
        for at in 0..1 + 4 + 16 {
            let longer = [0, 1, 2, 0xff].map(|byte| [&keys[at][..], &[byte]].concat());
            keys.extend(longer);
        }
        let bounds = || keys.iter().filter(|key| key.len() < 3);
        // The keys have no byte 3, which ends the prefix 2.
        for prefix in bounds().filter(|prefix| !prefix.contains(&2)) {
            let grant = Grant { role: UserRole::Read, prefix: prefix.clone().into() };
            for start in bounds() {
                for end in bounds().filter(|end| *end > start).map(Some).chain([None]) {
                    let mut within = keys.iter().filter(|key| *key >= start && end.is_none_or(|end| *key < end));
                    let expected = within.all(|key| key.starts_with(prefix));
                    assert_eq!(
                        grant.covers_range(UserRole::Read, start, end.map(|end| &end[..])),
                        expected,
                        "{grant} {start:?} {end:?}"
                    );
                }
            }
        }
    }
}
