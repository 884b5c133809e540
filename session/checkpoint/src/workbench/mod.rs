//! A node's repository for one project, in which it examines, pushes and compares the work of sessions (rule G2).
//!
//! It holds only copies, of checkpoints and of the remote's branches. No filter, hook or merge driver is configured in it, so nothing
//! that a repository supplies is ever run.

mod examine;
mod foreign;
mod keys;
mod leaks;
mod lfs;
mod merges;
mod overlaps;
mod rebased;
mod restack;
mod signing;
mod workflows;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

pub use examine::{Examination, Ownership, Push, Target};
pub use foreign::ForeignCommits;
pub use keys::find as find_keys;
pub use lfs::has_git_lfs;
pub use merges::{Merge, TargetCommit, TargetSurvey};
pub(crate) use overlaps::commit_tree;
pub use overlaps::{Conflicts, Contender, Pairing};
pub use restack::Restack;
pub use signing::Signer;
pub use workflows::WorkflowRefusal;

use crate::error::{Error, Result, damaged_error};
use crate::git::{Git, is_object_id, lossy_string, split_at_nul};
use crate::store::{Format, Store};
use crate::survey::{Listing, digest};
use crate::{Checkpoint, Pack, PackDir, Remote, Vault};

/// Each checkpoint adds a pack. Above this number, the small ones are joined.
const PACKS_MAX: usize = 64;
/// Tells the remote which history has come from the store already.
const KNOWN_REF: &str = "refs/known";
/// What git says when a transfer fails on the objects here, and not on the server.
const DAMAGE: [&str; 6] =
    ["corrupt", "bad object", "bad tree", ".lock'", "unresolved delta", "did not send all necessary"];
/// What a server says when it rejects a push that it may take next time.
const PASSING_REJECTIONS: [&str; 7] = [
    "added to a merge queue",
    "cannot lock ref",
    "failed to update ref",
    "incorrect old value",
    "internal",
    "unpacker error",
    "timed out",
];

/// The repository. The caller lets one call at a time use it.
#[derive(Debug)]
pub struct Workbench {
    vault: Vault,
    memory: overlaps::Memory,
}

impl Workbench {
    /// Makes an empty one in place of whatever is at `dir`.
    pub fn create(dir: &Path) -> Result<Self> {
        check_version(&Git::new(Path::new("/"), "version").with_short_timeout().run_to_string()?)?;
        fs::remove_dir_all(dir).ok();
        Ok(Self { vault: Vault::open(dir)?, memory: overlaps::Memory::default() })
    }

    /// Where the caller puts the [`Self::missing_packs`].
    pub fn vault(&self) -> &Vault {
        &self.vault
    }

    pub fn bytes(&self) -> u64 {
        Listing::scan(&self.vault.dir, [Path::new("")]).files.iter().map(|file| file.size).sum()
    }

    fn store(&self, any_id: &str) -> Result<Store> {
        Ok(Store { is_on_node: true, ..Store::open(&self.vault.dir, Format::of_object_id(any_id))? })
    }

    pub fn missing_packs(&self, checkpoint: &Checkpoint) -> Result<Vec<Pack>> {
        Ok(crate::vault::packs_to_import(&self.vault.open_store_for(checkpoint)?, checkpoint))
    }

    /// Imports the packs that were missing, and deletes their files. This must precede any other use of the checkpoint.
    pub fn take_in(&self, checkpoint: &Checkpoint) -> Result<()> {
        let store = self.store(&checkpoint.commit)?;
        for pack in self.missing_packs(checkpoint)? {
            self.vault.import_pack(&store, &pack)?;
            fs::remove_file(self.vault.pack_path(&pack)).ok();
        }
        if !store.dir.join(KNOWN_REF).exists()
            && let Some(state) = store.read_manifest(&checkpoint.commit)?.repositories.first()
            && let Some(head) = state.head.as_ref().filter(|head| store.has_with_all_files(head))
        {
            store.git("update-ref").args([KNOWN_REF, head]).run()?;
        }

        let packs = PackDir(store.dir.join("objects")).pack_files();
        if packs.len() > PACKS_MAX {
            packs.iter().for_each(|pack| drop(fs::remove_file(pack.with_extension("keep"))));
            // This kind of repack also keeps the objects that no ref leads to.
            store.git("repack -d -n -q --geometric=2 --window=0 --no-write-bitmap-index").run()?;
        }
        Ok(())
    }

    /// Fetches those of the branches that exist, and returns their commits. The empty name stands for the default branch.
    pub fn fetch(&self, remote: &Remote, branches: &[&str]) -> Result<BTreeMap<String, String>> {
        let refs = remote.list()?;
        let locate = |asked: &&str| {
            let (name, id) = refs.branches.get_key_value(if asked.is_empty() {
                refs.default_branch.as_str()
            } else {
                asked
            })?;
            // Under its own name, a deleted branch `a` would be in the way of `a/b`.
            Some(((*asked).to_owned(), name, id, format!("refs/fetched/{:x}", digest(name))))
        };
        let wanted: Vec<_> = branches.iter().filter_map(locate).collect();
        let Some((_, _, any_id, _)) = wanted.first() else { return Ok(BTreeMap::new()) };
        let store = self.store(any_id)?;
        // Refs are never packed here.
        let read =
            |local: &str| lossy_string(fs::read(store.dir.join(local)).unwrap_or_default().trim_ascii());

        let moved = wanted.iter().filter(|(_, _, id, local)| read(local) != **id);
        let refspecs: BTreeSet<_> =
            moved.map(|(_, name, _, local)| format!("+refs/heads/{name}:{local}")).collect();
        if !refspecs.is_empty() {
            let git = store.git("fetch -q --no-tags --no-write-fetch-head --no-recurse-submodules --");
            let fetched = remote.equip(git).args([&remote.url]).args(refspecs).run();
            fetched
                .inspect_err(|_| crate::vault::remove_debris(&store))
                .map_err(|error| explain(remote, error))?;
        }
        Ok(wanted.into_iter().map(|(asked, _, _, local)| (asked, read(&local))).collect())
    }

    /// Whether [`Self::fetch`] has last found a branch at this commit.
    pub fn has_fetched(&self, commit: &str) -> Result<bool> {
        let heads =
            self.store(commit)?.git("for-each-ref --format=%(objectname) refs/fetched").run_to_string()?;
        Ok(heads.lines().any(|head| head == commit))
    }

    /// Moves the target's branch to an examined commit, if the remote still has it at `over`.
    pub fn push(&self, target: &Target, commit: &str, over: Option<&str>) -> Result<()> {
        let Target { remote, branch, .. } = target;
        let refused = |why: &str| Error::PushRefused { branch: branch.clone(), why: why.into() };
        let (store, name) = (self.store(commit)?, format!("refs/heads/{branch}"));
        let is_allowed = match &target.ownership {
            // The project may have changed its prefix since the first push.
            Ownership::Cluster { prefix, .. } => branch.starts_with(prefix) || !target.pushed.is_empty(),
            Ownership::Person => over.is_some(),
        };
        if !is_allowed || *branch == target.base || store.git("check-ref-format").args([&name]).run().is_err()
        {
            return Err(refused("the cluster makes only branches with valid names below its prefix"));
        }
        for id in over.into_iter().chain([commit]) {
            if !has_commit(&store, id)? {
                return Err(Error::PushOutdated { branch: branch.clone() });
            }
        }
        if let Some(over) = over
            && !contains(&store, commit, over)?
        {
            let base = self.fetch(remote, &[&target.base])?.remove(&target.base);
            if let Err(why) = examine::judge_replacement(&store, target, over, commit, base.as_deref())? {
                return Err(refused(&format!("that would drop commits from it, and {why}")));
            }
        }

        lfs::upload(&store, target, commit)?;
        let git = remote
            .equip(store.git("push -q --no-verify --no-signed --no-follow-tags --recurse-submodules=no"));
        let lease = format!("--force-with-lease={name}:{}", over.unwrap_or_default());
        let Err(error) = git.args([&lease, "--", &remote.url, &format!("{commit}:{name}")]).run() else {
            return Ok(());
        };
        Err(match explain(remote, error) {
            Error::RemoteAway { why, .. } if why.contains("(stale info)") => {
                Error::PushOutdated { branch: branch.clone() }
            }
            Error::RemoteAway { why, .. } | Error::RemoteRefuses { why, .. }
                if workflows::is_refusal(&why)
                    || is_final(&why.replace(branch, "").replace(&remote.url, "")) =>
            {
                let said = why.split("error: failed to push").next().unwrap_or_default().split_whitespace();
                let answer = Vec::from_iter(said.filter(|word| *word != "remote:")).join(" ");
                if !workflows::is_refusal(&answer) {
                    return Err(refused(&answer));
                }
                // A session on a person's branch keeps to that branch, and not to its target.
                let base = match target.ownership {
                    Ownership::Cluster { .. } => self.fetch(remote, &[&target.base])?.remove(&target.base),
                    Ownership::Person => over.map(Into::into),
                };
                let cause = workflows::explain(&store, &answer, commit, over, base.as_deref())?;
                Error::WorkflowRefused { branch: branch.clone(), answer, cause }
            }
            other => other,
        })
    }

    /// For each of the remote's `branches` that exists, the files in which it conflicts with `base`.
    pub fn conflicts(
        &self,
        remote: &Remote,
        base: &str,
        branches: &[String],
    ) -> Result<BTreeMap<String, Vec<String>>> {
        let mut heads =
            self.fetch(remote, &Vec::from_iter(branches.iter().map(String::as_str).chain([base])))?;
        let Some(base) = heads.remove(base) else { return Ok(BTreeMap::new()) };
        let store = self.store(&base)?;
        let merge = |(name, head): (String, String)| {
            let (_, files) = trial_merge(store.git("merge-tree"), &base, &head)?;
            Ok((name, files.iter().map(|file| lossy_string(file)).collect()))
        };
        heads.into_iter().map(merge).collect()
    }
}

pub(crate) fn check_version(output: &str) -> Result<()> {
    let found = output.trim_start_matches("git version ");
    let numbers: Vec<u32> = found.split('.').map_while(|number| number.parse().ok()).collect();
    if numbers < vec![2, 39] { Err(Error::OldGit { found: found.into() }) } else { Ok(()) }
}

fn explain(remote: &Remote, error: Error) -> Error {
    match remote.explain(error) {
        Error::RemoteAway { why, .. }
            if !why.contains("remote:") && DAMAGE.iter().any(|words| why.contains(words)) =>
        {
            damaged_error(why)
        }
        other => other,
    }
}

/// Whether the server would answer the same push in the same way again.
fn is_final(answer: &str) -> bool {
    let answer = answer.to_lowercase();
    let may_pass = PASSING_REJECTIONS.iter().any(|words| answer.contains(words));
    answer.contains("exists; cannot create")
        || answer.contains("http 413")
        || (answer.contains("[remote rejected]") && !may_pass)
}

fn has_commit(store: &Store, id: &str) -> Result<bool> {
    Ok(is_object_id(id) && !store.existing_ids([&format!("{id}^{{commit}}")], None)?.is_empty())
}

pub(crate) fn merge_base(store: &Store, one: &str, other: &str) -> Result<Option<String>> {
    store.git("merge-base").args([one, other]).run_to_optional_string()
}

fn contains(store: &Store, tip: &str, commit: &str) -> Result<bool> {
    Ok(merge_base(store, tip, commit)?.as_deref() == Some(commit))
}

/// The merged tree of two commits, and the files in which they conflict. `git` is a prepared `git merge-tree`.
fn trial_merge(git: Git, one: &str, other: &str) -> Result<(String, BTreeSet<Vec<u8>>)> {
    let git = git.args("--write-tree --name-only --no-messages --allow-unrelated-histories -z".split(' '));
    let output = git.args([one, other]).accept_exit_code(1).run()?;
    let mut records = split_at_nul(&output);
    let tree = records.next().ok_or_else(|| damaged_error("one of its commits is missing"))?;
    // Git renames a file that is in the way of a directory to `NAME~COMMIT`.
    let suffixes = [one, other].map(|commit| format!("~{commit}"));
    let own_name = |name: &[u8]| {
        suffixes.iter().find_map(|suffix| name.strip_suffix(suffix.as_bytes())).unwrap_or(name).to_vec()
    };
    Ok((lossy_string(tree), records.map(own_name).collect()))
}
