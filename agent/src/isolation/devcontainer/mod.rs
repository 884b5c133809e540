//! Reads a repository's `devcontainer.json` (<https://containers.dev>). The file can choose an image and what runs inside, and nothing
//! of the host (rule X6 in docs/internals/protocol.md).

mod compose;
mod files;
mod merge;
#[cfg(test)]
mod tests;
mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use serde::Serialize;
use serde_json::{Map, Value};

use self::compose::Sidecars;
pub(crate) use self::files::{COMPOSE_PROGRAM, Source, read_files};
pub(super) use self::merge::ImageConfig;
use self::merge::{Mount, Probe};
pub(super) use self::variables::with_image_variables;
use self::variables::{map_texts, without_variables};
use super::Error;
use super::container::{Layout, Link, WORKSPACES};
use super::environment::Variables;
use super::sandbox::WORKSPACE;

/// These need the host's Docker or its privileges. The session's own engine takes their place.
const DOCKER_FEATURES: [&str; 3] = ["docker-in-docker", "docker-outside-of-docker", "docker-from-docker"];

/// Texts by their paths in the tree.
pub(crate) type Files = BTreeMap<String, String>;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct DevContainer {
    /// Empty if there is a build.
    pub(super) image: String,
    pub build: Option<Build>,
    /// The keys that the installation of features needs, or nothing.
    pub features: Map<String, Value>,
    /// The lock file and the repository's own features, by the paths that `features` names.
    pub(super) feature_files: Files,
    pub(super) wants_docker: bool,
    pub(super) sidecars: Option<Sidecars>,
    pub(super) folder: Option<Folder>,
    /// What the file asks for and does not get.
    pub(super) left_out: BTreeSet<String>,
    /// For the person.
    pub(super) notes: Vec<String>,
    /// The tree's path inside.
    tree: PathBuf,
    /// The settings of the Compose service and of the file, which override the image's. [`Self::merge_image`] fills in the rest from them.
    entries: Vec<Value>,

    pub(super) layout: Layout,
    pub(super) container_env: Variables,
    pub(super) remote_env: Variables,
    pub(super) probe: Probe,
    /// The shell commands that build the environment, those for every start, and those that run beside the session.
    pub(super) commands: Vec<String>,
    pub(super) start_commands: Vec<String>,
    pub(super) entrypoints: Vec<String>,
    pub(super) has_root_entrypoints: bool,
}

/// Its paths are relative to the tree.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Build {
    pub dockerfile: String,
    pub context: String,
    /// The Dockerfile's text, if a Compose file has it.
    pub(super) inline: Option<String>,
    pub(super) options: Vec<String>,
}

/// The `workspaceFolder`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Folder {
    pub(super) path: PathBuf,
    /// Its path in the tree, unless it is the top.
    pub(super) subdirectory: Option<String>,
}

/// `tree` is the tree's path inside.
pub fn parse(files: &Files, tree: &Path) -> Result<DevContainer, Error> {
    let mut paths = files::configurations(files.keys());
    let path = paths.next().ok_or(Error::NoImage)?;
    let mut file = DevContainer::of_image("", tree);
    if let Some(other) = paths.next() {
        file.notes.push(format!("the container is that of {path}; to choose another, such as {other}, name it as `workspace.devcontainer` in .stratavore.yaml"));
    }
    let read =
        parse_json(&files[path]).and_then(|json| file.read(json, &Path::new(path).with_file_name(""), files));
    read.map(|()| file).map_err(|problem| Error::DevContainer { path: path.clone(), problem })
}

fn parse_json(text: &str) -> Result<Value, String> {
    let json: Value =
        jsonc_parser::parse_to_serde_value(text, &Default::default()).map_err(|error| error.to_string())?;
    json.is_object().then_some(json).ok_or_else(|| "it is not a JSON object".into())
}

impl DevContainer {
    pub(super) fn of_image(image: &str, tree: &Path) -> Self {
        Self { image: image.into(), tree: tree.into(), ..Self::default() }
    }

    /// What an environment depends on, beside the image and the commands.
    pub(super) fn effects_on_setup(&self) -> impl Serialize {
        (
            &self.container_env,
            &self.remote_env,
            self.probe.shell_options(),
            &self.layout,
            &self.entrypoints,
            &self.sidecars,
        )
    }

    /// `dir` is the file's directory in the tree.
    fn read(&mut self, json: Value, dir: &Path, files: &Files) -> Result<(), String> {
        let service =
            (!json["dockerComposeFile"].is_null()).then(|| self.read_compose(&json, files)).transpose()?;
        self.entries = service.into_iter().chain([json.clone()]).collect();
        self.read_folder(&json);
        self.read_image(&self.entries[0].clone(), dir)?;
        self.read_features(&json, dir, files)
    }

    fn read_folder(&mut self, json: &Value) {
        let mounts =
            self.entries.iter().flat_map(|entry| items(&entry["mounts"])).chain([&json["workspaceMount"]]);
        let mounts = self.expand(&mounts.cloned().collect());
        let targets = Vec::from_iter(
            items(&mounts)
                .iter()
                .filter_map(Mount::parse)
                .filter(|mount| mount.has_source(&self.tree))
                .map(|mount| mount.target),
        );
        let named = self.expand(&json["workspaceFolder"]);
        let Some(path) = named.as_str().map(PathBuf::from).or_else(|| targets.last().cloned()) else {
            // Scripts rely on the specification's default.
            let path = Path::new(WORKSPACES).join(self.tree.file_name().unwrap_or_default());
            self.layout.tree_link = Some(Link { path, target: self.tree.clone() });
            return;
        };
        let usual = path.ancestors().find(|dir| dir.parent() == Some(Path::new(WORKSPACES)));
        let top = usual
            .or_else(|| targets.iter().map(PathBuf::as_path).rfind(|target| path.starts_with(target)))
            .unwrap_or(&path);
        if !path.is_absolute()
            || path.iter().any(|part| part == "..")
            || Path::new(WORKSPACE).starts_with(top)
        {
            self.left_out.insert(format!("workspaceFolder (the tree is {})", self.tree.display()));
            return;
        }
        self.layout.tree_link = Some(Link { path: top.into(), target: self.tree.clone() });
        let subdirectory =
            path.strip_prefix(top).ok().filter(|_| path != top).map(|rest| rest.display().to_string());
        self.folder = Some(Folder { path, subdirectory });
    }

    fn read_image(&mut self, entry: &Value, dir: &Path) -> Result<(), String> {
        self.image = self.expand(&entry["image"]).as_str().unwrap_or_default().into();
        let build = self.expand(&entry["build"]);
        let is_followed = |key: &&String| {
            ["dockerfile", "dockerfile_inline", "context", "args", "target"].contains(&key.as_str())
        };
        self.left_out.extend(
            fields(&build)
                .map(|(key, _)| key)
                .filter(|key| !is_followed(key))
                .map(|key| format!("build.{key}")),
        );
        let Some(dockerfile) = build["dockerfile"].as_str().or_else(|| entry["dockerFile"].as_str()) else {
            return if self.image.is_empty() {
                Err("it names neither `image` nor `build.dockerfile`".into())
            } else {
                Ok(())
            };
        };
        let in_tree = |path: &str| match Path::new(path).strip_prefix(&self.tree) {
            Ok(rest) => inside_tree(Path::new(""), &rest.to_string_lossy()),
            Err(_) => inside_tree(dir, path),
        };
        let arguments =
            pairs(&build["args"]).into_iter().map(|(name, value)| format!("--build-arg={name}={value}"));
        self.build = Some(Build {
            dockerfile: in_tree(dockerfile)?,
            context: in_tree(build["context"].as_str().or_else(|| entry["context"].as_str()).unwrap_or("."))?,
            inline: build["dockerfile_inline"].as_str().map(Into::into),
            options: arguments
                .chain(build["target"].as_str().map(|target| format!("--target={target}")))
                .collect(),
        });
        Ok(())
    }

    /// The command line that installs them gets copies of the repository's files, and no variable to replace.
    fn read_features(&mut self, json: &Value, dir: &Path, files: &Files) -> Result<(), String> {
        let is_docker = |id: &str| id.split(['/', ':', '@']).any(|part| DOCKER_FEATURES.contains(&part));
        let rename = |id: &str| {
            local_feature(dir, id).map(|local| local.map_or_else(|| id.into(), |path| format!("./{path}")))
        };
        let mut features = Map::new();
        for (id, options) in fields(&json["features"]) {
            self.wants_docker |= is_docker(id);
            if !is_docker(id) {
                features.insert(rename(id)?, options.clone());
            }
            let own = local_feature(dir, id)?;
            let copies = files
                .iter()
                .filter(|(path, _)| own.as_ref().is_some_and(|own| Path::new(path).starts_with(own)));
            for (path, text) in copies {
                self.feature_files.insert(inside_tree(Path::new(""), path)?, text.clone());
            }
        }
        if features.is_empty() {
            return Ok(());
        }
        let lock = files.iter().find(|(path, _)| path.ends_with("devcontainer-lock.json"));
        self.feature_files.extend(lock.map(|(_, text)| (".devcontainer-lock.json".into(), text.clone())));
        let order = texts(&json["overrideFeatureInstallOrder"])
            .filter(|id| !is_docker(id))
            .map(rename)
            .collect::<Result<Value, _>>()?;
        let mut keys = vec![("features", features.into()), ("overrideFeatureInstallOrder", order)];
        for key in ["remoteUser", "containerUser"] {
            keys.extend(self.entries.iter().rev().find_map(|entry| Some((key, entry[key].as_str()?.into()))));
        }
        self.features = keys
            .into_iter()
            .map(|(key, value)| (key.into(), map_texts(&self.expand(&value), &mut without_variables)))
            .collect();
        Ok(())
    }
}

/// The directory in the tree of a feature that is not published.
fn local_feature(dir: &Path, id: &str) -> Result<Option<String>, String> {
    match id.starts_with(['.', '/']).then(|| inside_tree(dir, id)).transpose()? {
        Some(path) if !path.starts_with(".devcontainer/") => {
            Err(format!("the feature {id} is no directory in .devcontainer"))
        }
        other => Ok(other),
    }
}

/// The items of a list, or the value itself.
fn items(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(items) => items,
        other => std::slice::from_ref(other),
    }
}

fn texts(value: &Value) -> impl Iterator<Item = &str> {
    items(value).iter().filter_map(Value::as_str)
}

fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// People also write numbers and `true` as values.
fn pairs(value: &Value) -> Variables {
    let set = fields(value).filter(|(_, value)| !value.is_null());
    set.map(|(name, value)| (name.clone(), value.as_str().map_or_else(|| value.to_string(), Into::into)))
        .collect()
}

fn inside_tree(dir: &Path, relative: &str) -> Result<String, String> {
    let mut path = PathBuf::from(dir);
    for part in Path::new(relative).components() {
        match part {
            Component::Normal(name) => path.push(name),
            Component::CurDir => {}
            Component::ParentDir if path.pop() => {}
            _ => return Err(format!("{relative} lies outside the repository")),
        }
    }
    Ok(path.display().to_string())
}
