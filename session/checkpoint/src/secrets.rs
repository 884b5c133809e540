//! The values that keep a file out of a checkpoint.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read, Write};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::error::{Result, WithPath};
use crate::git::lossy_string;
use crate::repository::Repository;
use crate::store::Store;
use crate::survey::digest;

const KNOWN_FILE: &str = "secrets";

/// What earlier checkpoints on this machine have found out.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Known {
    /// The values that files of the tree hold. Those files stay out when the session goes on with another person's secrets.
    in_files: BTreeSet<String>,
    /// The digests of values that the repository has committed, such as a user name. Leaving files out would not hide them.
    committed: BTreeSet<u64>,
}

/// Secret values, such as API keys, that must not be stored.
pub struct Secrets {
    values: BTreeSet<String>,
    known: Known,
    found: Mutex<BTreeSet<String>>,
}

impl std::fmt::Debug for Secrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Secrets").finish_non_exhaustive()
    }
}

impl Secrets {
    /// For a search outside of a checkpoint.
    pub fn of(values: &[String]) -> Self {
        Self::with(Known::default(), values)
    }

    /// Whether the file holds one of the values.
    pub fn are_in(&self, file: &std::path::Path) -> io::Result<bool> {
        Ok(!self.is_empty() && self.copy_and_scan(&mut fs::File::open(file)?, &mut io::sink())?.1)
    }

    pub(crate) fn new(store: &Store, given: &[String]) -> Self {
        let file = fs::read(store.dir.join(KNOWN_FILE)).unwrap_or_default();
        Self::with(serde_json::from_slice(&file).unwrap_or_default(), given)
    }

    /// Ignores values shorter than 8 bytes, because a value like `1` or `true` would match too many files.
    fn with(known: Known, given: &[String]) -> Self {
        let values = given.iter().chain(&known.in_files).map(|value| value.trim().to_owned());
        let values =
            values.filter(|value| value.len() >= 8 && !known.committed.contains(&digest(value))).collect();
        Self { values, known, found: Mutex::default() }
    }

    fn found(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.found.lock()
    }

    /// Writes down what was found. Returns whether one of the values has turned out to be committed, so that files were left out for nothing.
    pub(crate) fn remember(&self, store: &Store, repository: Option<&Repository>) -> Result<bool> {
        let is_committed = |value: &String| {
            // Git would take each line for a pattern of its own.
            !self.known.in_files.contains(value)
                && !value.contains('\n')
                && repository.is_some_and(|repository| {
                    repository
                        .query("grep -q -F --no-textconv -f - HEAD --")
                        .run_with_input(value.as_bytes())
                        .is_ok()
                })
        };
        let (committed, in_files): (BTreeSet<_>, _) = self.found().iter().cloned().partition(is_committed);
        let known = Known {
            in_files,
            committed: committed.iter().map(digest).chain(self.known.committed.iter().copied()).collect(),
        };
        if known != self.known {
            store.write(
                KNOWN_FILE,
                &serde_json::to_vec(&known).map_err(io::Error::from).with_path(&store.dir)?,
            )?;
        }
        Ok(!committed.is_empty())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    pub(crate) fn occur_in(&self, content: &[u8]) -> bool {
        !self.is_empty() && {
            let content = String::from_utf8_lossy(content);
            let found: Vec<_> =
                self.values.iter().filter(|secret| content.contains(*secret)).cloned().collect();
            self.found().extend(found.iter().cloned());
            !found.is_empty()
        }
    }

    /// Replaces each secret in `content` with `[secret]`.
    pub(crate) fn redact(&self, content: &[u8]) -> Vec<u8> {
        self.values
            .iter()
            .fold(lossy_string(content), |content, secret| content.replace(secret, "[secret]"))
            .into()
    }

    /// Copies until the end of `from` or a read error. Returns the byte count, and whether the data contained a secret.
    pub(crate) fn copy_and_scan(&self, from: &mut dyn Read, to: &mut dyn Write) -> io::Result<(u64, bool)> {
        // The window keeps the end of the previous chunk, so that a secret that spans two chunks is found.
        let overlap = self.values.iter().map(String::len).max().unwrap_or(0);
        let (mut window, mut copied, mut has_secret) = (Vec::with_capacity(8192), 0, false);
        while let Ok(count @ 1..) = from.take(1 << 16).read_to_end(&mut window) {
            to.write_all(&window[window.len() - count..])?;
            copied += count as u64;
            has_secret |= self.occur_in(&window);
            window.drain(..window.len().saturating_sub(overlap));
        }

        Ok((copied, has_secret))
    }
}
