//! Keeps the failed checks that have gone back to the model. They are the result of a run that ends before it has another.

use std::fs;
use std::io::{BufReader, Read};
use std::path::Path;

use serde::{Deserialize, Serialize};
use stratavore_checkpoint::Baseline;
use stratavore_journal::Verdict;
use stratavore_proto::CheckStatus;

use super::Steward;
use super::file_times::Files;
use crate::sessions::Owner;
use crate::sessions::core::verdict::{self, Finding};
use crate::sessions::owner::Access;

/// In the folder of the private home that each run begins without.
const FILE: &str = "run/last-failure.json";
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Fingerprint {
    Repository(Baseline),
    Directory(u64),
}

impl Fingerprint {
    fn of(tree: &Path) -> Option<Self> {
        let baseline = Baseline::read(tree, None).ok()?;
        let is_directory = baseline == Baseline::default();
        Some(if is_directory {
            Self::Directory(Files::of(tree).digest())
        } else {
            Self::Repository(baseline)
        })
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Stored {
    verdict: Verdict,
    files: Option<Fingerprint>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LastFailure {
    pub(crate) verdict: Verdict,
    /// The tree still has the files on which the checks have failed.
    pub(crate) is_current: bool,
}

/// `home` is the session's private home.
pub(crate) fn read(tree: &Path, home: &Path) -> Option<LastFailure> {
    let file = Owner::default().open(&home.join(FILE), Access::Read).ok()?;
    let Stored { verdict, files } =
        serde_json::from_reader(BufReader::new(file.take(FILE_BYTES_MAX))).ok()?;
    // The model can write the file, and must not pass its checks that way.
    (verdict.state == CheckStatus::Failed)
        .then(|| LastFailure { verdict, is_current: files.is_some() && files == Fingerprint::of(tree) })
}

impl Steward<'_> {
    /// Call it when the tree is ready for the turn that follows these `findings`.
    pub(super) fn keep_failure(&self, findings: &[Finding], round: u32) {
        let verdict = self.complete(&verdict::judge(findings, round, 0).0);
        if verdict.state != CheckStatus::Failed || self.refusal.is_some() {
            fs::remove_file(self.start.dir.join(FILE)).ok();
            return;
        }
        let stored = Stored { verdict, files: Fingerprint::of(&self.start.tree) };
        self.hand_over(FILE, &serde_json::to_vec(&stored).unwrap_or_default()).ok();
    }
}
