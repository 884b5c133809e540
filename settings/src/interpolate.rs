//! Substitutes environment variables in a configuration value: `${NAME}`, `${NAME:-default}` and `${NAME:?message}`. A bare `$NAME` is
//! substituted only if that variable is set, with a warning. Any other `$` is a dollar sign, and `$${` is a literal `${`.

use serde_json::Value;
use serde_saphyr::PropertySyntax;

use crate::sources::Environment;
use crate::yaml;

/// `text` with its variables filled in. `warn` is called for syntax that may not mean what the author intended.
///
/// # Errors
/// A required variable is missing, or a `${` is malformed.
pub(crate) fn fill(
    text: &str,
    is_secret: bool,
    environment: &Environment,
    warn: &mut dyn FnMut(String),
) -> Result<String, String> {
    if !text.contains('$') {
        return Ok(text.to_owned());
    }
    let escaped = Value::String(escape(text, is_secret, environment, warn)).to_string();
    let options =
        serde_saphyr::options! { property_syntax: PropertySyntax::DockerCompose, with_snippet: false }
            .with_properties(
                environment.variables().map(|(name, value)| (name.clone(), value.clone())).collect(),
            );
    serde_saphyr::from_str_with_options(&escaped, options).map_err(|error| {
        let is_required = text.starts_with("${") && text.ends_with('}') && text.contains('?');
        if is_secret && !is_required {
            return "it has a ${ that cannot be filled in; write $${ for these two characters".into();
        }
        yaml::explain(&error, "").1
    })
}

/// Converts to Docker Compose syntax, where every `$` is special and `$$` is a literal dollar sign.
fn escape(text: &str, is_secret: bool, environment: &Environment, warn: &mut dyn FnMut(String)) -> String {
    let (mut escaped, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once('$') {
        escaped.push_str(before);
        rest = after;
        let braced = after.strip_prefix('{');
        let name = leading_name(braced.unwrap_or(after));
        let is_set = environment.get(name).is_some();
        let sign = if let Some(braced) = braced {
            if !is_set && braced[name.len()..].starts_with('}') {
                let may_show_name = !is_secret || text.len() == name.len() + 3;
                warn(format!("the variable {} is not set", if may_show_name { name } else { "in it" }));
            }
            "$"
        } else if is_set && name != "_" && (!is_secret || text.len() == name.len() + 1) {
            // Existing files may rely on a bare `$NAME` being substituted.
            warn(format!("${name} is read as a variable, since one is set; write ${{{name}}}"));
            "$"
        } else {
            if after.starts_with("${") {
                rest = &after[1..];
            } else if after.starts_with('$') {
                warn("$$ is read as two dollar signs; write one if you mean one".into());
            }
            "$$"
        };
        escaped.push_str(sign);
    }
    escaped + rest
}

fn leading_name(text: &str) -> &str {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default()
}
