//! Generates the pages of `docs/reference` from the code. Each page has a test that fails if the committed file is stale.
//! `make reference` runs the same tests with `UPDATE_GOLDENFILES=1`, and they then write the files.
//!
//! ```text
//!   templates/PAGE.md.in ── {{name}} ◀── flags, schemas, metrics and constants of the code ──▶ docs/reference/PAGE.md
//! ```
//!
//! A template has the text that the code does not have, and must use every value. So a new metric, limit or type fails
//! its test until the template explains it.
//!
//! The tests are in `tests/reference`, except those for `compare`, whose types are private to that program: see
//! `benches/compare/src/reference_pages.rs`.

#![warn(missing_docs)]
// Only tests use this crate.
#![allow(clippy::unwrap_used)]

pub mod commands;
pub mod schema;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use regex::Regex;

/// The heading at which the part of `compare` begins in `flags.md`. Each program's test keeps the other part.
pub const COMPARE_HEADING: &str = "\n## compare\n";

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

/// Reads a file by its path in the repository.
pub fn read(path: &str) -> String {
    fs::read_to_string(in_repository(path)).unwrap_or_else(|error| panic!("cannot read {path}: {error}"))
}

/// Asserts that a file of the repository has this content, or writes the content if `UPDATE_GOLDENFILES` is 1.
#[track_caller]
pub fn assert_current(path: &str, content: &(impl AsRef<[u8]> + ?Sized)) {
    let (committed, content) = (fs::read(in_repository(path)).unwrap_or_default(), content.as_ref());
    if committed == content {
        return;
    }
    if std::env::var("UPDATE_GOLDENFILES").is_ok_and(|value| value == "1") {
        return fs::write(in_repository(path), content).unwrap();
    }
    let equal = committed.iter().zip(content).take_while(|(old, new)| old == new);
    let line = equal.filter(|(byte, _)| **byte == b'\n').count() + 1;
    panic!("{path} is stale from line {line} on; run `make reference`, and commit the result");
}

/// Returns a template in which each `{{name}}` is replaced with its value.
///
/// # Panics
/// If the template lacks the name of a value, or has a name without a value.
#[track_caller]
pub fn fill(template: &str, values: impl IntoIterator<Item = (impl AsRef<str>, String)>) -> String {
    let path = format!("testing/reference/templates/{template}.md.in");
    let mut text = read(&path);
    for (name, value) in values {
        let placeholder = format!("{{{{{}}}}}", name.as_ref());
        assert!(text.contains(&placeholder), "{path} lacks {placeholder}; add it, and run `make reference`");
        text = text.replace(&placeholder, value.trim_end());
    }
    let unknown = text.lines().find(|line| line.contains("{{"));
    assert_eq!(unknown, None, "{path} names a value that the code does not have; remove it");
    text
}

/// Converts a help text to sentences in Markdown. Flags, variables and commands in single quotes become code.
pub fn sentences(help: &str) -> String {
    static QUOTED: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"(^|[ (])'([^']+)'").unwrap());
    static CODE: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"`[^`]*`|\B--[a-z][a-z0-9-]*( (lease|memory|etcd)\b)?|QUORATE_[A-Z_*]+|docs/[a-z/-]+\.md").unwrap()
    });
    let text = help.split_whitespace().collect::<Vec<_>>().join(" ");
    let text = QUOTED.replace_all(&text, "$1`$2`");
    let text = CODE.replace_all(&text, |found: &regex::Captures<'_>| match found[0].strip_prefix("docs/") {
        Some(page) => format!("[{page}](../{page})"),
        None => format!("`{}`", found[0].trim_matches('`')),
    });
    if text.is_empty() || text.ends_with('.') { text.into_owned() } else { format!("{text}.") }
}

/// Formats a number with a comma between thousands.
pub fn number(value: impl ToString) -> String {
    let mut text = value.to_string();
    for at in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    text
}

/// Formats names as code, separated by commas.
pub fn names(names: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    names.into_iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}
