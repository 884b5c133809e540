//! Gives a sandbox the toolchains that version managers have put on the host agent's `PATH` (rule X1).
//!
//! ```text
//! /run/toolchains/pyenv/versions     the host's, read-only
//! /home/agent/.pyenv/versions/3.12   a link into that, in a directory to which the session can add versions
//! /home/ci/.pyenv                    a link to /home/agent/.pyenv, since scripts have the host's path built in
//! ```
//!
//! Overlays would be simpler, but need a recent bubblewrap, and would not let another user write.

mod covers;
mod installation;
mod managers;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use self::covers::Covers;
use self::installation::{Installation, entries_of};
use self::managers::{MANAGERS, PROGRAMS};
use super::bubblewrap::Mount;
use super::environment::Variables;
use super::sandbox::{BIN, BubblewrapSettings, HOME, RunDir, SHOWN};
use super::skeleton::{self, Entry, Skeleton};

pub(super) const MOUNT_DIR: &str = "/run/toolchains";
const LOCAL_BIN: &str = ".local/bin";
/// Where tools install programs for a user.
const USER_BINS: [&str; 4] = [LOCAL_BIN, ".cargo/bin", "go/bin", ".gem/bin"];
/// Holds the `PATH` with which a program was started.
pub(super) const SAVED_PATH: &str = "SANDBOX_PATH";

/// The script that gives a login shell its `PATH` back. Debian's `/etc/profile` replaces it, and Codex runs each command in such a shell.
pub(super) fn profile() -> String {
    format!("case :$PATH: in *:{BIN}:*) ;; *) PATH=${{{SAVED_PATH}:+${SAVED_PATH}:}}$PATH ;; esac\n")
}

/// Whether a variable of the host agent says where a version manager is.
pub(super) fn is_variable(name: &str) -> bool {
    MANAGERS.iter().any(|manager| manager.variable == name)
}

/// The host agent's environment.
#[derive(Debug)]
pub(super) struct Host {
    path: Vec<PathBuf>,
    home: PathBuf,
    variables: Variables,
}

impl Host {
    pub(super) fn current() -> Self {
        let variables = MANAGERS
            .iter()
            .filter_map(|manager| Some((manager.variable.into(), std::env::var(manager.variable).ok()?)));
        Self {
            path: std::env::split_paths(&crate::runner::search_path()).collect(),
            home: std::env::home_dir().unwrap_or_default(),
            variables: variables.collect(),
        }
    }

    fn find_program(&self, name: &str) -> Option<PathBuf> {
        self.path.iter().map(|dir| dir.join(name)).find(|file| file.is_absolute() && file.is_file())
    }
}

/// What a sandbox needs for the host's toolchains, and for installing tools of its own.
#[derive(Debug, Default)]
pub(super) struct Toolchains {
    /// The names of the version managers.
    pub(super) managers: Vec<&'static str>,
    /// The entries of `PATH` that have programs which are missing inside.
    pub(super) hidden: Vec<String>,
    pub(super) variables: Variables,
    pub(super) skeleton: Skeleton,
    /// Links to make inside, with their targets.
    pub(super) links: Vec<(PathBuf, PathBuf)>,
    mounts: Vec<Mount>,
    installations: Vec<Installation>,
    npm_settings: String,
}

impl Toolchains {
    pub(super) fn for_sandbox(host: &Host, settings: &BubblewrapSettings) -> Self {
        let mut this = Self::default();
        this.skeleton.0.insert(".profile".into(), Entry::text(profile()));
        let managers = MANAGERS.iter().filter(|_| settings.shows_toolchains);
        let installations = Vec::from_iter(managers.filter_map(|manager| Installation::find(manager, host)));
        let inside = |path: &Path| {
            let mapped = installations.iter().find_map(|installation| installation.path_inside(path));
            mapped.or_else(|| (path.is_relative() || settings.shows(path)).then(|| path.to_owned()))
        };
        for name in PROGRAMS.into_iter().filter(|_| settings.shows_toolchains) {
            if let Some(file) = host.find_program(name).filter(|file| inside(file).is_none()) {
                this.add_program(name, &file);
            }
        }
        installations.iter().for_each(|installation| this.add_installation(installation, settings));

        let mut path = Vec::new();
        for dir in &host.path {
            match inside(dir) {
                Some(dir) => path.push(dir),
                None => this.note_hidden(dir, &installations),
            }
        }
        let user_bins =
            USER_BINS.iter().map(|dir| Path::new(HOME).join(dir)).filter(|dir| !path.contains(dir));
        // A toolchain can have an older copy of the coding agent that the host would run.
        let all = user_bins.chain([BIN.into()]).chain(path.iter().cloned());
        this.variables
            .insert("PATH".into(), Vec::from_iter(all.map(|dir| dir.display().to_string())).join(":"));

        // `corepack enable` writes beside the first `corepack` on `PATH`.
        let corepack =
            host.path.iter().filter(|dir| dir.join("corepack").is_file()).find_map(|dir| inside(dir));
        if let Some(dir) = corepack.filter(|dir| dir.is_absolute() && !dir.ends_with("shims")) {
            this.add_to_local_bin("corepack", dir.join("corepack"));
        }
        this.set_npm_prefix(host, settings);
        this.variables.insert("GEM_HOME".into(), format!("{HOME}/.gem"));
        this.installations = installations;
        this
    }

    /// A container gets only the installers for `workspace.tools`.
    pub(super) fn for_container(host: &Host) -> Self {
        let mount = |name: &str| {
            let file = host.find_program(name)?.canonicalize().ok()?;
            Some(Mount::read_only(file, Path::new(MOUNT_DIR).join("bin").join(name)))
        };
        Self {
            mounts: super::setup::tools::INSTALLERS.into_iter().filter_map(mount).collect(),
            ..Self::default()
        }
    }

    fn add_to_local_bin(&mut self, name: &str, target: PathBuf) {
        self.skeleton.0.entry(Path::new(LOCAL_BIN).join(name)).or_insert(Entry::Link(target));
    }

    fn add_program(&mut self, name: &str, file: &Path) {
        let place = Path::new(MOUNT_DIR).join("bin").join(name);
        self.mounts.extend(file.canonicalize().map(|file| Mount::read_only(file, &place)));
        self.add_to_local_bin(name, place);
    }

    fn add_installation(&mut self, installation: &Installation, settings: &BubblewrapSettings) {
        let manager = installation.manager;
        let own_dir = Path::new(HOME).join(manager.dir);
        let mut entries = installation.skeleton();
        for entry in entries.values_mut() {
            // The shims of mise are links to its program.
            if let Entry::Link(target) = entry
                && let Some(name) =
                    PROGRAMS.iter().find(|name| target.is_absolute() && target.ends_with(name))
                && let Some(program) =
                    self.mounts.iter().find(|mount| mount.to == Path::new(MOUNT_DIR).join("bin").join(name))
                && target.canonicalize().is_ok_and(|file| file == program.from)
            {
                target.clone_from(&program.to);
            }
        }
        self.skeleton.0.extend(entries);
        self.mounts.extend(installation.mounts());
        for dir in installation.spellings() {
            let taken =
                settings.listed.iter().chain(self.links.iter().map(|(link, _)| link)).map(PathBuf::as_path);
            let reserved = [HOME, "/workspace", "/run"].map(Path::new);
            let overlaps = |other: &Path| other.starts_with(dir) || dir.starts_with(other);
            if !settings.shows(dir) && !taken.chain(reserved).any(overlaps) {
                self.links.push((dir.into(), own_dir.clone()));
            }
        }
        self.variables.insert(manager.variable.into(), own_dir.display().to_string());
        self.managers.push(manager.name);
    }

    /// Keeps the links into toolchains that a hidden directory has, such as uv's `python3.13`.
    fn note_hidden(&mut self, dir: &Path, installations: &[Installation]) {
        let mut lacks_program = false;
        for (name, file) in entries_of(dir) {
            if let Some(target) =
                installations.iter().find_map(|installation| installation.path_inside(&file))
            {
                self.add_to_local_bin(&name, target);
            }
            let is_inside = name.starts_with("stratavore")
                || stratavore_adapter::CODING_AGENTS.iter().any(|agent| agent.program == name)
                || self.skeleton.0.contains_key(&Path::new(LOCAL_BIN).join(name));
            lacks_program |= !is_inside && super::is_executable(&file);
        }
        let dir = dir.display().to_string();
        if lacks_program && !self.hidden.contains(&dir) {
            self.hidden.push(dir);
        }
    }

    /// nvm refuses to work beside a prefix in a variable or in `~/.npmrc`. So it goes into a copy of the system's settings.
    fn set_npm_prefix(&mut self, host: &Host, settings: &BubblewrapSettings) {
        let of_node =
            host.find_program("node").and_then(|node| Some(node.parent()?.parent()?.join("etc/npmrc")));
        let is_public = |file: &PathBuf| {
            settings.shows(file) && (settings.uid.is_none() || installation::is_readable_by_all(file))
        };
        let files = of_node
            .into_iter()
            .chain(["/etc/npmrc".into()])
            .filter_map(|file: PathBuf| file.canonicalize().ok());
        let system = files.filter(is_public).find_map(|file| std::fs::read_to_string(file).ok());
        self.npm_settings = format!("{}\nprefix={HOME}/.local\n", system.unwrap_or_default());
        self.variables.insert("NPM_CONFIG_GLOBALCONFIG".into(), format!("{SHOWN}/npmrc"));
        // `npx` fails without this directory.
        self.skeleton.0.insert(".local/lib/.keep".into(), Entry::text(""));
    }

    /// Writes the files that a sandbox reads, and returns what to mount.
    pub(super) fn prepare(&self, run: &RunDir) -> io::Result<Vec<Mount>> {
        run.show_file(skeleton::FILE, serde_json::to_vec(&self.skeleton)?)?;
        run.show_file("npmrc", &self.npm_settings)?;
        let mut covers = Covers::default();
        self.installations.iter().for_each(|installation| installation.add_covers(&mut covers));
        // A sandbox can still be using the copies of an earlier call.
        covers.apply(&self.mounts, &run.0.join(format!("toolchains-{}", uuid::Uuid::new_v4().simple())))
    }
}
