//! Merges an image's label `devcontainer.metadata` with the file. Commands add up, and for other settings the last one wins.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::Value;
use stratavore_adapter::shell::quote;

use super::{DevContainer, Link, fields, items, pairs, texts};

const LABEL: &str = "devcontainer.metadata";
/// They build the environment, in this order.
const COMMAND_KEYS: [&str; 3] = ["onCreateCommand", "updateContentCommand", "postCreateCommand"];
const FOLLOWED_KEYS: &str = "image build dockerFile context dockerComposeFile service runServices features overrideFeatureInstallOrder \
    containerEnv remoteEnv containerUser remoteUser userEnvProbe workspaceFolder workspaceMount mounts runArgs postStartCommand \
    entrypoint overrideCommand hostRequirements composeEntrypoint composeCommand";
/// These concern only an editor, or hold for every session.
const IGNORED_KEYS: &str = "$schema id name customizations extensions settings forwardPorts appPort portsAttributes otherPortsAttributes \
    waitFor shutdownAction postAttachCommand updateRemoteUserUID init secrets";

/// As `image inspect` prints it.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ImageConfig {
    user: Option<String>,
    env: Value,
    entrypoint: Value,
    cmd: Value,
    labels: Value,
}

/// Which shell is asked for the user's variables.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Probe {
    None,
    LoginShell,
    InteractiveShell,
    #[default]
    LoginInteractiveShell,
}

impl Probe {
    pub(crate) fn shell_options(self) -> Option<&'static str> {
        match self {
            Self::None => None,
            Self::LoginShell => Some("-lc"),
            Self::InteractiveShell => Some("-ic"),
            Self::LoginInteractiveShell => Some("-lic"),
        }
    }
}

pub(super) struct Mount {
    /// `None` unless it is a path of the host.
    source: Option<PathBuf>,
    pub(super) target: PathBuf,
}

impl Mount {
    /// From an object, or from the text of Docker's `--mount`.
    pub(super) fn parse(value: &Value) -> Option<Self> {
        let options =
            texts(value).flat_map(|text| text.split(',')).filter_map(|option| option.trim().split_once('='));
        let options = BTreeMap::from_iter(
            options.chain(fields(value).filter_map(|(key, value)| Some((key.as_str(), value.as_str()?)))),
        );
        let get = |names: &[&str]| names.iter().find_map(|name| options.get(name)).map(PathBuf::from);
        let is_bind = options.get("type") == Some(&"bind");
        Some(Self {
            source: get(&["source", "src"]).filter(|_| is_bind),
            target: get(&["target", "dst", "destination"])?,
        })
    }

    pub(super) fn has_source(&self, dir: &Path) -> bool {
        self.source.as_deref() == Some(dir)
    }
}

impl DevContainer {
    pub(crate) fn merge_image(&mut self, image: &ImageConfig) {
        let metadata = image.labels[LABEL].as_str().map_or(Ok(Value::Null), serde_json::from_str);
        self.notes.extend(
            metadata
                .as_ref()
                .err()
                .map(|error| format!("the image's label {LABEL} is left out, since it is no JSON ({error})")),
        );
        let entries = [items(&metadata.unwrap_or_default()), &self.entries].concat();
        entries.iter().for_each(|entry| self.add_entry(entry));
        self.commands = COMMAND_KEYS.iter().flat_map(|key| self.commands_of(&entries, key)).collect();
        self.start_commands = self.commands_of(&entries, "postStartCommand");

        let last = |key: &str| entries.iter().map(|entry| &entry[key]).rfind(|value| !value.is_null());
        let mut user_of =
            |key: &str| self.expand(last(key)?).as_str().filter(|name| !name.is_empty()).map(String::from);
        let is_root = |user: &String| matches!(user.split(':').next(), Some("" | "0" | "root"));
        let container_user = user_of("containerUser").or_else(|| image.user.clone());
        self.layout.user =
            user_of("remoteUser").or_else(|| container_user.clone()).filter(|user| !is_root(user));
        self.has_root_entrypoints = container_user.as_ref().is_none_or(is_root);
        let home = self
            .container_env
            .get("HOME")
            .map(String::as_str)
            .or_else(|| texts(&image.env).find_map(|pair| pair.strip_prefix("HOME=")));
        self.layout.home = home.map(Into::into);
        match last("userEnvProbe").map(Probe::deserialize).transpose() {
            Ok(probe) => self.probe = probe.unwrap_or_default(),
            Err(error) => self.notes.push(format!("userEnvProbe is left out: {error}")),
        }
        if last("overrideCommand") == Some(&Value::Bool(false)) {
            let entrypoint = last("composeEntrypoint");
            let command = last("composeCommand").or_else(|| entrypoint.is_none().then_some(&image.cmd));
            let words = [entrypoint.unwrap_or(&image.entrypoint)].into_iter().chain(command).flat_map(texts);
            self.entrypoints.extend(shell_command(&words.collect()));
        }
        self.notes.extend(last("hostRequirements").and_then(unmet_requirements));
    }

    fn add_entry(&mut self, entry: &Value) {
        let is_known = |key: &str| {
            FOLLOWED_KEYS
                .split(' ')
                .chain(IGNORED_KEYS.split(' '))
                .chain(COMMAND_KEYS)
                .any(|known| known == key)
        };
        let asked = fields(entry)
            .filter(|(key, value)| !is_known(key) && **value != false && !items(value).is_empty());
        self.left_out.extend(asked.map(|(key, _)| key.clone()));
        let [container_env, remote_env, arguments, mounts, entrypoint] =
            ["containerEnv", "remoteEnv", "runArgs", "mounts", "entrypoint"]
                .map(|key| self.expand(&entry[key]));
        self.container_env.extend(pairs(&container_env));
        self.remote_env.retain(|name, _| remote_env.get(name).is_none());
        self.remote_env.extend(pairs(&remote_env));
        self.entrypoints.extend(shell_command(&entrypoint));
        self.add_run_arguments(texts(&arguments));
        for Mount { source, target } in items(&mounts).iter().filter_map(Mount::parse) {
            match source {
                None if target.is_absolute() => self.layout.volumes.push(target),
                Some(source) if source.ends_with("docker.sock") => self.wants_docker = true,
                Some(source)
                    if self.tree.starts_with(&source)
                        && self
                            .layout
                            .tree_link
                            .as_ref()
                            .is_some_and(|link| link.path.starts_with(&target)) => {}
                Some(source) if source.starts_with(&self.tree) && self.is_free(&target) => {
                    self.layout.mount_links.push(Link { path: target, target: source })
                }
                _ => drop(self.left_out.insert(format!("the mount at {}", target.display()))),
            }
        }
    }

    /// Whether a link at `path` would be in nobody's way, and not among the session's work.
    fn is_free(&self, path: &Path) -> bool {
        let mut taken = self
            .layout
            .tree_link
            .iter()
            .chain(&self.layout.mount_links)
            .map(|link| &link.path)
            .chain([&self.tree]);
        path.is_absolute() && !taken.any(|other| path.starts_with(other) || other.starts_with(path))
    }

    fn add_run_arguments<'a>(&mut self, mut words: impl Iterator<Item = &'a str>) {
        while let Some(word) = words.next() {
            let (option, value) =
                word.split_once('=').map_or((word, None), |(option, value)| (option, Some(value)));
            if ["-e", "--env"].contains(&option)
                && let Some((name, value)) =
                    value.or_else(|| words.next()).and_then(|pair| pair.split_once('='))
            {
                self.container_env.insert(name.into(), value.into());
            } else if option.starts_with('-') && !["--init", "--name", "--rm"].contains(&option) {
                self.left_out.insert(format!("runArgs {option}"));
            }
        }
    }

    fn commands_of(&mut self, entries: &[Value], key: &str) -> Vec<String> {
        let mut commands =
            Vec::from_iter(entries.iter().filter_map(|entry| shell_command(&self.expand(&entry[key]))));
        // An image that was built from this very file has its commands too.
        commands.dedup();
        let Some(folder) = &self.folder else { return commands };
        commands
            .iter()
            .map(|command| format!("cd {} || exit; {command}", quote(&folder.path.to_string_lossy())))
            .collect()
    }
}

/// A command is a line for the shell, a list of words, or a map of such commands, which run at the same time.
fn shell_command(value: &Value) -> Option<String> {
    let line = match value {
        Value::String(line) => line.clone(),
        Value::Array(_) => Vec::from_iter(texts(value).map(quote)).join(" "),
        _ => match &Vec::from_iter(
            fields(value).filter(|(_, part)| !part.is_object()).filter_map(|(_, part)| shell_command(part)),
        )[..]
        {
            [] => return None,
            [only] => only.clone(),
            all => {
                let starts = String::from_iter(
                    all.iter().map(|command| format!("sh -c {} & set -- \"$@\" $!; ", quote(command))),
                );
                starts + "code=0; for job; do wait $job || code=$?; done; exit $code"
            }
        },
    };
    (!line.trim().is_empty()).then_some(line)
}

fn unmet_requirements(wanted: &Value) -> Option<String> {
    let cpus = std::thread::available_parallelism().map_or(u64::MAX, |count| count.get() as u64);
    let system = rustix::system::sysinfo();
    let memory =
        wanted["memory"].as_str().and_then(|text| stratavore_settings::amount::parse_size(text).ok());
    // The kernel keeps a part of the memory.
    let lacks_memory =
        memory.is_some_and(|bytes| bytes / 10 * 9 > system.totalram * u64::from(system.mem_unit));
    let is_unmet = wanted["cpus"].as_u64() > Some(cpus)
        || lacks_memory
        || wanted["gpu"] == true
        || wanted["gpu"].is_object();
    is_unmet.then(|| {
        format!(
            "this container does not meet hostRequirements {:.200}; --cpu and --memory choose a larger host",
            wanted.to_string()
        )
    })
}
