//! Converts between JSON and protobuf messages for the REST API. It uses protobuf's standard JSON mapping, except that fields keep their
//! names from the .proto files, 64-bit integers are numbers, and default values are written out.

use http::request::Parts;
use prost::Message;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage, SerializeOptions,
};
use serde_json::{Map, Value};
use uuid::Uuid;

use super::reply::Problem;
use super::routes::RouteMatch;
use crate::api::REQUEST_BYTES_MAX;
use crate::api::error::ApiError;

/// Query parameters that have a meaning of their own and do not name a field of the request.
const RESERVED: [&str; 3] = ["request", "key", "channel"];

const OPENAPI_HINT: &str = "/api/v1/openapi.json describes every request";

const OPTIONS: SerializeOptions = SerializeOptions::new()
    .use_proto_field_name(true)
    .stringify_64_bit_integers(false)
    .skip_default_fields(false);

/// Converts an encoded protobuf message to one line of JSON.
pub(super) fn to_text(descriptor: MessageDescriptor, encoded: &[u8]) -> Result<String, ApiError> {
    let failed = |error: &dyn std::fmt::Display| ApiError::Internal(error.to_string());
    let message = DynamicMessage::decode(descriptor, encoded).map_err(|error| failed(&error))?;
    let mut serializer = serde_json::Serializer::new(Vec::new());
    message.serialize_with_options(&mut serializer, &OPTIONS).map_err(|error| failed(&error))?;
    String::from_utf8(serializer.into_inner()).map_err(|error| failed(&error))
}

pub(super) fn parse<T: serde::de::DeserializeOwned>(text: &[u8]) -> Result<T, Problem> {
    serde_json::from_slice(text)
        .map_err(|error| Problem::bad_argument("body", format!("unexpected JSON: {error}"), OPENAPI_HINT))
}

/// Converts JSON to an encoded protobuf message. If the message has an empty field `request_id`, the field is set to the argument
/// `request_id`, or to a random id if the argument is empty too.
pub(super) fn encode(
    descriptor: &MessageDescriptor,
    value: Value,
    request_id: &str,
) -> Result<Vec<u8>, Problem> {
    let mut message = DynamicMessage::deserialize(descriptor.clone(), value).map_err(|error| {
        Problem::bad_argument(
            "body",
            format!("the body is not a {}: {error}", descriptor.name()),
            OPENAPI_HINT,
        )
    })?;
    fill_request_id(&mut message, request_id);
    let encoded = message.encode_to_vec();
    if encoded.len() > REQUEST_BYTES_MAX {
        return Err(Problem::too_large(REQUEST_BYTES_MAX));
    }
    Ok(encoded)
}

fn fill_request_id(message: &mut DynamicMessage, given: &str) {
    for field in message.descriptor().fields() {
        if field.name() == "request_id" && field.kind() == Kind::String && !message.has_field(&field) {
            let id = if given.is_empty() { Uuid::new_v4().to_string() } else { given.to_owned() };
            message.set_field(&field, prost_reflect::Value::String(id));
        } else if message.has_field(&field)
            && let Some(inner) = message.get_field_mut(&field).as_message_mut()
        {
            fill_request_id(inner, given);
        }
    }
}

/// Builds the encoded request of a call. It starts from the JSON in the body or in the parameter `request`. Query parameters override its
/// fields, and values from the path override both.
pub(super) fn request(route: &RouteMatch, parts: &Parts, body: &[u8]) -> Result<Vec<u8>, Problem> {
    let descriptor = route.rpc.input();
    let mut object: Map<String, Value> = match super::parameter(parts, "request") {
        _ if !body.is_empty() => parse(body)?,
        Some(text) => parse(text.as_bytes())?,
        None => Map::new(),
    };
    // The names and values that override fields of `object`. A later one wins.
    let mut overrides = Vec::new();
    // An alias is a route's other name for a field. The JSON may use it too, so such entries are taken out and treated as parameters.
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
    let query = super::query(parts).into_owned();
    overrides.extend(query.filter(|(name, _)| !RESERVED.contains(&name.as_str())));
    overrides.extend(route.path_values.iter().map(|(name, text)| ((*name).to_owned(), text.clone())));
    for (name, text) in overrides {
        let unknown = || {
            Problem::bad_argument(&name, format!("{} has no field {name:?}", descriptor.name()), OPENAPI_HINT)
        };
        put(&mut object, &fields(&descriptor, route.aliases, &name).ok_or_else(unknown)?, text);
    }
    encode(&descriptor, Value::Object(object), super::header_text(parts, "idempotency-key"))
}

/// Resolves a parameter name such as `read.stale` to the chain of nested fields that it names. The fields of a `filter` may be named
/// without that prefix.
pub(super) fn fields(
    descriptor: &MessageDescriptor,
    aliases: &[(&str, &str)],
    name: &str,
) -> Option<Vec<FieldDescriptor>> {
    let name = aliases.iter().find(|(alias, _)| *alias == name).map_or(name, |(_, field)| field);
    let walk = |path: &str| {
        let (mut field_path, mut parent) = (Vec::new(), Some(descriptor.clone()));
        for step in path.split('.') {
            let field = parent?.get_field_by_name(step).filter(|field| !field.is_map())?;
            parent = field.kind().as_message().cloned();
            if parent.is_some() && field.is_list() {
                return None;
            }
            field_path.push(field);
        }
        // The last field must hold a plain value and not a message.
        parent.is_none().then_some(field_path)
    };
    walk(name).or_else(|| walk(&format!("filter.{name}")))
}

/// Sets a nested field from the text of a parameter. Text that does not fit the field's type is inserted as a string, so that [`encode`]
/// refuses it later.
fn put(object: &mut Map<String, Value>, field_path: &[FieldDescriptor], text: String) {
    let Some((field, rest)) = field_path.split_first() else { return };
    let slot = object.entry(field.name()).or_insert(Value::Null);
    if !rest.is_empty() {
        if slot.is_null() {
            *slot = Value::Object(Map::new());
        }
        if let Value::Object(inner) = slot {
            put(inner, rest, text);
        }
        return;
    }
    let value = match field.kind() {
        Kind::Bool => text.parse().map_or(Value::String(text), Value::Bool),
        Kind::Enum(choices) => {
            // Accept the short form, such as `running` for RUNNER_STATE_RUNNING.
            let full_name = format!("{}_{text}", super::call::snake_case(choices.name())).to_uppercase();
            Value::String(if choices.get_value_by_name(&full_name).is_some() { full_name } else { text })
        }
        _ => Value::String(text),
    };
    match slot {
        Value::Array(values) if field.is_list() => values.push(value),
        _ if field.is_list() => *slot = Value::Array(vec![value]),
        _ => *slot = value,
    }
}
