//! A YAML file as a flat list of keys, each with its location and its text as written. The key later decides the type of that text:
//! `007` is a number for a port and three characters for a password.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::Value;
use serde_saphyr::{Location, Options, Spanned};

/// Line and column, both from 1.
pub(crate) type Place = (u64, u64);

pub(crate) const ODD_SPACE: &str = "this line has a no-break or wide space; retype its spaces";

/// A key that has no keys below it.
pub(crate) struct Leaf {
    /// The key's path, such as `daemon.grpc_port`.
    pub(crate) path: String,
    /// The last key of the path, as it is written.
    pub(crate) key: String,
    /// The location of each part of the path.
    pub(crate) keys_at: Vec<Place>,
    pub(crate) value_at: Place,
    /// A string, a list, or null for a key without a value.
    pub(crate) value: Value,
    /// The value with the type that YAML gives it.
    pub(crate) typed: Value,
    /// The items of a list that has numbers or booleans, as they are written.
    pub(crate) spellings: Option<Vec<String>>,
}

/// # Errors
/// Where the text is not valid YAML, and why.
pub(crate) fn leaves(text: &str) -> Result<Vec<Leaf>, (Place, String)> {
    let to_error = |error| explain(&error, text);
    // The parser returns a scalar's text as written only if asked for a string. So a first pass finds the structure, and a second reads the
    // text.
    let shape: Value = serde_saphyr::from_str_with_options(text, options()).map_err(to_error)?;
    let mut found = Vec::new();
    match shape {
        Value::Null => {}
        Value::Object(_) => {
            let top =
                Section { shape: &shape, prefix: String::new(), keys_at: Vec::new(), found: &mut found };
            serde_saphyr::with_deserializer_from_str_with_options(text, options(), |reader| {
                top.deserialize(reader)
            })
            .map_err(to_error)?;
        }
        _ => return Err(((1, 1), "sections are expected, as in `log: {level: info}`".into())),
    }
    Ok(found)
}

/// Parser options. Errors do not quote the source, since it may contain passwords and keys.
pub(crate) fn options() -> Options {
    serde_saphyr::options! { with_snippet: false }
}

/// Where the parser gave up on `text`, and why.
pub(crate) fn explain(error: &serde_saphyr::Error, text: &str) -> (Place, String) {
    let (line, column) = error.location().map_or((1, 1), place);
    let is_tabbed = |line: &str| line.trim_start_matches(' ').starts_with('\t') && !line.trim().is_empty();
    // A tab may be noticed at the end of the line before it.
    if let Some((number, _)) =
        (1..).zip(text.lines()).find(|(at, text)| (line..=line + 1).contains(at) && is_tabbed(text))
    {
        return ((number, 1), "this line is indented with a tab; YAML takes only spaces there".into());
    }
    if let Some((number, _)) = (1..).zip(text.lines()).find(|(_, text)| text.starts_with("```")) {
        return ((number, 1), "this line is the fence of a Markdown code block; remove it".into());
    }
    // Text copied from a web page may contain a non-ASCII space, which the parser notices only a line later.
    let has_odd_space = |line: &str| line.chars().take_while(|c| *c != '#').any(is_odd_space);
    if let Some((number, _)) =
        (1..=line).zip(text.lines()).find(|(at, text)| at + 1 >= line && has_odd_space(text))
    {
        return ((number, 1), ODD_SPACE.into());
    }
    let message = match error {
        serde_saphyr::Error::MultipleDocuments { .. } => {
            "the file has more than one document; remove the line `---`".into()
        }
        serde_saphyr::Error::InvalidScalar { ty: "floating point", .. } => {
            "a number such as 3 or 0.25 is expected, without quotes or a unit".into()
        }
        _ => error.render_with_formatter(&serde_saphyr::UserMessageFormatter),
    };
    ((line, column), message.replace(&format!(" at line {line}, column {column}"), ""))
}

pub(crate) fn is_odd_space(c: char) -> bool {
    c.is_whitespace() && !c.is_ascii()
}

const fn is_scalar(value: &Value) -> bool {
    matches!(value, Value::String(_) | Value::Number(_) | Value::Bool(_))
}

fn place(at: Location) -> Place {
    (at.line(), at.column())
}

struct Section<'a> {
    shape: &'a Value,
    prefix: String,
    keys_at: Vec<Place>,
    found: &'a mut Vec<Leaf>,
}

impl<'de> DeserializeSeed<'de> for Section<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Section<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("keys with values")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(key) = map.next_key::<Spanned<String>>()? {
            let (path, key_at) = (format!("{}{}", self.prefix, key.value), place(key.referenced));
            let keys_at = [&self.keys_at[..], &[key_at]].concat();
            let shape = &self.shape[&key.value];
            let mut spellings = None;
            let (value, value_at) = match shape {
                Value::Object(keys) if !keys.is_empty() => {
                    map.next_value_seed(Section { shape, prefix: path + ".", keys_at, found: self.found })?;
                    continue;
                }
                Value::Array(items) if items.iter().all(is_scalar) && !items.iter().all(Value::is_string) => {
                    spellings = Some(map.next_value()?);
                    (shape.clone(), key_at)
                }
                Value::Object(_) | Value::Null | Value::Array(_) => {
                    map.next_value::<IgnoredAny>()?;
                    (if shape.is_array() { shape.clone() } else { Value::Null }, key_at)
                }
                _ => {
                    let text = map.next_value::<Spanned<String>>()?;
                    (text.value.into(), place(text.referenced))
                }
            };
            self.found.push(Leaf {
                path,
                key: key.value,
                keys_at,
                value_at,
                value,
                typed: shape.clone(),
                spellings,
            });
        }
        Ok(())
    }
}

/// Parses `text` as a YAML number, boolean, list or other non-string value.
pub(crate) fn scalar(text: &str) -> Option<Value> {
    serde_saphyr::from_str(text).ok().filter(|value: &Value| !value.is_string())
}
