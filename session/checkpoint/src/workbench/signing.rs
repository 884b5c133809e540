//! Signs a session's commits on the leader, so that the key never enters a session (rule G2).

use std::collections::BTreeMap;

use crate::commit::Commit;
use crate::error::{Error, Result};
use crate::git::lossy_string;
use crate::store::Store;

const SHA1_HEX_LENGTH: usize = 40;

/// The same text must always get the same signature. Then every leader makes the same commits, and a push can be repeated.
pub trait Signer: std::fmt::Debug + Send + Sync {
    /// `NAME <ADDRESS>` of the account that has the key.
    fn committer(&self) -> String;
    fn sign(&self, text: &[u8]) -> std::io::Result<String>;
}

pub(super) fn read_commit(store: &Store, id: &str) -> Result<Commit> {
    Ok(Commit::parse(&store.git("cat-file commit").args([id]).run()?))
}

/// `commits` has one id in each line, the parents first. Returns the new ids by the old ones. Commits of people stay as they are.
pub(super) fn sign(
    store: &Store,
    commits: &str,
    signer: &dyn Signer,
    branch: &str,
) -> Result<BTreeMap<String, String>> {
    let mut new_ids = BTreeMap::new();
    for id in commits.lines() {
        let original = read_commit(store, id)?;
        let mut commit = original.clone();
        commit.replace_parents(&new_ids);
        if commit == original && !commit.is_of_session() {
            continue;
        }
        commit.prepare_for(&signer.committer());
        let signature = signer.sign(&commit.to_bytes()).map_err(|error| Error::PushRefused {
            branch: branch.into(),
            why: format!("a commit cannot be signed: {error}"),
        })?;
        commit.add_header(if id.len() == SHA1_HEX_LENGTH { "gpgsig" } else { "gpgsig-sha256" }, &signature);
        let new = store.git("hash-object -w -t commit --stdin").run_with_input(&commit.to_bytes())?;
        new_ids.insert(id.into(), lossy_string(new.trim_ascii()));
    }
    Ok(new_ids)
}
