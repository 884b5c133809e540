//! Compares two checkpoints on a machine that has no clone of their repository. It downloads their git packs from the session
//! store on the nodes into a temporary `Vault`, a local git repository for checkpoints.

use std::path::Path;

use stratavore_checkpoint::{Change, Pack, Vault};

use crate::record::CheckpointRecord;
use crate::remote::{Remote, RemoteError};
use crate::trees::Trees;

/// The differences between two checkpoints, as a patch and as a list of files.
#[derive(Debug)]
pub struct Difference {
    pub patch: Vec<u8>,
    pub is_truncated: bool,
    pub files: Vec<Change>,
}

/// The older and the newer checkpoint.
#[derive(Debug)]
pub struct Comparison(pub CheckpointRecord, pub CheckpointRecord);

impl Comparison {
    fn packs(&self) -> Vec<Pack> {
        let mut packs: Vec<_> =
            [&self.0, &self.1].iter().flat_map(|record| record.checkpoint.packs.clone()).collect();
        packs.sort_by(|one, other| one.name.cmp(&other.name));
        packs.dedup_by(|one, other| one.name == other.name);
        packs
    }

    /// Whether both checkpoints have the same files. This needs no download.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.checkpoint.tree == self.1.checkpoint.tree
    }

    /// How many bytes [`Self::run`] downloads.
    #[must_use]
    pub fn download_size(&self) -> u64 {
        self.packs().iter().fold(0, |sum, pack| sum.saturating_add(pack.bytes))
    }

    /// Downloads the packs into the empty directory `dir` and compares the checkpoints. `dir` is dropped only after git has exited, even if
    /// this future is cancelled.
    pub async fn run<R: Remote>(
        self,
        remote: &R,
        trees: Trees<'_>,
        dir: impl AsRef<Path> + Send + 'static,
        patch_bytes_max: usize,
    ) -> Result<Difference, R::Error> {
        let vault = Vault::open(dir.as_ref()).map_err(remote_error)?;
        let (later, earlier): (Vec<_>, Vec<_>) =
            self.packs().into_iter().partition(|pack| self.1.checkpoint.packs.contains(pack));
        trees.fetch(remote, &vault, &later).await?;
        // After a restore, only the packs of the later checkpoint may have the earlier.
        let fetched = trees.fetch(remote, &vault, &earlier).await;
        let compare = move || -> stratavore_checkpoint::Result<Difference> {
            let _dir = dir;
            let (from, to) = (&self.0.checkpoint, &self.1.checkpoint);
            vault.import_files(to)?;
            let (patch, is_truncated) = vault.diff_up_to(from, to, patch_bytes_max)?;
            Ok(Difference { patch, is_truncated, files: vault.changed_files(from, to)? })
        };
        let compared = tokio::task::spawn_blocking(compare).await.map_err(remote_error)?;
        compared.map_err(|error| fetched.err().unwrap_or_else(|| remote_error(error).into()))
    }
}

fn remote_error(error: impl std::fmt::Display) -> RemoteError {
    RemoteError(error.to_string())
}
