//! Each command is executed once, and the sessions stay bounded.

use std::time::Duration;

use consensus_api::session::AgeBound;

use super::batches::batch_with;
use super::*;
use crate::machine::sessions::{REPLY_BYTES_MAX, Sessions};

const AGE_MAX_MS: u64 = AGE_MAX.as_secs() * 1000;

fn numbered(number: u64, acked_below: u64, text: &str) -> Envelope {
    Envelope { session: SessionId::Process(7), number, acked_below, ..keyed("", &text) }
}

#[test]
fn a_repeated_command_gets_its_first_reply_until_it_is_acknowledged_also_after_a_restart() {
    let tables = Arc::default();
    let mut node = open(&tables);
    assert_eq!(node.submit(&numbered(2, 1, "a")), Outcome::Executed(reply("")));
    assert_eq!(node.submit(&numbered(3, 1, "b")), Outcome::Executed(reply("a")));
    assert_eq!(node.submit(&keyed("k", &"c")), Outcome::Executed(reply("b")));
    node.adapter.flush().unwrap();
    let mut node = open(&tables);
    assert_eq!(node.submit(&numbered(2, 1, "a")), Outcome::Repeated(reply("")));
    assert_eq!(node.submit(&keyed("k", &"other")), Outcome::Repeated(reply("b")));
    assert_eq!(node.submit(&numbered(4, 3, "d")), Outcome::Executed(reply("c")));
    node.adapter.flush().unwrap();
    let mut node = open(&tables);
    let late = [numbered(1, 1, "given up"), numbered(2, 1, "a"), numbered(3, 1, "b")].map(|copy| node.submit(&copy));
    assert_eq!(late, [Outcome::Expired, Outcome::Expired, Outcome::Repeated(reply("a"))]);
    assert_eq!((node.text().unwrap(), record_count(&tables, tables::SESSIONS)), ("d".into(), 5));
}

#[test]
fn a_copy_that_arrives_after_its_key_has_expired_is_not_executed() {
    let tables = Arc::default();
    let mut node = open(&tables);
    let first = Envelope { ttl_ms: 5000, ..keyed("k", &"a") };
    node.submit(&first);
    node.adapter.flush().unwrap();
    // The client repeats the command at the end of its time to live, and the copy takes long.
    let copy = Envelope { created: LogTime { millis: 5001 }, ..first };
    node.millis = 5001 + AGE_MAX_MS;
    assert_eq!(node.submit(&copy), Outcome::Repeated(reply("")));
    node.millis += 1;
    assert_eq!(node.submit(&copy), Outcome::Expired);
    node.adapter.flush().unwrap();
    assert_eq!(record_count(&tables, tables::SESSIONS), 0);
}

#[test]
fn at_the_limit_on_bytes_a_command_of_an_old_format_is_remembered_without_its_reply() {
    let (mut sessions, now) = (Sessions::default(), LogTime::default());
    let large = Some(Data::from(vec![0; REPLY_BYTES_MAX - 32]));
    let [first, second] = ["k", "l"].map(|key| keyed(key, &""));
    sessions.record(&first, &large, now);
    sessions.record(&second, &reply(&"a".repeat(32)), now);
    assert!(sessions.refuse(&first, Terms::default(), now) == Some(Outcome::Repeated(large)));
    assert_eq!(sessions.refuse(&second, Terms::default(), now), Some(Outcome::Repeated(None)));
}

#[test]
fn at_the_limit_on_keys_only_new_keys_are_refused_until_one_expires() {
    let (mut sessions, now) = (Sessions::default(), LogTime::default());
    let mut envelope = keyed("", &"");
    for key in 0..KEYS_MAX {
        envelope.session = SessionId::Key(key.to_string().into());
        sessions.record(&envelope, &None, now);
    }
    let outcomes =
        [keyed("new", &""), envelope, numbered(1, 1, "")].map(|it| sessions.refuse(&it, Terms::default(), now));
    assert_eq!(outcomes, [Some(Outcome::Full), Some(Outcome::Repeated(None)), None]);
    let later = LogTime { millis: AGE_MAX_MS + 1 };
    assert_eq!(sessions.refuse(&Envelope { created: later, ..keyed("new", &"") }, Terms::default(), later), None);
}

/// A follower whose clock lags has stamped the command, and the leader stamps the next entry.
#[test]
fn a_key_outlives_a_jump_of_the_log_time_and_expires_by_the_timers_also_after_a_restart() {
    let (tables, half) = (MemoryTables::default(), AGE_MAX / 2);
    let (mut sessions, first) = (Sessions::default(), keyed("k", &""));
    sessions.record(&first, &None, LogTime::default());
    let repeat = |sessions: &mut Sessions, elapsed, millis| {
        let now = LogTime { millis };
        let terms = Terms { ages: Some(sessions.advance_timers(elapsed, now)), ..Terms::default() };
        sessions.refuse(&Envelope { created: now, ..first.clone() }, terms, now)
    };
    assert_eq!(repeat(&mut sessions, Duration::ZERO, 10 * AGE_MAX_MS), Some(Outcome::Repeated(None)));
    assert_eq!(repeat(&mut sessions, half, 11 * AGE_MAX_MS), Some(Outcome::Repeated(None)));
    let mut batch = consensus_api::TableBatch::default();
    sessions.take_changes(&mut batch).unwrap();
    tables.write(batch).unwrap();
    let mut sessions = Sessions::load(&tables).unwrap();
    assert_eq!(repeat(&mut sessions, Duration::ZERO, 11 * AGE_MAX_MS), Some(Outcome::Repeated(None)));
    assert_eq!(repeat(&mut sessions, half, 12 * AGE_MAX_MS), Some(Outcome::Repeated(None)));
    assert_eq!(repeat(&mut sessions, Duration::from_millis(1), 12 * AGE_MAX_MS), None);
}

/// Replies with this many bytes.
#[derive(Clone, Serialize, serde::Deserialize)]
struct Wordy<const BYTES: usize>;

impl<const BYTES: usize> InMemoryStateMachine for Wordy<BYTES> {
    type Command = ();
    type Reply = String;

    fn apply(&mut self, (): (), _: Context) -> String {
        "x".repeat(BYTES)
    }
}

/// Submits an entry with one key, and returns the kind of its outcome, and whether that has a reply.
fn submit_key<M: Machine>(node: &mut Node<M>, mark: u32, keys_max: u32, key: u64) -> (&'static str, bool) {
    let (number, created) = (node.stored().position.index.0 + 1, LogTime { millis: node.millis });
    let ages = Some(AgeBound { renewed_before: created, horizon: created });
    let entry = batch_with(mark, Terms { keys_max, ages, ..Terms::default() }, number, &[(&key.to_string(), ())]);
    let Outcome::Executed(Some(all)) = node.submit(&Envelope { created, ..entry }) else { panic!() };
    match Outcome::all_in(&all.0).next().unwrap() {
        Outcome::Executed(reply) => ("executed", reply.is_some()),
        Outcome::Repeated(reply) => ("repeated", reply.is_some()),
        Outcome::Full => ("full", false),
        other => panic!("{other:?}"),
    }
}

#[test]
fn builds_with_other_replies_refuse_the_same_keys_and_keep_every_reply_until_it_expires() {
    let tables = Arc::default();
    let mut wordy = try_open(Wordy::<{ 1 << 20 }>, &tables).unwrap();
    let mut terse = try_open(Wordy::<1>, &Arc::default()).unwrap();
    // The terse build sees room for 100 keys, and the wordy build does not.
    for key in 0..101 {
        let keys_max = if key < 100 { &terse.adapter } else { &wordy.adapter }.progress().keys_max();
        let expected = if key < 100 { ("executed", true) } else { ("full", false) };
        assert_eq!(submit_key(&mut wordy, Format::LATEST_MARK, keys_max, key), expected);
        assert_eq!(submit_key(&mut terse, Format::LATEST_MARK, keys_max, key), expected);
    }
    wordy.adapter.flush().unwrap();
    let mut wordy = try_open(Wordy::<{ 1 << 20 }>, &tables).unwrap();
    let keys_max = wordy.adapter.progress().keys_max();
    assert_eq!((keys_max, submit_key(&mut wordy, Format::LATEST_MARK, keys_max, 99)), (63, ("repeated", true)));
    wordy.millis += AGE_MAX_MS + 1;
    assert_eq!(submit_key(&mut wordy, Format::LATEST_MARK, keys_max, 100), ("executed", true));
}

#[test]
fn a_batch_of_the_second_format_is_still_executed_when_the_memory_is_full() {
    let (mut node, mark) = (try_open(Wordy::<{ 1 << 20 }>, &Arc::default()).unwrap(), Format::LATEST_MARK - 1);
    assert!((0..70).all(|key| submit_key(&mut node, mark, 1, key) == ("executed", true)));
    assert_eq!([0, 69].map(|key| submit_key(&mut node, mark, 1, key)), [("repeated", true), ("repeated", false)]);
}
