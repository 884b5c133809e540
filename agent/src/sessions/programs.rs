//! Finds out which coding-agent programs and other tools this host has, and in which versions. They are reported to the cluster as
//! features (strings such as `program:claude=2.1.353`), so that runners are placed only on hosts that have what they need.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tracing::warn;

use super::blocking;
use crate::runner::search_path;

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

fn find(program: &str) -> Option<Executable> {
    std::env::split_paths(&search_path()).find_map(|dir| {
        let path = dir.join(program);
        let meta = path.metadata().ok().filter(|meta| meta.is_file() && meta.mode() & 0o111 != 0)?;
        Some(Executable { path, inode: meta.ino(), ctime: (meta.ctime(), meta.ctime_nsec()) })
    })
}

/// The features that sessions need: what this agent supports, and the installed coding-agent programs without their versions. This
/// runs no program.
pub(crate) fn features() -> Vec<String> {
    let installed = stratavore_adapter::PROGRAMS.iter().filter(|program| find(program).is_some());
    ["sessions", "project-file"]
        .map(str::to_owned)
        .into_iter()
        .chain(installed.map(|program| format!("program:{program}")))
        .collect()
}

/// Caches versions, so that each executable is run with `--version` only once.
#[derive(Debug, Default)]
pub(super) struct Programs {
    /// By program name: the executable that was run, and the version that it printed.
    versions: BTreeMap<String, (Executable, Option<String>)>,
}

impl Programs {
    /// Returns [`features`], plus the name and version of each `configured` program that is installed. `configured` is a list of
    /// names, separated by commas or spaces.
    pub(super) async fn features(&mut self, configured: &str) -> Vec<String> {
        let configured: Vec<_> =
            configured.split([',', ' ']).filter(|name| !name.is_empty()).map(str::to_owned).collect();
        let search = move || {
            let found = configured.into_iter().filter_map(|name| Some((find(&name)?, name)));
            Ok((features(), found.collect::<Vec<_>>()))
        };
        let (mut features, found) = blocking(search).await.unwrap_or_default();
        for (file, name) in found {
            if self.versions.get(&name).is_none_or(|(cached, _)| *cached != file) {
                let version =
                    tokio::time::timeout(VERSION_TIMEOUT, query_version(&file.path)).await.ok().flatten();
                if version.is_none() {
                    warn!(
                        program = name,
                        "--version printed no version; launches that require one will skip this host"
                    );
                }
                self.versions.insert(name.clone(), (file, version));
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
    version_in(&String::from_utf8_lossy(&output)).map(str::to_owned)
}

/// Finds the first sequence of numbers that are separated by dots.
fn version_in(output: &str) -> Option<&str> {
    let numbers = output.split(|letter: char| !letter.is_ascii_digit() && letter != '.');
    numbers.map(|numbers| numbers.trim_matches('.')).find(|numbers| numbers.contains('.'))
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
            assert_eq!(version_in(output), version);
        }
    }
}
