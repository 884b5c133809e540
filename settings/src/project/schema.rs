//! Generates the JSON Schema of the project file from the types that the parser fills. Their doc comments become its descriptions.
//! The schema has the usual spelling of each key, although the parser accepts others.

use std::borrow::Cow;
use std::marker::PhantomData;

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Map, Value, json};

use super::{Check, CheckSettings, NAME, PreviewSettings, ProjectFile, Settings, Sources};
use crate::quotas::Quota;

/// A value that can be written in two ways.
pub(super) struct Either<A, B>(PhantomData<(A, B)>);

pub(super) type Texts = Either<String, Vec<String>>;
pub(super) type Amount = Either<String, f64>;
pub(super) type Commands = Either<String, Vec<Either<String, Check>>>;

impl<A: JsonSchema, B: JsonSchema> JsonSchema for Either<A, B> {
    fn schema_name() -> Cow<'static, str> {
        format!("{}_or_{}", A::schema_name(), B::schema_name()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({"anyOf": [generator.subschema_for::<A>(), generator.subschema_for::<B>()]})
    }
}

fn schema_of<T: JsonSchema>() -> Value {
    // These describe the Rust types, and not the file.
    let tidy = |schema: &mut Schema| {
        for keyword in ["$schema", "default", "format", "title"] {
            schema.remove(keyword);
        }
    };
    let settings = SchemaSettings::draft07().with(|settings| settings.inline_subschemas = true);
    settings.with_transform(RecursiveTransform(tidy)).into_generator().into_root_schema_for::<T>().into()
}

/// The keys of a section, for an error message.
pub(super) fn keys_of<T: JsonSchema>() -> String {
    let schema = schema_of::<T>();
    Vec::from_iter(schema["properties"].as_object().into_iter().flat_map(Map::keys).map(String::as_str))
        .join(", ")
}

fn quota_schema(quota: Quota) -> (String, Value) {
    let (description, example) = match quota {
        Quota::Runners => ("How many of the project's runners may run at once.", json!(5)),
        Quota::Cpu => ("How many cores the project's runners may reserve together.", json!(4)),
        Quota::Memory => ("How much memory the project's runners may reserve together.", json!("8G")),
        Quota::TokensPerDay => ("How many tokens the project may use in a day.", json!("2.5M")),
    };
    let mut schema = schema_of::<Amount>();
    schema["description"] = description.into();
    schema["examples"] = json!([example]);
    (format!("quotas.{}", quota.key()), schema)
}

/// The JSON Schema (draft 7) of `.stratavore.yaml`.
#[must_use]
pub fn schema() -> Value {
    let mut sections = json!({
        "workspace": schema_of::<Settings>(),
        "preview": schema_of::<PreviewSettings>(),
        "sources": schema_of::<Sources>(),
        "checks": schema_of::<Either<Commands, CheckSettings>>(),
    });
    // `ProjectFile` holds three sections, and names each field by its path.
    let fields = schema_of::<ProjectFile>()["properties"].as_object().cloned().unwrap_or_default();
    for (path, field) in fields.into_iter().chain(Quota::ALL.map(quota_schema)) {
        if let Some((name, key)) = path.split_once('.') {
            let section = &mut sections[name];
            section["type"] = "object".into();
            section["additionalProperties"] = false.into();
            section["properties"][key] = field;
        }
    }
    let mut schema = json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": NAME,
        "type": "object",
        "additionalProperties": false,
        "properties": sections,
    });
    schema.sort_all_objects();
    schema
}
