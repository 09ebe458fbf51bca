//! The text format of histories.

use linearizability::{Action, HistoryError, Model, Operation, Outcome, read_history, read_history_for, write_history};

use super::generator::{self, Shape};
use super::{failed, get_absent, ok, put, unknown};

fn text(history: &[Operation]) -> String {
    let mut bytes = Vec::new();
    write_history(&mut bytes, history).unwrap();
    String::from_utf8(bytes).unwrap()
}

/// Returns the error for this line, which is the third.
fn error_of(line: &str) -> String {
    let text = format!("\n{}{line}\n", text(&[ok(1, put("a"), 0, 1)]));
    let error = read_history(text.as_bytes()).unwrap_err();
    assert!(matches!(error, HistoryError::Line { line: 3, .. }), "{error}");
    error.to_string()
}

#[test]
fn a_written_history_reads_back_unchanged() {
    for seed in 0..20 {
        let shape =
            Shape { clients: 5, operations: 100, keys: 3, values: 0, unknown_percent: 20, longest_ns: 50, kv: true };
        let mut history = generator::history(&shape, seed);
        history.push(ok(7, put("\"quoted\"\n\u{0}\u{1f600}"), u64::MAX, u64::MAX));
        // The format has no compare-and-set that returned a value and whose outcome is unknown.
        history.retain(|operation| {
            operation.outcome != Outcome::Unknown || !matches!(operation.action, Action::CasRefused { .. })
        });
        assert_eq!(read_history(text(&history).as_bytes()).unwrap(), history);
    }
}

#[test]
fn lines_have_the_documented_format() {
    let refused = Action::CasRefused { key: "k".into(), from: None, to: "w".into(), found: "x".into() };
    let history = [ok(3, get_absent(), 100, 250), unknown(4, put("v"), 120), failed(5, refused, 310, 400)];
    assert_eq!(
        text(&history),
        "{\"client\":3,\"op\":\"get\",\"key\":\"k\",\"value\":null,\"call\":100,\"return\":250,\"outcome\":\"ok\"}\n\
         {\"client\":4,\"op\":\"put\",\"key\":\"k\",\"value\":\"v\",\"call\":120,\"return\":null,\"outcome\":\"unknown\"}\n\
         {\"client\":5,\"op\":\"cas\",\"key\":\"k\",\"value\":\"x\",\"from\":null,\"to\":\"w\",\"call\":310,\"return\":400,\"outcome\":\"fail\"}\n"
    );
}

#[test]
fn unused_fields_may_be_null() {
    let line = r#"{"client":1,"op":"cas","key":"k","value":null,"from":"a","to":"b","call":1,"return":2,"outcome":"fail"}
{"client":1,"op":"delete","key":"k","value":null,"from":null,"to":null,"call":1,"return":2,"outcome":"ok"}"#;
    let history = read_history(line.as_bytes()).unwrap();
    assert!(matches!(history[0].action, Action::Cas { .. }), "without a value it returned none");
    assert_eq!(history[1].action, Action::Delete { key: "k".into() });
}

#[test]
fn a_malformed_line_is_reported_with_the_expected_form() {
    let base = r#"{"client":1,"op":"put","key":"k","value":"v","call":10,"return":20,"outcome":"ok"}"#;
    for (from, to, expected) in [
        (base, "nonsense", "expected ident"),
        (base, "[1]", "expected an object such as"),
        (base, &base[..40], "EOF while parsing"),
        ("put", "set", "unknown variant `set`, expected one of `get`, `put`, `append`, `delete`, `cas`"),
        ("\"ok\"", "\"yes\"", "unknown variant `yes`, expected one of `ok`, `fail`, `unknown`"),
        ("\"key\"", "\"kee\"", "unknown field `kee`, expected one of `client`, `op`, `key`"),
        ("\"key\":\"k\",", "", "missing field `key`"),
        ("\"call\":10", "\"call\":-1", "invalid value: integer `-1`, expected u64"),
        ("\"call\":10", "\"call\":1.5", "invalid type: floating point `1.5`, expected u64"),
        ("\"return\":20", "\"return\":\"20\"", "invalid type: string \"20\", expected u64"),
        ("\"return\":20", "\"return\":9", "\"return\" is 9, before \"call\" at 10"),
        ("\"return\":20,", "", "missing field `return`"),
        ("\"value\":\"v\"", "\"value\":null", "a put or append has a \"value\""),
        ("\"value\":\"v\"", "\"value\":\"v\",\"from\":\"u\"", "a put or append has a \"value\", and nothing else"),
        ("\"op\":\"put\"", "\"op\":\"cas\"", "a cas has \"from\" and \"to\""),
        ("\"op\":\"put\"", "\"op\":\"delete\"", "a delete has neither \"value\""),
        ("\"op\":\"put\"", "\"op\":\"cas\",\"from\":\"a\",\"to\":\"b\"", "only if it failed"),
    ] {
        assert!(base.contains(from));
        let message = error_of(&base.replace(from, to));
        assert!(message.starts_with("3: ") && message.contains(expected), "{message}");
    }
}

#[test]
fn invalid_utf8_is_reported_with_its_line() {
    let error = read_history(&b"{\"client\":\xff}\n"[..]).unwrap_err();
    assert!(error.to_string().starts_with("1: "), "{error}");
}

#[test]
fn an_append_to_a_register_is_reported_with_its_line() {
    let text = text(&[ok(1, put("a"), 0, 1), ok(1, super::append("b"), 2, 3)]);
    let error = read_history_for(Model::Register, text.as_bytes()).unwrap_err();
    assert!(error.to_string().starts_with("2: a register has no append"), "{error}");
}
