//! Writes the git packs of a checkpoint. A session's own pack holds the objects that the checkpoint has and the cluster has not
//! stored yet, as deltas against stored objects. A shared pack holds committed history for all sessions of a project. [`Store`]
//! is the private git directory on this machine from which packs are made.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use crate::error::{At, Result};
use crate::git::{cut, is_id, join_thread, list, text};
use crate::history::{SharedPacks, beyond, known};
use crate::state::State;
use crate::store::{Format, Store};
use crate::{Checkpoint, Pack, Reach};

/// The most packs of its own that a checkpoint may need.
const OWN_MAX: usize = 32;
/// The most commits that [`anchors`] returns.
const ANCHORS_MAX: usize = 16;

/// The checkpoint that a new one builds on.
pub(crate) struct BaseCheckpoint {
    pub(crate) commit: String,
    pub(crate) packs: Vec<Pack>,
    pub(crate) states: Vec<State>,
}

impl BaseCheckpoint {
    /// Builds on `base` or, if that has too many packs, on the last checkpoint that built on no other. `None` if the chosen
    /// checkpoint is not on this machine.
    pub(crate) fn of(store: &Store, base: &Checkpoint) -> Option<Self> {
        let (commit, packs) = if base.packs.iter().filter(|pack| !pack.shared).count() < OWN_MAX {
            (&base.commit, &base.packs[..])
        } else {
            (&base.line.floor, base.packs.get(..base.line.floor_packs)?)
        };
        let mut states = is_id(commit).then(|| store.manifest(commit))?.ok()?.repositories;
        states.retain(|state| state.format == store.format);
        Some(Self { commit: commit.clone(), packs: packs.into(), states })
    }
}

pub(crate) fn location(vault: &Path, name: &str) -> PathBuf {
    // The name may come from another machine, so it must not be able to leave the directory.
    vault.join("packs").join(format!("{}.pack", name.replace(|c: char| !c.is_ascii_alphanumeric(), "_")))
}

/// Returns a pack's name, which is the checksum at its end, and its length.
pub(crate) fn identify(file: &Path, format: Format) -> io::Result<(String, u64)> {
    let file = File::open(file)?;
    let (length, mut end) = (file.metadata()?.len(), vec![0; format.digits() / 2]);
    let at = length.saturating_sub(end.len() as u64);
    file.read_exact_at(&mut end, at)?;
    Ok((end.iter().map(|byte| format!("{byte:02x}")).collect(), length))
}

/// Packs the objects that the file `listing` names.
pub(crate) fn write(store: &Store, listing: &Path, shared: bool) -> Result<Pack> {
    let file = store.temporary(b"")?;
    let git = store.git("pack-objects -q --stdout --delta-base-offset").reading(listing)?.appending(&file)?;
    let opened = File::open(&file).at(&file)?;
    std::thread::scope(|scope| {
        let (alive, ended) = sync_channel::<()>(0);
        let packing = scope.spawn(move || {
            let _alive = alive;
            git.run()
        });
        // Sync while git is writing, so that little is left to wait for at the end.
        while ended.recv_timeout(Duration::from_millis(100)) == Err(RecvTimeoutError::Timeout) {
            opened.sync_data().at(&file)?;
        }
        join_thread(packing).and_then(|_| opened.sync_data().at(&file))
    })?;
    let (name, bytes) = identify(&file, store.format).at(&file)?;
    let target = location(store.dir.parent().unwrap_or(&store.dir), &name);
    file.persist(&target).map_err(io::Error::from).at(&target)?;
    Ok(Pack { name, bytes, shared, copy: 0 })
}

/// Writes the session's own pack: the objects of `commit` and `states` that are neither in `base_checkpoint` nor in the shared packs.
pub(crate) fn own(
    store: &Store,
    commit: &str,
    states: &[State],
    base_checkpoint: Option<&BaseCheckpoint>,
    held: &SharedPacks,
) -> Result<Pack> {
    let before: Vec<_> = base_checkpoint
        .iter()
        .map(|base_checkpoint| format!("{}^{{tree}}", base_checkpoint.commit))
        .collect();
    // Stored trees in which git looks for an older version of each file, as the base of a delta.
    let mut similar = before.clone();
    similar.extend(base_checkpoint.map(|base_checkpoint| format!("{}:tree", base_checkpoint.commit)));
    let mut elsewhere: Vec<_> = before.iter().chain(&held.lfs).cloned().collect();
    let (mut edges, mut objects) = (Vec::new(), Vec::new());
    for state in states {
        let earlier = base_checkpoint
            .iter()
            .flat_map(|base_checkpoint| &base_checkpoint.states)
            .map(|state| &state.reach);
        let mut known = known(earlier.chain(&held.reaches), &state.reach);
        // A partial clone may have fetched a file of an old commit only after that was stored.
        if let Some(head) = state.head.as_ref().filter(|_| !state.reach.partial) {
            elsewhere.push(format!("{head}^{{tree}}"));
            similar.extend((base_checkpoint.is_none() && known.contains(head)).then(|| head.clone()));
        }
        let Some(rest) = beyond(&state.reach, &known) else { continue };
        known.extend(before.iter().cloned());
        let staged: HashMap<_, _> =
            state.index.blobs().map(|blob| (blob.id.into_bytes(), blob.path)).collect();
        for line in lines(&store.walk(store.git("rev-list --objects-edge"), &rest, &known)?) {
            match staged.get(line.trim_ascii_end()).and_then(|name| lines(name).next()) {
                Some(name) => objects.push([line.trim_ascii_end(), b" ", &state.prefix.0, name].concat()),
                None if line.starts_with(b"-") => edges.extend((!rest.partial).then(|| line.to_vec())),
                None => objects.push(line.to_vec()),
            }
        }
    }
    let ours = Reach { tips: vec![commit.into()], ..Reach::default() };
    for line in lines(&store.walk(store.git("rev-list --objects"), &ours, &elsewhere)?) {
        objects.push(match cut(line, b' ') {
            Some((id, b"tree")) => [id, b" "].concat(),
            Some((id, name)) => [id, b" ", name.strip_prefix(b"tree/").unwrap_or(name)].concat(),
            None => line.to_vec(),
        });
    }
    let similar = store.existing(&similar, None)?.into_iter().map(|id| format!("-{id}").into_bytes());
    // A path is only a hint for finding deltas, and git limits the length of a line, so long paths are dropped.
    let hints = objects
        .into_iter()
        .map(|line| if line.len() > 1000 { line[..store.format.digits()].to_vec() } else { line });
    write(store, &store.temporary(&list(similar.chain(edges).chain(hints), b'\n'))?, false)
}

fn lines(output: &[u8]) -> impl Iterator<Item = &[u8]> {
    output.split(|byte| *byte == b'\n').filter(|line| !line.is_empty())
}

/// Returns `earlier` plus the commits in shared packs that these repositories build on. A clone that has all these commits need
/// not fetch the shared packs. `None` if the list is too long, or the packs hold git-lfs objects.
pub(crate) fn anchors(
    store: &Store,
    states: &[State],
    base_checkpoint: Option<&BaseCheckpoint>,
    held: &SharedPacks,
    earlier: &[String],
) -> Option<Vec<String>> {
    let mut anchors: BTreeSet<String> = earlier.iter().cloned().collect();
    for state in states {
        let same = |old: &State| old.head == state.head && old.reach == state.reach;
        if base_checkpoint.is_some_and(|base_checkpoint| base_checkpoint.states.iter().any(same)) {
            continue;
        }
        let known = known(&held.reaches, &state.reach);
        let walked = match beyond(&state.reach, &known) {
            Some(rest) => text(&store.walk(store.git("rev-list --boundary"), &rest, &known).ok()?),
            None => String::new(),
        };
        anchors.extend(walked.lines().filter_map(|line| line.strip_prefix('-')).map(str::to_owned));
        anchors.extend(state.head.clone().filter(|head| !walked.contains(head)));
    }
    (anchors.len() <= ANCHORS_MAX && held.lfs.is_empty()).then(|| anchors.into_iter().collect())
}
