//! The little that the fakes understand of a definition of CI: conditions, and a few commands.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::git::Bare;

pub(crate) type Variables = BTreeMap<String, String>;

#[derive(Debug, Clone, Deserialize)]
#[serde(untagged)]
pub(crate) enum OneOrMore {
    One(String),
    More(Vec<String>),
}

impl Default for OneOrMore {
    fn default() -> Self {
        Self::More(Vec::new())
    }
}

impl OneOrMore {
    pub(crate) fn all(&self) -> &[String] {
        match self {
            Self::One(one) => std::slice::from_ref(one),
            Self::More(all) => all,
        }
    }
}

pub(crate) fn parse<T: DeserializeOwned>(yaml: &str) -> Result<T, String> {
    let value: Value = serde_saphyr::from_str(yaml).map_err(|error| error.to_string())?;
    serde_json::from_value(value).map_err(|error| error.to_string())
}

pub(crate) fn is_true(value: &str) -> bool {
    !matches!(value, "" | "false")
}

/// An expression with `||`, `&&`, `==`, `!=` and `!`, and without brackets. A variable that is not set is empty.
pub(crate) fn evaluate(expression: &str, variables: &Variables) -> String {
    let expression = expression.trim();
    let value = |part: &str| evaluate(part, variables);
    if let Some((left, right)) = expression.split_once("||") {
        Some(value(left)).filter(|left| is_true(left)).unwrap_or_else(|| value(right))
    } else if let Some((left, right)) = expression.split_once("&&") {
        Some(value(left)).filter(|left| !is_true(left)).unwrap_or_else(|| value(right))
    } else if let Some((left, right)) = expression.split_once("==") {
        (value(left) == value(right)).to_string()
    } else if let Some((left, right)) = expression.split_once("!=") {
        (value(left) != value(right)).to_string()
    } else if let Some(operand) = expression.strip_prefix('!') {
        (!is_true(&value(operand))).to_string()
    } else if expression.starts_with(['\'', '"']) || expression == "true" || expression == "false" {
        expression.trim_matches(['\'', '"']).into()
    } else if expression.parse::<u64>().is_ok() {
        expression.into()
    } else {
        variables.get(expression).cloned().unwrap_or_default()
    }
}

/// What becomes of a job that nothing interrupts.
#[derive(Debug, Default)]
pub(crate) struct Ending {
    pub(crate) after: Duration,
    pub(crate) code: u64,
    pub(crate) output: String,
}

/// `files` is the commit or tree that is checked out. As with `sh -e`, the first failure ends the script.
pub(crate) fn play(script: &str, git: &Bare, files: &str) -> Ending {
    let mut ending = Ending::default();
    for command in script.split(['\n', ';']) {
        match Vec::from_iter(command.split_whitespace())[..] {
            [] => {}
            ["echo", ref words @ ..] => ending.output += &format!("{}\n", words.join(" ")),
            ["sleep", seconds] => ending.after += Duration::from_secs(seconds.parse().expect("seconds")),
            ["exit", code] => return Ending { code: code.parse().expect("an exit code"), ..ending },
            ["test", "-e", file] => ending.code = git.resolve(&format!("{files}:{file}")).is_none().into(),
            [program, ..] => {
                ending.output += &format!("{program}: command not found\n");
                ending.code = 127;
            }
        }
        if ending.code != 0 {
            break;
        }
    }
    ending
}
