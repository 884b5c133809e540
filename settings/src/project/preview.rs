//! The `preview` section. It says how to start the project's web application for a reviewer.

use std::collections::BTreeSet;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::document;
use super::schema::{Texts, keys_of};
use crate::file;
use crate::yaml::Leaf;

const COMMAND_BYTES_MAX: usize = 8192;
const SECRETS_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 128;
const DEFAULT_IDLE: Duration = Duration::from_mins(15);
const DEFAULT_TIMEOUT: Duration = Duration::from_mins(2);
const EXAMPLE: &str = "`preview: {command: npm run dev, port: 5173}`";

/// How to start the web application, so that a reviewer can open a task's result in a browser.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(deny_unknown_fields)]
pub struct PreviewSettings {
    /// A shell command that runs the server in the foreground. It starts in the repository's root, after the setup and the services.
    #[schemars(example = &"npm run dev")]
    pub command: String,
    /// The port on which the server accepts plain HTTP. The command also gets it as `$PORT`.
    #[schemars(example = 5173)]
    pub port: u16,
    /// The host name that the application expects in requests. The default is `localhost`, or `127.0.0.1` if it accepts only that.
    #[schemars(example = &"shop.test")]
    pub host: Option<String>,
    /// The project secrets that the preview and its setup get. A task cannot extend this list for its own preview.
    #[schemars(with = "Texts", extend("examples" = [["STRIPE_TEST_KEY"]]))]
    pub secrets: Vec<String>,
    /// How long the preview keeps running without visitors. The default is 15 minutes.
    #[schemars(with = "String", example = &"30m")]
    pub idle: Option<Duration>,
    /// How long the server may take to answer its first request. The default is 2 minutes.
    #[schemars(with = "String", example = &"5m")]
    pub timeout: Option<Duration>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("the `preview` section of .stratavore.yaml is invalid: {0:.300}")]
pub struct InvalidPreview(String);

impl PreviewSettings {
    /// Reads the content of a project file. Returns `None` if it has no `preview` section.
    pub fn parse(bytes: &[u8]) -> Result<Option<Self>, InvalidPreview> {
        parse(bytes).map_err(InvalidPreview)
    }

    #[must_use]
    pub fn idle(&self) -> Duration {
        self.idle.unwrap_or(DEFAULT_IDLE)
    }

    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }
}

fn port(leaf: &Leaf) -> Result<u16, String> {
    let text = leaf.text()?.unwrap_or_default();
    let number = text.trim().parse().ok().filter(|number| *number > 0);
    number.ok_or_else(|| format!("the port \"{text:.20}\" is not a number from 1 to 65535"))
}

fn host(text: String) -> Result<String, String> {
    let is_name = (1..=NAME_BYTES_MAX).contains(&text.len())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || ".-".contains(c));
    is_name
        .then(|| text.to_ascii_lowercase())
        .ok_or_else(|| "write the host like shop.test, without a scheme or port".into())
}

fn parse(bytes: &[u8]) -> Result<Option<PreviewSettings>, String> {
    let text = file::decode(bytes).map_err(|error| error.to_string())?;
    let mut settings = PreviewSettings::default();
    let mut seen = BTreeSet::new();
    document::read_section(&document::leaves(&text)?, "preview", |key, leaf| {
        match key {
            None if leaf.value.is_null() => {}
            None => return Err(format!("preview is a section, such as {EXAMPLE}")),
            _ if !seen.insert(leaf.path.clone()) => return Err(format!("{:.60} is given twice", leaf.path)),
            Some("command") => settings.command = leaf.text()?.unwrap_or_default().trim().into(),
            Some("port") => settings.port = port(leaf)?,
            Some("host") => settings.host = leaf.text()?.map(host).transpose()?,
            Some("secrets") => settings.secrets = leaf.texts()?,
            Some("idle") => settings.idle = leaf.duration()?,
            Some("timeout") => settings.timeout = leaf.duration()?,
            Some(key) => {
                return Err(format!("preview has no key {key:.60}, only {}", keys_of::<PreviewSettings>()));
            }
        }
        Ok(())
    })?;
    if seen.is_empty() {
        return Ok(None);
    }
    if let Some(error) =
        super::lint(&text).iter().find(|finding| finding.is_error() && finding.section == "preview")
    {
        return Err(error.to_string());
    }
    if settings.command.is_empty() || settings.port == 0 {
        return Err(format!("it needs both a command and a port, such as {EXAMPLE}"));
    }
    if settings.command.len() > COMMAND_BYTES_MAX {
        return Err(format!("the command is longer than {COMMAND_BYTES_MAX} bytes; move it to a script"));
    }
    if settings.secrets.len() > SECRETS_MAX || settings.secrets.iter().any(|name| name.len() > NAME_BYTES_MAX)
    {
        return Err(format!("secrets takes at most {SECRETS_MAX} names of at most {NAME_BYTES_MAX} bytes"));
    }
    Ok(Some(settings))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_spellings_mean_the_same() {
        let expected = PreviewSettings { command: "npm run dev".into(), port: 5173, ..Default::default() };
        for text in [
            "preview: {command: npm run dev, port: 5173}",
            "\u{feff}Preview:\r\n  Command: npm run dev\r\n\r\n  PORT: '5173'\r\n",
            "preview:\n  command: |\n    npm run dev\n  port: 5173\n  secrets:\nchecks: make",
        ] {
            assert_eq!(PreviewSettings::parse(text.as_bytes()), Ok(Some(expected.clone())), "{text}");
        }
        for text in ["", "checks: make", "preview:"] {
            assert_eq!(PreviewSettings::parse(text.as_bytes()), Ok(None), "{text}");
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (section, cause) in [
            ("npm start", "is a section"),
            ("{command: a}", "a command and a port"),
            ("{port: 80}", "a command and a port"),
            ("{command: a, port: 70000}", "1 to 65535"),
            ("{command: a, port: 0}", "1 to 65535"),
            ("{command: [a, b], port: 80}", "not a list"),
            ("{command: a, port: 80, idle: soon}", "soon"),
            ("{command: a, port: 80, host: 'a:80'}", "without a scheme or port"),
            ("{cmd: a, port: 80}", "no key cmd"),
        ] {
            let error = PreviewSettings::parse(format!("preview: {section}").as_bytes()).unwrap_err();
            assert!(error.to_string().contains(cause), "{section}: {error}");
        }
    }
}
