//! The one reader of the YAML that users write: the project file, task files and price lists. A mistake has the same words in all three.
//! [`crate::file`] turns their bytes into text.

use std::fmt;

use serde::Deserialize;
use serde::de::{DeserializeOwned, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use serde_saphyr::NonFiniteFloatPolicy;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

use crate::yaml::{self, Leaf, ODD_SPACE, Place};

const CURLY_QUOTES: [char; 8] = ['“', '”', '„', '‘', '’', '‚', '«', '»'];

/// Why a file cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {why}")]
pub struct Mistake {
    line: u64,
    why: String,
}

impl From<(Place, String)> for Mistake {
    fn from(((line, _), why): (Place, String)) -> Self {
        Self { line, why }
    }
}

/// Reads a file of a fixed form. An empty one gives `None`.
///
/// # Errors
/// The first mistake.
pub fn read<T: DeserializeOwned>(text: &str) -> Result<Option<T>, Mistake> {
    check_characters(text)?;
    read_stored(text)
}

/// As [`read`], for a text that this or an earlier release has accepted.
///
/// # Errors
/// The first mistake.
pub fn read_stored<T: DeserializeOwned>(text: &str) -> Result<Option<T>, Mistake> {
    serde_saphyr::from_str_with_options(text, yaml::options())
        .map_err(|error| yaml::explain(&error, text).into())
}

/// Reads a file whose keys decide the types of their values. Every value is null, a list, a map, or its text as it is written, so `3.10`
/// and `007` keep their zeros.
///
/// # Errors
/// The first mistake.
pub fn read_as_written(text: &str) -> Result<Value, Mistake> {
    check_characters(text)?;
    let to_mistake = |error| Mistake::from(yaml::explain(&error, text));
    // A commit such as `12e4567` looks like a number that is too large.
    let options = || serde_saphyr::options! { with_snippet: false, non_finite_float_policy: NonFiniteFloatPolicy::AsString };
    let shape: Value = serde_saphyr::from_str_with_options(text, options()).map_err(to_mistake)?;
    if shape.is_null() {
        return Ok(shape);
    }
    serde_saphyr::with_deserializer_from_str_with_options(text, options(), |reader| {
        AsWritten(&shape).deserialize(reader)
    })
    .map_err(to_mistake)
}

/// As [`read_as_written`], as a flat list of keys with their lines.
pub(crate) fn read_leaves(text: &str) -> Result<Vec<Leaf>, Mistake> {
    check_characters(text)?;
    Ok(yaml::leaves(text)?)
}

/// Word processors and web pages replace spaces and quotes by characters that YAML takes for text. The file is then often valid, and
/// means something else. Invalid YAML is left to the parser.
fn check_characters(text: &str) -> Result<(), Mistake> {
    for (event, span) in Parser::new_from_str(text.trim_start_matches('\u{feff}')).map_while(Result::ok) {
        let Event::Scalar { value, style: ScalarStyle::Plain { .. }, .. } = &event else { continue };
        let why = if has_odd_separator(value) {
            ODD_SPACE
        } else if is_in_curly_quotes(value) {
            "this line has curly quotes, which YAML takes for text; retype them as straight ones"
        } else {
            continue;
        };
        return Err(Mistake { line: span.start.line() as u64, why: why.into() });
    }
    Ok(())
}

/// Whether an unusual space stands where YAML needs a plain one: in the indentation, after a list's dash, or after a key's colon.
fn has_odd_separator(value: &str) -> bool {
    let after_key = value.split_once(':').filter(|(key, _)| !key.contains(' ')).map(|(_, rest)| rest);
    [Some(value), value.strip_prefix('-'), after_key]
        .into_iter()
        .flatten()
        .any(|rest| rest.starts_with(yaml::is_odd_space))
}

/// A sentence that only begins with a quotation is meant as it is.
fn is_in_curly_quotes(value: &str) -> bool {
    value.strip_prefix(CURLY_QUOTES).is_some_and(|rest| {
        // This is also an apostrophe.
        let inner = rest.trim_end_matches(CURLY_QUOTES).replace('’', "");
        !inner.contains(CURLY_QUOTES)
    })
}

/// The parser returns a value's text only if it is asked for a string, so this has the structure from an earlier pass.
struct AsWritten<'a>(&'a Value);

impl<'de> DeserializeSeed<'de> for AsWritten<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        match self.0 {
            Value::Null => IgnoredAny::deserialize(deserializer).map(|_| Value::Null),
            Value::Array(_) => deserializer.deserialize_seq(self),
            Value::Object(_) => deserializer.deserialize_map(self),
            _ => String::deserialize(deserializer).map(Value::String),
        }
    }
}

impl<'de> Visitor<'de> for AsWritten<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list, or keys with values")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = list.next_element_seed(AsWritten(&self.0[items.len()]))? {
            items.push(item);
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut pairs = Map::new();
        while let Some(key) = map.next_key::<String>()? {
            let value = map.next_value_seed(AsWritten(&self.0[&key]))?;
            pairs.insert(key, value);
        }
        Ok(Value::Object(pairs))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_value_keeps_its_spelling() {
        for word in [
            "2.5",
            "3.10",
            "007",
            "+2",
            "True",
            "no",
            "0x10",
            "1_000",
            "12e4567",
            "“Save” is too small",
            "a\u{a0}b",
        ] {
            let text = format!(
                "- &first\n  one: {word}\n  list: [{word}, ~]\n-\n- {{<<: *first, one: {{1: {word}}}}}\n"
            );
            let expected = json!([{"one": word, "list": [word, null]}, null, {"one": {"1": word}, "list": [word, null]}]);
            assert_eq!(read_as_written(&text), Ok(expected), "{word}");
        }
    }

    #[test]
    fn every_way_of_reading_names_a_mistake_in_the_same_words() {
        for (text, expected) in [
            ("```yaml\na:\n  b: c\n```\n", "line 1: this line is the fence"),
            ("a:\n\tb: c\n", "line 2: this line is indented with a tab"),
            ("a:\n\u{a0}\u{a0}b: c\n", "line 2: this line has a no-break"),
            ("a:\n  b:\u{a0}c\n", "line 2: this line has a no-break"),
            ("a:\n  -\u{3000}b\n", "line 2: this line has a no-break"),
            ("a:\n  b: “it’s c”\n", "line 2: this line has curly quotes"),
            ("a:\n  ‘b’: c\n", "line 2: this line has curly quotes"),
            ("a: [„b, c“]\n", "line 1: this line has curly quotes"),
            ("a: b\n---\na: c\n", "more than one document"),
        ] {
            let mistake = read_as_written(text).unwrap_err();
            assert!(mistake.to_string().contains(expected), "{text}: {mistake}");
            assert_eq!(read::<Value>(text).err().as_ref(), Some(&mistake), "{text}");
            assert_eq!(read_leaves(text).err(), Some(mistake), "{text}");
        }
        for empty in ["", "\u{feff}", "# later\n", "---\n"] {
            assert_eq!(read::<Vec<String>>(empty), Ok(None), "{empty}");
            assert_eq!(read_as_written(empty), Ok(Value::Null), "{empty}");
        }
    }
}
