//! Writes out what a plan's file abbreviates, before its fields are checked.
//!
//! ```text
//!   subjects = ["raft"]           ──▶   { name = "raft", engine = "raft" }
//!   no cases                      ──▶   one case
//!   [defaults]                    ──▶   the fields that a case lacks
//!   regions = ["us-east-1", …]    ──▶   one node in each region, with the measured round trips
//!   regions, without nodes        ──▶   nodes = the number of nodes in the regions
//!   sweep = { clients = [1, 8] }  ──▶   each case twice: "clients = 1" and "clients = 8"
//! ```

use compare::BoxError;
use toml::{Table, Value};

use super::case::Swept;
use super::cloud_regions;

/// A plan is a TOML file that says what to compare. Only `subjects` is required.
// This type exists only for the reference, to describe the fields that `expand` removes.
#[cfg(test)]
#[derive(schemars::JsonSchema)]
#[schemars(rename = "Plan")]
#[allow(dead_code)]
pub(crate) struct PlanFile {
    #[schemars(flatten)]
    plan: super::Plan,
    /// The fields that a case lacks. A case's field replaces the default as a whole, also if it is a list or a table.
    defaults: Option<super::Case>,
    /// Repeats every case for each value of one parameter: a field of a case, as in `{ nodes = [3, 5, 7] }`; an option,
    /// as in `{ options.inflight-messages-max = [1, 16] }`; a flag of the nodes, as in
    /// `{ --election-timeout-ms = [150, 500] }`; or a field within a list, as in
    /// `{ links.0.faults.delay_us = [0, 1000] }`. A swept case has a name such as `nodes = 5`, or
    /// `at a follower, nodes = 5` if the original has a name. A number becomes the x axis of the plots. A sweep of
    /// `clients` or `rate_per_s` also gives the curves of p50 and p99 against the achieved throughput.
    sweep: Option<serde_json::Map<String, serde_json::Value>>,
}

pub(super) fn expand(mut plan: Table) -> Result<Table, BoxError> {
    for subject in plan.get_mut("subjects").and_then(Value::as_array_mut).into_iter().flatten() {
        if subject.is_str() {
            *subject = Table::from_iter([("engine".to_owned(), subject.clone())]).into();
        }
        if let (Some(engine), Some(subject)) = (subject.get("engine").cloned(), subject.as_table_mut()) {
            subject.entry("name").or_insert(engine);
        }
    }
    let defaults: Table = plan.remove("defaults").map(Value::try_into).transpose()?.unwrap_or_default();
    let mut cases: Vec<Table> = plan.remove("cases").map(Value::try_into).transpose()?.unwrap_or_default();
    if cases.is_empty() {
        cases.push(Table::new());
    }
    for case in &mut cases {
        *case = defaults.clone().into_iter().chain(case.clone()).collect();
        if let Some(regions) = case.get_mut("regions").and_then(Value::as_array_mut).filter(|it| !it.is_empty()) {
            expand_regions(regions)?;
            let nodes: usize = regions.iter().filter_map(|region| Some(region.get("nodes")?.as_array()?.len())).sum();
            case.entry("nodes").or_insert(i64::try_from(nodes)?.into());
        }
    }
    if let Some(sweep) = plan.remove("sweep") {
        let (parameter, values) = parse_sweep(&sweep)?;
        let swept = cases.iter().flat_map(|case| values.iter().map(|value| with_value(case, &parameter, value)));
        cases = swept.collect::<Result<_, _>>()?;
    }
    plan.insert("cases".to_owned(), cases.into());
    Ok(plan)
}

/// Gives a region that is only a name the node with its position, and a region without round trips those of its name.
fn expand_regions(regions: &mut [Value]) -> Result<(), BoxError> {
    let name = |region: &Value| region.get("name").unwrap_or(region).as_str().unwrap_or_default().to_owned();
    let names = Vec::from_iter(regions.iter().map(name));
    let names = Vec::from_iter(names.iter().map(String::as_str));
    for ((node, region), name) in (1_i64..).zip(regions).zip(&names) {
        if region.is_str() {
            let fields = [("name".to_owned(), region.clone()), ("nodes".to_owned(), vec![node].into())];
            *region = Table::from_iter(fields).into();
        }
        if let Some(region) = region.as_table_mut().filter(|it| !it.contains_key("round_trips_ms")) {
            region.insert("round_trips_ms".to_owned(), cloud_regions::round_trips_ms(name, &names)?.into());
        }
    }
    Ok(())
}

/// Returns the parameter, whose parts are joined by dots, and its values.
fn parse_sweep(mut sweep: &Value) -> Result<(String, &[Value]), &'static str> {
    let mut parts = Vec::new();
    while let Some((part, inner)) = sweep.as_table().filter(|it| it.len() == 1).and_then(|it| it.iter().next()) {
        parts.push(part.as_str());
        sweep = inner;
    }
    match sweep.as_array() {
        Some(values) if !values.is_empty() && !parts.is_empty() => Ok((parts.join("."), values)),
        _ => Err("give the sweep one parameter and its values, as in sweep = { clients = [1, 8, 64] }"),
    }
}

/// Returns the case with the parameter set. A parameter that begins with `--` is a flag of the nodes.
fn with_value(case: &Table, parameter: &str, value: &Value) -> Result<Table, BoxError> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let series = case.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
    let label = format!("{} = {text}", parameter.rsplit('.').next().unwrap_or(parameter));
    let name = if series.is_empty() { label } else { format!("{series}, {label}") };
    let number = value.as_integer().map(|number| number as f64).or(value.as_float());
    let mut case = case.clone();
    case.insert("name".to_owned(), name.into());
    case.insert("swept".to_owned(), Value::try_from(Swept { series, parameter: parameter.to_owned(), value: number })?);
    if parameter.starts_with("--") {
        let flags = case.entry("flags").or_insert(Value::Array(Vec::new())).as_array_mut();
        flags.ok_or("give flags a list")?.push(format!("{parameter}={text}").into());
        return Ok(case);
    }
    let mut case = Value::Table(case);
    let field = parameter.split('.').try_fold(&mut case, |parent, part| match parent {
        Value::Table(table) => Some(table.entry(part).or_insert(Value::Table(Table::new()))),
        Value::Array(items) => items.get_mut(part.parse::<usize>().ok()?),
        _ => None,
    });
    *field.ok_or(format!("a case has no field {parameter}; correct the sweep"))? = value.clone();
    Ok(case.try_into()?)
}
