//! Writes a proposal as `.stratavore.yaml`, in the way that a person would.

use serde_json::Value;
use stratavore_settings::project::{Check, Engine, Server, Tool, UnrunSuite};

use crate::commands::one_script;
use crate::tree::entries;
use crate::{Proposal, Services, Unapplied};

const OMISSIONS_MAX: usize = 30;
/// The comment line above the list of what a draft omits.
pub const OMISSIONS_HEADING: &str = "# Left out:";

/// Also what YAML takes for the end of a line, or refuses.
pub(crate) fn is_unprintable(c: char) -> bool {
    c.is_control() || "\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}".contains(c)
}

pub(crate) fn scalar(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '.')
        && !text.contains(['#', ',', '[', ']', '{', '}'])
        && !text.contains(is_unprintable)
        && serde_saphyr::from_str::<Value>(text).is_ok_and(|read| read == text);
    if is_plain { text.into() } else { Value::from(text.replace(is_unprintable, " ")).to_string() }
}

/// The start of the first line, which is safe in a comment.
pub(crate) fn excerpt(text: &str, chars_max: usize) -> String {
    let start = String::from_iter(text.chars().take_while(|c| *c != '\n').take(chars_max));
    start.replace(is_unprintable, " ") + if start.len() < text.len() { "..." } else { "" }
}

fn list<'a>(items: impl IntoIterator<Item = &'a String>) -> String {
    format!("[{}]", Vec::from_iter(items.into_iter().map(|item| scalar(item))).join(", "))
}

pub(crate) fn indent(lines: impl IntoIterator<Item = String>) -> impl Iterator<Item = String> {
    lines.into_iter().map(|line| format!("  {line}"))
}

/// Nothing if there are no lines.
pub(crate) fn section(key: &str, lines: impl IntoIterator<Item = String>) -> Vec<String> {
    let lines = Vec::from_iter([format!("{key}:")].into_iter().chain(indent(lines)));
    if lines.len() > 1 { lines } else { Vec::new() }
}

/// `head` is a key with its colon, or the dash of an item.
pub(crate) fn command(head: &str, text: &str) -> Vec<String> {
    if text.contains(['\n', '\t']) {
        return [format!("{head} |")].into_iter().chain(indent(text.lines().map(String::from))).collect();
    }
    // Brackets and commas need no quotes outside a list in brackets.
    let masked = text.replace([',', '[', ']', '{', '}'], "_");
    vec![format!("{head} {}", if scalar(&masked) == masked { text.into() } else { scalar(text) })]
}

/// A reference to the `source` if hosts can read that, and otherwise a copy of the version.
pub(crate) fn tool_value(tool: Tool, source: &str, version: &str) -> String {
    if tool.has_version_file(source)
        && !source.contains(|c| is_unprintable(c) || c == '\\')
        && source.trim() == source
    {
        scalar(source)
    } else {
        format!("{} # {}", scalar(version), excerpt(source, 100))
    }
}

pub(crate) fn check_item(check: &Check) -> Vec<String> {
    if check.dir.is_none() && check.paths.is_empty() {
        return command("-", &check.run);
    }
    let mut lines = Vec::from_iter(indent(check.dir.as_ref().map(|dir| format!("dir: {}", scalar(dir)))));
    lines.extend(indent(command("run:", &check.run)));
    lines.extend(indent((!check.paths.is_empty()).then(|| format!("paths: {}", list(&check.paths)))));
    lines[0].replace_range(..1, "-");
    lines
}

pub(crate) fn unrun_item(entry: &UnrunSuite) -> Vec<String> {
    let reason = entry.reason.as_ref().map(|reason| command("  reason:", reason));
    [command("- suite:", &entry.suite), reason.unwrap_or_default()].concat()
}

fn services_line(services: &Services) -> String {
    let (key, files) = match services.overrides[..] {
        [] => ("file", scalar(&services.file)),
        _ => ("files", list([&services.file].into_iter().chain(&services.overrides))),
    };
    match services.only[..] {
        [] => format!("services: {files}"),
        _ => format!("services: {{{key}: {files}, only: {}}}", list(&services.only)),
    }
}

fn server_lines(engine: Engine, server: &Server) -> Vec<String> {
    let version = server.version.as_ref().map(ToString::to_string);
    if *server == (Server { version: server.version.clone(), ..Server::default() }) {
        return vec![format!("{}: {}", engine.key(), scalar(version.as_deref().unwrap_or("latest")))];
    }
    let texts = [
        ("version", &version),
        ("user", &server.user),
        ("password", &server.password),
        ("root_password", &server.root_password),
        ("time_zone", &server.time_zone),
    ];
    let mut lines = Vec::from_iter(
        texts.into_iter().filter_map(|(key, text)| Some(format!("{key}: {}", scalar(text.as_ref()?)))),
    );
    lines.extend(server.port.map(|port| format!("port: {port}")));
    lines.extend(server.databases.iter().map(|name| format!("database: {}", scalar(name))));
    for (key, all) in [
        ("extensions", &server.extensions),
        ("init_options", &server.init_options),
        ("options", &server.options),
    ] {
        lines.extend((!all.is_empty()).then(|| format!("{key}: {}", list(all))));
    }
    section(engine.key(), lines)
}

impl Proposal {
    /// The services, if the file starts them with Docker Compose.
    #[must_use]
    pub fn compose(&self) -> Option<&Services> {
        self.services.as_ref().filter(|services| !services.containers.is_empty())
    }

    /// The services that the file runs inside the sandbox.
    pub(crate) fn servers(&self) -> impl Iterator<Item = (&Engine, &Server)> {
        self.services.iter().filter(|_| self.compose().is_none()).flat_map(|services| &services.servers)
    }

    /// What the service had that this proposed server lacks. `None` for any other server.
    #[must_use]
    pub fn unapplied(&self, engine: Engine, server: &Server) -> Option<&Unapplied> {
        let is_proposed = self.servers().any(|proposed| proposed == (&engine, server));
        self.services.as_ref()?.unapplied.get(&engine).filter(|_| is_proposed)
    }

    fn service_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (&engine, server) in self.servers() {
            if let Some(Unapplied { service, parts }) = self.unapplied(engine, server) {
                lines.push(format!("# Not applied from the service {service}:"));
                lines.extend(parts.iter().map(|part| format!("# - {part}")));
            }
            lines.extend(server_lines(engine, server));
        }
        lines
    }

    /// The new file: all of the `existing` one, and the proposed sections that it lacks.
    #[must_use]
    pub fn render(&self, existing: &str) -> String {
        let sections: Value = serde_saphyr::from_str(existing).unwrap_or_default();
        let mut added = String::new();
        let has = |name: &str| entries(&sections).any(|(key, _)| key.eq_ignore_ascii_case(name));
        // The preview's command only fits the proposed setup.
        let preview = if has("workspace") { Vec::new() } else { self.preview_lines() };
        for (name, lines) in
            [("workspace", self.workspace_lines()), ("checks", self.check_lines()), ("preview", preview)]
        {
            if !lines.is_empty() && !has(name) {
                added += &format!("{name}:\n  {}\n", lines.join("\n  "));
            }
        }
        if !added.is_empty() && !self.omitted.is_empty() {
            added += &format!("{OMISSIONS_HEADING}\n");
            added.extend(self.omitted.iter().take(OMISSIONS_MAX).map(|omission| format!("# - {omission}\n")));
            if self.omitted.len() > OMISSIONS_MAX {
                added += &format!("# - and {} more\n", self.omitted.len() - OMISSIONS_MAX);
            }
        }
        if self.has_yamllint && !added.is_empty() && existing.is_empty() {
            added.insert_str(0, "# yamllint disable-file\n");
        }
        if !added.is_empty() && !existing.is_empty() && !existing.ends_with('\n') {
            added.insert(0, '\n');
        }
        existing.to_owned() + &if existing.contains("\r\n") { added.replace('\n', "\r\n") } else { added }
    }

    /// The content of the `preview` section, which is empty if no web application was found.
    #[must_use]
    pub fn preview_lines(&self) -> Vec<String> {
        let shared = self.shared_variables();
        let servers = self.usable_preview();
        let prepare = servers.iter().flat_map(|server| &server.prepare);
        let mut lines = section("prepare", prepare.flat_map(|step| command("-", &step.at_top(&shared))));
        if let [server] = servers[..] {
            lines.extend(command("command:", &server.script.at_top(&shared)));
            lines.push(format!("port: {}", server.port));
            return lines;
        }
        let entries = servers.iter().flat_map(|server| {
            let dir = Some(&server.script.dir)
                .filter(|dir| !dir.is_empty())
                .map(|dir| format!("dir: {}", scalar(dir)));
            let run = command("command:", &server.script.in_dir(&shared));
            section(&server.name, dir.into_iter().chain(run).chain([format!("port: {}", server.port)]))
        });
        lines.extend(section("servers", entries));
        lines
    }

    fn workspace_lines(&self) -> Vec<String> {
        let mut lines = Vec::from_iter(
            self.devcontainer.iter().map(|found| format!("devcontainer: {}", scalar(&found.file))),
        );
        let tools = self.tools.iter().map(|(tool, pin)| {
            format!("{}: {}", tool.key(), tool_value(*tool, &pin.source, &pin.requirement.to_string()))
        });
        lines.extend(section("tools", tools));
        // The server's installation has its clients.
        let has_psql = self.servers().any(|(engine, _)| *engine == Engine::Postgres);
        let packages = Vec::from_iter(
            self.packages.iter().filter(|name| !(has_psql && name.starts_with("postgresql-client"))),
        );
        lines.extend((!packages.is_empty()).then(|| format!("packages: {}", list(packages))));
        lines.extend(section(
            "env",
            self.shared_variables()
                .iter()
                .map(|(name, value)| format!("{}: {}", scalar(name), scalar(value))),
        ));
        let setup = self.setup_commands();
        if setup.len() > 1 {
            lines.extend(section("setup", setup.iter().flat_map(|step| command("-", step))));
        } else if let Some(script) = one_script(&setup) {
            lines.extend(command("setup:", &script));
        }
        if !self.inputs.is_empty() && !setup.is_empty() {
            lines.push(format!("inputs: {}", list(&self.inputs)));
        }
        lines.extend(self.compose().map(services_line));
        lines.extend(section("services", self.service_lines()));
        if let Some(script) = one_script(&self.step_commands(&self.refresh)) {
            lines.extend(command("refresh:", &script));
        }
        lines.extend(self.extra_workspace_lines.iter().cloned());
        lines
    }

    fn check_lines(&self) -> Vec<String> {
        let mut lines = Vec::from_iter(self.written_checks().iter().flat_map(check_item));
        if !self.failing.is_empty() {
            lines.push("# These fail in a fresh sandbox without any change:".into());
            lines.extend(
                self.failing
                    .iter()
                    .map(|command| format!("# - {}", scalar(&excerpt(&command.replace('\n', "; "), 300)))),
            );
        }
        let unchecked = self.unchecked();
        let unchecked = (!unchecked.is_empty()).then(|| format!("unchecked: {}", list(&unchecked)));
        let keys = Vec::from_iter(unchecked.into_iter().chain(self.port.map(|port| format!("port: {port}"))));
        let not_run = section("not_run", self.unrun_suites().iter().flat_map(unrun_item));
        if not_run.is_empty() && (keys.is_empty() || lines.is_empty()) {
            return lines;
        }
        [section("commands", lines), keys, not_run].concat()
    }
}
