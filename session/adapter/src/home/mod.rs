//! Collects a user's personal files for a coding agent such as Claude Code (instructions, settings, skills and the git identity),
//! encodes them, and installs them on a host. There the files go into the session's *private home*: a directory for the coding
//! agent's settings that only this session uses. Credentials are never copied.

pub(crate) mod claude;
pub(crate) mod guarded;
pub(crate) mod hooks;
pub(crate) mod json;
mod references;
mod secret;
pub(crate) mod toml;

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::{Env, Error, Kind, Result, files, git};

/// The maximum size of all files in their encoded form.
const BYTES_MAX: usize = 16 << 20;
/// The maximum number of files and folders to visit. Through symlinks, even a small folder can contain a huge number of paths.
const VISITS_MAX: usize = 20_000;
/// The first line of the encoding. Each file follows as a header line `LENGTH MODE PATH` and then the file's bytes. `MODE` is `x`
/// for an executable file, and `-` otherwise.
const MAGIC: &[u8] = b"stratavore home 1\n";
/// The maximum length of a file's header line, without the path.
const HEADER_BYTES_MAX: usize = 12;

/// The folder in the private home for what the settings refer to.
const CARRIED: &str = "carried";

/// A project's directory on the person's own machine.
#[derive(Debug, Clone)]
pub struct Project {
    /// The canonical directory in which the coding agent would be started.
    pub dir: PathBuf,
    /// The directory that is uploaded as the session's tree, if any: `dir`, or one above it.
    pub uploaded: Option<PathBuf>,
}

impl Project {
    /// The top of the repository, or else the directory itself.
    pub fn root(&self) -> &Path {
        self.dir.ancestors().find(|dir| dir.join(".git").exists()).unwrap_or(&self.dir)
    }
}

/// The personal files that go into a private home.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Home {
    /// The files, by their paths in the private home.
    pub files: BTreeMap<String, HomeFile>,
    /// The files and settings that were not copied, each with the reason. [`Home::to_bytes`] does not encode this list.
    pub left_out: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HomeFile {
    pub executable: bool,
    pub bytes: Vec<u8>,
}

/// Whether `name` equals `pattern`. A `*` at the start of the pattern stands for any prefix.
fn matches_pattern(pattern: &str, name: &str) -> bool {
    pattern.strip_prefix('*').map_or(pattern == name, |suffix| name.ends_with(suffix))
}

/// Rejects a path that is not among the personal files of any coding agent.
fn check_path(path: &str) -> Result<()> {
    let first_component = path.split('/').next().unwrap_or(path);
    let is_personal = Kind::ALL
        .iter()
        .flat_map(|kind| kind.adapter().properties().user_settings_files)
        .any(|pattern| matches_pattern(pattern, first_component));
    if files::is_safe_relative_path(path)
        && (is_personal || first_component == CARRIED || path == git::IDENTITY_FILE)
    {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "{path:?} is not a personal settings path. Launch the session with the same version of stratavore as the cluster runs"
    )))
}

impl Home {
    /// Collects the personal files for the coding agent `kind` from this machine. `env` looks up an environment variable.
    pub fn collect(kind: Kind, env: Env, cwd: &Path) -> Result<Home> {
        Self::collect_for(kind, env, cwd, None)
    }

    /// Like [`Home::collect`], and adds what the person has for this one project.
    pub fn collect_for(kind: Kind, env: Env, cwd: &Path, project: Option<&Project>) -> Result<Home> {
        let mut collector = Collector {
            home: Home::default(),
            // The rest is for the paths that grow when they are rewritten.
            bytes_left: BYTES_MAX - (64 << 10),
            visits: 0,
            ancestors: Vec::new(),
            packages: Some(Vec::new()),
        };
        let mut identity = git::read_identity(env, project.map_or(cwd, |project| &project.dir));
        identity
            .extend(project.and_then(|project| git::read_hooks(env, project, &mut collector.home.left_out)));
        if !identity.is_empty() {
            collector
                .add(git::IDENTITY_FILE, serde_json::json!(identity).to_string().into_bytes(), false)
                .ok();
        }
        let properties = kind.adapter().properties();
        // `default_home` is where the coding agent keeps its settings when it runs without Stratavore, such as `~/.claude`.
        if let Some(settings_dir) = properties.default_home(env).map(|dir| cwd.join(dir)) {
            let names = files::list_names(&settings_dir);
            let places = hooks::Places {
                home: env("HOME").map_or_else(|| settings_dir.clone(), PathBuf::from),
                settings_dir: settings_dir.clone(),
            };
            for name in properties
                .user_settings_files
                .iter()
                .flat_map(|pattern| names.iter().filter(|name| matches_pattern(pattern, name)))
            {
                collector.visit(&settings_dir.join(name), name);
                // At once, so that no skill takes the room that a hook's script needs.
                if name == SETTINGS {
                    collector.carry_hooks(&places);
                }
            }
            if kind == Kind::Claude {
                collector.carry_imports(&places);
                collector.collect_extras(&places, env, project);
            } else {
                collector.carry_configured_files(&places);
                let hooks_file = names.iter().filter(|name| *name == "hooks.json");
                collector
                    .home
                    .left_out
                    .extend(hooks_file.map(|name| format!("{name} (Codex's hooks are not sent)")));
            }
            collector.point_at_private_home(&places);
        }
        // The coding agent Codex also loads skills from `~/.agents/skills`, a folder that several coding agents share.
        let shared = env("HOME").map(|home| Path::new(&home).join(".agents/skills"));
        if let Some(shared) = shared.filter(|path| kind == Kind::Codex && path.exists()) {
            collector.visit(&shared, "skills");
        }
        for (source, path) in collector.packages.take().unwrap_or_default() {
            collector.visit_whole(&source, &path);
        }
        Ok(collector.home)
    }

    /// What is sent, in a person's words.
    pub fn contents(&self) -> Vec<String> {
        let extras = self.files.get(claude::STATE).and_then(|file| serde_json::from_slice(&file.bytes).ok());
        let claude::Extras { servers, project, local_settings, .. } = extras.unwrap_or_default();
        let name_of = |path: &String| match path.split('/').collect::<Vec<_>>()[..] {
            [git::IDENTITY_FILE] => Some("your git name and hooks directory".to_owned()),
            [CARRIED, "plugins", name, ..] => Some(format!("the plugin {name}")),
            [CARRIED, "memory", ..] => Some("your memory of this project".into()),
            [CARRIED, "home", ref inner @ ..] | ["hooks", ".home", ref inner @ ..] => {
                Some(format!("~/{}", inner.join("/")))
            }
            [CARRIED, ..] => None,
            [folder, name, ..] => Some(format!("{folder}/{name}")),
            _ => Some(path.clone()),
        };
        let mut names: Vec<_> = self.files.keys().filter_map(name_of).collect();
        names.dedup();
        let local_servers =
            project.get("mcpServers").and_then(serde_json::Value::as_object).into_iter().flatten();
        names.extend(servers.iter().chain(local_servers).map(|(name, _)| format!("the MCP server {name}")));
        names.extend((!local_settings.is_null()).then(|| ".claude/settings.local.json".into()));
        names
    }

    /// Removes from a private home what belongs to the person who has run the session so far.
    pub fn remove(dir: &Path) {
        let properties = Kind::ALL.map(|kind| kind.adapter().properties());
        let personal = properties
            .iter()
            .flat_map(|properties| properties.user_settings_files.iter().chain(&properties.login));
        let personal: Vec<_> =
            personal.chain(&[CARRIED, git::IDENTITY_FILE, crate::MEMORY_FOLDER, ".claude.json"]).collect();
        for name in files::list_names(dir)
            .iter()
            .filter(|name| personal.iter().any(|pattern| matches_pattern(pattern, name)))
        {
            std::fs::remove_file(dir.join(name)).or_else(|_| std::fs::remove_dir_all(dir.join(name))).ok();
        }
    }

    /// Encodes the files. The same files always give the same bytes.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut encoded = MAGIC.to_vec();
        for (path, HomeFile { executable, bytes }) in &self.files {
            encoded.extend(
                format!("{} {} {path}\n", bytes.len(), if *executable { 'x' } else { '-' }).as_bytes(),
            );
            encoded.extend(bytes);
        }
        encoded
    }

    pub fn from_bytes(bytes: &[u8]) -> Result<Home> {
        let damaged = || {
            Error::Invalid(
                "the personal settings are damaged or come from a newer release. Launch the session again"
                    .into(),
            )
        };
        let mut rest = bytes.strip_prefix(MAGIC).filter(|_| bytes.len() <= BYTES_MAX).ok_or_else(damaged)?;
        let mut home = Home::default();
        while !rest.is_empty() {
            let (path, file) = take_next_file(&mut rest).ok_or_else(damaged)?;
            check_path(path)?;
            home.files.insert(path.to_owned(), file);
        }
        Ok(home)
    }

    /// Writes the files into `dir`. Existing files with the same names are replaced, and other files are left alone.
    pub fn install(&self, dir: &Path) -> Result<()> {
        self.files.keys().try_for_each(|path| check_path(path))?;
        std::fs::remove_dir_all(dir.join(CARRIED)).ok();
        let (plain, quoted) =
            (dir.to_string_lossy(), serde_json::Value::from(dir.to_string_lossy()).to_string());
        self.files.iter().try_for_each(|(path, file)| {
            let spelling = if path.ends_with(".json") { &quoted[1..quoted.len() - 1] } else { &plain };
            let text = str::from_utf8(&file.bytes).ok().filter(|text| text.contains(hooks::PLACEHOLDER));
            let placed = text.map(|text| text.replace(hooks::PLACEHOLDER, spelling));
            let bytes = placed.as_ref().map_or(&file.bytes[..], String::as_bytes);
            files::write_atomically(dir, path, bytes, if file.executable { 0o700 } else { 0o600 })
        })
    }
}

/// Decodes the file at the start of `rest`, and advances `rest` past it.
fn take_next_file<'a>(rest: &mut &'a [u8]) -> Option<(&'a str, HomeFile)> {
    let header = rest.split_off(..=rest.iter().position(|byte| *byte == b'\n')?)?;
    let mut words = str::from_utf8(header).ok()?.trim_end_matches('\n').splitn(3, ' ');
    let bytes = rest.split_off(..words.next()?.parse().ok()?)?.to_vec();
    let executable = words.next()? == "x";
    Some((words.next()?, HomeFile { executable, bytes }))
}

struct Collector {
    home: Home,
    /// How many more bytes fit into the encoding.
    bytes_left: usize,
    visits: usize,
    /// The canonical paths of the folders that are being walked, to detect symlink loops.
    ancestors: Vec<PathBuf>,
    /// The `node_modules` folders. They come last, so that they push nothing else over the limit. `None` once it is their turn.
    packages: Option<Vec<(PathBuf, String)>>,
}

/// Claude Code's settings file.
const SETTINGS: &str = "settings.json";

const OVER_LIMIT: &str = "exceeds the total limit of 16 MiB or 20,000 files";
const UNREADABLE: &str = "cannot be read";

impl Collector {
    fn carry_hooks(&mut self, places: &hooks::Places) {
        let Some(mut settings) = self.home.files.get(SETTINGS).and_then(|file| json::parse(&file.bytes))
        else {
            return;
        };
        self.carry_hooks_of(places, &mut settings);
        self.replace(SETTINGS, format!("{settings:#}\n"));
    }

    fn carry_hooks_of(&mut self, places: &hooks::Places, settings: &mut serde_json::Value) {
        let carried = places.carry(settings);
        self.home.left_out.splice(..0, carried.left_out);
        carried.scripts.iter().for_each(|(source, path)| self.visit(source, path));
    }

    fn replace(&mut self, path: &str, text: String) {
        if let Some(file) = self.home.files.get_mut(path) {
            self.bytes_left = (self.bytes_left + file.bytes.len()).saturating_sub(text.len());
            file.bytes = text.into_bytes();
        }
    }

    /// Collects a folder, or none of it if it exceeds the limit.
    fn visit_whole(&mut self, source: &Path, path: &str) {
        let before = (self.home.left_out.len(), self.bytes_left, self.visits);
        self.visit(source, path);
        if self.home.left_out[before.0..].iter().any(|line| line.contains(OVER_LIMIT)) {
            self.home.files.retain(|name, _| !Path::new(name).starts_with(path));
            self.home.left_out.truncate(before.0);
            self.home.left_out.push(format!("{} ({OVER_LIMIT})", path.escape_debug()));
            (self.bytes_left, self.visits) = (before.1, before.2);
        }
    }

    /// Collects the file or folder `source` under `path` in the private home, or records why it is left out.
    fn visit(&mut self, source: &Path, path: &str) {
        if let Some(packages) = self.packages.as_mut().filter(|_| path.ends_with("/node_modules")) {
            return packages.push((source.into(), path.into()));
        }
        self.visits += 1;
        if let Err(reason) = self.try_collect(source, path) {
            self.home.left_out.push(format!("{} ({reason})", path.escape_debug()));
        }
    }

    fn try_collect(&mut self, source: &Path, path: &str) -> Result<(), &'static str> {
        let canonical = source.canonicalize().map_err(|_| UNREADABLE)?;
        let metadata = canonical.metadata().map_err(|_| UNREADABLE)?;
        if !files::is_safe_relative_path(path) {
            return Err("has a control character in its name");
        } else if secret::is_credential_file(path) || secret::is_credential_file(&canonical.to_string_lossy())
        {
            return Err("might contain credentials");
        } else if self.ancestors.iter().any(|folder| folder.starts_with(&canonical)) {
            return Err("a symlink to a folder that contains it");
        } else if self.visits > VISITS_MAX || metadata.len() > self.bytes_left as u64 {
            return Err(OVER_LIMIT);
        } else if metadata.is_dir() {
            canonical.read_dir().map_err(|_| UNREADABLE)?;
            self.ancestors.push(canonical.clone());
            // `.system` is skipped because it holds the skills that come with Codex, not the user's skills.
            for name in files::list_names(&canonical)
                .iter()
                .filter(|name| ![".git", ".system"].contains(&name.as_str()))
            {
                self.visit(&canonical.join(name), &format!("{path}/{name}"));
            }
            self.ancestors.pop();
            return Ok(());
        }
        let mut bytes = files::read_limited(&canonical).ok_or(UNREADABLE)?;
        // Credentials are removed from the coding agent's settings files. A TOML file inside a skill is not a settings file.
        let mut removed_keys = Vec::new();
        if path == SETTINGS {
            bytes =
                json::without_credentials(&bytes, &mut removed_keys).ok_or("not a JSON object")?.into_bytes();
        } else if path.ends_with(".toml")
            && !path.starts_with("skills/")
            && !path.starts_with(claude::PLUGINS)
        {
            bytes = toml::without_credentials(&decode_text(&bytes), &mut removed_keys)
                .ok_or("not TOML")?
                .into_bytes();
        }
        self.home
            .left_out
            .extend(removed_keys.iter().map(|key| format!("{path}: {key} (might contain credentials)")));
        self.add(path, bytes, metadata.permissions().mode() & 0o100 != 0)
    }

    fn add(&mut self, path: &str, bytes: Vec<u8>, executable: bool) -> Result<(), &'static str> {
        self.bytes_left =
            self.bytes_left.checked_sub(HEADER_BYTES_MAX + path.len() + bytes.len()).ok_or(OVER_LIMIT)?;
        self.home.files.entry(path.to_owned()).or_insert(HomeFile { executable, bytes });
        Ok(())
    }
}

/// Decodes UTF-8 or UTF-16 text, and removes the byte order mark.
fn decode_text(bytes: &[u8]) -> String {
    encoding_rs::UTF_8.decode(bytes).0.into_owned()
}
