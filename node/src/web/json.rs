//! Converts between JSON and protobuf messages for the REST API. It uses protobuf's standard JSON mapping, except that fields
//! keep their names from the .proto files, 64-bit integers are numbers, and default values are written out.

use http::request::Parts;
use prost::Message;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage, SerializeOptions,
};
use serde_json::{Map, Value};
use uuid::Uuid;

use super::reply::Problem;
use super::routes::RouteMatch;
use crate::error::ApiError;
use crate::limits::REQUEST_BYTES_MAX;

/// Query parameters that do not name a field of the protobuf request. `request` holds the whole request as JSON, `key` is a
/// secret that the web UI sends to the local proxy of `stratavore ui`, and `channel` names a stream to which the client will post
/// input.
const RESERVED_PARAMETERS: [&str; 3] = ["request", "key", "channel"];

const OPENAPI_HINT: &str = "/api/v1/openapi.json describes every request";

const JSON_OPTIONS: SerializeOptions = SerializeOptions::new()
    .use_proto_field_name(true)
    .stringify_64_bit_integers(false)
    .skip_default_fields(false);

/// Converts an encoded protobuf message to one line of JSON.
pub(super) fn protobuf_to_json(descriptor: MessageDescriptor, encoded: &[u8]) -> Result<String, ApiError> {
    let internal_error = |error: &dyn std::fmt::Display| ApiError::Internal(error.to_string());
    let message = DynamicMessage::decode(descriptor, encoded).map_err(|error| internal_error(&error))?;
    let mut serializer = serde_json::Serializer::new(Vec::new());
    message.serialize_with_options(&mut serializer, &JSON_OPTIONS).map_err(|error| internal_error(&error))?;
    String::from_utf8(serializer.into_inner()).map_err(|error| internal_error(&error))
}

pub(super) fn parse<T: serde::de::DeserializeOwned>(text: &[u8]) -> Result<T, Problem> {
    serde_json::from_slice(text)
        .map_err(|error| Problem::bad_argument("body", format!("unexpected JSON: {error}"), OPENAPI_HINT))
}

/// Converts JSON to an encoded protobuf message. The cluster recognises a retried request by its `request_id` field. Every empty
/// `request_id` in the message, including nested ones, is set to `idempotency_key`, or to a random id if that key is empty.
pub(super) fn json_to_protobuf(
    descriptor: &MessageDescriptor,
    value: Value,
    idempotency_key: &str,
) -> Result<Vec<u8>, Problem> {
    let mut message = DynamicMessage::deserialize(descriptor.clone(), value).map_err(|error| {
        Problem::bad_argument(
            "body",
            format!("the body is not a {}: {error}", descriptor.name()),
            OPENAPI_HINT,
        )
    })?;
    fill_request_id(&mut message, idempotency_key);
    let encoded = message.encode_to_vec();
    if encoded.len() > REQUEST_BYTES_MAX {
        return Err(Problem::too_large(REQUEST_BYTES_MAX));
    }
    Ok(encoded)
}

fn fill_request_id(message: &mut DynamicMessage, idempotency_key: &str) {
    for field in message.descriptor().fields() {
        if field.name() == "request_id" && field.kind() == Kind::String && !message.has_field(&field) {
            let id = if idempotency_key.is_empty() {
                Uuid::new_v4().to_string()
            } else {
                idempotency_key.to_owned()
            };
            message.set_field(&field, prost_reflect::Value::String(id));
        } else if message.has_field(&field)
            && let Some(inner) = message.get_field_mut(&field).as_message_mut()
        {
            fill_request_id(inner, idempotency_key);
        }
    }
}

/// Builds the encoded protobuf request from an HTTP request. The starting point is the JSON in the body, or in the query
/// parameter `request` if the body is empty. The other query parameters override fields of that JSON, and values from the URL
/// path override both.
pub(super) fn build_request(route: &RouteMatch, http_head: &Parts, body: &[u8]) -> Result<Vec<u8>, Problem> {
    let descriptor = route.rpc.input();
    let mut object: Map<String, Value> = match super::query_parameter(http_head, "request") {
        _ if !body.is_empty() => parse(body)?,
        Some(text) => parse(text.as_bytes())?,
        None => Map::new(),
    };
    // The names and values that override fields of `object`. A later override wins over an earlier one.
    let mut overrides = Vec::new();
    // A route can define aliases, which are alternative names for fields. Protobuf does not know them, so aliases in the JSON are
    // moved from `object` to `overrides`.
    for (alias, _) in route.aliases.iter().filter(|(alias, _)| descriptor.get_field_by_name(alias).is_none())
    {
        match object.remove(*alias) {
            Some(Value::String(text)) => overrides.push(((*alias).to_owned(), text)),
            Some(_) => {
                return Err(Problem::bad_argument(alias, format!("{alias} is not a string"), OPENAPI_HINT));
            }
            None => {}
        }
    }
    let query = super::query_parameters(http_head).into_owned();
    overrides.extend(query.filter(|(name, _)| !RESERVED_PARAMETERS.contains(&name.as_str())));
    overrides.extend(route.path_values.iter().map(|(name, text)| ((*name).to_owned(), text.clone())));
    for (name, text) in overrides {
        let unknown_field = || {
            Problem::bad_argument(&name, format!("{} has no field {name:?}", descriptor.name()), OPENAPI_HINT)
        };
        set_field_from_text(
            &mut object,
            &resolve_field_path(&descriptor, route.aliases, &name).ok_or_else(unknown_field)?,
            text,
        );
    }
    json_to_protobuf(&descriptor, Value::Object(object), super::header_text(http_head, "idempotency-key"))
}

/// Resolves a dotted parameter name such as `read.stale` to the chain of nested fields that it names. If the request has a field
/// `filter`, the prefix `filter.` is optional. `aliases` pairs each alternative name with the dotted name that it stands for.
pub(super) fn resolve_field_path(
    descriptor: &MessageDescriptor,
    aliases: &[(&str, &str)],
    name: &str,
) -> Option<Vec<FieldDescriptor>> {
    let name = aliases.iter().find(|(alias, _)| *alias == name).map_or(name, |(_, field)| field);
    let resolve = |path: &str| {
        let (mut field_path, mut parent) = (Vec::new(), Some(descriptor.clone()));
        for field_name in path.split('.') {
            let field = parent?.get_field_by_name(field_name).filter(|field| !field.is_map())?;
            parent = field.kind().as_message().cloned();
            if parent.is_some() && field.is_list() {
                return None;
            }
            field_path.push(field);
        }
        // The last field must hold a plain value and not a message.
        parent.is_none().then_some(field_path)
    };
    resolve(name).or_else(|| resolve(&format!("filter.{name}")))
}

/// Sets a nested field from the text of a parameter. Text that does not fit the field's type is inserted as a string, so that
/// [`json_to_protobuf`] refuses it later.
fn set_field_from_text(object: &mut Map<String, Value>, field_path: &[FieldDescriptor], text: String) {
    let Some((field, rest)) = field_path.split_first() else { return };
    let json_field = object.entry(field.name()).or_insert(Value::Null);
    if !rest.is_empty() {
        if json_field.is_null() {
            *json_field = Value::Object(Map::new());
        }
        if let Value::Object(inner) = json_field {
            set_field_from_text(inner, rest, text);
        }
        return;
    }
    let value = match field.kind() {
        Kind::Bool => text.parse().map_or(Value::String(text), Value::Bool),
        Kind::Enum(enum_type) => {
            // Accept the short form, such as `running` for RUNNER_STATE_RUNNING.
            let full_name = format!("{}_{text}", super::call::to_snake_case(enum_type.name())).to_uppercase();
            Value::String(if enum_type.get_value_by_name(&full_name).is_some() { full_name } else { text })
        }
        _ => Value::String(text),
    };
    match json_field {
        Value::Array(values) if field.is_list() => values.push(value),
        _ if field.is_list() => *json_field = Value::Array(vec![value]),
        _ => *json_field = value,
    }
}
