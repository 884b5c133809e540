//! Finds out which coding agents (such as Claude Code) and other tools are installed on this host, and in which versions. The host
//! agent reports each of them to the cluster as a feature, such as `program:claude=2.1.353`. The cluster uses the features to
//! choose a host that has the programs that a command needs.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use stratavore_adapter::{CODING_AGENTS, CodingAgent};
use tokio::io::AsyncReadExt;
use tokio::process::Command;

use tracing::warn;

use super::run_blocking;
use crate::config::AgentSection;
use crate::runner::{base_environment, search_path};

const VERSION_TIMEOUT: Duration = Duration::from_secs(30);
const OUTPUT_BYTES_MAX: u64 = 4096;

/// An executable's path, with the attributes that change when the file is replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Executable {
    path: PathBuf,
    inode: u64,
    /// The time of the last change to the inode, in seconds and nanoseconds.
    ctime: (i64, i64),
}

fn find_executable(program: &str) -> Option<Executable> {
    std::env::split_paths(&search_path()).find_map(|dir| {
        let path = dir.join(program);
        let meta = path.metadata().ok().filter(|meta| meta.is_file() && meta.mode() & 0o111 != 0)?;
        Some(Executable { path, inode: meta.ino(), ctime: (meta.ctime(), meta.ctime_nsec()) })
    })
}

/// What every host can do. Only nodes of release 0.6.0 read these, and they place no work on a host that lacks one that it needs.
const UNIVERSAL_FEATURES: &str = "sessions project-file messages repositories environments pause test-reports previews \
    preview-servers changes check-port services fresh-conversations providers";

/// Returns the features that can be determined without running a program. They name the installed coding agents, without their
/// versions, and the logins that those lack.
pub(crate) fn basic_features(data_dir: &Path, has_step_checkpoints: bool) -> Vec<String> {
    let installed =
        Vec::from_iter(CODING_AGENTS.iter().filter(|agent| find_executable(agent.program).is_some()));
    UNIVERSAL_FEATURES
        .split(' ')
        .map(str::to_owned)
        .chain([
            "check-runs".to_owned(),
            "pushes".to_owned(),
            stratavore_adapter::mail::CORRECTIONS_FEATURE.to_owned(),
        ])
        .chain([stratavore_proto::SETUP_FEATURE.to_owned()])
        .chain(has_step_checkpoints.then(|| "step-checkpoints".to_owned()))
        .chain(installed.iter().map(|agent| format!("program:{}", agent.program)))
        .chain(installed.iter().flat_map(|agent| missing_logins(agent, data_dir)))
        .chain(find_executable("git").is_none().then(|| "program:no-git".to_owned()))
        .chain(find_executable("git-lfs").is_none().then(|| "program:no-git-lfs".to_owned()))
        .collect()
}

/// Whether the host's operator has stored an API key for it.
pub(super) fn has_host_key(agent: &CodingAgent, data_dir: &Path) -> bool {
    let mut keys = data_dir.join(super::proxy::KEYS_DIRECTORY).read_dir().into_iter().flatten().flatten();
    keys.any(|file| agent.is_login_variable(&file.file_name().to_string_lossy()))
}

fn missing_logins(agent: &CodingAgent, data_dir: &Path) -> Vec<String> {
    if agent.logins.is_empty() {
        return Vec::new();
    }
    let has_key = has_host_key(agent, data_dir);
    let is_logged_in =
        base_environment().iter().any(|var| var.name == "HOME" && agent.is_logged_in(var.value.as_ref()));
    let features = [(has_key, agent.no_key_feature()), (is_logged_in, agent.no_login_feature())];
    features.into_iter().filter(|(is_there, _)| !is_there).map(|(_, feature)| feature).collect()
}

/// Caches versions, so that each executable is run with `--version` only once.
#[derive(Debug, Default)]
pub(super) struct VersionCache {
    /// By program name: the executable that was run, and the version that it printed.
    versions: BTreeMap<String, (Executable, Option<String>)>,
}

impl VersionCache {
    /// Returns [`basic_features`], plus the name and version of each installed program in `agent.programs`. That setting holds program
    /// names, separated by commas or spaces.
    pub(super) async fn all_features(&mut self, config: &AgentSection, data_dir: PathBuf) -> Vec<String> {
        let has_step_checkpoints = config.step_checkpoints;
        let configured: Vec<_> =
            config.programs.split([',', ' ']).filter(|name| !name.is_empty()).map(str::to_owned).collect();
        let search = move || {
            let installed = configured.into_iter().filter_map(|name| Some((find_executable(&name)?, name)));
            Ok((basic_features(&data_dir, has_step_checkpoints), installed.collect::<Vec<_>>()))
        };
        let (mut features, installed) = run_blocking(search).await.unwrap_or_default();
        for (executable, name) in installed {
            if self.versions.get(&name).is_none_or(|(cached, _)| *cached != executable) {
                let version = tokio::time::timeout(VERSION_TIMEOUT, query_version(&executable.path))
                    .await
                    .ok()
                    .flatten();
                if version.is_none() {
                    warn!(
                        program = name,
                        "--version printed no version; commands that require a version of this program will not run on this host"
                    );
                }
                self.versions.insert(name.clone(), (executable, version));
            }
            let feature = format!("program:{name}");
            features.extend(self.versions[&name].1.iter().map(|version| format!("{feature}={version}")));
            if !features.contains(&feature) {
                features.push(feature);
            }
        }
        features
    }
}

async fn query_version(program: &Path) -> Option<String> {
    let mut command = Command::new(program);
    command.arg("--version").env_clear().env("PATH", search_path()).current_dir("/");
    // Version managers such as nvm need `HOME` to find their programs.
    command.envs(std::env::var_os("HOME").map(|home| ("HOME", home)));
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .ok()?;
    let mut output = Vec::new();
    child.stdout.take()?.take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await.ok()?;
    find_version(&String::from_utf8_lossy(&output)).map(str::to_owned)
}

/// Finds the first text that looks like a version, such as `2.1.353`.
fn find_version(output: &str) -> Option<&str> {
    let candidates = output.split(|c: char| !c.is_ascii_digit() && c != '.');
    candidates.map(|text| text.trim_matches('.')).find(|text| text.contains('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_found_among_other_words() {
        for (output, version) in [
            ("2.1.353 (Claude Code)\n", Some("2.1.353")),
            ("v20.20.2", Some("20.20.2")),
            ("x86_64 tool, version 1.4.", Some("1.4")),
            ("unknown option. Try 2 others.", None),
        ] {
            assert_eq!(find_version(output), version);
        }
    }
}
