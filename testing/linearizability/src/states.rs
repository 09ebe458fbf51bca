//! Interns the values of a key: two states are equal if and only if their numbers are.
//!
//! A thousand appends make values of kilobytes, and the search meets each value many times. A value made by an append
//! is therefore stored as the previous value and the appended piece. Lookups compare length and rolling hash first, and
//! compare bytes only if both agree.

use std::collections::HashMap;
use std::sync::Arc;

/// The modulus of the rolling hash, a Mersenne prime. A collision costs time, but never changes the result of a check.
const MODULUS: u64 = (1 << 61) - 1;
const BASE: u64 = 0x0123_4567_89ab_cdef;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct State(u32);

impl State {
    /// The key does not exist.
    pub(crate) const ABSENT: State = State(0);
    /// Any value that no remaining operation can observe.
    pub(crate) const UNOBSERVED: State = State(1);
    /// A value that no key ever has: the observation of an operation that contradicts itself.
    pub(crate) const IMPOSSIBLE: State = State(2);

    /// Returns the state's index in a table of all states.
    pub(crate) fn slot(self) -> usize {
        self.0 as usize
    }
}

#[derive(Debug)]
enum Form {
    Marker,
    Text(Arc<str>),
    Appended { before: State, piece: State },
}

#[derive(Debug)]
struct StateNode {
    form: Form,
    bytes: u64,
    hash: u64,
}

#[derive(Debug)]
pub(crate) struct States {
    nodes: Vec<StateNode>,
    by_hash: HashMap<(u64, u64), Vec<State>>,
    appended: HashMap<(State, State), State>,
}

impl States {
    pub(crate) fn new() -> States {
        let markers = [State::ABSENT, State::UNOBSERVED, State::IMPOSSIBLE];
        let nodes = markers.iter().map(|_| StateNode { form: Form::Marker, bytes: 0, hash: 0 }).collect();
        States { nodes, by_hash: HashMap::new(), appended: HashMap::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn of_text(&mut self, text: &str) -> State {
        let (bytes, hash) = (text.len() as u64, hash_of(text));
        let same_hash = self.by_hash.get(&(bytes, hash)).into_iter().flatten();
        let known = same_hash.copied().find(|state| self.text(*state).as_deref() == Some(text));
        known.unwrap_or_else(|| self.add(Form::Text(text.into()), bytes, hash))
    }

    /// Returns the state of a key with this value; `None` means that the key does not exist.
    pub(crate) fn of_value(&mut self, value: Option<&str>) -> State {
        value.map_or(State::ABSENT, |text| self.of_text(text))
    }

    /// Returns the state after `piece` is appended to `before`. An append to an absent key is a put.
    pub(crate) fn append(&mut self, before: State, piece: State) -> State {
        match before {
            State::ABSENT => return piece,
            State::UNOBSERVED | State::IMPOSSIBLE => return State::UNOBSERVED,
            _ if self.nodes[piece.slot()].bytes == 0 => return before,
            _ => {}
        }
        if let Some(known) = self.appended.get(&(before, piece)) {
            return *known;
        }
        let (front, back) = (&self.nodes[before.slot()], &self.nodes[piece.slot()]);
        let bytes = front.bytes + back.bytes;
        let hash = add(multiply(front.hash, power(back.bytes)), back.hash);
        let known = self.by_hash.get(&(bytes, hash)).and_then(|same_hash| {
            let text = self.text(before).zip(self.text(piece)).map(|(before, piece)| [&*before, &*piece].concat());
            same_hash.iter().copied().find(|state| self.text(*state).as_deref() == text.as_deref())
        });
        let state = known.unwrap_or_else(|| self.add(Form::Appended { before, piece }, bytes, hash));
        self.appended.insert((before, piece), state);
        state
    }

    /// Returns the state's value, or `None` for the three constants of [`State`].
    pub(crate) fn text(&self, state: State) -> Option<Arc<str>> {
        let mut pieces: Vec<&Arc<str>> = Vec::new();
        let mut rest = vec![state];
        while let Some(state) = rest.pop() {
            match &self.nodes[state.slot()].form {
                Form::Marker => return None,
                Form::Text(text) => pieces.push(text),
                Form::Appended { before, piece } => rest.extend([*before, *piece]),
            }
        }
        if let [text] = pieces[..] {
            return Some(text.clone());
        }
        Some(pieces.iter().rev().map(|piece| &***piece).collect::<String>().into())
    }

    fn add(&mut self, form: Form, bytes: u64, hash: u64) -> State {
        assert!(self.nodes.len() < u32::MAX as usize, "a search reaches its state limit long before");
        let state = State(self.nodes.len() as u32);
        self.nodes.push(StateNode { form, bytes, hash });
        self.by_hash.entry((bytes, hash)).or_default().push(state);
        state
    }
}

fn hash_of(text: &str) -> u64 {
    // Each byte counts as one more than its value, so that "a" and "\0a" have different hashes.
    text.bytes().fold(0, |hash, byte| add(multiply(hash, BASE), u64::from(byte) + 1))
}

fn power(exponent: u64) -> u64 {
    let (mut result, mut square, mut rest) = (1, BASE, exponent);
    while rest > 0 {
        if rest & 1 == 1 {
            result = multiply(result, square);
        }
        square = multiply(square, square);
        rest >>= 1;
    }
    result
}

fn multiply(left: u64, right: u64) -> u64 {
    (u128::from(left) * u128::from(right) % u128::from(MODULUS)) as u64
}

fn add(left: u64, right: u64) -> u64 {
    (left + right) % MODULUS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_values_are_one_state_however_they_were_made() {
        let mut states = States::new();
        let [a, b, ab, c, bc] = ["a", "b", "ab", "c", "bc"].map(|text| states.of_text(text));
        assert_eq!(states.append(a, b), ab);
        let abc = states.append(ab, c);
        assert_eq!(states.append(a, bc), abc);
        assert_eq!(states.of_text("abc"), abc);
        assert_eq!(states.text(abc).as_deref(), Some("abc"));
    }

    #[test]
    fn an_empty_value_differs_from_an_absent_key() {
        let mut states = States::new();
        let empty = states.of_text("");
        assert_ne!(empty, State::ABSENT);
        assert_eq!(states.append(State::ABSENT, empty), empty);
        let a = states.of_text("a");
        assert_eq!(states.append(empty, a), a);
        assert_eq!(states.append(a, empty), a);
    }

    #[test]
    fn values_that_differ_only_in_zero_bytes_are_different_states() {
        let mut states = States::new();
        assert_ne!(states.of_text("\0"), states.of_text("\0\0"));
        assert_ne!(states.of_text("a\0"), states.of_text("\0a"));
    }
}
