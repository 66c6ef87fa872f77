//! The OpenAPI 3.1 document, made from the table of routes and the types of the messages.

use axum::response::{IntoResponse, Response};
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Value, json};
use wharfie_api::routes::{Answer, GROUPS, MakeSchema, Need, RouteSpec};

use super::idempotency;
use super::pages::PageQuery;
use super::problem::{self, Problem};
use crate::json::Json;

pub(super) async fn serve() -> Response {
    Json(document()).into_response()
}

fn document() -> Value {
    let settings =
        SchemaSettings::draft2020_12().with(|s| s.definitions_path = "/components/schemas".into());
    let mut generator = settings.into_generator();
    let mut paths = json!({});
    for (group, routes) in GROUPS {
        for route in routes.iter().filter(|route| route.need != Need::Node) {
            let method = route.method.as_str().to_ascii_lowercase();
            paths[route.path][method] = operation(route, group, &mut generator);
        }
    }
    let problem = json!({"schema": generator.subschema_for::<Problem>()});
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Wharfie", "version": env!("CARGO_PKG_VERSION"), "license": {"name": "Apache-2.0"}},
        "security": [{"token": []}, {"certificate": []}],
        "paths": paths,
        "components": {
            "schemas": generator.take_definitions(true),
            "responses": {"problem": {"description": "An error", "content": {problem::MEDIA_TYPE: problem}}},
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}, "certificate": {"type": "mutualTLS"}},
        },
    })
}

fn operation(route: &RouteSpec, group: &str, generator: &mut SchemaGenerator) -> Value {
    let mut operation = json!({
        "operationId": route.action.replace(' ', "-"),
        "summary": route.summary,
        "tags": [group],
        "x-role": route.need.role(),
        "parameters": parameters(route, generator),
        "responses": responses(route.answer, generator),
    });
    if let Some(body) = route.body {
        operation["requestBody"] =
            json!({"required": true, "content": {"application/json": {"schema": body(generator)}}});
    }
    if route.need == Need::Public {
        operation["security"] = json!([]);
    }
    operation
}

fn parameters(route: &RouteSpec, generator: &mut SchemaGenerator) -> Vec<Value> {
    let mut all = Vec::new();
    for name in route
        .path
        .split('/')
        .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'))
    {
        let schema = match name {
            "kind" => json!({"enum": ["secret", "config"]}),
            "service" => json!({"enum": ["engine", "agent"]}),
            _ => json!({"type": "string", "minLength": 1}),
        };
        all.push(json!({"name": name, "in": "path", "required": true, "schema": schema}));
    }
    let pages: MakeSchema = <PageQuery as schemars::JsonSchema>::json_schema;
    let pages = matches!(route.answer, Answer::List(_)).then_some(pages);
    for query in route.query.into_iter().chain(pages) {
        let query = query(generator).to_value();
        for (name, schema) in query["properties"].as_object().into_iter().flatten() {
            let required = query["required"]
                .as_array()
                .is_some_and(|names| names.contains(&json!(name)));
            let mut schema = schema.clone();
            // A query has no `null`: an optional parameter is left out.
            if schema["type"].is_array() {
                schema["type"] = schema["type"][0].take();
            }
            schema
                .as_object_mut()
                .map(|fields| fields.remove("default"));
            all.push(json!({"name": name, "in": "query", "required": required, "schema": schema}));
        }
    }
    if route.changes {
        let schema =
            json!({"type": "string", "minLength": 1, "maxLength": idempotency::MAX_KEY_BYTES});
        let description = "Requests of one user with the same key act once within a day.";
        all.push(json!({"name": "Idempotency-Key", "in": "header", "description": description, "schema": schema}));
    }
    if route.changes && route.versioned.is_some() {
        let description = "The `ETag` of the revision that the change is based on.";
        all.push(json!({"name": "If-Match", "in": "header", "description": description, "schema": {"type": "string"}}));
    }
    all
}

fn responses(answer: Answer, generator: &mut SchemaGenerator) -> Value {
    let success = |content: Value| json!({"200": {"description": "Success", "content": content}});
    let mut all = match answer {
        Answer::Json(schema) | Answer::List(schema) => {
            success(json!({"application/json": {"schema": schema(generator)}}))
        }
        Answer::Other(media_type, item) => {
            success(json!({media_type: {"x-item-schema": item(generator)}}))
        }
        Answer::Accepted => json!({"202": {"description": "Accepted"}}),
        Answer::Upgrade => json!({
            "101": {"description": "With `Upgrade: wharfie-stream`, the connection becomes the stream."},
            "200": {"description": "Without that header: the target exists."},
        }),
    };
    all["default"] = json!({"$ref": "#/components/responses/problem"});
    all
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn operations_have_unique_ids_and_all_their_schemas() {
        let document = document();
        let operations = document["paths"].as_object().unwrap().values();
        let mut ids = BTreeSet::new();
        for operation in operations.flat_map(|path| path.as_object().unwrap().values()) {
            assert!(
                ids.insert(operation["operationId"].to_string()),
                "{operation}"
            );
        }
        for rest in document.to_string().split("\"$ref\":\"#").skip(1) {
            let pointer = rest.split('"').next().unwrap();
            assert!(document.pointer(pointer).is_some(), "{pointer}");
        }
    }

    #[test]
    fn the_document_lists_all_routes() {
        let mut text = "# Routes of the REST API\n\nGenerated by `make docs`. *Role* is the weakest one that may call a route; \
            [owners](../access.md#roles) restrict it further. `GET /v1/openapi.json` has the schemas.\n"
            .to_owned();
        for (group, routes) in GROUPS
            .iter()
            .filter(|(_, routes)| routes[0].need != Need::Node)
        {
            text += &format!("\n## {group}\n\n| route | role | purpose |\n| --- | --- | --- |\n");
            for route in *routes {
                text += &format!(
                    "| `{} {}` | {} | {} |\n",
                    route.method.as_str(),
                    route.path,
                    route.need.role(),
                    route.summary
                );
            }
        }
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../docs/reference/routes.md"
        );
        if std::env::var_os("WHARFIE_WRITE_DOCS").is_some() {
            std::fs::write(path, &text).unwrap();
        }
        assert!(
            std::fs::read_to_string(path).is_ok_and(|page| page == text),
            "run `make docs`"
        );
    }
}
