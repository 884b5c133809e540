//! Keeps a session's commits and stashes out of a checkpoint if they hold a secret.
//!
//! A commit is *tainted* if its message has a secret, if it adds one to a file, or if a parent is tainted. Only objects are read that
//! no earlier checkpoint, shared pack or remote branch has. The recorded state, never the repository, is then changed so that it leads
//! to nothing tainted: a branch is recorded at its newest clean commit, and the rest of HEAD's work as staged files, which are searched
//! like any others.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io::{BufRead, BufReader};

use crate::delivery::{differences, fetched_commits};
use crate::error::{Result, WithPath};
use crate::git::{is_object_id, join_terminated, lossy_string, printable_tail};
use crate::index::Index;
use crate::manifest::{ByteString, SUBMODULE_MODE};
use crate::pack::BaseCheckpoint;
use crate::secrets::Secrets;
use crate::state::{PER_WORKTREE_PATHS, RepositoryState, STASH_LOG, STASH_REF, object_names_in};
use crate::store::{Entry, Store};
use crate::survey::{LeftOutReason, Survey};
use crate::{CheckpointRequest, ReachableObjects};

/// Git leaves these behind after a command has finished, so they stand for no work.
const LEFTOVERS: [&[u8]; 3] = [b"ORIG_HEAD", b"AUTO_MERGE", b"REBASE_HEAD"];
/// The refs that a person misses. The others are the bookkeeping of some program.
const WORK_REFS: [&[u8]; 3] = [b"refs/heads/", b"refs/tags/", b"refs/notes/"];
/// HEAD must name a branch if it has no commit.
const UNBORN_BRANCH: &[u8] = b"refs/heads/withheld";

/// Takes what is tainted out of the repositories of `survey`, and names it there as left out. A session's first checkpoint has
/// nothing new: its commits are what the session was given.
pub(crate) fn withhold_tainted(
    store: &Store,
    request: &CheckpointRequest<'_>,
    base_checkpoint: Option<&BaseCheckpoint>,
    secrets: &Secrets,
    survey: &mut Survey,
) -> Result<()> {
    if secrets.is_empty() || request.base.or(request.last).is_none() {
        return Ok(());
    }
    let base_states = base_checkpoint.iter().flat_map(|base| &base.states);
    let in_base: HashSet<_> = base_states.flat_map(|state| &state.reach.tips).collect();
    for number in 0..survey.repositories.len() {
        let (repository, state) = &mut survey.repositories[number];
        let mut names = object_names(state);
        names.retain(|name| !in_base.contains(name));
        if names.is_empty() {
            continue;
        }
        let objects = store.for_object_format(state.format)?;
        let tips = objects.existing_ids(&names, Some(&repository.objects_dir()))?;
        let mut known = stored_before(store, request);
        known.extend(fetched_commits(state));
        known.extend(state.reach.shallow.iter().cloned());
        let reach = ReachableObjects { tips: tips.into_iter().collect(), ..state.reach.clone() };
        let tainted = Search { store: &objects, secrets, reach, known }.run()?;
        if tainted.ids.is_empty() {
            continue;
        }

        let old_head = state.head.clone();
        let removed = tainted.remove_from(state);
        for (reason, name) in removed.names {
            let name = [&state.prefix.0, name.as_bytes()].concat();
            survey.listing.left_out.insert((reason, secrets.redact(&name)));
        }
        // Another worktree's commits are not published with the top's.
        if let Some(what) = removed.from_head.filter(|_| state.link.is_none() || state.prefix.0.is_empty()) {
            let what = secrets.redact(&[&state.prefix.0, what.as_bytes()].concat());
            survey.withheld_head.get_or_insert_with(|| printable_tail(&what, 200));
        }
        if state.head != old_head {
            if state.prefix.0.is_empty() {
                secrets.note_clean_head(state.head.clone());
            }
            compare_with_recorded_head(store, survey, number)?;
        }
    }
    Ok(())
}

/// The ids that the state refers to, besides those of staged files. Some can be abbreviated, or name no object.
fn object_names(state: &RepositoryState) -> BTreeSet<String> {
    let mut names: BTreeSet<_> = state.head.iter().chain(state.refs.values()).cloned().collect();
    for (name, content) in &state.files {
        names.extend(object_names_in(&name.0, &content.0));
    }
    names.retain(|name| name.bytes().any(|digit| digit != b'0'));
    names
}

/// The objects from which all is reachable that earlier checkpoints and the project's shared packs have.
fn stored_before(store: &Store, request: &CheckpointRequest<'_>) -> Vec<String> {
    let shared = request.histories.iter().flat_map(|history| &history.holds);
    let mut ids: Vec<_> = shared.flat_map(|reach| reach.tips.iter().cloned()).collect();
    for earlier in request.base.into_iter().chain(request.last.filter(|_| request.last != request.base)) {
        ids.push(earlier.tree.clone());
        // If this machine lacks the checkpoint, more is searched.
        if is_object_id(&earlier.commit)
            && let Ok(manifest) = store.read_manifest(&earlier.commit)
        {
            ids.extend(manifest.repositories.into_iter().flat_map(|state| state.reach.tips));
        }
    }
    ids.retain(|id| is_object_id(id));
    ids
}

/// Makes the index and the files of one repository relative to the commit that is recorded as its HEAD.
fn compare_with_recorded_head(store: &Store, survey: &mut Survey, number: usize) -> Result<()> {
    let (repository, state) = &mut survey.repositories[number];
    let (index, mut tracked) = Index::read(repository, state.head.as_deref(), store)?;
    state.index = index;
    for file in &mut survey.listing.files {
        if let Some(name) = file.path.strip_prefix(&state.prefix.0[..])
            && let Some(committed) = tracked.remove(name)
        {
            file.committed = committed
                .filter(|(mode, id)| *mode != SUBMODULE_MODE && id.len() == store.format.id_hex_digits());
        }
    }
    Ok(())
}

/// A search of the objects that are in `reach` and not reachable from `known`.
struct Search<'a> {
    store: &'a Store,
    secrets: &'a Secrets,
    reach: ReachableObjects,
    known: Vec<String>,
}

impl Search<'_> {
    fn list(&self, arguments: &str, reach: &ReachableObjects) -> Result<String> {
        Ok(lossy_string(&self.store.walk(self.store.git(arguments), reach, &self.known)?))
    }

    fn run(&self) -> Result<Tainted> {
        const OBJECTS: &str = "rev-list --objects --no-object-names";
        let mut tainted = Tainted::default();
        let holders = self.find_holders(&self.list(OBJECTS, &self.reach)?)?;
        if holders.is_empty() {
            return Ok(tainted);
        }

        tainted.ids.extend(holders.keys().cloned());
        let commits = self.list("rev-list --parents --topo-order --reverse", &self.reach)?;
        let mut are_commits = HashSet::new();
        for line in commits.lines() {
            let mut words = line.split(' ');
            let commit = words.next().unwrap_or_default();
            let parents: Vec<_> = words.collect();
            are_commits.insert(commit);
            let inherited = parents.iter().find_map(|parent| tainted.commits.get(*parent));
            let cause = match inherited {
                Some(parent) => Some(parent.cause.clone()),
                None if holders.contains_key(commit) => Some(format!("the message of commit {commit:.10}")),
                None => self.find_added_secret(commit, &holders, &mut tainted.ids)?,
            };
            if let Some(cause) = cause {
                let clean_ancestor = parents.first().and_then(|parent| tainted.newest_clean(parent));
                tainted.ids.insert(commit.into());
                tainted.commits.insert(commit.into(), TaintedCommit { clean_ancestor, cause });
            }
        }
        // The other new tips are tags and trees.
        for tip in self.reach.tips.iter().filter(|tip| !are_commits.contains(tip.as_str())) {
            if !self.known.contains(tip) {
                let reach = ReachableObjects { tips: vec![tip.clone()], ..self.reach.clone() };
                if self.list(OBJECTS, &reach)?.lines().any(|id| tainted.ids.contains(id)) {
                    tainted.ids.insert(tip.clone());
                }
            }
        }
        Ok(tainted)
    }

    /// The values in each of the objects that has any. `ids` has one in each line. Like a file's name, a commit's author does not count.
    fn find_holders(&self, ids: &str) -> Result<HashMap<String, BTreeSet<String>>> {
        let mut holders = HashMap::new();
        if ids.is_empty() {
            return Ok(holders);
        }
        let types = self.store.git("cat-file --buffer --batch-check").run_with_input(ids.as_bytes())?;
        let types = lossy_string(&types);
        let (mut objects, mut with_header) = (Vec::new(), HashSet::new());
        for line in types.lines() {
            let mut words = line.split(' ');
            let id = words.next().unwrap_or_default();
            match words.next() {
                Some("blob") => {}
                Some("commit" | "tag") => {
                    with_header.insert(id);
                }
                _ => continue,
            }
            objects.push(Entry { path: Vec::new(), mode: 0, id: id.into() });
        }
        self.store.read_contents(&objects, |object, content| {
            let mut content = BufReader::new(content);
            if with_header.contains(object.id.as_str()) {
                // The header ends with an empty line.
                while content.skip_until(b'\n').with_path(&self.store.dir)? > 1 {}
            }
            let values = self.secrets.values_in(&mut content).with_path(&self.store.dir)?;
            if !values.is_empty() {
                holders.insert(object.id.clone(), values);
            }
            Ok(())
        })?;
        Ok(holders)
    }

    /// Names a file to which a commit with clean parents adds a secret. A file that had the value before is stored with it already, so
    /// its new version is taken out of `suspects`.
    fn find_added_secret(
        &self,
        commit: &str,
        holders: &HashMap<String, BTreeSet<String>>,
        suspects: &mut BTreeSet<String>,
    ) -> Result<Option<String>> {
        for change in differences(self.store, &[commit])? {
            let Some(values) = holders.get(&change.new.id) else { continue };
            let before = self.find_holders(&format!("{}\n", change.old.id))?;
            if !before.get(&change.old.id).is_some_and(|before| before.is_superset(values)) {
                return Ok(Some(format!("{} in commit {commit:.10}", lossy_string(&change.new.path))));
            }
            suspects.remove(&change.new.id);
        }
        Ok(None)
    }
}

struct TaintedCommit {
    /// The nearest clean commit along the first parents.
    clean_ancestor: Option<String>,
    /// Where the secret is, in this commit or an earlier one.
    cause: String,
}

/// The objects that must not be stored.
#[derive(Default)]
struct Tainted {
    ids: BTreeSet<String>,
    commits: BTreeMap<String, TaintedCommit>,
}

/// What was taken out of a state.
#[derive(Default)]
struct Removed {
    names: Vec<(LeftOutReason, String)>,
    /// Where the secret is, if the recorded HEAD lacks some of the work because of it.
    from_head: Option<String>,
}

impl Tainted {
    fn newest_clean(&self, id: &str) -> Option<String> {
        if !self.ids.contains(id) {
            return Some(id.into());
        }
        self.commits.get(id)?.clean_ancestor.clone()
    }

    /// `name` can be abbreviated.
    fn has(&self, name: &str) -> bool {
        self.ids.range(name.to_owned()..).next().is_some_and(|id| id.starts_with(name))
    }

    fn remove_from(&self, state: &mut RepositoryState) -> Removed {
        let mut removed = Removed::default();
        if let Some(commit) = state.head.as_ref().and_then(|head| self.commits.get(head)) {
            removed.names.push((LeftOutReason::SecretInHistory, commit.cause.clone()));
            removed.from_head = Some(commit.cause.clone());
            state.head.clone_from(&commit.clean_ancestor);
            if state.head.is_none() && !state.symbolic.contains_key(&b"HEAD"[..]) {
                state.set_branch(UNBORN_BRANCH);
            }
        }
        self.remove_refs(state, &mut removed);
        self.remove_reflog_lines(state, &mut removed);
        self.remove_unfinished_operation(state, &mut removed);
        removed
    }

    fn remove_refs(&self, state: &mut RepositoryState, removed: &mut Removed) {
        for (name, id) in std::mem::take(&mut state.refs) {
            if !self.ids.contains(&id) {
                state.refs.insert(name, id);
                continue;
            }
            // A linked worktree has the refs of its main repository, which names them.
            let is_named = state.link.is_some() || state.symbolic.get(&b"HEAD"[..]) == Some(&name);
            if !is_named && WORK_REFS.iter().any(|prefix| name.0.starts_with(prefix)) {
                removed.names.push((LeftOutReason::SecretInHistory, lossy_string(&name.0)));
            }
            // A tag at another commit would mislead.
            if name.0.starts_with(b"refs/heads/")
                && let Some(clean) = self.newest_clean(&id)
            {
                state.refs.insert(name, clean);
            }
        }
    }

    /// The stashes are the lines of a reflog too.
    fn remove_reflog_lines(&self, state: &mut RepositoryState, removed: &mut Removed) {
        let digits = state.format.id_hex_digits();
        for (name, log) in &mut state.files {
            if !name.0.starts_with(b"logs/")
                || !object_names_in(&name.0, &log.0).iter().any(|id| self.has(id))
            {
                continue;
            }
            let lines: Vec<_> = log.0.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).collect();
            let (mut kept, mut previous) = (Vec::new(), "0".repeat(digits));
            for (number, line) in lines.iter().enumerate() {
                // A line begins with the old id and the new id.
                let Some(id) = line.get(digits + 1..=2 * digits).map(lossy_string) else { continue };
                if !self.ids.contains(&id) {
                    kept.push([previous.as_bytes(), &line[digits..]].concat());
                    previous = id;
                } else if name.0 == STASH_LOG && state.link.is_none() {
                    let stash = format!("stash@{{{}}}", lines.len() - 1 - number);
                    removed.names.push((LeftOutReason::SecretInHistory, stash));
                } else if removed.from_head.is_none() && name.0 != STASH_LOG {
                    removed.names.push((LeftOutReason::SecretInReflog, "part of the reflog".into()));
                }
            }
            if name.0 == STASH_LOG && !kept.is_empty() {
                state.refs.insert(ByteString(STASH_REF.into()), previous);
            }
            log.0 = join_terminated(kept, b'\n');
        }
    }

    /// A merge, rebase or bisection cannot go on without its commits, or from another HEAD.
    fn remove_unfinished_operation(&self, state: &mut RepositoryState, removed: &mut Removed) {
        let is_tainted = |name: &ByteString, content: &ByteString| {
            object_names_in(&name.0, &content.0).iter().any(|id| self.has(id))
        };
        let is_of_operation = |name: &ByteString| {
            let folder = name.0.split(|byte| *byte == b'/').next().unwrap_or_default();
            !LEFTOVERS.contains(&folder)
                && PER_WORKTREE_PATHS.split(' ').any(|path| path.as_bytes() == folder)
        };
        state.files.retain(|name, content| !(LEFTOVERS.contains(&&name.0[..]) && is_tainted(name, content)));
        let is_affected = state.files.iter().any(|(name, content)| {
            is_of_operation(name) && (removed.from_head.is_some() || is_tainted(name, content))
        });
        if is_affected {
            let what = "the history of an unfinished merge, rebase or bisection";
            state.files.retain(|name, _| !is_of_operation(name));
            removed.names.push((LeftOutReason::SecretInHistory, what.into()));
            removed.from_head.get_or_insert_with(|| what.into());
        }
    }
}
