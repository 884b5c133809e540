//! Records the shape of JSON output, meaning its fields and their types, so that compatibility tests can compare
//! releases.

use std::collections::BTreeMap;

use serde_json::Value;

/// Objects whose keys are chosen by users, or are paths.
const NAMED_BY_USERS: [&str; 2] = ["labels", "transcripts"];

/// Maps a position in an output to its type: `launch items[].exit.code` to `number`. A field that has only been seen empty is `null`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Shapes(BTreeMap<String, &'static str>);

impl Shapes {
    /// Adds the fields of a command's output, which is one JSON value or one value per line.
    ///
    /// # Errors
    /// When the output is not JSON.
    pub fn add(&mut self, command: &str, printed: &str) -> serde_json::Result<()> {
        for value in serde_json::Deserializer::from_str(printed).into_iter::<Value>() {
            self.add_value(command, &value?);
        }
        Ok(())
    }

    pub(super) fn add_value(&mut self, source: &str, value: &Value) {
        self.value(&format!("{source} "), value);
    }

    fn value(&mut self, path: &str, value: &Value) {
        let kind = match value {
            Value::Null => "null",
            Value::Bool(_) => "true or false",
            Value::Number(_) => "number",
            Value::String(_) => "text",
            Value::Array(items) => {
                items.iter().for_each(|item| self.value(&format!("{path}[]"), item));
                "list"
            }
            Value::Object(fields) => {
                let by_users = NAMED_BY_USERS.iter().any(|name| path.ends_with(name));
                for (name, field) in fields {
                    let dot = if path.ends_with(' ') { "" } else { "." };
                    self.value(&format!("{path}{dot}{}", if by_users { "NAME" } else { name }), field);
                }
                "object"
            }
        };
        let known = self.0.entry(path.to_owned()).or_insert(kind);
        if *known == "null" {
            *known = kind;
        }
    }

    /// Returns one line per field.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        self.0.iter().map(|(path, kind)| format!("{path}: {kind}")).collect()
    }
}

/// Whether `today` still has the field in the recorded line `promised`. The types must be equal, unless either is
/// `null`.
#[must_use]
pub(super) fn is_kept(promised: &str, today: &BTreeMap<&str, &str>) -> bool {
    let Some((path, kind)) = promised.rsplit_once(": ") else { return false };
    today.get(path).is_some_and(|now| *now == kind || *now == "null" || kind == "null")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_get_their_types_from_any_output_that_sets_them() {
        let mut shapes = Shapes::default();
        shapes
            .add("hosts", r#"{"items":[{"host":null,"labels":{"gpu":"yes"}}]} {"items":[{"host":"a"}]}"#)
            .unwrap();
        let expected = [
            "hosts : object",
            "hosts items: list",
            "hosts items[]: object",
            "hosts items[].host: text",
            "hosts items[].labels: object",
            "hosts items[].labels.NAME: text",
        ];
        assert_eq!(shapes.lines(), expected);
        assert!(shapes.add("hosts", "NAME  STATE").is_err());
    }

    #[test]
    fn a_field_may_be_null_but_not_missing_or_of_another_type() {
        let today = BTreeMap::from([("a x", "text"), ("a y", "null")]);
        assert!(
            is_kept("a x: text", &today) && is_kept("a x: null", &today) && is_kept("a y: number", &today)
        );
        assert!(!is_kept("a x: number", &today) && !is_kept("a z: text", &today));
    }
}
