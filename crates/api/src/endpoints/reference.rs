//! Generates docs/reference/http-api.md from the route declarations and their JSON schemas.

use itertools::Itertools;
use reference_page::cell;
use schemars::SchemaGenerator;
use serde_json::Value;

use super::{ALL, AccessRole, Endpoint, SchemaFn, openapi};

fn elements(array: &Value) -> &[Value] {
    array.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// The type of a schema in words. Named types are links to their sections.
fn type_name(schema: &Value) -> String {
    if let Some((_, name)) = schema["$ref"].as_str().and_then(|path| path.rsplit_once('/')) {
        return format!("[{name}](#{})", name.to_lowercase());
    }
    if let Some(value) = schema.get("const") {
        return format!("`{value}`");
    }
    if let Some(values) = schema["enum"].as_array() {
        return values.iter().map(|value| format!("`{value}`")).join(" or ");
    }
    if let Some(choices) = schema["anyOf"].as_array().or(schema["oneOf"].as_array()) {
        return choices.iter().map(type_name).join(" or ");
    }
    match &schema["type"] {
        Value::String(kind) => json_type(kind, schema),
        Value::Array(kinds) => {
            kinds.iter().map(|kind| json_type(kind.as_str().unwrap(), schema)).join(" or ")
        }
        _ => "any JSON".to_string(),
    }
}

fn json_type(kind: &str, schema: &Value) -> String {
    match (kind, schema["properties"].as_object(), schema["prefixItems"].as_array()) {
        ("array", _, Some(items)) => format!("array ({})", items.iter().map(type_name).join(", ")),
        ("array", _, None) => format!("array of {}", type_name(&schema["items"])),
        ("object", Some(fields), _) => {
            let mut fields = fields.iter().map(|(name, field)| format!("`{name}`: {}", type_name(field)));
            format!("{{{}}}", fields.join(", "))
        }
        ("object", None, _) => {
            let keyed = schema["patternProperties"].as_object().and_then(|all| all.values().next());
            format!("map of {}", type_name(keyed.unwrap_or(&schema["additionalProperties"])))
        }
        _ => kind.to_string(),
    }
}

fn description(item: &str, schema: &Value) -> String {
    let text = schema["description"].as_str().unwrap_or_default();
    assert!(!text.is_empty(), "{item} has no description");
    cell(&text.split_whitespace().join(" "))
}

fn route_row(endpoint: &Endpoint) -> String {
    let Endpoint { method, path, summary, .. } = *endpoint;
    assert!(!summary.is_empty(), "{method} {path} has no description");
    let type_of = |schema: SchemaFn| type_name(schema(&mut SchemaGenerator::default()).as_value());
    let query = endpoint.query.map(|(name, schema)| format!("?{name}={}", type_of(schema).to_uppercase()));
    let access = match endpoint.access {
        AccessRole::Anonymous => "public",
        AccessRole::Reader => "read",
        AccessRole::Operator => "operate",
        AccessRole::Admin => "admin",
    };
    format!(
        "| `{method} {path}{}` | {} | {} | {} | {access} | {} |",
        query.unwrap_or_default(),
        cell(summary),
        endpoint.body.map(type_of).unwrap_or_default(),
        type_of(endpoint.response),
        if endpoint.over_rds || method == "GET" { "yes" } else { "no" },
    )
}

fn type_section(name: &str, schema: &Value) -> String {
    // The schema of `Result` comes from `schemars`, without descriptions.
    if name.starts_with("Result_of_") {
        return format!("### {name}\n\nA value or an error: {}.", type_name(schema));
    }
    let body = if let Some(fields) = schema["properties"].as_object() {
        let mut rows = fields.iter().map(|(key, field)| {
            let is_required = elements(&schema["required"]).iter().any(|required| required == key);
            let required = if is_required { "yes" } else { "" };
            let text = description(&format!("{name}.{key}"), field);
            format!("| `{key}` | {} | {required} | {text} |", type_name(field))
        });
        format!("| Field | Type | Required | Description |\n|---|---|---|---|\n{}", rows.join("\n"))
    } else if let Some(variants) = schema["oneOf"].as_array() {
        let mut rows = variants.iter().map(|variant| {
            let value = type_name(variant);
            format!("| {value} | {} |", description(&format!("{name} {value}"), variant))
        });
        format!("| Value | Description |\n|---|---|\n{}", rows.join("\n"))
    } else {
        format!("Type: {}.", type_name(schema))
    };
    format!("### {name}\n\n{}\n\n{body}", description(name, schema))
}

#[test]
fn reference_page_is_current() {
    let document = openapi::document();
    let schemas = document["components"]["schemas"].as_object().unwrap();
    let page = format!(
        "{}\n| Route | Description | Request | Response | Access | RDS |\n|---|---|---|---|---|---|\n{}\n\n\
         ## Types\n\nA request may omit any field that is not marked as required.\n\n{}\n",
        include_str!("reference.md.in"),
        ALL.iter().map(route_row).join("\n"),
        schemas.iter().map(|(name, schema)| type_section(name, schema)).join("\n\n"),
    );
    reference_page::check("http-api.md", &page);
}
