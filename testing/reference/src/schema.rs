//! Describes JSON schemas in Markdown, as nested lists that fit a narrow screen.

use serde_json::Value;

use crate::{names, number};

/// Returns the section of a named schema. A reference to the schema links to its heading.
///
/// # Panics
/// If the schema, a field or a variant has no description.
pub fn section(name: &str, schema: &Value) -> String {
    let members = members(schema, "");
    let members = if members.is_empty() { format!("Type: {}{}.\n", type_of(schema), details(schema)) } else { members };
    format!("### {name}\n\n{}\n\n{members}", description(name, schema))
}

/// Returns the description of a schema, with each paragraph on one line.
fn description(name: &str, schema: &Value) -> String {
    let text = schema["description"].as_str().unwrap_or_else(|| panic!("add a doc comment to {name}: {schema}"));
    assert!(!text.contains("[`"), "the reference cannot show the link in the doc comment of {name}; remove it");
    text.split("\n\n").map(|paragraph| paragraph.replace('\n', " ")).collect::<Vec<_>>().join("\n\n")
}

/// Returns the items of an array, or nothing for any other value.
pub fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Returns the fields of an object, or nothing for any other value.
pub fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Lists the fields of an object, or the variants of an enum.
fn members(schema: &Value, indent: &str) -> String {
    let values = items(&schema["enum"]).zip(items(&schema["x-enum-descriptions"]));
    let values = values.map(|(value, text)| format!("{indent}- `{value}`: {}\n", text.as_str().unwrap()));
    let variants = items(&schema["oneOf"]).map(|schema| variant(schema, indent));
    // The required fields come first, in the order of their declaration. The map has lost the order of the others.
    let position = |name: &str| items(&schema["required"]).position(|required| required == name);
    let mut fields = Vec::from_iter(entries(&schema["properties"]).filter(|(_, field)| field["const"].is_null()));
    fields.sort_by_key(|(name, _)| position(name).unwrap_or(usize::MAX));
    let fields = fields.into_iter().map(|(name, field)| {
        let required = if position(name).is_some() { ", required" } else { "" };
        format!("{indent}- `{name}` ({}{}{required}): {}\n", type_of(field), details(field), description(name, field))
    });
    values.chain(variants).chain(fields).collect()
}

/// Describes a variant: a constant, an object with a tag, or an object whose only field names the variant.
fn variant(schema: &Value, indent: &str) -> String {
    let tag = entries(&schema["properties"]).find(|(_, field)| !field["const"].is_null());
    let (label, content) = match (tag, entries(&schema["properties"]).next()) {
        (Some((name, tag)), _) => (format!("`\"{name}\": {}`", tag["const"]), schema),
        (None, Some((name, content))) => (format!("`{name}` ({})", type_of(content)), content),
        (None, None) => (format!("`{}`", schema["const"]), schema),
    };
    format!("{indent}- {label}: {}\n{}", description(&label, schema), members(content, &format!("{indent}  ")))
}

/// Returns the bounds and the default of a schema, as the continuation of its type.
pub fn details(schema: &Value) -> String {
    // A bound that only restates the Rust type says nothing.
    let bound = |name: &str| schema[name].as_u64().filter(|bound| (1..u64::from(u16::MAX)).contains(bound)).map(number);
    let keywords =
        [("minimum", "maximum", ""), ("minLength", "maxLength", " characters"), ("minItems", "maxItems", " items")];
    let bounds = keywords.map(|(min, max, unit)| match (bound(min), bound(max)) {
        (min, max) if min == max => String::new(),
        (Some(min), Some(max)) => format!(", {min} to {max}{unit}"),
        (Some(min), None) if unit.is_empty() => format!(", at least {min}"),
        (None, Some(max)) => format!(", at most {max}{unit}"),
        _ => String::new(),
    });
    match &schema["default"] {
        Value::Null | Value::Array(_) | Value::Object(_) => bounds.concat(),
        value if value == "" => bounds.concat(),
        value => format!("{}, default `{value}`", bounds.concat()),
    }
}

/// Returns the type of a schema in words.
pub fn type_of(schema: &Value) -> String {
    if let Some((_, name)) = schema["$ref"].as_str().and_then(|reference| reference.rsplit_once('/')) {
        return format!("[{name}](#{})", name.to_lowercase());
    }
    if schema["enum"].is_array() {
        return format!("one of {}", names(items(&schema["enum"]).map(|value| value.as_str().unwrap())));
    }
    let choices = items(&schema["oneOf"]).chain(items(&schema["anyOf"])).map(type_of);
    let kinds = items(&schema["type"]).chain([&schema["type"]]).filter_map(Value::as_str);
    choices.chain(kinds.map(|kind| kind_in_words(kind, schema))).collect::<Vec<_>>().join(" or ")
}

fn kind_in_words(kind: &str, schema: &Value) -> String {
    let values = entries(&schema["patternProperties"]).map(|(_, values)| values);
    let item = schema.pointer("/prefixItems/0").unwrap_or(&schema["items"]);
    match (kind, values.chain([&schema["additionalProperties"]]).find(|values| values.is_object())) {
        ("object", Some(values)) => format!("map of {}", type_of(values)),
        ("array", _) if schema["minItems"] == 2 && schema["maxItems"] == 2 => format!("pair of {}", type_of(item)),
        ("array", _) => format!("list of {}", type_of(item)),
        ("string", _) if schema["contentEncoding"] == "base64" => "base64".to_owned(),
        _ => kind.to_owned(),
    }
}
