//! The `preview` section. It says how to start the project's web application for a reviewer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::document;
use super::preview_server::{PreviewServer, Servers, host, port};
use super::schema::{Texts, keys_of};
use crate::file;

pub(super) const COMMAND_BYTES_MAX: usize = 8192;
const NOTE_BYTES_MAX: usize = 500;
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
    /// Several servers by name, instead of `command` and `port`. The browser opens the first one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "BTreeMap<String, PreviewServer>")]
    #[schemars(extend("examples" = [{"web": {"command": "npm run dev", "port": 5173}}]))]
    pub servers: Vec<PreviewServer>,
    /// Shell commands that run in the repository's root before the servers start, such as migrations and seed data.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Texts", extend("examples" = [["python manage.py migrate"]]))]
    pub prepare: Vec<String>,
    /// A short text for the reviewer, such as the demo login.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"Log in as demo with the password demo.")]
    pub note: Option<String>,
    /// The project secrets that the preview and its setup get. A task cannot extend this list for its own preview.
    #[schemars(with = "Texts", extend("examples" = [["STRIPE_TEST_KEY"]]))]
    pub secrets: Vec<String>,
    /// How long the preview keeps running without visitors. The default is 15 minutes.
    #[schemars(with = "String", example = &"30m")]
    pub idle: Option<Duration>,
    /// How long each preparation command may run, and how long the servers may take to answer. The default is 2 minutes.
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

    /// The servers, beginning with the one that the browser opens. That of `command` and `port` has no name.
    #[must_use]
    pub fn all_servers(&self) -> Vec<PreviewServer> {
        if !self.servers.is_empty() {
            return self.servers.clone();
        }
        let Self { command, port, host, .. } = self.clone();
        vec![PreviewServer { name: None, command, dir: None, port, host }]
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

fn limited(text: String, key: &str, bytes_max: usize) -> Result<String, String> {
    if text.len() > bytes_max {
        return Err(format!("{key} is longer than {bytes_max} bytes"));
    }
    Ok(text.trim().into())
}

fn parse(bytes: &[u8]) -> Result<Option<PreviewSettings>, String> {
    let text = file::decode(bytes).map_err(|error| error.to_string())?;
    let mut settings = PreviewSettings::default();
    let mut seen = BTreeSet::new();
    let mut servers = Servers::default();
    document::read_section(&document::leaves(&text)?, "preview", |key, leaf| {
        match key {
            None if leaf.value.is_null() => {}
            None => return Err(format!("preview is a section, such as {EXAMPLE}")),
            Some(key) if key == "servers" || key.starts_with("servers.") => {
                seen.insert(leaf.path.clone());
                servers.take(leaf)?;
            }
            _ if !seen.insert(leaf.path.clone()) => return Err(format!("{:.60} is given twice", leaf.path)),
            Some("command") => settings.command = leaf.text()?.unwrap_or_default().trim().into(),
            Some("port") => settings.port = port(leaf)?,
            Some("host") => settings.host = leaf.text()?.map(host).transpose()?,
            Some("prepare") => {
                let commands =
                    leaf.texts()?.into_iter().map(|text| limited(text, "a command", COMMAND_BYTES_MAX));
                settings.prepare = commands.collect::<Result<_, _>>()?;
            }
            Some("note") => {
                let note = leaf.text()?.map(|text| limited(text, "the note", NOTE_BYTES_MAX)).transpose()?;
                settings.note = note.filter(|note| !note.is_empty());
            }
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
    settings.servers = servers.finish()?;
    let has_own_server = !settings.command.is_empty() || settings.port != 0 || settings.host.is_some();
    if has_own_server && !settings.servers.is_empty() {
        return Err("with `servers`, write `command`, `port` and `host` under each server's name".into());
    }
    if settings.servers.is_empty() && (settings.command.is_empty() || settings.port == 0) {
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
    fn servers_keep_their_order_and_their_mistakes_have_line_numbers() {
        let file = |second: &str| {
            format!("preview:\n  servers:\n    Web: {{command: a, port: 80, dir: ./site/}}\n    {second}\n")
        };
        let read =
            PreviewSettings::parse(file("my-api: {Command: b, port: '81'}").as_bytes()).unwrap().unwrap();
        let servers = read.all_servers();
        let seen =
            Vec::from_iter(servers.iter().map(|one| (one.name.as_deref(), one.dir.as_deref(), one.port)));
        assert_eq!(seen, [(Some("web"), Some("./site/"), 80), (Some("my_api"), None, 81)]);
        for (second, cause) in [
            ("Web: {command: b, port: 81}", "Web"),
            ("WEB: {host: a.test}", "the server web is given twice"),
            ("api: {command: b, port: 80}", "web and api both use port 80"),
            ("api: {command: b}", "needs both a command and a port"),
            ("api:", "needs both a command and a port"),
            ("api: npm start", "needs both a command and a port"),
            ("api: {command: b, port: 81, dir: ../x}", "inside the tree"),
            ("api: {command: b, port: 81, cwd: x}", "no key cwd"),
            ("a/b: {command: b, port: 81}", "letters, digits"),
            ("api: {command: b, port: 81, Port: 82}", "given twice"),
        ] {
            let error = PreviewSettings::parse(file(second).as_bytes()).unwrap_err().to_string();
            assert!(error.contains("line 4") && error.contains(cause), "{second}: {error}");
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
            ("{port: 80, servers: {a: {command: a, port: 81}}}", "under each server's name"),
            ("{servers: [{command: a, port: 81}]}", "by name"),
            ("{prepare: make}", "a command and a port"),
        ] {
            let error = PreviewSettings::parse(format!("preview: {section}").as_bytes()).unwrap_err();
            assert!(error.to_string().contains(cause), "{section}: {error}");
        }
    }
}
