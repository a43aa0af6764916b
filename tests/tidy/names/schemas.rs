//! Extracts names from JSON schemas: the values of the Helm chart, and the OpenAPI description of the HTTP API.
//!
//! A key is named by its path from the root of its document, so the names of shared definitions can change.

use super::name::{Name, sorted_lines};
use super::{read, words};
use crate::workspace::Workspace;
use anyhow::Result;
use serde_json::{Value as Json, json};

pub fn chart_values(workspace: &Workspace) -> Result<Vec<Name>> {
    let schema: Json = read(workspace, "deploy/helm/quorate/values.schema.json")?.parse()?;

    Ok(key_paths(&schema, &schema, "").into_iter().map(|path| Name::new("chart value", path)).collect())
}

/// The description is written by hand, so a parameter or a key counts only while the code has it too.
pub fn http_api(workspace: &Workspace) -> Result<Vec<Name>> {
    let description: Json = read(workspace, "crates/http-api/src/openapi.json")?.parse()?;
    let code = words::in_crates(workspace, &["http-api"]);
    let is_in_code = |name: &Name| {
        let last_word = name.text.rsplit([' ', '.']).next().unwrap_or_default();
        code.contains(&last_word.to_lowercase())
    };

    let mut names = Vec::new();
    for (path, operations) in members(&description["paths"]) {
        for (method, operation) in members(operations) {
            let route = format!("{} {}", method.to_uppercase(), without_placeholder_names(path));

            names.extend(in_operation(&description, operation, &route).into_iter().filter(is_in_code));
            names.push(Name::new("route", route));
        }
    }

    if code.contains("openapi.json") {
        names.push(Name::new("route", "GET /v1/openapi.json"));
    }
    Ok(names)
}

fn in_operation(description: &Json, operation: &Json, route: &str) -> Vec<Name> {
    let mut names = Vec::new();

    for parameter in operation["parameters"].as_array().into_iter().flatten() {
        let parameter = resolve(description, parameter);
        if let Some(name) = parameter["name"].as_str().filter(|_| parameter["in"] != "path") {
            names.push(Name::new("HTTP parameter", format!("{route} {name}")));
        }
    }

    for path in body_keys(description, &operation["requestBody"]) {
        names.push(Name::new("HTTP request key", format!("{route} {path}")));
    }
    for (status, response) in members(&operation["responses"]) {
        for path in body_keys(description, response) {
            names.push(Name::new("HTTP response key", format!("{route} {status} {path}")));
        }
    }
    names
}

fn body_keys(description: &Json, body: &Json) -> Vec<String> {
    let media_types = members(&resolve(description, body)["content"]);

    media_types.flat_map(|(_, media)| key_paths(description, &media["schema"], "")).collect()
}

/// Returns the paths of all keys in `schema`, and their enumerated values. `path` leads to `schema` itself.
fn key_paths(document: &Json, schema: &Json, path: &str) -> Vec<String> {
    let schema = resolve(document, schema);
    let child = |key: &str| if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
    let mut paths = Vec::new();

    paths.extend(choices(schema).map(|value| format!("{path} = {value}")));
    paths.extend(choices(resolve(document, &schema["propertyNames"])).map(|key| child(&key)));

    for (key, property) in members(&schema["properties"]) {
        paths.push(child(key));
        paths.extend(key_paths(document, property, &child(key)));
    }
    if let Some(items) = schema.get("items") {
        paths.extend(key_paths(document, items, &format!("{path}[]")));
    }
    paths
}

fn choices(schema: &Json) -> impl Iterator<Item = String> {
    let values = schema["enum"].as_array().into_iter().flatten();

    values.map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned))
}

/// Returns the target if `value` is a reference.
fn resolve<'a>(document: &'a Json, value: &'a Json) -> &'a Json {
    let pointer = value["$ref"].as_str().and_then(|reference| reference.strip_prefix('#'));

    pointer.and_then(|pointer| document.pointer(pointer)).unwrap_or(value)
}

fn members(object: &Json) -> impl Iterator<Item = (&String, &Json)> {
    object.as_object().into_iter().flatten()
}

fn without_placeholder_names(path: &str) -> String {
    let segments = path.split('/').map(|segment| if segment.starts_with('{') { "*" } else { segment });

    Vec::from_iter(segments).join("/")
}

#[test]
fn keys_are_followed_through_references_and_lists() {
    let schema = json!({
        "definitions": { "port": { "enum": ["amqp"] } },
        "properties": {
            "ports": { "propertyNames": { "$ref": "#/definitions/port" } },
            "pods": { "items": { "properties": { "port": { "$ref": "#/definitions/port" } } } },
        },
    });
    let names = key_paths(&schema, &schema, "").into_iter().map(|path| Name::new("key", path));

    assert_eq!(
        sorted_lines(names),
        ["key: pods", "key: pods[].port", "key: pods[].port = amqp", "key: ports", "key: ports.amqp"]
    );
}
