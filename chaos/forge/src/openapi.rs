//! Checks requests and answers against GitHub's OpenAPI description.
//!
//! It is stricter than JSON Schema: a field that is not described is wrong, so that the fake and the client cannot share a misspelling.

use std::sync::LazyLock;

use serde_json::{Value, json};
use stratavore_needs as needs;

use crate::{Request, items, text};

type Checked = Result<(), String>;

static DESCRIPTION: LazyLock<Value> = LazyLock::new(|| {
    let file = std::fs::read(description_file());
    serde_json::from_slice(&file.expect("GitHub's description, which `make test-tools` installs"))
        .expect("JSON")
});
/// GitHub's guides allow these for any request, so most operations do not list them.
const GENERAL_STATUSES: [u16; 6] = [301, 307, 401, 403, 404, 410];

pub(crate) fn description_file() -> std::path::PathBuf {
    needs::require(needs::tool("GitHub's description of its API", "github/openapi.json"))
}

#[derive(Debug)]
pub struct Operation {
    described: &'static Value,
    /// The parameters in the path.
    arguments: Vec<(String, String)>,
}

impl Operation {
    /// `path` is below the API's URL.
    pub fn find(method: &str, path: &str) -> Option<Self> {
        let method = method.to_lowercase();
        let candidates = DESCRIPTION["paths"].as_object()?.iter().filter_map(|(template, methods)| {
            let described = methods.get(&method)?;
            let (mut rest, mut arguments) = (path, Vec::new());
            for part in template.split('/').skip(1) {
                let given;
                rest = rest.strip_prefix('/')?;
                let takes_all = part == "{ref}" && template.ends_with(part);
                (given, rest) = rest.split_at(rest.find('/').filter(|_| !takes_all).unwrap_or(rest.len()));
                match part.strip_prefix('{') {
                    Some(name) => arguments.push((name.trim_end_matches('}').to_owned(), given.to_owned())),
                    None if part == given => {}
                    None => return None,
                }
            }
            rest.is_empty().then_some(Self { described, arguments })
        });
        candidates.min_by_key(|operation| operation.arguments.len())
    }

    pub(crate) fn id(&self) -> &'static str {
        text(&self.described["operationId"])
    }

    pub(crate) fn argument(&self, name: &str) -> Option<String> {
        let escaped = self.arguments.iter().find(|(key, _)| key == name)?.1.replace('+', "%2B");
        Some(url::form_urlencoded::parse(escaped.as_bytes()).next()?.0.into())
    }

    pub fn check_request(&self, request: &Request) -> Checked {
        let query: Vec<_> = url::form_urlencoded::parse(request.query.as_bytes()).into_owned().collect();
        for (place, given) in [("path", &self.arguments), ("query", &query)] {
            for (name, value) in given {
                let mut parameters = items(&self.described["parameters"]).iter().map(resolve);
                let parameter = parameters.find(|known| known["name"] == *name && known["in"] == place);
                let schema = resolve(&parameter.ok_or_else(|| format!("{name}: not described"))?["schema"]);
                let parsed = value.parse().ok().filter(|_| schema["type"] != "string");
                check(schema, &parsed.unwrap_or_else(|| json!(value)))
                    .map_err(|why| format!("{name}{why}"))?;
            }
        }
        let body = &self.described["requestBody"];
        if request.body.is_empty() && body["required"] != true {
            return Ok(());
        }
        check(schema_of(body).ok_or("no body is described")?, &request.value())
    }

    pub fn check_answer(&self, status: u16, body: &Value) -> Checked {
        match self.response(status).map(schema_of) {
            Some(Some(schema)) => check(schema, body),
            Some(None) if body.is_null() || status >= 400 => Ok(()),
            None if GENERAL_STATUSES.contains(&status) => {
                check(&DESCRIPTION["components"]["schemas"]["basic-error"], body)
            }
            _ => Err(format!("no such answer with status {status} is described")),
        }
    }

    /// Adds the hundreds of required fields that the fake has no opinion on, with `null` wherever that is allowed.
    pub fn complete(&self, status: u16, body: &mut Value) {
        if let Some(schema) = self.response(status).and_then(schema_of) {
            complete(schema, body);
        }
    }

    fn response(&self, status: u16) -> Option<&'static Value> {
        self.described["responses"].get(status.to_string())
    }
}

fn resolve(value: &Value) -> &Value {
    match value.get("$ref") {
        Some(pointer) => resolve(DESCRIPTION.pointer(&text(pointer)[1..]).expect("a component")),
        None => value,
    }
}

fn schema_of(message: &Value) -> Option<&Value> {
    resolve(message)["content"]["application/json"].get("schema")
}

fn check(schema: &Value, value: &Value) -> Checked {
    let schema = resolve(schema);
    check_rules(schema, value)?;
    let Some(fields) =
        value.as_object().filter(|_| schema.get("additionalProperties").is_none_or(|more| more == false))
    else {
        return Ok(());
    };
    let parts = items(&schema["allOf"]).iter().map(resolve).chain([schema]);
    let described: Vec<_> = parts.filter_map(|part| part["properties"].as_object()).collect();
    // A few fields are required without being listed.
    let is_known = |key: &str| {
        described.iter().any(|known| known.contains_key(key))
            || items(&schema["required"]).contains(&json!(key))
    };
    match fields.keys().find(|key| !described.is_empty() && !is_known(key)) {
        Some(key) => Err(format!(".{key}: not described")),
        None => Ok(()),
    }
}

fn check_rules(schema: &Value, value: &Value) -> Checked {
    if value.is_null() && schema["nullable"] == true {
        return Ok(());
    }
    for (keyword, rule) in schema.as_object().into_iter().flatten() {
        let holds = match keyword.as_str() {
            "type" => has_type(value, text(rule)),
            "enum" => items(rule).contains(value),
            "format" if rule == "date-time" => text(value).parse::<jiff::Timestamp>().is_ok(),
            "format" if rule == "uri" => url::Url::parse(text(value)).is_ok(),
            "minLength" => Some(text(value).chars().count() as u64) >= rule.as_u64(),
            "maxLength" => Some(text(value).chars().count() as u64) <= rule.as_u64(),
            "minimum" => value.as_f64() >= rule.as_f64(),
            "maximum" => value.as_f64() <= rule.as_f64(),
            "minItems" => Some(items(value).len() as u64) >= rule.as_u64(),
            "required" => match items(rule).iter().map(text).find(|key| value.get(key).is_none()) {
                Some(key) => return Err(format!(".{key}: missing")),
                None => true,
            },
            "properties" => {
                for (key, field) in value.as_object().into_iter().flatten() {
                    let described = rule.get(key).unwrap_or_else(|| &schema["additionalProperties"]);
                    check(described, field).map_err(|why| format!(".{key}{why}"))?;
                }
                true
            }
            "items" => items(value).iter().try_for_each(|item| check(rule, item)).map(|()| true)?,
            "allOf" => {
                items(rule).iter().try_for_each(|part| check_rules(resolve(part), value)).map(|()| true)?
            }
            // GitHub's alternatives overlap, so "exactly one" would refuse its own examples.
            "anyOf" | "oneOf" => items(rule).iter().any(|choice| check(choice, value).is_ok()),
            "format"
            | "nullable"
            | "default"
            | "deprecated"
            | "readOnly"
            | "discriminator"
            | "additionalProperties" => true,
            _ => return Err(format!(": the check does not know {keyword}")),
        };
        if !holds {
            return Err(format!(": {:.200} breaks {keyword} {:.200}", value.to_string(), rule.to_string()));
        }
    }
    Ok(())
}

fn has_type(value: &Value, name: &str) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => name == "number" || (name == "integer" && !number.is_f64()),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}

fn choices(schema: &Value) -> impl Iterator<Item = &Value> {
    items(&schema["anyOf"]).iter().chain(items(&schema["oneOf"]))
}

fn complete(schema: &Value, value: &mut Value) {
    if !value.is_object() && !value.is_array() {
        return;
    }
    let schema = resolve(schema);
    items(&schema["allOf"]).iter().for_each(|part| complete(part, value));
    for choice in choices(schema) {
        let mut attempt = value.clone();
        complete(choice, &mut attempt);
        if check(choice, &attempt).is_ok() {
            *value = attempt;
            break;
        }
    }
    value.as_array_mut().into_iter().flatten().for_each(|item| complete(&schema["items"], item));
    if let (Value::Object(fields), Some(properties)) = (value, schema.get("properties")) {
        for key in items(&schema["required"]).iter().map(text) {
            fields.entry(key).or_insert_with(|| blank(&properties[key]));
        }
        fields.iter_mut().for_each(|(key, field)| complete(&properties[key], field));
    }
}

fn blank(schema: &Value) -> Value {
    let schema = resolve(schema);
    match (text(&schema["type"]), text(&schema["format"])) {
        _ if schema["nullable"] == true => Value::Null,
        _ if schema["enum"].is_array() => schema["enum"][0].clone(),
        ("string", "date-time") => json!("2020-01-01T00:00:00Z"),
        ("string", "uri") => json!("about:blank"),
        ("string", _) => json!(""),
        ("integer" | "number", _) => json!(0),
        ("boolean", _) => json!(false),
        ("array", _) => json!([]),
        _ => json!({}),
    }
}
