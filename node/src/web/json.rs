//! Messages as JSON: protobuf's mapping, with the names of the .proto files, numbers as numbers, and defaults written out.

use http::request::Parts;
use prost::Message;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage, SerializeOptions,
};
use serde_json::{Map, Value};
use uuid::Uuid;

use super::reply::Problem;
use super::routes::Found;
use crate::api::REQUEST_BYTES_MAX;
use crate::api::error::ApiError;

/// Query parameters that are not fields.
const RESERVED: [&str; 3] = ["request", "key", "channel"];

const DESCRIBED: &str = "/api/v1/openapi.json describes every request";

const OPTIONS: SerializeOptions = SerializeOptions::new()
    .use_proto_field_name(true)
    .stringify_64_bit_integers(false)
    .skip_default_fields(false);

/// An encoded message as one line of JSON.
pub(super) fn text(shape: MessageDescriptor, encoded: &[u8]) -> Result<String, ApiError> {
    let failed = |error: &dyn std::fmt::Display| ApiError::Internal(error.to_string());
    let message = DynamicMessage::decode(shape, encoded).map_err(|error| failed(&error))?;
    let mut serializer = serde_json::Serializer::new(Vec::new());
    message.serialize_with_options(&mut serializer, &OPTIONS).map_err(|error| failed(&error))?;
    String::from_utf8(serializer.into_inner()).map_err(|error| failed(&error))
}

pub(super) fn parse<T: serde::de::DeserializeOwned>(text: &[u8]) -> Result<T, Problem> {
    serde_json::from_slice(text)
        .map_err(|error| Problem::bad("body", format!("unexpected JSON: {error}"), DESCRIBED))
}

/// The message that `value` stands for, encoded. It gets `request_id`, or a new one, where it lacks one.
pub(super) fn encode(shape: &MessageDescriptor, value: Value, request_id: &str) -> Result<Vec<u8>, Problem> {
    let mut message = DynamicMessage::deserialize(shape.clone(), value)
        .map_err(|error| Problem::bad("body", format!("this is no {}: {error}", shape.name()), DESCRIBED))?;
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

/// The request of a call: the body or the parameter `request`, overridden by the query, which is overridden by the path.
pub(super) fn request(found: &Found, parts: &Parts, body: &[u8]) -> Result<Vec<u8>, Problem> {
    let shape = found.rpc.input();
    let mut object: Map<String, Value> = match super::parameter(parts, "request") {
        _ if !body.is_empty() => parse(body)?,
        Some(text) => parse(text.as_bytes())?,
        None => Map::new(),
    };
    let mut texts = Vec::new();
    for (alias, _) in found.renames.iter().filter(|(alias, _)| shape.get_field_by_name(alias).is_none()) {
        match object.remove(*alias) {
            Some(Value::String(text)) => texts.push(((*alias).to_owned(), text)),
            Some(_) => return Err(Problem::bad(alias, format!("{alias} is not a string"), DESCRIBED)),
            None => {}
        }
    }
    let query = super::query(parts).into_owned();
    texts.extend(query.filter(|(name, _)| !RESERVED.contains(&name.as_str())));
    texts.extend(found.named.iter().map(|(name, text)| ((*name).to_owned(), text.clone())));
    for (name, text) in texts {
        let unknown = || Problem::bad(&name, format!("{} has no field {name:?}", shape.name()), DESCRIBED);
        put(&mut object, &fields(&shape, found.renames, &name).ok_or_else(unknown)?, text);
    }
    encode(&shape, Value::Object(object), super::text(parts, "idempotency-key"))
}

/// The path to the field that a parameter names, such as `read.stale`. Fields of a `filter` need no prefix.
pub(super) fn fields(
    shape: &MessageDescriptor,
    renames: &[(&str, &str)],
    name: &str,
) -> Option<Vec<FieldDescriptor>> {
    let name = renames.iter().find(|(alias, _)| *alias == name).map_or(name, |(_, field)| field);
    let walk = |path: &str| {
        let (mut way, mut within) = (Vec::new(), Some(shape.clone()));
        for step in path.split('.') {
            let field = within?.get_field_by_name(step).filter(|field| !field.is_map())?;
            within = field.kind().as_message().cloned();
            if within.is_some() && field.is_list() {
                return None;
            }
            way.push(field);
        }
        within.is_none().then_some(way)
    };
    walk(name).or_else(|| walk(&format!("filter.{name}")))
}

/// A value that does not fit the field is inserted as it is, and refused with the rest of the message.
fn put(object: &mut Map<String, Value>, way: &[FieldDescriptor], text: String) {
    let Some((field, further)) = way.split_first() else { return };
    let slot = object.entry(field.name()).or_insert(Value::Null);
    if !further.is_empty() {
        if slot.is_null() {
            *slot = Value::Object(Map::new());
        }
        if let Value::Object(inner) = slot {
            put(inner, further, text);
        }
        return;
    }
    let value = match field.kind() {
        Kind::Bool => text.parse().map_or(Value::String(text), Value::Bool),
        Kind::Enum(choices) => {
            // `running` for RUNNER_STATE_RUNNING.
            let long = format!("{}_{text}", super::call::snake_case(choices.name())).to_uppercase();
            Value::String(if choices.get_value_by_name(&long).is_some() { long } else { text })
        }
        _ => Value::String(text),
    };
    match slot {
        Value::Array(values) if field.is_list() => values.push(value),
        _ if field.is_list() => *slot = Value::Array(vec![value]),
        _ => *slot = value,
    }
}
