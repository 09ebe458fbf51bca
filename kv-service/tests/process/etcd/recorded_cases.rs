//! Replays `recorded_cases.json`: requests to the JSON gateway, and what etcd responds to them.
//!
//! The cases run in their order on a store that is empty at first. A case has a list of steps in `request`, and an
//! entry in `expect` for each step.
//!
//! | field of a step | meaning |
//! | --- | --- |
//! | `path`, `method`, `headers`, `body` | the request; the default method is POST, and a string is sent as it is |
//! | `save` | variables, each with the field of the response that it takes |
//! | `read` | the number of messages to read from a stream |
//! | `during` | steps to run after the first message |
//! | `quiet` | no further message may follow |
//!
//! An expectation has a `status`, by default 200, and a pattern for the `body` or the `messages`; see [`fits`].
//! `"$NAME"` stands for a variable, and `"$R"`, `"$R+1"` or `"$R-1"` for a revision relative to the start of the case.
//! `{"$repeat": [text, count]}` stands for a long string.

use std::collections::HashMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::{Endpoint, base64};
use crate::raw_http::{Response, ask};

const QUIET_TIME: Duration = Duration::from_millis(100);

/// Runs all cases except those with the names in `skipped`, and panics with all differences.
pub fn assert_pass(endpoint: Endpoint, skipped: &[&str]) {
    let cases: Vec<Value> = serde_json::from_str(include_str!("recorded_cases.json")).unwrap();
    let mut differences = Vec::new();
    for case in cases.iter().filter(|case| !skipped.iter().any(|name| case["name"] == *name)) {
        let mut replay = Replay::start(endpoint);
        // Later steps run even after a difference, because they may clean up for the next case.
        for (number, step) in case["request"].as_array().unwrap().iter().enumerate() {
            let (status, found) = replay.run(step);
            let expected = replay.substitute(&case["expect"][number]);
            let pattern = expected.get("body").or(expected.get("messages"));
            let has_status = expected["status"].as_u64().unwrap_or(200) == u64::from(status);
            if !has_status || pattern.is_some_and(|pattern| !fits(pattern, Some(&found))) {
                differences.push(format!("{}, step {number}: expected {expected}, got {status} {found}", case["name"]));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// The state of one case.
struct Replay {
    endpoint: Endpoint,
    first_revision: i64,
    variables: HashMap<String, Value>,
}

impl Replay {
    fn start(endpoint: Endpoint) -> Replay {
        let response = endpoint.call("/v3/kv/range", &json!({ "key": base64("any") }));
        let first_revision = response["header"]["revision"].as_str().unwrap().parse().unwrap();
        Replay { endpoint, first_revision, variables: HashMap::new() }
    }

    /// Returns the status, and the body or the list of messages. A body that is no JSON becomes a string.
    fn run(&mut self, step: &Value) -> (u16, Value) {
        let response = self.send(step);
        let status = response.status;
        if step.get("read").is_some() {
            return (status, self.read_stream(step, response));
        }
        let text = response.body();
        let body = serde_json::from_str::<Value>(&text).unwrap_or_else(|_| Value::from(text.as_str()));
        for (name, field) in step["save"].as_object().into_iter().flatten() {
            self.variables.insert(format!("${name}"), body[field.as_str().unwrap()].clone());
        }
        (status, body)
    }

    fn send(&self, step: &Value) -> Response {
        let body = match self.substitute(&step["body"]) {
            Value::String(text) => text,
            body => body.to_string(),
        };
        let headers = step["headers"].as_object().into_iter().flatten();
        let headers: Vec<_> = headers.map(|(name, value)| (name.as_str(), value.as_str().unwrap())).collect();
        let method = step["method"].as_str().unwrap_or("POST");
        ask(&self.endpoint.address(), method, step["path"].as_str().unwrap(), &headers, &body)
    }

    fn read_stream(&mut self, step: &Value, mut response: Response) -> Value {
        let mut messages: Vec<Value> = Vec::new();
        for number in 0..step["read"].as_u64().unwrap() {
            let Some(line) = response.line() else { break };
            messages.push(serde_json::from_str(&line).unwrap());
            if number == 0 {
                for other in step["during"].as_array().into_iter().flatten() {
                    self.run(other);
                }
            }
        }
        if step["quiet"].as_bool() == Some(true) && !response.stays_quiet_for(QUIET_TIME) {
            messages.push("a further message".into());
        }
        Value::Array(messages)
    }

    /// Replaces the variables, the revisions and the long strings.
    fn substitute(&self, value: &Value) -> Value {
        if let Some(repeat) = value.get("$repeat") {
            return repeat[0].as_str().unwrap().repeat(repeat[1].as_u64().unwrap() as usize).into();
        }
        match value {
            Value::Array(items) => Value::Array(items.iter().map(|item| self.substitute(item)).collect()),
            Value::Object(fields) => {
                Value::Object(fields.iter().map(|(name, field)| (name.clone(), self.substitute(field))).collect())
            }
            Value::String(text) => match text.strip_prefix("$R") {
                Some("") => self.first_revision.to_string().into(),
                Some(offset) => (self.first_revision + offset.parse::<i64>().unwrap()).to_string().into(),
                None => self.variables.get(text).unwrap_or(value).clone(),
            },
            _ => value.clone(),
        }
    }
}

/// Returns whether a value, which is `None` for a missing field, fits a pattern. An object may have further fields, but
/// a list no further items. `"$any"` requires the field, `"$absent"` forbids it, and `null` allows only a default.
fn fits(pattern: &Value, found: Option<&Value>) -> bool {
    let Some(found) = found else { return pattern.is_null() || *pattern == "$absent" };
    match (pattern, found) {
        (Value::Null, _) => json!([null, 0, "0", false, "", [], {}]).as_array().unwrap().contains(found),
        (Value::Object(patterns), Value::Object(fields)) => {
            patterns.iter().all(|(name, pattern)| fits(pattern, fields.get(name)))
        }
        (Value::Array(patterns), Value::Array(items)) => {
            let mut pairs = patterns.iter().zip(items);
            patterns.len() == items.len() && pairs.all(|(pattern, item)| fits(pattern, Some(item)))
        }
        _ => *pattern == "$any" || pattern == found,
    }
}

#[test]
fn a_pattern_rejects_each_kind_of_difference() {
    let pattern = json!({ "a": "$any", "b": "$absent", "c": null, "d": [{ "e": "1" }] });
    let valid = json!({ "a": 5, "c": "0", "d": [{ "e": "1", "f": 2 }] });
    assert!(fits(&pattern, Some(&valid)));
    assert!(!fits(&pattern, Some(&json!({ "d": [{ "e": "1" }] }))));
    for (name, value) in [("b", json!(0)), ("c", json!("1")), ("d", json!([])), ("d", json!([{ "e": 1 }]))] {
        let mut different = valid.clone();
        different[name] = value;
        assert!(!fits(&pattern, Some(&different)), "{different}");
    }
}
