//! Derives the schemas of the OpenAPI document from the types of `kv-api`. The rest of the document is handwritten.

use reference::schema::{entries, items};
use reference::{assert_current, read};
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

const PATH: &str = "kv/server/src/http/openapi.json";
/// The schemas are the last part of the document, and begin with this text.
const START: &str = "\n    \"schemas\": ";
const COLUMNS_MAX: usize = 120;

/// Returns the document with the current schemas.
pub(crate) fn document() -> String {
    let settings = SchemaSettings::draft2020_12().with(|it| it.definitions_path = "/components/schemas".into());
    let mut schemas = definitions(settings.clone().for_serialize(), kv_api::schema::define_responses, for_response);
    // A type that both directions use is described as a node accepts it, which includes all that a node sends.
    schemas.extend(definitions(settings.for_deserialize(), kv_api::schema::define_requests, for_request));
    let committed = read(PATH);
    let (handwritten, _) = committed.split_once(START).unwrap();
    format!("{handwritten}{START}{}\n  }}\n}}\n", format_json(&schemas.into(), "    "))
}

fn definitions(
    settings: SchemaSettings,
    define: fn(&mut SchemaGenerator),
    adapt: fn(&mut Schema),
) -> Map<String, Value> {
    let steps = [shorten_description, merge_flattened_enum, simplify, adapt];
    let settings = steps.into_iter().fold(settings, |settings, step| settings.with_transform(RecursiveTransform(step)));
    let mut generator = settings.into_generator();
    define(&mut generator);
    generator.take_definitions(true)
}

/// Keeps the first paragraph of a doc comment. The others are for users of the Rust types.
fn shorten_description(schema: &mut Schema) {
    if let Some(Value::String(text)) = schema.get_mut("description") {
        *text = text.split("\n\n").next().unwrap().replace('\n', " ").replace("`None`", "null");
    }
}

/// Turns an object with a flattened enum into a plain object, which generators of clients understand. The number of its
/// fields then says that it has exactly one variant.
fn merge_flattened_enum(schema: &mut Schema) {
    let Some(mut fields) = schema.get("properties").and_then(Value::as_object).cloned() else { return };
    let Some(variants) = schema.remove("oneOf") else { return };
    assert_eq!(items(schema.get("required").unwrap()).count(), fields.len(), "an optional field breaks the count");
    for name in ["minProperties", "maxProperties"] {
        schema.insert(name.into(), json!(fields.len() + 1));
    }
    let names = reference::names(items(&variants).map(|variant| variant["required"][0].as_str().unwrap()));
    let description = schema.get("description").and_then(Value::as_str).unwrap();
    schema.insert("description".into(), json!(format!("{description} It has exactly one of the fields {names}.")));
    for variant in items(&variants) {
        for (name, field) in entries(&variant["properties"]) {
            fields.entry(name).or_insert(field.clone())["description"] = variant["description"].clone();
        }
    }
    schema.insert("properties".into(), fields.into());
    if let Some(value) = schema.remove("unevaluatedProperties") {
        schema.insert("additionalProperties".into(), value);
    }
}

/// Uses only the keywords and formats that tools for OpenAPI commonly know.
fn simplify(schema: &mut Schema) {
    // The choices of these types never overlap.
    if let Some(choices) = schema.remove("anyOf") {
        schema.insert("oneOf".into(), choices);
    }
    let choices = schema.get("oneOf").cloned().unwrap_or_default();
    if choices.is_array() && items(&choices).all(|choice| choice["const"].is_string()) {
        schema.remove("oneOf");
        schema.insert("type".into(), json!("string"));
        for (keyword, part) in [("enum", "const"), ("x-enum-descriptions", "description")] {
            schema.insert(keyword.into(), items(&choices).map(|choice| choice[part].clone()).collect());
        }
    }
    if schema.get("format").is_some_and(|format| !["uint64", "uint32", "int64"].contains(&format.as_str().unwrap())) {
        schema.remove("format");
    }
}

/// States the maximum of each integer type, because a node rejects a larger number.
fn for_request(schema: &mut Schema) {
    let maximum = match schema.get("format").and_then(Value::as_str) {
        Some("uint64") => u64::MAX,
        Some("uint32") => u32::MAX.into(),
        _ => return,
    };
    schema.ensure_object().entry("maximum").or_insert(json!(maximum));
}

/// Removes what only reading a response allows: defaults, and null in a field that a node omits instead.
fn for_response(schema: &mut Schema) {
    schema.remove("default");
    let required = schema.get("required").cloned().unwrap_or_default();
    let fields = schema.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten();
    for (_, field) in fields.filter(|(name, _)| items(&required).all(|required| required != *name)) {
        if field["type"][1] == "null" {
            field["type"] = field["type"][0].clone();
        } else if field["oneOf"][1]["type"] == "null" {
            *field = json!({"$ref": field["oneOf"][0]["$ref"], "description": field["description"]});
        }
    }
}

/// Formats JSON with each short value on one line.
fn format_json(value: &Value, indent: &str) -> String {
    let (line, inner) = (value.to_string(), format!("{indent}  "));
    let (open, parts, close): (_, Vec<String>, _) = match value {
        _ if indent.len() + line.len() <= COLUMNS_MAX => return line,
        Value::Array(items) => ('[', items.iter().map(|item| format_json(item, &inner)).collect(), ']'),
        Value::Object(fields) => {
            ('{', fields.iter().map(|(name, it)| format!("\"{name}\": {}", format_json(it, &inner))).collect(), '}')
        }
        _ => return line,
    };
    format!("{open}\n{inner}{}\n{indent}{close}", parts.join(&format!(",\n{inner}")))
}

#[test]
fn the_reference_of_the_schemas_in_the_openapi_document_is_current() {
    assert_current(PATH, &document());
}
