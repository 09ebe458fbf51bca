//! Each command is executed once, and the sessions stay bounded.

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
fn at_the_limit_on_bytes_a_command_is_remembered_without_its_reply() {
    let (mut sessions, now) = (Sessions::default(), LogTime::default());
    let large = Some(Data::from(vec![0; REPLY_BYTES_MAX]));
    let [first, second] = ["k", "l"].map(|key| keyed(key, &""));
    sessions.record(&first, &large, now);
    sessions.record(&second, &reply("a"), now);
    assert!(sessions.refuse(&first, now) == Some(Outcome::Repeated(large)));
    assert_eq!(sessions.refuse(&second, now), Some(Outcome::Repeated(None)));
}

#[test]
fn at_the_limit_on_keys_only_new_keys_are_refused_until_one_expires() {
    let (mut sessions, now) = (Sessions::default(), LogTime::default());
    let mut envelope = keyed("", &"");
    for key in 0..KEYS_MAX {
        envelope.session = SessionId::Key(key.to_string().into());
        sessions.record(&envelope, &None, now);
    }
    let outcomes = [keyed("new", &""), envelope, numbered(1, 1, "")].map(|it| sessions.refuse(&it, now));
    assert_eq!(outcomes, [Some(Outcome::Full), Some(Outcome::Repeated(None)), None]);
    let later = LogTime { millis: AGE_MAX_MS + 1 };
    assert_eq!(sessions.refuse(&Envelope { created: later, ..keyed("new", &"") }, later), None);
}
