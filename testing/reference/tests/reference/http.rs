//! Renders `docs/reference/http.md` from the OpenAPI document.

use std::collections::BTreeMap;

use reference::schema::{details, entries, items, section, type_of};
use reference::{assert_current, fill, names, sentences};
use serde_json::Value;

struct Document(Value);

fn text(value: &Value) -> String {
    sentences(value.as_str().unwrap_or_default())
}

impl Document {
    /// Resolves a reference.
    fn follow<'a>(&'a self, value: &'a Value) -> &'a Value {
        value["$ref"].as_str().map_or(value, |reference| self.0.pointer(&reference[1..]).unwrap())
    }

    fn operation(&self, title: &str, path: &Value, operation: &Value) -> String {
        let summary = format!("{} {}", text(&operation["summary"]), text(&operation["description"]));
        let mut section = format!("### `{title}`\n\n{}\n\n", summary.trim_end());
        // Every path has the headers among its parameters, so the page states them once.
        let of_path = items(&path["parameters"]).filter(|parameter| parameter["in"] == "path");
        let (shared, own): (Vec<_>, Vec<_>) =
            of_path.chain(items(&operation["parameters"])).partition(|parameter| parameter["$ref"].is_string());
        section.extend(own.into_iter().map(parameter));
        if !shared.is_empty() {
            let shared = names(shared.iter().map(|parameter| self.follow(parameter)["name"].as_str().unwrap()));
            section += &format!("- [Shared parameters](#shared-parameters): {shared}.\n");
        }
        if let Some(body) = operation.get("requestBody") {
            let optional = if body["required"] == true { "" } else { ", optional" };
            section += &format!("- Body: {}{optional}.\n", content(body));
        }
        let (errors, others): (Vec<_>, Vec<_>) =
            entries(&operation["responses"]).partition(|(_, response)| response["$ref"].is_string());
        section.extend(others.into_iter().map(|(status, it)| response(status, it)));
        let statuses = Vec::from_iter(errors.into_iter().map(|(status, _)| status.as_str()));
        section + &format!("- [Errors](#errors): {}.\n\n", statuses.join(", "))
    }

    fn operations(&self) -> String {
        let paths = entries(&self.0["paths"]).flat_map(|(name, path)| {
            let methods = entries(path).filter(|(method, _)| *method != "parameters");
            methods.map(move |(method, it)| self.operation(&format!("{} {name}", method.to_uppercase()), path, it))
        });
        paths.collect()
    }

    /// Lists the error codes by status. The description of each code begins with its status.
    fn errors(&self) -> String {
        let codes = &self.0["components"]["schemas"]["ErrorCode"];
        let codes = items(&codes["enum"]).zip(items(&codes["x-enum-descriptions"])).map(|(code, description)| {
            let (status, meaning) = description.as_str().unwrap().split_once(": ").unwrap();
            (format!("{status} `{}`", code.as_str().unwrap()), meaning[..1].to_uppercase() + &meaning[1..])
        });
        BTreeMap::from_iter(codes).iter().map(|(code, meaning)| format!("- {code}: {meaning}\n")).collect()
    }
}

fn parameter(parameter: &Value) -> String {
    let ([name, location], schema) = (["name", "in"].map(|key| parameter[key].as_str().unwrap()), &parameter["schema"]);
    format!("- `{name}` ({location}, {}{}): {}\n", type_of(schema), details(schema), text(&parameter["description"]))
}

/// Names the schema of a body, or else its media type.
fn content(message: &Value) -> String {
    let forms = entries(&message["content"]).map(|(media_type, form)| match form["schema"].get("$ref") {
        Some(_) => type_of(&form["schema"]),
        None => format!("`{media_type}`"),
    });
    forms.collect::<Vec<_>>().join(" or ")
}

fn response(status: &str, response: &Value) -> String {
    let body = response.get("content").map(|_| format!(" ({})", content(response))).unwrap_or_default();
    let headers = entries(&response["headers"]).filter(|(_, header)| header["$ref"].is_null());
    let headers = headers.map(|(name, header)| format!("  - Header `{name}`: {}\n", text(&header["description"])));
    format!("- Response {status}{body}: {}\n{}", text(&response["description"]), headers.collect::<String>())
}

#[test]
fn the_reference_of_the_http_api_is_current() {
    let document = Document(serde_json::from_str(&crate::openapi::document()).unwrap());
    let components = &document.0["components"];
    let schemas = entries(&components["schemas"]).map(|(name, schema)| match name.as_str() {
        "ErrorCode" => format!("### {name}\n\nA string that names one of the [errors](#errors).\n\n"),
        _ => section(name, schema) + "\n",
    });
    let values = [
        ("introduction", text(&document.0["info"]["description"])),
        ("errors", document.errors()),
        ("parameters", entries(&components["parameters"]).map(|(_, it)| parameter(it)).collect()),
        ("operations", document.operations()),
        ("schemas", schemas.collect()),
    ];
    assert_current("docs/reference/http.md", &fill("http", values));
}
