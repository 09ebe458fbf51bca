//! Generates `docs/reference/plans.md`, and this program's part of `docs/reference/flags.md`. The tests fail if a page is
//! stale, and `make reference` writes the pages; see `testing/reference`.

#![allow(clippy::unwrap_used)]

use clap::CommandFactory;
use reference::commands::{arguments, list};
use reference::schema::section;
use reference::{COMPARE_HEADING, assert_current, fill, names, read};
use schemars::Schema;
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use serde_json::Value;

use crate::CommandLine;
use crate::figure::{Direction, Figure};
use crate::hosts::HostsFile;
use crate::plan::{PlanFile, cloud_region_names};

/// Removes null from the types of a schema, because TOML has no such value.
fn remove_null(schema: &mut Schema) {
    for keyword in ["type", "anyOf"] {
        if let Some(Value::Array(choices)) = schema.get_mut(keyword) {
            choices.retain(|choice| choice != "null" && choice["type"] != "null");
        }
    }
}

/// Adds to the description of a figure which values are better, and whether a simulation has the figure.
fn complete_figure(variant: &mut Value) {
    let figure: Figure = serde_json::from_value(variant["const"].clone()).unwrap();
    let direction = match figure.direction() {
        Direction::Lower => "",
        Direction::Higher => " Higher is better.",
        Direction::Neither => " It only explains other figures.",
    };
    let simulation = if figure.is_simulated() { "" } else { " A simulation does not have it." };
    let description = variant["description"].as_str().unwrap_or_else(|| panic!("add a doc comment to {figure:?}"));
    variant["description"] = format!("{description}{direction}{simulation}").into();
}

#[test]
fn the_reference_of_the_plans_is_current() {
    let mut generator = SchemaSettings::draft2020_12().with_transform(RecursiveTransform(remove_null)).into_generator();
    generator.subschema_for::<PlanFile>();
    generator.subschema_for::<HostsFile>();
    generator.subschema_for::<scenario::CostModel>();
    let mut schemas = generator.take_definitions(true);
    schemas["Figure"]["oneOf"].as_array_mut().unwrap().iter_mut().for_each(complete_figure);
    let sections = schemas.iter().map(|(name, schema)| (name.as_str(), section(name, schema)));
    let values = sections.chain([("cloud regions", names(cloud_region_names()))]);
    assert_current("docs/reference/plans.md", &fill("plans", values));
}

#[test]
fn the_reference_of_the_flags_of_compare_is_current() {
    const PAGE: &str = "docs/reference/flags.md";
    let mut program = CommandLine::command();
    program.build();
    let (committed, own) = (read(PAGE), fill("flags-of-compare", [("flags", list(arguments(&program)))]));
    assert_current(PAGE, &format!("{}{COMPARE_HEADING}\n{own}", committed.split_once(COMPARE_HEADING).unwrap().0));
}
