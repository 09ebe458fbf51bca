//! Describes the commands and flags of a clap parser in Markdown. The parser must be built.

use clap::{Arg, Command};

use crate::{names, sentences};

/// Returns the arguments that the help shows, without `--help` and `--version`.
pub fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|flag| !flag.is_hide_set() && !["help", "version"].contains(&flag.get_id().as_str()))
}

/// Returns the subcommands that the help shows, without `help`.
pub fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

/// Returns the list item of an argument.
///
/// # Panics
/// If the argument has no help text.
pub fn item(flag: &Arg) -> String {
    let help = flag.get_long_help().or(flag.get_help()).unwrap_or_else(|| panic!("{flag} has no help; add it"));
    // A help text states in brackets what clap does not know, such as a default that depends on other flags.
    let help = help.to_string().replace(" [default: ", ". Default: ").replace(" [possible values: ", ". Values: ");
    let mut text = sentences(help.strip_suffix(']').unwrap_or(&help));
    let short = flag.get_short().filter(|_| flag.get_long().is_some()).map(|short| format!("-{short}"));
    let aliases = flag.get_visible_aliases().into_iter().flatten().map(|alias| format!("--{alias}"));
    let spellings = names([flag.to_string().replace(['<', '>'], "")].into_iter().chain(short).chain(aliases));
    if flag.get_action().takes_values() {
        let values = flag.get_possible_values();
        let values = names(values.iter().filter(|value| !value.is_hide_set()).map(|value| value.get_name()));
        let defaults = names(flag.get_default_values().iter().map(|value| value.display()));
        for (label, list, is_hidden) in [
            ("Values", values, flag.is_hide_possible_values_set()),
            ("Default", defaults, flag.is_hide_default_value_set()),
        ] {
            if !list.is_empty() && !is_hidden {
                text += &format!(" {label}: {list}.");
            }
        }
    }
    if flag.is_required_set() && !flag.is_positional() {
        text += " Required.";
    }
    if let Some(variable) = flag.get_env() {
        text += &format!(" Variable: `{}`.", variable.display());
    }
    format!("- {spellings}: {text}\n")
}

/// Returns the list of these arguments, grouped under the headings of the help.
pub fn list<'a>(flags: impl IntoIterator<Item = &'a Arg>) -> String {
    let mut groups: Vec<(Option<&str>, String)> = vec![(None, String::new())];
    for flag in flags {
        match groups.iter_mut().find(|(heading, _)| *heading == flag.get_help_heading()) {
            Some((_, items)) => *items += &item(flag),
            None => groups.push((flag.get_help_heading(), item(flag))),
        }
    }
    let groups = groups.into_iter().filter(|(_, items)| !items.is_empty());
    groups
        .map(|(heading, items)| heading.map(|it| format!("**{it}**\n\n")).unwrap_or_default() + &items + "\n")
        .collect()
}
