//! Transfers checkpoints as git packs between a `Vault`, the local git repository that holds them, and the session store on the
//! nodes.

use stratavore_checkpoint::{History, NewCheckpoint, Pack, Vault};

use crate::names;
use crate::remote::{self, Remote, RemoteError};

/// Where the checkpoints are in the store: under the session's `scope`, except for the packs that a project's sessions share.
#[derive(Debug, Clone, Copy)]
pub struct Trees<'a> {
    pub scope: &'a str,
    pub project: &'a str,
}

impl Trees<'_> {
    /// Lists the repository history that the store already has for the project.
    pub async fn histories<R: Remote>(self, remote: &R) -> Result<Vec<History>, R::Error> {
        let all = remote::get_all(remote, &names::project_object(self.project, names::HISTORY)).await?;
        Ok(all.iter().filter_map(|object| serde_json::from_slice(object).ok()).collect())
    }

    /// Stores the new packs first, and only then the history object that refers to them (rule S6 in docs/internals/protocol.md). The local pack files
    /// are deleted, even after a failure.
    pub async fn send<R: Remote>(
        self,
        remote: &R,
        vault: &Vault,
        checkpoint: &NewCheckpoint,
    ) -> Result<(), R::Error> {
        let mut sent = Ok(());
        for pack in &checkpoint.new_packs {
            let (key, path) = (names::pack(self.scope, self.project, pack), vault.pack_path(pack));
            if sent.is_ok() {
                sent = remote::upload(remote, &key, &path, 0, pack.bytes).await;
            }
            tokio::fs::remove_file(path).await.ok();
        }
        sent?;
        let Some(history) = &checkpoint.history else { return Ok(()) };
        let content = serde_json::to_vec(history).map_err(|error| RemoteError(error.to_string()))?;
        remote::put(
            remote,
            &names::project_object(self.project, &names::with_content_hash(names::HISTORY, &content)),
            &content,
        )
        .await
    }

    /// Downloads packs into the vault.
    pub async fn fetch<R: Remote>(self, remote: &R, vault: &Vault, packs: &[Pack]) -> Result<(), R::Error> {
        for pack in packs {
            let (key, path) = (names::pack(self.scope, self.project, pack), vault.pack_path(pack));
            let part = path.with_extension("part");
            remote::download(remote, &key, &part, pack.bytes).await?;
            tokio::fs::rename(&part, &path)
                .await
                .map_err(|error| RemoteError(format!("{}: {error}", path.display())))?;
        }
        Ok(())
    }

    /// Whether the store has each of the packs completely.
    pub async fn has<R: Remote>(self, remote: &R, packs: &[Pack]) -> Result<bool, R::Error> {
        let mut stored = remote::list(remote, &names::object(self.scope, names::PACK)).await?;
        stored.extend(remote::list(remote, &names::project_object(self.project, names::PACK)).await?);
        Ok(packs.iter().all(|pack| {
            stored
                .iter()
                .any(|stream| stream.file == names::pack("", "", pack).file && stream.length >= pack.bytes)
        }))
    }
}
