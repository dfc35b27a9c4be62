//! The OpenAPI 3.1 description of `/v1`, generated from [`crate::endpoints`].

use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Value, json};

use crate::endpoints::{self, AccessRole, Endpoint};
use cluster::Problem;

#[must_use]
pub fn document() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|s| s.definitions_path = "/components/schemas".into());
    let mut schemas = settings.into_generator();
    let mut paths = json!({});
    for endpoint in endpoints::ALL {
        paths[endpoint.path][endpoint.method.to_lowercase()] = operation(endpoint, &mut schemas);
    }
    let problem = json!({ "application/json": { "schema": schemas.subschema_for::<Problem>() } });
    let bearer = |description| json!({ "type": "http", "scheme": "bearer", "description": description });
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Tanist", "version": env!("CARGO_PKG_VERSION") },
        "paths": paths,
        "components": {
            "schemas": schemas.take_definitions(true),
            "responses": { "Problem": { "description": "The request was refused or failed.", "content": problem } },
            "securitySchemes": {
                "clusterToken": bearer("The cluster's token, or a named token whose role permits the request."),
                "readToken": bearer("The read-only token. Reads need a token only on hosts that set read_token_file."),
            },
        },
    })
}

fn operation(endpoint: &Endpoint, schemas: &mut SchemaGenerator) -> Value {
    let in_path = endpoint.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let in_path = in_path
        .map(|name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }));
    let in_query = endpoint
        .query
        .map(|(name, schema)| json!({ "name": name, "in": "query", "schema": schema(schemas) }));
    let security = match endpoint.access {
        AccessRole::Anonymous => json!([]),
        AccessRole::Reader => json!([{}, { "readToken": [] }, { "clusterToken": [] }]),
        AccessRole::Operator | AccessRole::Admin => json!([{ "clusterToken": [] }]),
    };
    let content = json!({ endpoint.media_type: { "schema": (endpoint.response)(schemas) } });
    let mut operation = json!({
        "operationId": endpoint.name,
        "summary": endpoint.summary,
        "parameters": in_path.chain(in_query).collect::<Vec<_>>(),
        "security": security,
        "responses": {
            "200": { "description": "Success.", "content": content },
            "default": { "$ref": "#/components/responses/Problem" },
        },
    });
    if let Some(body) = endpoint.body {
        operation["requestBody"] =
            json!({ "required": true, "content": { "application/json": { "schema": body(schemas) } } });
    }
    operation
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_endpoint_is_described() {
        let document = document();
        for endpoint in endpoints::ALL {
            let operation = &document["paths"][endpoint.path][endpoint.method.to_lowercase()];
            assert_eq!(operation["operationId"], endpoint.name);
            assert_eq!(operation["requestBody"].is_object(), endpoint.body.is_some(), "{}", endpoint.name);
        }
        let tags = &document["paths"]["/v1/members/{node}/tags"]["post"];
        assert_eq!(tags["parameters"][0]["name"], "node");
        assert_eq!(tags["security"], json!([{ "clusterToken": [] }]));
        assert_eq!(document["components"]["schemas"]["Problem"]["required"], json!(["code", "what", "do"]));
    }

    fn references(value: &Value) -> Vec<&str> {
        match value {
            Value::Object(map) => map.values().flat_map(references).chain(value["$ref"].as_str()).collect(),
            Value::Array(items) => items.iter().flat_map(references).collect(),
            _ => Vec::new(),
        }
    }

    #[test]
    fn every_reference_resolves() {
        let document = document();
        let references = references(&document);
        assert!(references.len() > endpoints::ALL.len());
        for reference in references {
            assert!(document.pointer(reference.strip_prefix('#').unwrap()).is_some(), "{reference}");
        }
    }

    /// `schemars` numbers types of the same name, and generated clients would inherit the numbers.
    #[test]
    fn schemas_have_distinct_names() {
        for name in document()["components"]["schemas"].as_object().unwrap().keys() {
            assert!(!name.ends_with(char::is_numeric), "{name} needs #[schemars(rename)]");
        }
    }
}
