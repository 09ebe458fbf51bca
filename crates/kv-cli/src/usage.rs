//! Reports a wrong command line in one line.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue};

/// Formats an error of `parser` as one line: the mistake, what may have been meant, and the help to read. `words` is
/// what the user typed.
pub fn one_line(error: &clap::Error, parser: &clap::Command, words: &[OsString]) -> String {
    let text = error.render().to_string();
    let mut parts: Vec<String> = text
        .split("\n\n")
        .filter(|part| !part.trim_start().starts_with("Usage:") && !part.starts_with("For more information"))
        .map(|part| part.split_whitespace().collect::<Vec<_>>().join(" "))
        .filter(|part| !part.is_empty())
        .collect();
    let (mut command, mut path) = (parser, String::new());
    for found in words {
        if let Some(found) = found.to_str().and_then(|word| command.find_subcommand(word)) {
            path += &format!(" {}", found.get_name());
            command = found;
        }
    }
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand)
        && error.get(ContextKind::SuggestedSubcommand).is_none()
    {
        let names: Vec<&str> = command.get_subcommands().map(clap::Command::get_name).collect();
        if let Some(name) = nearest(word, &names) {
            parts.push(format!("tip: a similar subcommand exists: '{name}'"));
        } else if !path.is_empty() {
            parts.push(format!("'{}' has {}", command.get_name(), names.join(", ")));
        }
    }
    parts.push(match parser.get_name() {
        // The parser of the prompt has no name.
        "" => format!("see 'help{path}'"),
        name => format!("see '{name}{path} --help'"),
    });
    let line = parts.join("; ");
    line.strip_prefix("error: ").unwrap_or(&line).to_owned()
}

/// Returns the name that a misspelt word probably means. The parser's own suggestion misses swapped letters in short
/// words.
fn nearest<'a>(word: &str, names: &[&'a str]) -> Option<&'a str> {
    let near = names.iter().map(|name| (strsim::osa_distance(word, name), *name));
    near.filter(|(distance, name)| *distance <= 2 && 2 * distance < name.len().max(3)).min().map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_that_resembles_no_name_gets_no_suggestion() {
        assert_eq!(["", "x", "zebra"].map(|word| nearest(word, &["put", "get", "scan"])), [None; 3]);
    }
}
