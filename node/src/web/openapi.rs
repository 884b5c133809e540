//! The OpenAPI document, from the descriptors and the table of routes.

use std::sync::LazyLock;

use bytes::Bytes;
use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use serde_json::{Map, Value, json};

use super::PREFIX;
use super::json::fields;
use super::reply::JSON;
use super::routes::{ROUTES, RPCS, placeholder};

const STREAM: &str = "Server-sent events, or a WebSocket after an upgrade. The data of each message is a";

pub(super) fn document() -> Bytes {
    static DOCUMENT: LazyLock<Bytes> = LazyLock::new(|| Document::default().whole().to_string().into());
    DOCUMENT.clone()
}

#[derive(Default)]
struct Document {
    schemas: Map<String, Value>,
    paths: Map<String, Value>,
}

/// The leading and trailing comments of an item in the .proto file.
fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let mut locations = file.file_descriptor_proto().source_code_info.iter().flat_map(|info| &info.location);
    let Some(location) = locations.find(|location| location.path == path) else { return String::new() };
    let words =
        location.leading_comments().split_whitespace().chain(location.trailing_comments().split_whitespace());
    words.collect::<Vec<_>>().join(" ")
}

fn described(mut value: Value, description: String) -> Value {
    if !description.is_empty() {
        value["description"] = description.into();
    }
    value
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn content(schema: &Value) -> Value {
    json!({ JSON: { "schema": schema } })
}

fn strings(names: &[&str]) -> Value {
    let properties: Map<_, _> =
        names.iter().map(|name| ((*name).to_owned(), json!({"type": "string"}))).collect();
    json!({"type": "object", "properties": properties, "required": names})
}

impl Document {
    fn whole(mut self) -> Value {
        for (verb, template, rpc, renames) in ROUTES {
            if let Some(rpc) = RPCS.get(*rpc) {
                let id = format!(
                    "{}_{}",
                    verb.to_lowercase(),
                    template.replace('/', "_").replace('{', "by_").replace('}', "")
                );
                self.operation(verb, template, rpc, renames, &id);
            }
        }
        for (name, rpc) in RPCS.iter() {
            self.operation("POST", &format!("rpc/{name}"), rpc, &[], name);
        }
        let roles = json!({"type": "object", "description": "As the message Roles."});
        let mut caller = strings(&["name", "through", "device", "version", "page"]);
        caller["properties"]["roles"] = roles;
        caller["properties"]["time_unix_ms"] = json!({"type": "integer", "format": "int64"});
        let answers =
            json!({"200": {"description": "The caller.", "content": content(&caller)}, "default": refusal()});
        self.paths.insert(
            format!("{PREFIX}whoami"),
            json!({"get": {"operationId": "whoami", "responses": answers}}),
        );
        let error = strings(&["code", "reason", "message", "next_step", "field"]);
        self.schemas.insert(
            "Error".to_owned(),
            json!({"type": "object", "properties": {"error": error}, "required": ["error"]}),
        );
        json!({
            "openapi": "3.1.0",
            "info": {
                "title": "Stratavore",
                "version": env!("CARGO_PKG_VERSION"),
                "description": "The gRPC API as JSON. A change without request_id takes that of the header Idempotency-Key, or a new one.",
            },
            "security": [{"token": []}, {"certificate": []}],
            "paths": self.paths,
            "components": {
                "schemas": self.schemas,
                "securitySchemes": {
                    "token": {"type": "http", "scheme": "bearer", "description": "stratavore token create --role api --as ROLE"},
                    "certificate": {"type": "mutualTLS", "description": "stratavore login"},
                },
            },
        })
    }

    fn operation(
        &mut self,
        verb: &str,
        template: &str,
        rpc: &MethodDescriptor,
        renames: &[(&str, &str)],
        id: &str,
    ) {
        let (request, response) = (rpc.input(), self.message(&rpc.output()));
        let answer = match rpc.is_server_streaming() {
            true => {
                json!({"description": format!("{STREAM} {}.", rpc.output().name()), "content": {"text/event-stream": {}}})
            }
            false => json!({"description": rpc.output().name(), "content": content(&response)}),
        };
        let in_path: Vec<_> = template.split('/').filter_map(placeholder).collect();
        let text = json!({"type": "string", "minLength": 1});
        let mut parameters: Vec<_> = in_path
            .iter()
            .map(|name| json!({"name": name, "in": "path", "required": true, "schema": text}))
            .collect();
        let mut operation = json!({
            "operationId": id,
            "summary": rpc.name(),
            "tags": [rpc.parent_service().name()],
            "responses": {"200": answer, "default": refusal()},
        });
        let mut names: Vec<_> = renames.iter().map(|(alias, _)| (*alias).to_owned()).collect();
        if matches!(verb, "GET" | "DELETE") {
            names.extend(flattened(&request));
        } else {
            operation["requestBody"] = json!({"content": content(&self.message(&request))});
        }
        let taken: Vec<_> = in_path.iter().filter_map(|name| fields(&request, renames, name)).collect();
        for name in names {
            let way = fields(&request, renames, &name).filter(|way| !taken.contains(way));
            if let Some(field) = way.as_ref().and_then(|way| way.last()) {
                parameters.push(json!({"name": name, "in": "query", "schema": self.field(field)}));
            }
        }
        operation["parameters"] = parameters.into();
        let path = self.paths.entry(format!("{PREFIX}{template}")).or_insert_with(|| json!({}));
        path[verb.to_lowercase()] = described(operation, comment(&rpc.parent_file(), rpc.path()));
    }

    fn message(&mut self, shape: &MessageDescriptor) -> Value {
        let name = shape.full_name().trim_start_matches("stratavore.v1.");
        if !self.schemas.contains_key(name) {
            // Inserted first, in case the message is recursive.
            self.schemas.insert(name.to_owned(), Value::Null);
            let properties: Map<_, _> =
                shape.fields().map(|field| (field.name().to_owned(), self.field(&field))).collect();
            let mut schema =
                json!({"type": "object", "properties": properties, "additionalProperties": false});
            let mut description = comment(&shape.parent_file(), shape.path());
            for choice in shape.oneofs().filter(|choice| choice.fields().len() > 1) {
                let names: Vec<_> = choice.fields().map(|field| field.name().to_owned()).collect();
                description =
                    format!("{description} At most one of: {}.", names.join(", ")).trim().to_owned();
            }
            schema = described(schema, description);
            self.schemas.insert(name.to_owned(), schema);
        }
        reference(name)
    }

    fn field(&mut self, field: &FieldDescriptor) -> Value {
        let schema = match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                json!({"type": "object", "additionalProperties": self.one(&entry.map_entry_value_field().kind())})
            }
            kind if field.is_list() => json!({"type": "array", "items": self.one(&kind)}),
            kind => self.one(&kind),
        };
        described(schema, comment(&field.parent_file(), field.path()))
    }

    fn one(&mut self, kind: &Kind) -> Value {
        match kind {
            Kind::Double | Kind::Float => json!({"type": "number"}),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => json!({"type": "integer", "format": "int32"}),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => json!({"type": "integer", "format": "int64"}),
            Kind::Uint32 | Kind::Fixed32 => json!({"type": "integer", "minimum": 0, "maximum": u32::MAX}),
            Kind::Uint64 | Kind::Fixed64 => json!({"type": "integer", "minimum": 0, "maximum": u64::MAX}),
            Kind::Bool => json!({"type": "boolean"}),
            Kind::String => json!({"type": "string"}),
            Kind::Bytes => json!({"type": "string", "format": "byte"}),
            Kind::Message(shape) => self.message(shape),
            Kind::Enum(choices) => {
                json!({"type": "string", "enum": choices.values().map(|value| value.name().to_owned()).collect::<Vec<_>>()})
            }
        }
    }
}

fn refusal() -> Value {
    json!({"description": "A refusal: what happened, and the next step.", "content": content(&reference("Error"))})
}

/// The names of a request's fields in a query, two levels deep.
fn flattened(request: &MessageDescriptor) -> Vec<String> {
    let names = |field: FieldDescriptor| match field.kind() {
        Kind::Message(inner) => {
            inner.fields().map(|part| format!("{}.{}", field.name(), part.name())).collect()
        }
        _ => vec![field.name().to_owned()],
    };
    request.fields().flat_map(names).collect()
}
