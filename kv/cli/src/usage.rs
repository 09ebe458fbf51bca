//! Reports a wrong command line in one line.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue};

/// Words that users of etcdctl and similar programs try, and the command that they probably want.
const EQUIVALENTS: &[(&[&str], &str)] = &[
    (&["switch"], "engine switch"),
    (&["engines", "options"], "engine options"),
    (&["member", "nodes", "members list"], "members"),
    (&["endpoint", "health", "leader", "info"], "status"),
    (&["move-leader"], "transfer"),
    (&["list", "keys", "range"], "scan"),
    (&["remove"], "del"),
    (&["lease"], "session"),
    (&["elect"], "lock"),
    (&["check", "benchmark"], "bench"),
    (&["compaction"], "compact"),
    (&["defrag"], "defragment"),
    (&["make-mirror"], "export"),
    (&["backup"], "snapshot save"),
    (&["restore"], "snapshot restore"),
    (&["user delete"], "user remove"),
    (&["user get"], "user list"),
    (&["shell"], "repl"),
    (&["start", "run", "serve", "server"], "node"),
    (&["kill"], "cluster kill"),
    (&["pause"], "cluster pause"),
    (&["resume"], "cluster resume"),
    (&["restart"], "cluster restart"),
];
/// The commands of etcdctl that have no equivalent in this program.
const ETCDCTL_ONLY: &[&str] = &["alarm", "role"];

/// Formats an error of `parser` as one line: the mistake, what may have been meant, and the help to read. `words` is
/// what the user typed.
pub fn one_line(error: &clap::Error, parser: &clap::Command, words: &[OsString]) -> String {
    // The message of the standard library does not say what to write.
    let text =
        error.render().to_string().replace("invalid digit found in string", "write a whole number, with digits only");
    let mut parts: Vec<String> = text
        .split("\n\n")
        .filter(|part| !part.trim_start().starts_with("Usage:") && !part.starts_with("For more information"))
        .map(|part| part.split_whitespace().collect::<Vec<_>>().join(" "))
        .filter(|part| !part.is_empty())
        .collect();
    let (mut command, mut path) = (parser, String::new());
    let unknown = match error.get(ContextKind::InvalidSubcommand) {
        Some(ContextValue::String(word)) => Some(word.as_str()),
        _ => None,
    };
    for found in words.iter().take_while(|word| unknown.is_none() || word.to_str() != unknown) {
        if let Some(found) = found.to_str().and_then(|word| command.find_subcommand(word)) {
            path += &format!(" {}", found.get_name());
            command = found;
        }
    }
    if let Some(tip) = unknown.and_then(|word| equivalent(format!("{path} {word}").trim_start(), parser)) {
        // Drop the parser's suggestion, which only compares spellings.
        parts.truncate(1);
        parts.push(tip);
    } else if let Some(tip) = flag_tip(error, &path) {
        parts.truncate(1);
        parts.push(format!("tip: {tip}"));
    } else if let Some(word) = unknown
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

/// Returns a tip if `typed` is another program's name for a command that `parser` has, or a command of etcdctl only.
fn equivalent(typed: &str, parser: &clap::Command) -> Option<String> {
    if ETCDCTL_ONLY.contains(&typed) {
        return Some(format!("tip: run 'etcdctl {typed}' against the port of etcd's API"));
    }
    let (_, command) = EQUIVALENTS.iter().find(|(names, _)| names.contains(&typed))?;
    command.split(' ').try_fold(parser, |parent, name| parent.find_subcommand(name))?;
    Some(format!("tip: use '{command}'"))
}

/// Returns a tip if the error is about a flag or a value that another program has. `path` names the command.
fn flag_tip(error: &clap::Error, path: &str) -> Option<&'static str> {
    let Some(ContextValue::String(flag)) = error.get(ContextKind::InvalidArg) else { return None };
    let is_file =
        matches!(error.get(ContextKind::InvalidValue), Some(ContextValue::String(value)) if value.contains("workload"));
    Some(match (path.trim_start(), flag.split([' ', '=']).next()?) {
        ("get", "--prefix") => "use 'scan PREFIX'",
        ("" | "node", "--initial-cluster") => {
            "give each founder a number as its --id, and name all with --peer ID=HOST:PORT"
        }
        ("bench", "--workload") if is_file => {
            "YCSB's files are not read; name a core workload by its letter, such as --workload a, and set --keys and --value-bytes"
        }
        _ => return None,
    })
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
