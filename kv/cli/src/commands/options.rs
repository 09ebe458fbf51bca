//! Prints engine options: their declarations for `engine options`, and their values for `status`.

use consensus_api::{EngineName, EngineOption, OptionKind};
use kv_api::EngineCatalog;
use kv_client::protocol::{EngineOptionReply, OptionValueReply, StatusReply};
use serde_json::{Value, json};

use super::context::CommandContext;
use super::output::table;
use crate::error::CliError;

/// Lists the options that a node with `engine` accepts, or the options of all engines if `engine` is `None`.
pub(super) fn list(engine: Option<&str>, catalog: &EngineCatalog, context: &CommandContext) -> Result<(), CliError> {
    let engines: Vec<EngineName> = match engine.map(|name| catalog.parse(name)).transpose()? {
        Some(engine) => std::iter::once(engine).chain(catalog.switches_to(engine)).collect(),
        None => catalog.names().collect(),
    };
    let mut options: Vec<EngineOption> = engines.iter().flat_map(|engine| catalog.options(*engine)).collect();
    options.sort_by_key(|option| option.name);
    options.dedup_by_key(|option| (option.name, option.kind));
    let readers = |option: &EngineOption| -> Vec<&str> {
        let readers = engines.iter().filter(|engine| catalog.uses_option(**engine, option));
        readers.map(|engine| engine.as_str()).collect()
    };
    let objects: Vec<Value> = options.iter().map(|option| object(option, &readers(option))).collect();
    context.print(&json!({ "options": objects }), || {
        let rows = options.iter().map(|option| row(option, &readers(option)));
        table(std::iter::once("option\tengines\tvalues\tdefault\tmeaning".to_owned()).chain(rows))
    })
}

fn row(option: &EngineOption, engines: &[&str]) -> String {
    let EngineOption { name, help, kind, must_agree } = option;
    let note = if *must_agree { " All members must agree on it, and a cluster cannot change it." } else { "" };
    format!("{name}\t{}\t{kind}\t{}\t{help}{note}", engines.join(", "), option.default_value())
}

fn object(option: &EngineOption, engines: &[&str]) -> Value {
    let (kind, bounds) = match option.kind {
        OptionKind::Bool { .. } => ("boolean", None),
        OptionKind::Number { min, max, .. } => ("number", Some((min, max))),
        OptionKind::Optional { max, .. } => ("number", Some((0, max))),
    };
    let (min, max) = bounds.unzip();
    json!({
        "name": option.name,
        "engines": engines,
        "type": kind,
        "default": OptionValueReply::from(option.default_value()),
        "min": min,
        "max": max,
        "must_agree": option.must_agree,
        "help": option.help,
    })
}

/// Describes the options of these nodes. Nodes with the same values share their lines.
pub(super) fn summary(statuses: &[&StatusReply]) -> Vec<String> {
    let mut groups: Vec<(&StatusReply, Vec<String>)> = Vec::new();
    for status in statuses {
        match groups.iter_mut().find(|(first, _)| first.engine_options == status.engine_options) {
            Some((_, nodes)) => nodes.push(status.node_id.to_string()),
            None => groups.push((status, vec![status.node_id.to_string()])),
        }
    }
    let mut lines = Vec::new();
    for (StatusReply { engine, engine_options, .. }, nodes) in &groups {
        let at = if groups.len() > 1 { format!(" at node {}", nodes.join(", ")) } else { String::new() };
        let in_use = engine_options.iter().filter(|option| option.in_use);
        lines.extend(assignments(in_use).map(|text| format!("options of {engine}{at}: {text}")));
        let unused = engine_options.iter().filter(|option| !option.in_use && option.value != option.default);
        lines.extend(assignments(unused).map(|text| format!("set{at}, but not used by {engine}: {text}")));
    }
    lines
}

/// Formats the options as `NAME=VALUE`, separated by spaces. Returns `None` if there are no options.
fn assignments<'a>(options: impl Iterator<Item = &'a EngineOptionReply>) -> Option<String> {
    let words: Vec<String> = options.map(|option| format!("{}={}", option.name, option.value)).collect();
    (!words.is_empty()).then(|| words.join(" "))
}
