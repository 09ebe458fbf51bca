//! The part of `docs/reference/flags.md` about `kv-service`: its commands, its engine options and its exit codes.

use std::io::ErrorKind;

use clap::{Arg, Command};
use consensus_api::{EngineName, EngineOption, OptionKind};
use kv_cli::CliError;
use kv_service::ServiceError;
use reference::commands::{arguments, item, list, subcommands};
use reference::{COMPARE_HEADING, assert_current, fill, names, number, read, sentences};

const PAGE: &str = "docs/reference/flags.md";

/// Returns whether the command has a flag with the same description.
fn has_flag(command: &Command, flag: &Arg) -> bool {
    arguments(command).any(|own| item(own) == item(flag))
}

/// Describes a command and its subcommands. Links replace the flags that it shares with a node or a connection.
fn section(command: &Command, node: &Command, connection: &Command) -> String {
    let name = command.get_bin_name().unwrap().strip_prefix("kv-service ").unwrap();
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    let is_command_line = |text: &str| text.contains("kv-service") || text.contains(" -- ");
    let mut text = match about.split_once(": ").filter(|(_, rest)| is_command_line(rest)) {
        Some((summary, example)) => sentences(&format!("{summary}: `{example}`")),
        None => sentences(&about),
    };
    if command.get_visible_aliases().next().is_some() {
        text += &format!(" It is also called {}.", names(command.get_visible_aliases()));
    }
    let (of_node, mut own): (Vec<_>, Vec<_>) = arguments(command).partition(|flag| has_flag(node, flag));
    if !of_node.is_empty() {
        let flags = names(of_node.iter().map(|flag| format!("--{}", flag.get_long().unwrap())));
        text += &format!(" It takes these [flags of a node](#flags-of-a-node): {flags}.");
    }
    if arguments(connection).all(|flag| own.iter().any(|own| own.get_id() == flag.get_id())) {
        text += " It takes the [connection flags](#connection-flags).";
        own.retain(|flag| !has_flag(connection, flag));
    }
    let notes = command.get_after_long_help().or(command.get_after_help()).map(ToString::to_string).unwrap_or_default();
    for note in notes.lines().filter(|note| !note.is_empty()) {
        let example = note.strip_prefix("Example: ").map(|example| format!("Example: `{example}`"));
        text += &format!("\n\n{}", example.unwrap_or_else(|| sentences(note)));
    }
    let subcommands: String = subcommands(command).map(|command| section(command, node, connection)).collect();
    format!("### {name}\n\n{text}\n\n{}{subcommands}", list(own))
}

fn engine_options() -> String {
    let catalog = kv_service::engines::catalog();
    let mut options: Vec<(EngineOption, Vec<EngineName>)> = Vec::new();
    for engine in catalog.names() {
        for option in catalog.options(engine).into_iter().filter(|option| catalog.uses_option(engine, option)) {
            match options.iter_mut().find(|(known, _)| *known == option) {
                Some((_, engines)) => engines.push(engine),
                None => options.push((option, vec![engine])),
            }
        }
    }
    options.sort_by_key(|(option, _)| option.name);
    options.iter().map(|(option, engines)| engine_option(option, engines)).collect()
}

fn engine_option(option: &EngineOption, engines: &[EngineName]) -> String {
    let values = match option.kind {
        OptionKind::Bool { default } => format!("Default: `{default}`."),
        OptionKind::Number { default, min, max } => {
            format!("From {} to {}. Default: {}.", number(min), number(max), number(default))
        }
        OptionKind::Optional { max, needs } => {
            let needs = needs.map(|other| format!(" It needs `{other}`.")).unwrap_or_default();
            format!("At most {}. Default: 0, which is off.{needs}", number(max))
        }
    };
    let agreement = if option.must_agree { " **All members must agree.**" } else { "" };
    format!("- `{}`: {} {values} Engines: {}.{agreement}\n", option.name, sentences(option.help), names(engines))
}

#[test]
fn the_reference_of_the_flags_of_the_service_is_current() {
    let mut program = kv_service::cli::parser();
    program.build();
    // The prompt has the flags of a connection, and no others.
    let [node, connection] = ["node", "repl"].map(|name| program.find_subcommand(name).unwrap());
    let mut commands = Vec::from_iter(subcommands(&program).filter(|command| command.get_name() != "node"));
    commands.sort_by_key(|command| command.get_name());
    let links = Vec::from_iter(commands.iter().map(|command| format!("[{0}](#{0})", command.get_name())));
    let not_started = |kind: ErrorKind| CliError::NoSuchCommand { command: "".into(), source: kind.into() };
    let values = [
        ("node", list(arguments(node))),
        ("connection", list(arguments(connection))),
        ("links", links.join(", ")),
        ("commands", commands.iter().map(|command| section(command, node, connection)).collect()),
        ("engine options", engine_options()),
        ("failure", ServiceError::Failed(String::new()).exit_status().to_string()),
        ("wrong usage", ServiceError::Usage(String::new()).exit_status().to_string()),
        ("not executable", not_started(ErrorKind::PermissionDenied).exit_status().to_string()),
        ("not found", not_started(ErrorKind::NotFound).exit_status().to_string()),
    ];
    let committed = read(PAGE);
    assert_current(PAGE, &(fill("flags", values) + &committed[committed.find(COMPARE_HEADING).unwrap()..]));
}
