//! Checks that no write of a session was executed twice. Each write appends a unique mark, which may occur at most once
//! in any value that is read.

use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub(super) struct DuplicateDetector {
    marks: BTreeSet<u64>,
}

impl DuplicateDetector {
    pub(super) fn add(&mut self, value: &str) {
        self.marks.extend(marks(value));
    }

    /// Returns a mark that occurs more than once in this value.
    pub(super) fn find_duplicate(&self, value: &str) -> Option<u64> {
        let mut seen = BTreeSet::new();
        marks(value).find(|mark| self.marks.contains(mark) && !seen.insert(*mark))
    }
}

/// Returns the marks in a value. Each mark is followed by a full stop and may be preceded by padding.
fn marks(value: &str) -> impl Iterator<Item = u64> {
    value.split('.').filter_map(|part| part.trim_start_matches('x').parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duplicate_mark_of_a_session_is_detected() {
        let mut duplicates = DuplicateDetector::default();
        duplicates.add("12.");
        duplicates.add("7.xxx");
        assert_eq!(duplicates.find_duplicate("7.xxx12.112."), None);
        assert_eq!(duplicates.find_duplicate("7.xxx12.112.12."), Some(12));
        assert_eq!(duplicates.find_duplicate("7.7."), Some(7));
    }

    #[test]
    fn marks_written_without_a_session_may_repeat() {
        assert_eq!(DuplicateDetector::default().find_duplicate("3.3."), None);
    }
}
