//! What Claude Code keeps outside its settings files: MCP servers, plugins, and a person's local settings and memory of one project.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::hooks::Places;
use super::{Collector, Project, SETTINGS, json, secret};
use crate::arguments::is_in_list;
use crate::transcript_text::{self, LenientJson};
use crate::{Env, files};

/// The file that holds the [`Extras`].
pub(crate) const STATE: &str = "carried/claude.json";
pub(crate) const PLUGINS: &str = "carried/plugins";
pub(crate) const MEMORY: &str = "carried/memory";
const LOCAL_SETTINGS: &str = ".claude/settings.local.json";
/// A person's decisions about a project, as Claude Code's state file has them.
const PROJECT_KEYS: &str = "allowedTools disabledMcpServers disabledMcpjsonServers enabledMcpServers enabledMcpjsonServers hasClaudeMdExternalIncludesApproved hasClaudeMdExternalIncludesWarningShown";
/// Programs that people install in their home, and that a host has on its own path.
const RUNTIMES: &str = "bun bunx deno docker node npx pipx pnpm python python3 uv uvx";

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Extras {
    /// The MCP servers for all projects.
    pub(crate) servers: Map<String, Value>,
    /// The project's entry in Claude Code's state file.
    pub(crate) project: Map<String, Value>,
    /// The folders in [`PLUGINS`].
    pub(crate) plugins: Vec<String>,
    pub(crate) local_settings: Value,
    /// Where the local settings were read, and the [`fingerprint`] of that file.
    pub(crate) local_dir: PathBuf,
    pub(crate) local_fingerprint: u64,
}

/// FNV-1a, which is the same in every release.
pub(crate) fn fingerprint(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

fn read_object(path: &Path) -> Value {
    files::read_limited(path).and_then(|bytes| json::parse(&bytes)).unwrap_or_default()
}

impl Collector {
    pub(super) fn collect_extras(&mut self, places: &Places, env: Env, project: Option<&Project>) {
        let mut extras = Extras::default();
        let state_dir = if env("CLAUDE_CONFIG_DIR").is_some() { &places.settings_dir } else { &places.home };
        let state = read_object(&state_dir.join(".claude.json"));
        extras.servers = self.carry_servers(places, &state["mcpServers"], project);

        let mut enabled = read_object(&places.settings_dir.join(SETTINGS))["enabledPlugins"].clone();
        if let Some(project) = project {
            let (root, projects) = (project.root(), &state["projects"]);
            let entry = [root, &project.dir]
                .into_iter()
                .find_map(|dir| projects.get(dir.to_str()?))
                .unwrap_or(&Value::Null);
            let decisions = entry.as_object().into_iter().flatten().filter(|(key, value)| {
                is_in_list(PROJECT_KEYS, key) && (**value == true || !value.list().is_empty())
            });
            extras.project = decisions.map(|(key, value)| (key.clone(), value.clone())).collect();
            let servers = self.carry_servers(places, &entry["mcpServers"], Some(project));
            extras.project.extend((!servers.is_empty()).then(|| ("mcpServers".into(), servers.into())));

            self.carry_local_settings(places, project, &mut extras);
            json::merge(
                &mut enabled,
                &read_object(&project.dir.join(".claude/settings.json"))["enabledPlugins"],
            );
            json::merge(&mut enabled, &extras.local_settings["enabledPlugins"]);
            let folder = root.to_string_lossy().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
            let memory = places.settings_dir.join("projects").join(folder).join("memory");
            if memory.is_dir() {
                self.visit(&memory, MEMORY);
            }
            self.name_instructions_left_behind(places, project);
        }

        self.carry_plugins(places, &enabled, &mut extras);
        if extras != Extras::default()
            && let Err(reason) = self.add(STATE, serde_json::json!(extras).to_string().into_bytes(), false)
        {
            self.home.left_out.push(format!("MCP servers, plugins and local settings ({reason})"));
        }
    }

    fn carry_local_settings(&mut self, places: &Places, project: &Project, extras: &mut Extras) {
        let Some(bytes) = [&project.dir, project.root()]
            .into_iter()
            .find_map(|dir| files::read_limited(&dir.join(LOCAL_SETTINGS)))
        else {
            return;
        };
        let mut removed = Vec::new();
        let Some(mut settings) =
            json::without_credentials(&bytes, &mut removed).and_then(|text| json::parse(text.as_bytes()))
        else {
            return self.home.left_out.push(format!("{LOCAL_SETTINGS} (not a JSON object)"));
        };
        self.home
            .left_out
            .extend(removed.iter().map(|key| format!("{LOCAL_SETTINGS}: {key} (might contain credentials)")));
        self.carry_hooks_of(places, &mut settings);
        (extras.local_settings, extras.local_dir, extras.local_fingerprint) =
            (settings, project.dir.clone(), fingerprint(&bytes));
    }

    fn carry_servers(
        &mut self,
        places: &Places,
        servers: &Value,
        project: Option<&Project>,
    ) -> Map<String, Value> {
        let mut carried = Map::new();
        for (name, server) in
            servers.as_object().into_iter().flatten().filter(|(_, server)| server.is_object())
        {
            let (mut server, mut notes) = (server.clone(), Vec::new());
            let outcome = self.carry_server(places, &mut server, project, &mut notes);
            match outcome {
                Ok(()) => self.home.left_out.extend(
                    notes.iter().map(|note| format!("of the MCP server {}: {note}", name.escape_debug())),
                ),
                Err(ref why) => {
                    self.home.left_out.push(format!("the MCP server {} ({why})", name.escape_debug()))
                }
            }
            carried.extend(outcome.is_ok().then(|| (name.clone(), server)));
        }
        carried
    }

    fn carry_server(
        &mut self,
        places: &Places,
        server: &mut Value,
        project: Option<&Project>,
        notes: &mut Vec<String>,
    ) -> Result<(), String> {
        // `${NAME}` refers to a variable, which a stored secret can provide.
        let is_credential = |name: &str, value: &str| {
            !value.contains("${")
                && (secret::contains_credential(value)
                    || (secret::is_secret_name(name) && !secret::is_boolean_or_limit(name, value)))
        };
        let words: Vec<_> = server["args"].list().iter().map(LenientJson::text).collect();
        let in_arguments = words.iter().enumerate().any(|(at, word)| match word.split_once(['=', ':']) {
            Some((name, value)) if !value.starts_with("//") => is_credential(name, value),
            _ => is_credential(
                if word.starts_with('-') || at == 0 || !words[at - 1].starts_with('-') {
                    ""
                } else {
                    words[at - 1]
                },
                word,
            ),
        });
        let url = server["url"].text();
        if in_arguments
            || is_credential(url.split_once('?').map_or("", |(_, query)| query), url)
            || server["headers"]
                .as_object()
                .into_iter()
                .flatten()
                .any(|(name, value)| is_credential(name, value.text()))
            || !server["headersHelper"].is_null()
            || !server["oauth"].is_null()
        {
            return Err(
                "it has a login; write ${NAME} in its place and run `stratavore secrets set NAME`".into()
            );
        }
        if ["://localhost", "://127.", "://[::1]"].iter().any(|local| url.contains(local)) {
            notes.push("the server itself (on a host, its address means that host)".into());
        }
        if let Some(variables) = server.get_mut("env").and_then(Value::as_object_mut) {
            variables.retain(|name, value| {
                let is_secret = is_credential(name, value.text());
                notes.extend(
                    is_secret.then(|| format!("{0} (run `stratavore secrets set {0}`)", name.escape_debug())),
                );
                !is_secret
            });
        }

        if let Some(command) = server.get_mut("command") {
            let program = files::base_name(command.text()).to_owned();
            *command = if is_in_list(RUNTIMES, &program) {
                program
            } else {
                self.carry_word(places, command.text(), project)?
            }
            .into();
        }
        for word in server
            .get_mut("args")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
            .filter(|word| word.is_string())
        {
            *word = self.carry_word(places, word.text(), project)?.into();
        }
        Ok(())
    }

    /// What a word of a server's command line is on a host.
    fn carry_word(
        &mut self,
        places: &Places,
        word: &str,
        project: Option<&Project>,
    ) -> Result<String, String> {
        if let Some(inner) = project.and_then(|project| Path::new(word).strip_prefix(&project.dir).ok()) {
            return Ok(Path::new(".").join(inner).display().to_string());
        }
        let Some(path) = places.in_home(word) else { return Ok(word.into()) };
        let cannot = || format!("it needs {}, which cannot be sent", transcript_text::sanitize(word, 200));
        let scripts = places.script_with_imports(&path).ok_or_else(cannot)?;
        scripts.iter().for_each(|(source, target)| self.visit(source, target));
        Ok(format!("{}/{}", super::hooks::PLACEHOLDER, scripts[0].1))
    }

    /// Sends the installed copies of the enabled plugins, so that a host needs no marketplace.
    fn carry_plugins(&mut self, places: &Places, enabled: &Value, extras: &mut Extras) {
        let installed = read_object(&places.settings_dir.join("plugins/installed_plugins.json"));
        for (id, _) in enabled.as_object().into_iter().flatten().filter(|(_, is_on)| **is_on == true) {
            let entries = &installed["plugins"][id];
            let Some(source) = entries
                .list()
                .iter()
                .chain([entries])
                .map(|entry| Path::new(entry["installPath"].text()))
                .find(|dir| dir.is_dir())
            else {
                continue;
            };
            let name = id.split('@').next().unwrap_or(id).replace('/', "-");
            let (path, before) = (format!("{PLUGINS}/{name}"), self.home.files.len());
            self.visit_whole(source, &path);
            extras.plugins.extend((self.home.files.len() > before).then_some(name));
        }
    }

    /// Instructions that Claude Code finds from the project's directory, but that lie outside what is uploaded.
    fn name_instructions_left_behind(&mut self, places: &Places, project: &Project) {
        let Some(uploaded) = &project.uploaded else { return };
        for dir in project.dir.ancestors() {
            for file in ["CLAUDE.md", "CLAUDE.local.md"].map(|name| dir.join(name)) {
                let Some(bytes) = files::read_limited(&file) else { continue };
                let text = super::decode_text(&bytes);
                let imports =
                    super::references::imports(&text).filter_map(|range| places.resolve(dir, &text[range]));
                let outside = [file].into_iter().chain(imports).filter(|path| !path.starts_with(uploaded));
                self.home.left_out.extend(
                    outside.map(|path| {
                        format!("{} (instructions outside the uploaded directory)", path.display())
                    }),
                );
            }
        }
    }
}
