//! Takes a checkpoint: records a session's work tree, git state and agent files as one commit, and packs the objects that the
//! cluster has not stored yet. Committed history goes into shared packs, which all sessions of a project use; the rest goes into
//! a pack of the session's own. The objects are written to a [`Store`], a private git directory in the session's [`Vault`].

use std::collections::{BTreeSet, HashSet};
use std::path::{Path, PathBuf};
use std::{fs, io, thread};

use crate::error::{At, Error, Result};
use crate::git::{is_id, join_thread, printable, text};
use crate::hash::{HASH_CACHE, Hasher, Secrets};
use crate::history::SharedPacks;
use crate::manifest::{DIRECTORY, FILE, Manifest, Raw, TreeMetadata, VERSION};
use crate::pack::{self, BaseCheckpoint};
use crate::repository::Repository;
use crate::state::State;
use crate::store::{Entry, Format, Store, entries};
use crate::survey::{LeftOutReason, Listing, Survey};
use crate::vault::{changes, remove_debris};
use crate::{Checkpoint, FILE_BYTES_MAX, History, Progress, Reach, Take, Taken, Vault};

const LEFT_OUT_MAX: usize = 20;
/// If git is constantly active, a checkpoint with a slightly older index is better than none.
const ATTEMPTS_MAX: u32 = 4;

impl Vault {
    /// Takes a checkpoint, or returns `None` if nothing differs from `take.last`. Writes nothing in the work tree.
    pub fn take(&self, take: &Take<'_>, progress: Progress<'_>) -> Result<Option<Taken>> {
        let _lock = self.lock()?;
        let tree = take.tree.canonicalize().at(take.tree)?;
        let around = Repository::around(&tree)?;
        let line = take.base.or(take.last).map(|earlier| Format::of(&earlier.commit));
        let format = line.or_else(|| around.as_ref().map(|repository| repository.format));
        let store = Store::open(&self.dir, format.unwrap_or(Format::Sha1))?;
        let take = Take { tree: &tree, ..*take };
        let once = || {
            take_consistently(&store, &take, around.clone(), progress).inspect_err(|_| remove_debris(&store))
        };
        match once() {
            // The user's `git gc` may have removed objects that the hash cache names. Retry without the cache and the list of
            // alternates.
            Err(Error::Git { .. } | Error::File { .. } | Error::Damaged { .. }) => {
                fs::remove_file(store.dir.join(HASH_CACHE)).ok();
                fs::remove_file(store.dir.join("lenders")).ok();
                once()
            }
            other => other,
        }
    }
}

/// Takes the checkpoint again if a git command ran meanwhile. Git's state is read before the files, so the two might not match
/// then.
fn take_consistently(
    store: &Store,
    take: &Take<'_>,
    around: Option<Repository>,
    progress: Progress<'_>,
) -> Result<Option<Taken>> {
    // Git replaces its index and HEAD by renaming, which changes the directory's modification time. A first checkpoint takes too
    // long to repeat.
    let watched = around.as_ref().filter(|_| take.last.is_some());
    let stamp = || watched.and_then(|repository| repository.git_dir.metadata().ok()?.modified().ok());
    for _ in 1..ATTEMPTS_MAX {
        let before = stamp();
        let taken = attempt(store, take, around.clone(), progress)?;
        if stamp() == before {
            return Ok(taken);
        }
        for pack in taken.iter().flat_map(|taken| &taken.new_packs) {
            fs::remove_file(pack::location(store.dir.parent().unwrap_or(&store.dir), &pack.name)).ok();
        }
    }
    attempt(store, take, around, progress)
}

fn attempt(
    store: &Store,
    take: &Take<'_>,
    around: Option<Repository>,
    progress: Progress<'_>,
) -> Result<Option<Taken>> {
    let line = take.base.or(take.last).map(|earlier| earlier.line.clone()).unwrap_or_default();
    // A subdirectory of a repository is restored without `.git`. The files of its first checkpoint still count as tracked, even
    // if ignored.
    let first =
        (line.within.is_some() && is_id(&line.origin)).then(|| entries(store.git("ls-tree"), &line.origin));
    let tracked = first.into_iter().flatten().flatten().map(|entry| (entry.path, None)).collect();
    let mut survey = Survey::of(take.tree, around, tracked, store)?;
    let base_checkpoint = take.base.and_then(|base| BaseCheckpoint::of(store, base));
    let secrets = Secrets::new(take.secrets);
    let mut hasher = Hasher::new(store, &secrets, progress);
    let (parts, wanted) = repositories(store, &mut survey, &mut hasher, &secrets, base_checkpoint.as_ref())?;
    let mut lfs: Vec<_> = hasher.lfs.iter().cloned().collect();
    lfs.sort();
    let share = || shared(store, take, base_checkpoint.as_ref(), &wanted, &lfs);
    let (snapshot, early) = thread::scope(|scope| {
        // Hashing all files and packing all history take about equally long, so a first checkpoint does both at once.
        let early = take.last.is_none().then(|| scope.spawn(share));
        (snapshot(store, take, survey, parts, hasher), early.map(join_thread))
    });
    let (mut checkpoint, states) = snapshot?;
    if take.last.is_some_and(|last| last.commit == checkpoint.commit) {
        return Ok(None);
    }
    let (held, history) = early.unwrap_or_else(share)?;
    checkpoint.line = crate::Line { within: checkpoint.line.within.or(line.within), ..line };
    let mut new_packs: Vec<_> = history.iter().map(|history| history.pack.clone()).collect();
    checkpoint.packs =
        base_checkpoint.as_ref().map_or(&held.packs, |base_checkpoint| &base_checkpoint.packs).clone();
    if base_checkpoint.as_ref().is_none_or(|base_checkpoint| base_checkpoint.commit != checkpoint.commit) {
        let own = pack::own(store, &checkpoint.commit, &states, base_checkpoint.as_ref(), &held)?;
        // A tree that alternates between two states produces the same pack again.
        if !checkpoint.packs.contains(&own) {
            checkpoint.packs.push(own.clone());
            new_packs.push(own);
        }
    }
    let line = &mut checkpoint.line;
    if base_checkpoint.is_none() {
        (line.floor, line.floor_packs) = (checkpoint.commit.clone(), checkpoint.packs.len());
        line.anchors = Some(Vec::new());
    }
    line.anchors = line
        .anchors
        .take()
        .and_then(|earlier| pack::anchors(store, &states, base_checkpoint.as_ref(), &held, &earlier));
    let changed = changes(store, &line.origin, &checkpoint.tree).map(|all| all.len()).unwrap_or_else(|_| {
        // This is the first checkpoint, or the first one's tree is not on this machine. Count changes from this one from now on.
        line.origin.clone_from(&checkpoint.tree);
        line.changed_before = take.last.or(take.base).map_or(0, |earlier| earlier.files_changed);
        0
    });
    checkpoint.files_changed = line.changed_before.saturating_add(changed as u32);
    Ok(Some(Taken { checkpoint, new_packs, history }))
}

/// Selects the shared packs that the checkpoint builds on. Without a base checkpoint, also builds a new one for history that they
/// lack.
fn shared(
    store: &Store,
    take: &Take<'_>,
    base_checkpoint: Option<&BaseCheckpoint>,
    wanted: &[Reach],
    lfs: &[String],
) -> Result<(SharedPacks, Option<History>)> {
    if let Some(base_checkpoint) = base_checkpoint {
        let mut held = SharedPacks::default();
        let used = |history: &&History| {
            history.needs.iter().chain([&history.pack]).all(|pack| base_checkpoint.packs.contains(pack))
        };
        take.histories.iter().filter(used).for_each(|history| held.add(history));
        return Ok((held, None));
    }
    let mut held = SharedPacks::choose(store, take.histories, wanted, lfs)?;
    let history = if take.base.is_none() { held.complete(store, wanted, lfs)? } else { None };
    Ok((held, history))
}

/// Completes the state of each repository. Returns the entries that they add to the commit, and their committed histories.
fn repositories(
    store: &Store,
    survey: &mut Survey,
    hasher: &mut Hasher<'_>,
    secrets: &Secrets<'_>,
    base_checkpoint: Option<&BaseCheckpoint>,
) -> Result<(Vec<Entry>, Vec<Reach>)> {
    let (mut parts, mut wanted) = (Vec::new(), Vec::new());
    let stored = base_checkpoint
        .iter()
        .flat_map(|base_checkpoint| &base_checkpoint.states)
        .flat_map(|state| &state.reach.tips)
        .collect();
    for (number, (repository, state)) in survey.repositories.iter_mut().enumerate() {
        let theirs = store.sibling(state.format)?;
        let left_out = &mut survey.listing.left_out;
        left_out.extend(
            remove_secrets(&theirs, state, secrets, &stored)?
                .into_iter()
                .map(|name| (LeftOutReason::Secret, name)),
        );
        let history = state.find_tips(repository, store)?;
        if state.format == store.format {
            wanted.push(history);
        } else {
            // One pack cannot hold both formats, so these objects are stored as a file.
            let (listing, file) = (store.temporary(b"")?, store.temporary(b"")?);
            theirs.enumerate(&state.reach, &[], &listing)?;
            theirs.git("pack-objects -q --stdout --threads=1").reading(&listing)?.appending(&file)?.run()?;
            let id = store.git("hash-object -w --no-filters").args([&file]).line()?;
            parts.push(Entry { path: format!("foreign/{number}").into(), kind: FILE, id });
        }
        if state.lfs {
            let mut objects = Listing::of(&repository.lfs_objects(), [Path::new("")]);
            objects.files.retain(|file| crate::restore::is_lfs_object(&file.path, file.kind));
            hasher.files(&mut objects, u64::MAX)?;
            hasher.lfs.extend(objects.files.iter().map(|file| file.id.clone()));
            objects.files.iter_mut().for_each(|file| file.kind = FILE);
            parts.push(folder(hasher, &format!("lfs/{number}"), &mut objects)?);
            left_out.extend(
                objects
                    .left_out
                    .into_iter()
                    .map(|(why, name)| (why, [b".git/lfs/objects/", &name[..]].concat())),
            );
        }
    }
    Ok((parts, wanted))
}

/// Takes secrets out of a repository's state. Returns the files that are no longer staged.
fn remove_secrets(
    store: &Store,
    state: &mut State,
    secrets: &Secrets<'_>,
    stored: &HashSet<&String>,
) -> Result<Vec<Vec<u8>>> {
    let mut names = Vec::new();
    if secrets.is_empty() {
        return Ok(names);
    }
    state
        .config
        .retain(|(key, value)| !secrets.occur_in(key.as_bytes()) && !secrets.occur_in(value.as_bytes()));
    for content in state.files.values_mut().filter(|content| secrets.occur_in(&content.0)) {
        content.0 = secrets.redact(&content.0);
    }
    let mut staged: Vec<_> = state.index.blobs().filter(|blob| !stored.contains(&blob.id)).collect();
    let here = store.existing(staged.iter().map(|blob| &blob.id), None)?;
    staged.retain(|blob| here.contains(&blob.id));
    store.contents(&staged, |blob, content| {
        if secrets.copy(content, &mut io::sink()).at(&store.dir)?.1 {
            state.index.unstage(&blob.path);
            names.push([&state.prefix.0[..], &blob.path, b", as staged"].concat());
        }
        Ok(())
    })?;
    Ok(names)
}

fn folder(hasher: &mut Hasher<'_>, name: &str, listing: &mut Listing) -> Result<Entry> {
    let files = std::mem::take(&mut listing.files).into_iter();
    let entries: Vec<_> = files.map(|file| Entry { path: file.path, kind: file.kind, id: file.id }).collect();
    Ok(Entry { path: name.into(), kind: DIRECTORY, id: hasher.tree(&entries)? })
}

/// Creates the commit. Returns a checkpoint without packs, and the repositories whose objects must go into the packs.
fn snapshot(
    store: &Store,
    take: &Take<'_>,
    survey: Survey,
    mut parts: Vec<Entry>,
    mut hasher: Hasher<'_>,
) -> Result<(Checkpoint, Vec<State>)> {
    let mut work = survey.listing;
    let names = take.agent_files.iter().filter(|_| take.agent_dir.is_some()).map(PathBuf::as_path);
    let mut agent = Listing::of(take.agent_dir.unwrap_or(take.tree), names);
    hasher.files(&mut work, FILE_BYTES_MAX)?;
    hasher.files(&mut agent, FILE_BYTES_MAX)?;
    let withheld = work.left_out.iter().filter(|(why, _)| *why <= LeftOutReason::Broken);
    let mut manifest = Manifest {
        version: VERSION,
        repositories: survey.repositories.into_iter().map(|(_, state)| state).collect(),
        tree: TreeMetadata::of(&work.files, &work.directories),
        agent: TreeMetadata::of(&agent.files, &agent.directories),
        carried: survey.carried,
        withheld: withheld.map(|(_, name)| Raw(name.strip_suffix(b"/").unwrap_or(name).into())).collect(),
    };
    let object = |sort: &str, content: &[u8]| {
        store.git("hash-object -w --stdin -t").args([sort]).feed(content).map(|id| text(id.trim_ascii_end()))
    };
    let json = serde_json::to_vec(&manifest).map_err(io::Error::from).at(&store.dir)?;
    let tree = folder(&mut hasher, "tree", &mut work)?;
    parts.extend([tree.clone(), folder(&mut hasher, "agent", &mut agent)?]);
    parts.push(Entry { path: "manifest".into(), kind: FILE, id: object("blob", &json)? });
    parts.sort_by(|a, b| a.path.cmp(&b.path));
    // The commit has a fixed date, so that the same state always gives the same commit id.
    let signature = "Stratavore <> 0 +0000";
    let commit =
        format!("tree {}\nauthor {signature}\ncommitter {signature}\n\nCheckpoint\n", hasher.tree(&parts)?);
    hasher.save()?;
    work.left_out
        .extend(agent.left_out.into_iter().map(|(why, name)| (why, [b"the agent's ", &name[..]].concat())));
    manifest.repositories.retain(|state| state.format == store.format);
    let checkpoint = Checkpoint {
        commit: object("commit", commit.as_bytes())?,
        tree: tree.id,
        left_out: summarize_left_out(&work.left_out),
        unsaved: manifest.withheld.len() as u32,
        line: crate::Line { within: survey.within, ..crate::Line::default() },
        ..Checkpoint::default()
    };
    Ok((checkpoint, manifest.repositories))
}

/// Describes the paths that were left out, in at most `LEFT_OUT_MAX` lines.
fn summarize_left_out(all: &BTreeSet<(LeftOutReason, Vec<u8>)>) -> Vec<String> {
    let named = if all.len() > LEFT_OUT_MAX { LEFT_OUT_MAX - 1 } else { all.len() };
    let lines =
        all.iter().take(named).map(|(why, name)| format!("{} ({})", printable(name, 60), why.words()));
    lines.chain((named < all.len()).then(|| format!("and {} more", all.len() - named))).collect()
}
