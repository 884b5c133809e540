//! Generates the OpenAPI document of the REST API from the protobuf descriptors and the table of routes.

use std::sync::LazyLock;

use bytes::Bytes;
use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use serde_json::{Map, Value, json};

use super::PREFIX;
use super::json::resolve_field_path;
use super::reply::JSON;
use super::routes::{ROUTES, RPCS, placeholder};

/// The start of the description of a streaming response. The name of the protobuf message type is appended to it.
const STREAM_DESCRIPTION_PREFIX: &str =
    "Server-sent events, or WebSocket messages if the client upgrades the connection. Each one contains a";

/// Returns the OpenAPI document as JSON. It is built on the first call.
pub(super) fn document() -> Bytes {
    static DOCUMENT: LazyLock<Bytes> =
        LazyLock::new(|| DocumentBuilder::default().build().to_string().into());
    DOCUMENT.clone()
}

#[derive(Default)]
struct DocumentBuilder {
    schemas: Map<String, Value>,
    paths: Map<String, Value>,
}

/// Returns the leading and trailing comments of an item in a .proto file. `path` is the item's location in the file's descriptor.
fn proto_comment(file: &FileDescriptor, path: &[i32]) -> String {
    let mut locations = file.file_descriptor_proto().source_code_info.iter().flat_map(|info| &info.location);
    let Some(location) = locations.find(|location| location.path == path) else { return String::new() };
    let words =
        location.leading_comments().split_whitespace().chain(location.trailing_comments().split_whitespace());
    words.collect::<Vec<_>>().join(" ")
}

fn with_description(mut value: Value, description: String) -> Value {
    if !description.is_empty() {
        value["description"] = description.into();
    }
    value
}

fn schema_reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn json_content(schema: &Value) -> Value {
    json!({ JSON: { "schema": schema } })
}

fn object_of_strings(names: &[&str]) -> Value {
    let properties: Map<_, _> =
        names.iter().map(|name| ((*name).to_owned(), json!({"type": "string"}))).collect();
    json!({"type": "object", "properties": properties, "required": names})
}

impl DocumentBuilder {
    fn build(mut self) -> Value {
        // `template` is a URL path with `{placeholders}`. `aliases` lists alternative parameter names for fields of the request.
        for (http_method, template, rpc_name, aliases) in ROUTES {
            if let Some(rpc) = RPCS.get(*rpc_name) {
                let operation_id = format!(
                    "{}_{}",
                    http_method.to_lowercase(),
                    template.replace('/', "_").replace('{', "by_").replace('}', "")
                );
                self.add_operation(http_method, template, rpc, aliases, &operation_id);
            }
        }
        // Every RPC is also available as `POST rpc/NAME`.
        for (name, rpc) in RPCS.iter() {
            self.add_operation("POST", &format!("rpc/{name}"), rpc, &[], name);
        }
        // `whoami` is not an RPC, so it is described by hand. In its response, the field `through` says how the caller
        // authenticated, and the field `page` is a hash of the web UI's files.
        let roles = json!({"type": "object", "description": "The caller's roles. See the schema `Roles`."});
        let mut caller = object_of_strings(&["name", "through", "device", "version", "page"]);
        caller["properties"]["roles"] = roles;
        caller["properties"]["time_unix_ms"] = json!({"type": "integer", "format": "int64"});
        let responses = json!({"200": {"description": "The caller.", "content": json_content(&caller)}, "default": error_response()});
        self.paths.insert(
            format!("{PREFIX}whoami"),
            json!({"get": {"operationId": "whoami", "responses": responses}}),
        );
        let error = object_of_strings(&["code", "reason", "message", "next_step", "field"]);
        self.schemas.insert(
            "Error".to_owned(),
            json!({"type": "object", "properties": {"error": error}, "required": ["error"]}),
        );
        json!({
            "openapi": "3.1.0",
            "info": {
                "title": "Stratavore",
                "version": env!("CARGO_PKG_VERSION"),
                "description": "The gRPC API as JSON. If a request that changes something has no `request_id`, the value of the `Idempotency-Key` header is used. If that is missing too, a new id is generated.",
            },
            "security": [{"token": []}, {"certificate": []}],
            "paths": self.paths,
            "components": {
                "schemas": self.schemas,
                "securitySchemes": {
                    "token": {
                        "type": "http",
                        "scheme": "bearer",
                        "description": "To get a token, run `stratavore token create --role api --as ROLE`. \
                            `--role api` selects the kind of token. \
                            `--as` sets what the token may do: viewer, developer, operator or admin.",
                    },
                    "certificate": {"type": "mutualTLS", "description": "To get a certificate, run `stratavore login`."},
                },
            },
        })
    }

    /// Adds the operation for one route to `paths`.
    fn add_operation(
        &mut self,
        http_method: &str,
        template: &str,
        rpc: &MethodDescriptor,
        aliases: &[(&str, &str)],
        operation_id: &str,
    ) {
        let (request, response_schema) = (rpc.input(), self.message_schema(&rpc.output()));
        let success = match rpc.is_server_streaming() {
            true => {
                json!({"description": format!("{STREAM_DESCRIPTION_PREFIX} {}.", rpc.output().name()), "content": {"text/event-stream": {}}})
            }
            false => json!({"description": rpc.output().name(), "content": json_content(&response_schema)}),
        };
        let path_parameter_names: Vec<_> = template.split('/').filter_map(placeholder).collect();
        let path_schema = json!({"type": "string", "minLength": 1});
        let mut parameters: Vec<_> = path_parameter_names
            .iter()
            .map(|name| json!({"name": name, "in": "path", "required": true, "schema": path_schema}))
            .collect();
        let mut operation = json!({
            "operationId": operation_id,
            "summary": rpc.name(),
            "tags": [rpc.parent_service().name()],
            "responses": {"200": success, "default": error_response()},
        });
        let mut query_names: Vec<_> = aliases.iter().map(|(alias, _)| (*alias).to_owned()).collect();
        if matches!(http_method, "GET" | "DELETE") {
            query_names.extend(query_parameter_names(&request));
        } else {
            operation["requestBody"] = json!({"content": json_content(&self.message_schema(&request))});
        }
        // A field that is set through the URL path is not offered as a query parameter.
        let fields_in_url_path: Vec<_> = path_parameter_names
            .iter()
            .filter_map(|name| resolve_field_path(&request, aliases, name))
            .collect();
        for name in query_names {
            let field_path = resolve_field_path(&request, aliases, &name)
                .filter(|field_path| !fields_in_url_path.contains(field_path));
            if let Some(field) = field_path.as_ref().and_then(|field_path| field_path.last()) {
                parameters.push(json!({"name": name, "in": "query", "schema": self.field_schema(field)}));
            }
        }
        operation["parameters"] = parameters.into();
        let path = self.paths.entry(format!("{PREFIX}{template}")).or_insert_with(|| json!({}));
        path[http_method.to_lowercase()] =
            with_description(operation, proto_comment(&rpc.parent_file(), rpc.path()));
    }

    /// Adds a message's schema to `schemas` unless it is already there, and returns a reference to it.
    fn message_schema(&mut self, descriptor: &MessageDescriptor) -> Value {
        let name = descriptor.full_name().trim_start_matches("stratavore.v1.");
        if !self.schemas.contains_key(name) {
            // Reserve the name first, so that a recursive message does not recurse forever.
            self.schemas.insert(name.to_owned(), Value::Null);
            let properties: Map<_, _> = descriptor
                .fields()
                .map(|field| (field.name().to_owned(), self.field_schema(&field)))
                .collect();
            let mut schema =
                json!({"type": "object", "properties": properties, "additionalProperties": false});
            let mut description = proto_comment(&descriptor.parent_file(), descriptor.path());
            for oneof in descriptor.oneofs().filter(|oneof| oneof.fields().len() > 1) {
                let names: Vec<_> = oneof.fields().map(|field| field.name().to_owned()).collect();
                description =
                    format!("{description} At most one of: {}.", names.join(", ")).trim().to_owned();
            }
            schema = with_description(schema, description);
            self.schemas.insert(name.to_owned(), schema);
        }
        schema_reference(name)
    }

    /// Returns the schema of a field, with the field's comment as its description.
    fn field_schema(&mut self, field: &FieldDescriptor) -> Value {
        let mut schema = match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                json!({"type": "object", "additionalProperties": self.value_schema(&entry.map_entry_value_field().kind())})
            }
            kind if field.is_list() => json!({"type": "array", "items": self.value_schema(&kind)}),
            kind => self.value_schema(&kind),
        };
        // `required` cannot say this, because requests use the same schemas and may leave out any field.
        if field.supports_presence() {
            schema["x-absent-if-unset"] = true.into();
        }
        with_description(schema, proto_comment(&field.parent_file(), field.path()))
    }

    fn value_schema(&mut self, kind: &Kind) -> Value {
        match kind {
            Kind::Double | Kind::Float => json!({"type": "number"}),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => json!({"type": "integer", "format": "int32"}),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => json!({"type": "integer", "format": "int64"}),
            Kind::Uint32 | Kind::Fixed32 => json!({"type": "integer", "minimum": 0, "maximum": u32::MAX}),
            Kind::Uint64 | Kind::Fixed64 => json!({"type": "integer", "minimum": 0, "maximum": u64::MAX}),
            Kind::Bool => json!({"type": "boolean"}),
            Kind::String => json!({"type": "string"}),
            Kind::Bytes => json!({"type": "string", "format": "byte"}),
            Kind::Message(descriptor) => self.message_schema(descriptor),
            Kind::Enum(enumeration) => {
                json!({"type": "string", "enum": enumeration.values().map(|value| value.name().to_owned()).collect::<Vec<_>>()})
            }
        }
    }
}

fn error_response() -> Value {
    json!({"description": "The request failed. The body says what happened and what to do next.", "content": json_content(&schema_reference("Error"))})
}

/// Returns the query parameter names for a request's fields, including those of directly nested messages, such as `read.stale`.
fn query_parameter_names(request: &MessageDescriptor) -> Vec<String> {
    let names = |field: FieldDescriptor| match field.kind() {
        Kind::Message(inner) => {
            inner.fields().map(|part| format!("{}.{}", field.name(), part.name())).collect()
        }
        _ => vec![field.name().to_owned()],
    };
    request.fields().flat_map(names).collect()
}
