//! Which programs this host has, and in which versions.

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

const VERSION_WAIT: Duration = Duration::from_secs(30);
const OUTPUT_BYTES_MAX: u64 = 4096;

/// An executable, and what changes when it is replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
struct File {
    path: PathBuf,
    inode: u64,
    changed: (i64, i64),
}

fn find(program: &str) -> Option<File> {
    std::env::split_paths(&search_path()).find_map(|dir| {
        let path = dir.join(program);
        let meta = path.metadata().ok().filter(|meta| meta.is_file() && meta.mode() & 0o111 != 0)?;
        Some(File { path, inode: meta.ino(), changed: (meta.ctime(), meta.ctime_nsec()) })
    })
}

/// What placement needs to know of this host for sessions. Runs no program.
pub(crate) fn features() -> Vec<String> {
    let present = stratavore_adapter::PROGRAMS.iter().filter(|program| find(program).is_some());
    ["sessions", "project-file"]
        .map(str::to_owned)
        .into_iter()
        .chain(present.map(|program| format!("program:{program}")))
        .collect()
}

/// Asks each file once.
#[derive(Debug, Default)]
pub(super) struct Programs {
    versions: BTreeMap<String, (File, Option<String>)>,
}

impl Programs {
    /// [`features`], and those of `listed` that are there, with their versions.
    pub(super) async fn features(&mut self, listed: &str) -> Vec<String> {
        let listed: Vec<_> =
            listed.split([',', ' ']).filter(|name| !name.is_empty()).map(str::to_owned).collect();
        let look = move || {
            let found = listed.into_iter().filter_map(|name| Some((find(&name)?, name)));
            Ok((features(), found.collect::<Vec<_>>()))
        };
        let (mut features, found) = blocking(look).await.unwrap_or_default();
        for (file, name) in found {
            if self.versions.get(&name).is_none_or(|(asked, _)| *asked != file) {
                let version = tokio::time::timeout(VERSION_WAIT, ask(&file.path)).await.ok().flatten();
                if version.is_none() {
                    warn!(
                        program = name,
                        "--version names no version; launches that require one will pass this host over"
                    );
                }
                self.versions.insert(name.clone(), (file, version));
            }
            let present = format!("program:{name}");
            features.extend(self.versions[&name].1.iter().map(|version| format!("{present}={version}")));
            if !features.contains(&present) {
                features.push(present);
            }
        }
        features
    }
}

async fn ask(program: &Path) -> Option<String> {
    let mut command = Command::new(program);
    command.arg("--version").env_clear().env("PATH", search_path()).current_dir("/");
    // Version managers find their programs through it.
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

/// The first numbers with dots between them.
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
