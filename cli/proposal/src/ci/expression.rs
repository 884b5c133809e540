//! Evaluates the expressions of workflows in three-valued logic: a value may be unknown outside CI.

use std::cmp::Ordering;

use serde_json::Value;

use crate::pattern::is_in;
use crate::tree::{entries, text_of};
use crate::{Reason, TEXT_BYTES_MAX};

const DEPTH_MAX: usize = 32;
/// Stands for any secret. It counts as empty in conditions, as it does for a pull request from a fork.
const SECRET: &str = "${{ secrets }}";
/// From the lowest precedence to the highest.
const OPERATORS: [&[&str]; 3] = [&["||"], &["&&"], &["==", "!=", "<=", ">=", "<", ">"]];

struct SyntaxError;

/// `None` is an unknown value.
type Parsed = Result<Option<Value>, SyntaxError>;

/// Why an interpolated text cannot be used.
pub(crate) fn unresolved(text: &str) -> Option<Reason> {
    let expression = text.split_once("${{")?.1.split("}}").next()?.trim();
    Some(if text.contains(SECRET) { Reason::Secret } else { Reason::Expression(expression.into()) })
}

fn evaluate(text: &str, context: &Value) -> Option<Value> {
    let mut parser = Parser { rest: text, context, depth: 0 };
    parser.binary(0).ok()?.filter(|_| parser.rest.trim().is_empty())
}

fn sole_expression(text: &str) -> Option<&str> {
    text.trim().strip_prefix("${{")?.strip_suffix("}}").filter(|inner| !inner.contains("${{"))
}

pub(super) fn condition(value: &Value, context: &Value) -> Option<bool> {
    let Some(text) = value.as_str() else { return value.as_bool() };
    evaluate(sole_expression(text).unwrap_or(text), context).as_ref().map(is_truthy)
}

/// An expression that cannot be evaluated stays in the text, where [`unresolved`] finds it.
pub(super) fn interpolate(value: &Value, context: &Value) -> String {
    let text = text_of(value);
    let mut result = String::new();
    let mut rest = text.as_str();
    while let Some((before, inner)) = rest.split_once("${{")
        && let Some((expression, after)) = inner.split_once("}}")
    {
        result += before;
        let variable = expression.trim().strip_prefix("env.").filter(|name| crate::shell::is_name(name));
        result += &match (evaluate(expression, context), variable) {
            // An earlier step may have written it to `$GITHUB_ENV`.
            (None, Some(name)) => format!("${{{name}}}"),
            (Some(value), _) if result.len() + text_of(&value).len() < TEXT_BYTES_MAX => text_of(&value),
            _ => ["${{", expression, "}}"].concat(),
        };
        rest = after;
    }
    result + rest
}

/// Evaluates all expressions in a value. A text that is one expression takes the type of its result.
pub(super) fn resolve(value: &Value, context: &Value) -> Value {
    match value {
        Value::String(text) => sole_expression(text)
            .and_then(|text| evaluate(text, context))
            .filter(|value| value.to_string().len() < TEXT_BYTES_MAX)
            .unwrap_or_else(|| interpolate(value, context).into()),
        Value::Array(all) => all.iter().map(|item| resolve(item, context)).collect(),
        Value::Object(all) => all.iter().map(|(key, item)| (key, resolve(item, context))).collect(),
        _ => value.clone(),
    }
}

fn is_truthy(value: &Value) -> bool {
    value.as_str().map_or_else(|| number(value) != Some(0.0), |text| !text.is_empty() && text != SECRET)
}

fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Null => Some(0.0),
        Value::Bool(flag) => Some(f64::from(*flag)),
        Value::String(text) if is_truthy(value) => text.parse().ok(),
        Value::String(_) => Some(0.0),
        _ => value.as_f64(),
    }
}

fn folded(value: &Value) -> String {
    text_of(value).replace(SECRET, "").to_lowercase()
}

fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    if left.is_string() && right.is_string() {
        return Some(folded(left).cmp(&folded(right)));
    }
    number(left)?.partial_cmp(&number(right)?)
}

fn apply(operator: &str, left: Option<Value>, right: Option<Value>) -> Option<Value> {
    if is_in(operator, "|| &&") {
        let decides = |value: &Value| is_truthy(value) == (operator == "||");
        return match left {
            Some(left) if decides(&left) => Some(left),
            Some(_) => right,
            None => right.filter(decides),
        };
    }
    let satisfied = match compare(&left?, &right?) {
        Some(Ordering::Less) => "< <= !=",
        Some(Ordering::Equal) => "== <= >=",
        Some(Ordering::Greater) => "> >= !=",
        None => "!=",
    };
    Some(is_in(operator, satisfied).into())
}

fn call(name: &str, arguments: &[Value]) -> Option<Value> {
    Some(match (name, arguments) {
        ("success" | "always", []) => true.into(),
        ("failure" | "cancelled", []) => false.into(),
        ("contains", [Value::Array(all), item]) => all.iter().any(|one| folded(one) == folded(item)).into(),
        ("contains", [text, part]) => folded(text).contains(&folded(part)).into(),
        ("startswith", [text, part]) => folded(text).starts_with(&folded(part)).into(),
        ("endswith", [text, part]) => folded(text).ends_with(&folded(part)).into(),
        ("fromjson", [text]) => serde_json::from_str(&text_of(text)).ok()?,
        ("format", [template, values @ ..]) => {
            let fill = |text: String, (at, value)| {
                Some(text.replacen(&format!("{{{at}}}"), &text_of(value), 16))
                    .filter(|text| text.len() < TEXT_BYTES_MAX)
            };
            values.iter().enumerate().try_fold(text_of(template), fill)?.into()
        }
        _ => return None,
    })
}

fn look_up(path: &[String], context: &Value) -> Option<Value> {
    let found = path.iter().try_fold(context, |value, key| {
        let named = entries(value).find(|(name, _)| name.eq_ignore_ascii_case(key));
        named.map(|(_, value)| value).or_else(|| value.get(key.parse::<usize>().ok()?))
    });
    let name = path.join(".");
    match found {
        Some(value) if matches!(value.as_str().and_then(unresolved), Some(Reason::Expression(_))) => None,
        Some(value) => Some(value.clone()),
        None if is_in(&name, "secrets.* github.token") => Some(SECRET.into()),
        None if is_in(&name, "job.services.*.ports.*") => path.last().map(|port| port.as_str().into()),
        None if is_in(&name, "needs.*.result steps.*.outcome steps.*.conclusion") => Some("success".into()),
        None if is_in(&name, "steps.*.python-path") => Some("python".into()),
        None if is_in(&name, "steps.*.python-version") => {
            Some(context["matrix"].get("python-version").cloned().unwrap_or_else(|| "3".into()))
        }
        None if path[0] == "matrix" && context["matrix"].is_string() => None,
        None => {
            let empty = "matrix.* env.act inputs.* vars.* steps.*.cache-hit github.event.inputs.* github.event.*label* \
                github.event.head_commit.message github.event.comment.*";
            is_in(&name, empty).then_some(Value::Null)
        }
    }
}

struct Parser<'a> {
    rest: &'a str,
    context: &'a Value,
    depth: usize,
}

impl Parser<'_> {
    fn eat(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn until(&mut self, closer: &str) -> Parsed {
        let value = self.binary(0)?;
        if self.eat(closer) { Ok(value) } else { Err(SyntaxError) }
    }

    fn binary(&mut self, level: usize) -> Parsed {
        let Some(operators) = OPERATORS.get(level) else { return self.unary() };
        let mut left = self.binary(level + 1)?;
        while let Some(operator) = operators.iter().find(|operator| self.eat(operator)) {
            left = apply(operator, left, self.binary(level + 1)?);
        }
        Ok(left)
    }

    fn unary(&mut self) -> Parsed {
        self.depth += 1;
        let value = if self.depth > DEPTH_MAX {
            return Err(SyntaxError);
        } else if self.eat("!") {
            self.unary()?.map(|value| (!is_truthy(&value)).into())
        } else if self.eat("(") {
            self.until(")")?
        } else if self.rest.starts_with('\'') {
            self.string()?
        } else {
            self.named()?
        };
        self.depth -= 1;
        Ok(value)
    }

    fn string(&mut self) -> Parsed {
        let mut parts = Vec::new();
        while let Some(inner) = self.rest.strip_prefix('\'') {
            let (part, rest) = inner.split_once('\'').ok_or(SyntaxError)?;
            parts.push(part);
            self.rest = rest;
        }
        Ok(Some(parts.join("'").into()))
    }

    fn word(&mut self) -> String {
        let rest = self.rest.trim_start_matches(|c: char| c.is_alphanumeric() || "_-.*".contains(c));
        let word = self.rest[..self.rest.len() - rest.len()].to_lowercase();
        self.rest = rest;
        word
    }

    /// A literal, a call, or a path into the context.
    fn named(&mut self) -> Parsed {
        let word = Some(self.word()).filter(|word| !word.is_empty()).ok_or(SyntaxError)?;
        if let Ok(literal) = serde_json::from_str(&word) {
            return Ok(Some(literal));
        }
        if self.eat("(") {
            let mut arguments = Vec::new();
            while !self.eat(")") {
                arguments.push(self.binary(0)?);
                self.eat(",");
            }
            return Ok(Option::<Vec<_>>::from_iter(arguments).and_then(|arguments| call(&word, &arguments)));
        }
        let mut path = Vec::from_iter(word.split('.').map(|key| Some(key.to_owned())));
        while self.eat("[") {
            path.push(self.until("]")?.as_ref().map(text_of));
            path.extend(self.word().split('.').skip(1).map(|key| Some(key.to_owned())));
        }
        Ok(Option::<Vec<_>>::from_iter(path).and_then(|path| look_up(&path, self.context)))
    }
}
