//! The program inside the sandbox of a build. It copies the session's tree, runs the commands, and removes all that they have
//! left unchanged. What remains in the tree and in the home is the environment.

use std::collections::BTreeMap;
use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use stratavore_checkpoint::{Secrets, Settings, Sources, file_hash};

use super::Usage;
use super::command::{Output, SetupFailure, describe, run_command};
use super::delivery::{Copier, walk};
use super::installations::{self, Installation};
use super::reads::{Fingerprints, Watcher};
use super::variables::Places;
use super::{SOURCE, git_settings, kill_descendants, registries, servers, tools};
use crate::isolation::sandbox::{AGENT_HOME, HISTORY, HOME, SHOWN, WORKSPACE};
use crate::isolation::skeleton::Skeleton;
use crate::isolation::{docker, workspace_dir};

pub(super) const ORDER_FILE: &str = "build.json";
/// In the directory that is the coding agent's home in a session. It holds a `Result<Contents, SetupFailure>`.
pub(super) const RESULT_FILE: &str = "result.json";
/// Beside it, from [`Sources::times`].
pub(super) const TIMES_FILE: &str = "times";
/// Beside it after a failure. It has the [`Usage`] of the downloads, which are all that is left.
pub(super) const DOWNLOADS_FILE: &str = "downloads.json";
/// A smaller directory is copied, which spares the session a mount point.
const LAYER_FILES_MIN: u64 = 200;
const LAYER_BYTES_MIN: u64 = 8 << 20;
pub(super) const LAYERS_MAX: usize = 32;
/// What a setup may pass on from a `.git`. The rest is the state of one session's repository.
const KEPT_OF_GIT: [&str; 5] = ["config", "hooks", "info", "lfs", "modules"];

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) commands: Vec<String>,
    pub(super) timeout: Duration,
    /// The names of the variables that are secrets.
    pub(super) secrets: Vec<String>,
    #[serde(default)]
    pub(super) has_docker: bool,
    #[serde(default)]
    pub(super) settings: Settings,
    /// After a failure, leave the downloads and the [`DOWNLOADS_FILE`].
    #[serde(default)]
    pub(super) keeps_downloads: bool,
    #[serde(default)]
    pub(super) installation: Option<Installation>,
}

impl Order {
    pub(super) fn announcement(&self) -> String {
        match &self.installation {
            Some(Installation { label, .. }) => {
                format!("preparing {label}, which later setups get ready-made")
            }
            None => "building the environment, which later sessions get ready-made".into(),
        }
    }

    /// For the list of environments.
    pub(super) fn label(&self) -> String {
        match &self.installation {
            Some(Installation { label, .. }) => format!("(only {label})"),
            None => self.commands.join("; "),
        }
    }
}

/// What an environment holds. Its paths begin with `tree/` or `home/`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Contents {
    pub(super) files: u64,
    pub(super) bytes: u64,
    /// The new directories that are worth a layer, the largest first.
    pub(super) layers: Vec<(u64, String)>,
    /// The files of the tree that the commands have changed, with the hash that each had before.
    pub(super) changed: BTreeMap<String, String>,
    pub(super) removed: Vec<String>,
    #[serde(default)]
    pub(super) read: Fingerprints,
    /// By the path of a repository's configuration.
    #[serde(default)]
    pub(super) git_settings: BTreeMap<String, git_settings::Settings>,
    /// A file that holds a secret, or that cannot be searched for one.
    pub(super) secret_in: Option<String>,
    /// What another user of a container owns, so that no session could copy it.
    pub(super) unreadable: Option<String>,
    /// It has another language version, because a download failed.
    #[serde(default)]
    pub(super) is_provisional: bool,
}

impl Contents {
    pub(super) fn add(&mut self, usage: Usage) {
        self.files = self.files.saturating_add(usage.files);
        self.bytes = self.bytes.saturating_add(usage.bytes);
        self.secret_in = self.secret_in.take().or(usage.secret_in);
    }
}

/// The entry point. It starts in the empty tree.
pub fn main() -> ExitCode {
    let result = build().unwrap_or_else(|error| {
        Err(SetupFailure::new(format!("the files of the setup cannot be kept ({error})")))
    });
    let written =
        serde_json::to_vec(&result).map(|json| fs::write(Path::new(AGENT_HOME).join(RESULT_FILE), json));
    ExitCode::from(u8::from(!matches!(written, Ok(Ok(())))))
}

fn await_next_second() {
    /// The times of files come from a clock that lags by up to one tick of the kernel.
    const LAG_MS: u32 = 20;
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    std::thread::sleep(Duration::from_millis((1000 + LAG_MS - now.subsec_millis()).into()));
}

fn build() -> io::Result<Result<Contents, SetupFailure>> {
    let order: Order = serde_json::from_slice(&fs::read(Path::new(SHOWN).join(ORDER_FILE))?)?;
    let tree = std::env::current_dir()?;
    let values = Vec::from_iter(order.secrets.iter().filter_map(|name| std::env::var(name).ok()));
    if let Some(installation) = &order.installation {
        return install(&order, installation, &tree, &values);
    }
    let source = Path::new(SOURCE).join(tree.file_name().unwrap_or_default());
    Copier::default().merge(&source, &tree, "tree")?;
    super::downloads::copy()?;
    installations::adopt();
    // The copy has other inodes, so the first `git status` of the setup would read every file. It also reads those that are
    // from the same second as the index.
    await_next_second();
    std::process::Command::new("git").args(["update-index", "-q", "--refresh"]).output().ok();
    let watcher = Watcher::start(&tree);
    let result = set_up(&order, &tree, &values);
    // A daemon would go on writing.
    kill_descendants(1);
    let tools = match result {
        Ok(tools) => tools,
        Err(failure) => {
            // Without the file, nothing is kept.
            order.keeps_downloads.then(|| keep_downloads(&tree, &values));
            return Ok(Err(failure));
        }
    };
    if order.has_docker && Path::new(docker::LOG).exists() {
        std::process::Command::new("/bin/sh").args(["-c", "docker stop $(docker ps -q)"]).output()?;
    }
    let sources = Sources::read(&source, &[]).map_err(io::Error::other)?;
    let read = watcher.finish(&tree, &source, &sources);
    Skeleton::load().remove_unchanged(Path::new(HOME))?;

    let mut harvest = Harvest {
        contents: Contents { read, is_provisional: tools.is_provisional(), ..Contents::default() },
        secrets: Secrets::of(&values),
    };
    harvest.keep_changes(&tree, Some(&source), "tree")?;
    harvest.keep_changes(Path::new(HOME), None, "home")?;
    for path in Path::new(WORKSPACE).read_dir()?.flatten().map(|entry| entry.path()) {
        if path != tree && !workspace_dir::is_own(&path) {
            harvest.keep_new(&path, path.display().to_string());
        }
    }
    Path::new(AGENT_HOME).read_dir()?.try_for_each(|entry| remove(&entry?.path()))?;
    fs::write(Path::new(AGENT_HOME).join(TIMES_FILE), sources.times())?;
    harvest.contents.layers.sort_by(|one, other| other.cmp(one));
    Ok(Ok(harvest.contents))
}

/// Builds an installation. Its `tree` is empty.
fn install(
    order: &Order,
    installation: &Installation,
    tree: &Path,
    secrets: &[String],
) -> io::Result<Result<Contents, SetupFailure>> {
    if let Some(file) = order.settings.ca_file.as_ref().map(|name| tree.join(name)) {
        fs::create_dir_all(file.with_file_name(""))?;
        fs::write(file, &installation.certificates)?;
    }
    let result = set_up(order, tree, secrets);
    kill_descendants(1);
    let usage = leave_only_downloads(tree, secrets)?;
    Ok(result.map(|tools| {
        let mut contents = Contents { is_provisional: tools.is_provisional(), ..Contents::default() };
        contents.add(usage);
        contents
    }))
}

fn set_up(order: &Order, tree: &Path, secrets: &[String]) -> Result<tools::Choices, SetupFailure> {
    let places = Places::in_sandbox(tree);
    let unprepared = |error| SetupFailure::new(format!("the setup cannot be prepared: {error}"));
    let tools = registries::configure(&order.settings, &places)
        .and_then(|()| tools::provide(&order.settings.tools, &places, order.timeout, secrets))
        .map_err(unprepared)?;
    servers::install(&order.settings.servers, &places, order.timeout, secrets)?;
    tools::remove_unused(&places).map_err(unprepared)?;
    for command in &order.commands {
        run_command(command, order.timeout, Output::Captured { secrets }).map_err(|mut failure| {
            failure.what = format!("{} {failure}", describe(command, &order.settings));
            // The wrong language version is a likely cause, and a failed download of the right one is worth a retry.
            failure.what.extend(tools.warnings().map(|warning| format!("; {warning}")));
            failure.output.extend(tools.download_error().map(|line| format!("\n{line}")));
            failure
        })?;
    }
    Ok(tools)
}

fn leave_only_downloads(tree: &Path, secrets: &[String]) -> io::Result<Usage> {
    super::downloads::remove_others(Path::new(""))?;
    tree.read_dir()?.try_for_each(|entry| remove(&entry?.path()))?;
    Ok(Usage::of(Path::new(WORKSPACE), secrets, |path, _| (path != Path::new(HISTORY)).then_some(true)))
}

fn keep_downloads(tree: &Path, secrets: &[String]) -> io::Result<()> {
    let usage = leave_only_downloads(tree, secrets)?;
    fs::write(Path::new(AGENT_HOME).join(DOWNLOADS_FILE), serde_json::to_vec(&usage)?)
}

fn remove(path: &Path) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
}

struct Harvest {
    contents: Contents,
    secrets: Secrets,
}

impl Harvest {
    fn count(&mut self, path: &Path, found: &Metadata) {
        let contents = &mut self.contents;
        contents.files += u64::from(!found.is_dir());
        contents.bytes += found.blocks() * 512;
        if !found.is_symlink() && rustix::fs::access(path, rustix::fs::Access::READ_OK).is_err() {
            contents.unreadable = Some(path.display().to_string());
        } else if contents.secret_in.is_none() && found.is_file() && self.secrets.are_in(path).unwrap_or(true)
        {
            contents.secret_in = Some(path.display().to_string());
        }
    }

    /// Removes from `dir` what is the same in `source`, and describes the rest.
    fn keep_changes(&mut self, dir: &Path, source: Option<&Path>, dir_name: &str) -> io::Result<()> {
        let name_of = |path: &Path| format!("{dir_name}/{}", path.file_name().unwrap_or_default().display());
        let is_state =
            |path: &Path| dir.ends_with(".git") && !KEPT_OF_GIT.iter().any(|kept| path.ends_with(kept));
        for entry in source.map(Path::read_dir).transpose()?.into_iter().flatten() {
            let path = dir.join(entry?.file_name());
            self.contents
                .removed
                .extend((!is_state(&path) && path.symlink_metadata().is_err()).then(|| name_of(&path)));
        }
        for entry in dir.read_dir()?.collect::<io::Result<Vec<_>>>()? {
            let (path, found) = (entry.path(), entry.metadata()?);
            let original: Option<PathBuf> = source.map(|source| source.join(entry.file_name()));
            match original.and_then(|original| Some((original.symlink_metadata().ok()?, original))) {
                _ if is_state(&path) => remove(&path)?,
                Some((before, original)) if before.is_dir() && found.is_dir() => {
                    fs::set_permissions(&path, Permissions::from_mode(found.mode() | 0o700))?;
                    self.keep_changes(&path, Some(&original), &name_of(&path))?;
                    fs::remove_dir(&path).ok();
                }
                Some((before, original)) if before.is_file() && found.is_file() => {
                    let stamp = |file: &Metadata| (file.len(), file.mode() & 0o777, file.modified().ok());
                    if stamp(&before) == stamp(&found) {
                        fs::remove_file(&path)?;
                    } else if path.ends_with(".git/config")
                        && let Ok(changes) = git_settings::changes(&original, &path)
                    {
                        self.contents.git_settings.insert(name_of(&path), changes);
                        self.count(&path, &found);
                        fs::remove_file(&path)?;
                    } else {
                        self.contents.changed.insert(name_of(&path), file_hash(&original)?);
                        self.count(&path, &found);
                    }
                }
                Some((_, original))
                    if found.is_symlink() && original.read_link().ok() == path.read_link().ok() =>
                {
                    remove(&path)?
                }
                _ => self.keep_new(&path, name_of(&path)),
            }
        }
        Ok(())
    }

    fn keep_new(&mut self, path: &Path, name: String) {
        let before = (self.contents.files, self.contents.bytes);
        walk(path, &mut |path, found| {
            self.count(path, found);
            true
        });
        let (files, bytes) = (self.contents.files - before.0, self.contents.bytes - before.1);
        if path.is_dir() && (files >= LAYER_FILES_MIN || bytes >= LAYER_BYTES_MIN) {
            self.contents.layers.push((bytes, name));
        }
    }
}
