//! The page loads nothing, shows every operation and escapes everything from the history.

use linearizability::{Action, Limits, Model, Operation, check, page};

use super::generator::{self, Shape};
use super::{get, ok, put, unknown};

fn drawn(history: &[Operation], title: &str) -> String {
    let page = page(history, &check(history, Model::Kv, &Limits::default()), title);
    for outside in ["<link", "<img", "src=", "href=\"http", "url(", "@import"] {
        assert!(!page.contains(outside), "the page loads something: {outside}");
    }
    assert_eq!(page.matches("<script").count(), 1, "the history added a script");
    page
}

#[test]
fn the_page_names_and_marks_the_operation_at_which_the_history_breaks() {
    let history = [ok(1, put("a"), 0, 10), ok(2, get("b"), 20, 30), unknown(3, put("c"), 5)];
    let page = drawn(&history, "t");
    assert!(page.contains("not linearizable"));
    assert!(page.contains("<p class=\"summary\">The history breaks at 30 ns, when client 2&#39;s get"));
    assert!(page.contains("<a href=\"#break\">"));
    assert_eq!(page.matches("id=\"break\"").count(), 1);
    assert_eq!(page.matches("grid-column:").count(), 3, "a bar for each operation");
    assert_eq!(page.matches("<div class=\"bar ok breaks\"").count(), 1);
    assert_eq!(page.matches("<div class=\"bar unknown\"").count(), 1);
    // The times are 0, 5, 10, 20 and 30, with two columns each.
    assert!(page.contains("<div class=\"bar ok\" style=\"grid-column:1/6\""), "{page}");
    for client in 1..=3 {
        assert!(page.contains(&format!("<b>client {client}</b>")), "no lane for client {client}");
    }
}

#[test]
fn markup_in_a_history_is_escaped() {
    let markup = "</title><script>alert('\"&\")</script>{class}\u{0}";
    let action = |value: &str| Action::Get { key: markup.into(), value: Some(value.into()) };
    for history in [
        vec![ok(1, action(markup), 0, 10)],
        vec![ok(1, Action::Put { key: markup.into(), value: markup.into() }, 0, 9)],
    ] {
        let page = drawn(&history, markup);
        assert!(!page.contains('\u{0}') && page.contains("{class}"), "{page}");
        assert_eq!(page.matches("</title>").count(), 1);
    }
}

#[test]
fn of_a_huge_history_only_the_key_of_the_counterexample_is_drawn() {
    let shape =
        Shape { clients: 50, operations: 20_000, keys: 4, values: 0, unknown_percent: 0, longest_ns: 500, kv: false };
    let mut history = generator::history(&shape, 1);
    let end = history.iter().filter_map(|operation| operation.returned).max().unwrap();
    history.push(ok(3, Action::Get { key: "k2".into(), value: Some("never written".into()) }, end + 1, end + 2));
    let page = drawn(&history, "huge");
    assert!(page.matches("<div class=\"bar").count() <= 2_000);
    assert!(page.contains("of 20001 operations are drawn"));
    assert!(!page.contains("&quot;k1&quot;"), "another key is drawn");
    assert_eq!(page.matches("id=\"break\"").count(), 1);
}
