//! Prints JSON output, and defines the *envelope*: the fields `apiVersion` and `kind`, with which every result begins.

use serde::Serialize;

use super::{format, print as print_text};
use crate::errors::{Exit, Failure, Result};

/// The version of the JSON output. Within a version, new fields can be added, but existing fields must not change or disappear.
pub(crate) const API_VERSION: &str = "stratavore.v1";

/// A list in its envelope: `{"apiVersion":"stratavore.v1","kind":"RunnerList","items":[…]}`.
#[derive(Debug, Serialize)]
pub(crate) struct List<T> {
    #[serde(rename = "apiVersion")]
    api_version: &'static str,
    kind: &'static str,
    items: Vec<T>,
}

impl<T: Serialize> List<T> {
    /// Wraps `items` in an envelope. `kind` names the type of the list, such as `RunnerList`.
    pub(crate) fn new(kind: &'static str, items: Vec<T>) -> Self {
        Self { api_version: API_VERSION, kind, items }
    }
}

/// One object in its envelope. The object's fields come after `kind`: `{"apiVersion":"stratavore.v1","kind":"Status",…}`.
#[derive(Debug, Serialize)]
pub(crate) struct Object<T> {
    #[serde(rename = "apiVersion")]
    api_version: &'static str,
    kind: &'static str,
    #[serde(flatten)]
    fields: T,
}

impl<T: Serialize> Object<T> {
    /// Wraps `fields` in an envelope. `kind` names the type of the object, such as `Status`.
    pub(crate) fn new(kind: &'static str, fields: T) -> Self {
        Self { api_version: API_VERSION, kind, fields }
    }
}

/// Prints a complete result as indented JSON, or in the format that the user chose with `-o`, such as YAML.
pub(crate) fn print<T: Serialize>(value: &T) -> Result<()> {
    print_text(
        &serde_json::to_string_pretty(value)
            .and_then(|json| format::convert_result(&json))
            .map_err(serialization_failure)?,
    )
}

/// Prints one record of a streamed result as a line of JSON, or in the format that the user chose with `-o`.
pub(crate) fn print_line<T: Serialize>(value: &T) -> Result<()> {
    print_text(
        &serde_json::to_string(value)
            .and_then(|json| format::convert_stream_record(&json))
            .map_err(serialization_failure)?,
    )
}

/// Converts a result for a caller that does not print it, such as a tool of `stratavore mcp`.
pub(crate) fn to_value<T: Serialize>(value: &T) -> Result<serde_json::Value> {
    serde_json::to_value(value).map_err(serialization_failure)
}

fn serialization_failure(error: serde_json::Error) -> Failure {
    Failure::new(Exit::Generic, "cannot write the answer as JSON").cause(error.to_string())
}

/// Returns `None` for empty text, so that an unset protobuf string becomes `null` in JSON.
pub(crate) fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The value as compact JSON, to compare with a hand-written line.
    pub(crate) fn to_compact_json<T: Serialize>(value: &T) -> String {
        serde_json::to_string(value).unwrap()
    }

    #[test]
    fn lists_and_objects_begin_with_api_version_and_kind() {
        assert_eq!(
            to_compact_json(&List::new("XList", vec![1, 2])),
            r#"{"apiVersion":"stratavore.v1","kind":"XList","items":[1,2]}"#
        );
        #[derive(Serialize)]
        struct Fields {
            a: u8,
        }
        assert_eq!(
            to_compact_json(&Object::new("X", Fields { a: 1 })),
            r#"{"apiVersion":"stratavore.v1","kind":"X","a":1}"#
        );
    }
}
