//! Writes the git packs of a checkpoint. A checkpoint saves a session's files as a git commit, whose folder `tree` holds the
//! session's work tree.
//!
//! There are two kinds of packs. A *shared pack* holds committed history for all sessions of a project. A *session pack* holds
//! the checkpoint's remaining objects that the cluster has not stored yet, as deltas against stored objects.
//!
//! [`Store`] is the private git directory on this machine from which packs are made. "Stored", however, always means stored by
//! the cluster.
//!
//! A [`RepositoryState`] describes one git repository in the work tree. Its `reach` is the objects that the repository needs.
//! That is a [`ReachableObjects`], which stands for all objects that are reachable from a set of object ids, its *tips*.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use crate::error::{Result, WithPath};
use crate::git::{is_object_id, join_terminated, join_thread, lossy_string, split_once};
use crate::history::{SharedPacks, usable_tips, without_tips};
use crate::state::RepositoryState;
use crate::store::{Format, Store};
use crate::{Checkpoint, Pack, ReachableObjects};

/// The limit on the number of session packs that are needed to restore one checkpoint.
const SESSION_PACKS_MAX: usize = 32;
/// The most commits that [`find_anchors`] returns.
const ANCHORS_MAX: usize = 16;

/// The checkpoint that a new one builds on.
pub(crate) struct BaseCheckpoint {
    pub(crate) commit: String,
    pub(crate) packs: Vec<Pack>,
    /// The repositories in the checkpoint's work tree.
    pub(crate) states: Vec<RepositoryState>,
}

impl BaseCheckpoint {
    /// Chooses `base`, unless it has too many session packs. In that case chooses `base.line.floor`, the latest checkpoint that
    /// was made without a base. That checkpoint's packs are the first `floor_packs` of `base.packs`.
    ///
    /// Returns `None` if the chosen checkpoint is not on this machine.
    pub(crate) fn choose(store: &Store, base: &Checkpoint) -> Option<Self> {
        let (commit, packs) = if base.packs.iter().filter(|pack| !pack.shared).count() < SESSION_PACKS_MAX {
            (&base.commit, &base.packs[..])
        } else {
            (&base.line.floor, base.packs.get(..base.line.floor_packs)?)
        };
        let mut states = is_object_id(commit).then(|| store.read_manifest(commit))?.ok()?.repositories;
        // The format is the hash function of the object ids: SHA-1 or SHA-256.
        states.retain(|state| state.format == store.format);
        Some(Self { commit: commit.clone(), packs: packs.into(), states })
    }
}

/// The path of the pack `name`. `parent_dir` is the directory that contains the [`Store`].
pub(crate) fn path_of(parent_dir: &Path, name: &str) -> PathBuf {
    // The name may come from another machine, so replace characters such as `/` that could lead out of the directory.
    parent_dir.join("packs").join(format!("{}.pack", name.replace(|c: char| !c.is_ascii_alphanumeric(), "_")))
}

/// Returns a pack's name, which is the checksum at its end, and its length.
pub(crate) fn read_name_and_length(file: &Path, format: Format) -> io::Result<(String, u64)> {
    let file = File::open(file)?;
    let (length, mut checksum) = (file.metadata()?.len(), vec![0; format.id_hex_digits() / 2]);
    let checksum_offset = length.saturating_sub(checksum.len() as u64);
    file.read_exact_at(&mut checksum, checksum_offset)?;
    Ok((crate::git::to_hex(&checksum), length))
}

/// Packs the objects that are listed in the file `listing`. `shared` says whether the result is a shared pack.
pub(crate) fn write(store: &Store, listing: &Path, shared: bool) -> Result<Pack> {
    let file = store.create_temporary_file(b"")?;
    let git = store
        .git("pack-objects -q --stdout --delta-base-offset")
        .stdin_from(listing)?
        .append_stdout_to(&file)?;
    let sync_handle = File::open(&file).with_path(&file)?;
    std::thread::scope(|scope| {
        // Nothing is sent on this channel. The sender is dropped when git has finished.
        let (running, finished) = sync_channel::<()>(0);
        let packing = scope.spawn(move || {
            let _running = running;
            git.run()
        });
        // Sync the file to disk while git is writing, so that the final sync is short.
        while finished.recv_timeout(Duration::from_millis(100)) == Err(RecvTimeoutError::Timeout) {
            sync_handle.sync_data().with_path(&file)?;
        }
        join_thread(packing).and_then(|_| sync_handle.sync_data().with_path(&file))
    })?;
    let (name, bytes) = read_name_and_length(&file, store.format).with_path(&file)?;
    let target = path_of(store.dir.parent().unwrap_or(&store.dir), &name);
    file.persist(&target).map_err(io::Error::from).with_path(&target)?;
    // `copy` distinguishes several stored copies of the same pack. It is set later.
    Ok(Pack { name, bytes, shared, copy: 0 })
}

/// Writes a session pack with the objects of `commits` and `states` that are neither in `base_checkpoint` nor in `shared_packs`.
pub(crate) fn write_session_pack(
    store: &Store,
    commits: Vec<String>,
    states: &[RepositoryState],
    base_checkpoint: Option<&BaseCheckpoint>,
    shared_packs: &SharedPacks,
) -> Result<Pack> {
    // The root tree of the base checkpoint, or nothing if there is no base.
    let base_tree: Vec<_> = base_checkpoint
        .iter()
        .map(|base_checkpoint| format!("{}^{{tree}}", base_checkpoint.commit))
        .collect();
    // Stored trees in which git looks for an older version of each file, as the base of a delta.
    let mut delta_bases = base_tree.clone();
    delta_bases.extend(base_checkpoint.map(|base_checkpoint| format!("{}:tree", base_checkpoint.commit)));
    // Objects to leave out when `commits` are walked below, because they are stored already or the loop over `states` adds them.
    let mut excluded: Vec<_> = base_tree.iter().chain(&shared_packs.lfs).cloned().collect();
    // Both hold input lines for `git pack-objects`. An edge, `-ID`, names a stored commit that git can use for deltas. An object
    // is `ID PATH`.
    let (mut edges, mut objects) = (Vec::new(), Vec::new());
    for state in states {
        let base_reaches = base_checkpoint
            .iter()
            .flat_map(|base_checkpoint| &base_checkpoint.states)
            .map(|state| &state.reach);
        // The stored tips whose history is complete enough for this repository. For example, tips that were stored from a shallow
        // clone do not count for a full clone.
        let mut stored = usable_tips(base_reaches.chain(&shared_packs.reaches), &state.reach);
        // Exclude the files of HEAD, except in a partial clone. Such a clone might have fetched a file only after HEAD was
        // stored, so the stored history might lack that file.
        if let Some(head) = state.head.as_ref().filter(|_| !state.reach.partial) {
            excluded.push(format!("{head}^{{tree}}"));
            delta_bases.extend((base_checkpoint.is_none() && stored.contains(head)).then(|| head.clone()));
        }
        let Some(unstored) = without_tips(&state.reach, &stored) else { continue };
        stored.extend(base_tree.iter().cloned());
        // `rev-list` prints no path for a blob that is only staged, so take the path from git's index. That path lacks
        // `state.prefix`, the repository's own path in the checkpoint.
        let staged_paths: HashMap<_, _> =
            state.index.extra_blobs().map(|blob| (blob.id.into_bytes(), blob.path)).collect();
        // `walk` lists the objects that are reachable from `unstored` but not from `stored`.
        for line in lines(&store.walk(store.git("rev-list --objects-edge"), &unstored, &stored)?) {
            match staged_paths.get(line.trim_ascii_end()).and_then(|name| lines(name).next()) {
                Some(name) => objects.push([line.trim_ascii_end(), b" ", &state.prefix.0, name].concat()),
                None if line.starts_with(b"-") => edges.extend((!unstored.partial).then(|| line.to_vec())),
                None => objects.push(line.to_vec()),
            }
        }
    }
    let checkpoint_reach = ReachableObjects { tips: commits, ..ReachableObjects::default() };
    for line in lines(&store.walk(store.git("rev-list --objects"), &checkpoint_reach, &excluded)?) {
        // Make the paths relative to the work tree, so that they match the paths in `delta_bases`.
        objects.push(match split_once(line, b' ') {
            Some((id, b"tree")) => [id, b" "].concat(),
            Some((id, name)) => [id, b" ", name.strip_prefix(b"tree/").unwrap_or(name)].concat(),
            None => line.to_vec(),
        });
    }
    let delta_bases =
        store.existing_ids(&delta_bases, None)?.into_iter().map(|id| format!("-{id}").into_bytes());
    // A path is only a hint for finding deltas, and git limits the length of a line, so long paths are dropped.
    let object_lines = objects
        .into_iter()
        .map(|line| if line.len() > 1000 { line[..store.format.id_hex_digits()].to_vec() } else { line });
    write(
        store,
        &store
            .create_temporary_file(&join_terminated(delta_bases.chain(edges).chain(object_lines), b'\n'))?,
        false,
    )
}

fn lines(output: &[u8]) -> impl Iterator<Item = &[u8]> {
    output.split(|byte| *byte == b'\n').filter(|line| !line.is_empty())
}

/// Returns the checkpoint's *anchors*: the commits in shared packs that the repositories in `states` build on, plus
/// `earlier_anchors`. A clone that has all these commits need not fetch the shared packs. Returns `None` if there are too many
/// anchors. Also returns `None` if the shared packs hold git-lfs objects, because having a commit does not imply having those.
pub(crate) fn find_anchors(
    store: &Store,
    states: &[RepositoryState],
    base_checkpoint: Option<&BaseCheckpoint>,
    shared_packs: &SharedPacks,
    earlier_anchors: &[String],
) -> Option<Vec<String>> {
    let mut anchors: BTreeSet<String> = earlier_anchors.iter().cloned().collect();
    for state in states {
        let is_unchanged = |old: &RepositoryState| old.head == state.head && old.reach == state.reach;
        if base_checkpoint.is_some_and(|base_checkpoint| base_checkpoint.states.iter().any(is_unchanged)) {
            continue;
        }
        let stored = usable_tips(&shared_packs.reaches, &state.reach);
        let rev_list_output = match without_tips(&state.reach, &stored) {
            Some(unstored) => {
                lossy_string(&store.walk(store.git("rev-list --boundary"), &unstored, &stored).ok()?)
            }
            None => String::new(),
        };
        // A line that starts with `-` is a stored parent of an unstored commit. HEAD is an anchor if it is stored itself.
        anchors.extend(rev_list_output.lines().filter_map(|line| line.strip_prefix('-')).map(str::to_owned));
        anchors.extend(state.head.clone().filter(|head| !rev_list_output.contains(head)));
    }
    (anchors.len() <= ANCHORS_MAX && shared_packs.lfs.is_empty()).then(|| anchors.into_iter().collect())
}
