//! The operations that the host agent performs on files that a runner can change. Each operation is called a *job*. All
//! functions here block.
//!
//! A runner can be isolated under a separate Unix account. Such a runner could plant a symlink to make the host agent touch files
//! that the runner must not access. So a [`worker`](super::worker) process performs its jobs, under the runner's account. For any
//! other runner, the host agent performs the jobs itself.
//!
//! Some jobs concern the coding agent, such as Claude Code, that the runner runs. In those jobs, `kind` says which coding agent
//! it is, and `dir` is the directory with the coding agent's own files.
//!
//! Other jobs concern checkpoints. A *vault* is the local repository that holds the checkpoints' git objects. A *pack* is a file
//! of such objects, which is uploaded to the cluster's nodes or downloaded from them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, from_value, to_value};
use stratavore_adapter::gate::{self, HeldCall, Permit};
use stratavore_adapter::mail::{self, Handed, Outbox};
use stratavore_adapter::questions::{self, Answer, QuestionState};
use stratavore_adapter::{Home, Kind, Status};
use stratavore_checkpoint::{
    Baseline, CheckSettings, Checkpoint, CheckpointRequest, Comparison, Conflict, Destination, History,
    LargeFiles, MergePlan, Merged, NewCheckpoint, Pack, PackDir, RemoteBranch, Searches, Settings,
    SharedHistory, Sides, TestChanges, Vault,
};
use stratavore_journal::Terms;
use stratavore_settings::remove::force_remove_dir;

use super::Error;
use super::assessment::{TreeSource, changed_lines, compare, write_trial_tree};
use super::container_files::container_files;
use super::entrypoint::StatusWriter;
use super::memory::{Change, StoredMemory, changed_memory, install_memory};
use super::planning::{end_planning, has_planning_edits, pause_planning, resume_planning};
use super::prepare::first_files::{commit_first_files, note_plain_tree};
use super::preview::prepare_preview_tree;
use super::project_files::{first_draft, project_path, project_paths};
use super::pushes::import_push;
use super::repository::contents::{Commits, receive_contents};
use super::repository::launch_settings::{LaunchSettings, unapplied_settings};
use super::stored_setup::{Fallback, place_stored};
use super::target::{has_ref, import_commits};
use super::task_files::{end_base_trial, last_failure, note_start, record_setup_edits, test_changes};
use super::terms::{read_terms, receive, settings};
use super::used_registries::used_registries;
use super::worker::{Confinement, Outcome, Workers};
use crate::isolation::account::Account;
use crate::isolation::devcontainer;
use crate::isolation::sandbox::BubblewrapSettings;
use crate::isolation::setup::reads::{self, Fingerprints};

/// The timeout for a job on a few files.
const SHORT_TIMEOUT: Duration = Duration::from_mins(1);
/// The timeout for a job on a whole tree. It exceeds the two hours that a single git command is allowed to take.
const LONG_TIMEOUT: Duration = Duration::from_hours(3);
/// The name of the job that opens a file. It is not listed in `jobs!`, because its result is a file descriptor.
const OPEN_JOB: &str = "open";

/// Performs jobs as the Unix account that owns the files. It holds that account's workers, or `None` if the files belong to the
/// host agent's own account.
#[derive(Debug, Clone, Default)]
pub(super) struct Owner(Option<Arc<Workers>>);

/// For each listed function, generates a method of [`Owner`] with the same name that runs the function as the files' owner. Also
/// generates [`perform`], which a worker calls to run the job with a given name.
macro_rules! jobs {
    ($($timeout:ident $name:ident($($argument:ident: $type:ty),+) -> $outcome:ty;)*) => {
        impl Owner {
            $(pub(super) fn $name(&self, $($argument: $type),+) -> Result<$outcome, Error> {
                let Some(workers) = &self.0 else { return $name($($argument),+) };
                Ok(from_value(workers.call(stringify!($name), to_value(($($argument,)+))?, $timeout)?.0)?)
            })*
        }

        pub(super) fn perform(job: &str, arguments: Value) -> Result<Outcome, Error> {
            match job {
                $(stringify!($name) => {
                    let ($($argument,)+) = from_value(arguments)?;
                    Ok((to_value($name($($argument),+)?)?, None))
                })*
                OPEN_JOB => {
                    let (path, access): (PathBuf, _) = from_value(arguments)?;
                    Ok((Value::Null, Some(open(&path, access)?)))
                }
                _ => Err(Error::Failed(format!("there is no job {job}"))),
            }
        }
    };
}

jobs! {
    SHORT_TIMEOUT status(kind: Kind, dir: PathBuf) -> Status;
    SHORT_TIMEOUT transcripts(kind: Kind, dir: PathBuf) -> Vec<(String, u64)>;
    SHORT_TIMEOUT outbox(dir: PathBuf, typed_from: u64) -> Outbox;
    SHORT_TIMEOUT hand_messages(dir: PathBuf, handed: Handed) -> ();
    SHORT_TIMEOUT publish_permit(dir: PathBuf, permit: Permit) -> ();
    SHORT_TIMEOUT held_calls(dir: PathBuf) -> Vec<HeldCall>;
    SHORT_TIMEOUT questions(kind: Kind, dir: PathBuf, known_keys: Vec<String>) -> Vec<QuestionState>;
    SHORT_TIMEOUT deliver_answer(dir: PathBuf, question_key: String, answer: Answer) -> ();
    SHORT_TIMEOUT forget_question(dir: PathBuf, question_key: String) -> ();
    SHORT_TIMEOUT post_terminal_question(dir: PathBuf, description: String) -> ();
    SHORT_TIMEOUT clear_conversation(kind: Kind, dir: PathBuf) -> ();
    SHORT_TIMEOUT install_home(content: Vec<u8>, dir: PathBuf) -> ();
    SHORT_TIMEOUT remove_home(dir: PathBuf, memory_record: PathBuf) -> ();
    // These two jobs are defined in the module `memory`. They concern the notes that a coding agent keeps across conversations.
    // `record_file` holds the notes as of their last upload or download, so that later changes can be found.
    SHORT_TIMEOUT install_memory(changes: Vec<Change>, dir: PathBuf, record_file: PathBuf) -> ();
    SHORT_TIMEOUT changed_memory(dir: PathBuf, record_file: PathBuf, secrets: Vec<String>) -> (Change, StoredMemory);
    SHORT_TIMEOUT settings(tree: PathBuf, trusted: Option<String>, stored: Option<String>) -> Settings;
    SHORT_TIMEOUT place_stored(tree: PathBuf, files: stratavore_journal::setup::Files) -> ();
    SHORT_TIMEOUT project_path(tree: PathBuf, path: String) -> PathBuf;
    LONG_TIMEOUT project_paths(tree: PathBuf) -> BTreeSet<String>;
    LONG_TIMEOUT first_draft(tree: PathBuf, stored: Option<String>) -> String;
    SHORT_TIMEOUT unapplied_settings(tree: PathBuf, base: String, applied: LaunchSettings) -> Option<String>;
    SHORT_TIMEOUT read_terms(tree: PathBuf, trusted: Vec<String>, fallback: Fallback) -> Terms;
    LONG_TIMEOUT receive(tree: PathBuf, shared: SharedHistory, tips: BTreeMap<String, String>) -> ();
    LONG_TIMEOUT import_commits(tree: PathBuf, pack: PathBuf, commit: String) -> ();
    LONG_TIMEOUT import_push(tree: PathBuf, pack: PathBuf, push: stratavore_journal::push::Push) -> ();
    SHORT_TIMEOUT has_ref(tree: PathBuf, name: String) -> bool;
    SHORT_TIMEOUT remote_urls(tree: PathBuf) -> Vec<String>;
    SHORT_TIMEOUT container_files(tree: PathBuf, trusted: Option<String>) -> devcontainer::Files;
    LONG_TIMEOUT used_registries(tree: PathBuf, commit: Option<String>, project_file: Option<String>) -> Vec<String>;
    SHORT_TIMEOUT place_worktrees(tree: PathBuf, seen_at: PathBuf) -> ();
    SHORT_TIMEOUT create_dir(dir: PathBuf) -> ();
    SHORT_TIMEOUT rename(from: PathBuf, to: PathBuf) -> ();
    SHORT_TIMEOUT pack_path(vault: PathBuf, pack: Pack) -> PathBuf;
    SHORT_TIMEOUT remove_packs(vault: PathBuf, packs: Vec<Pack>) -> ();
    LONG_TIMEOUT remove(dir: PathBuf) -> ();
    LONG_TIMEOUT remove_tree(tree: PathBuf) -> ();
    LONG_TIMEOUT worktree(source: PathBuf, tree: Destination, branch: String) -> Option<String>;
    LONG_TIMEOUT check_out(source: RemoteBranch, destination: Destination, branch: String, shared: SharedHistory) -> ();
    LONG_TIMEOUT receive_contents(tree: PathBuf, shared: SharedHistory, commits: Commits) -> Vec<String>;
    LONG_TIMEOUT hidden_values(vault: PathBuf, tree: PathBuf, secrets: Vec<String>, plain: Vec<String>, searches: Searches) -> (Vec<String>, Searches);
    LONG_TIMEOUT inputs_hash(tree: PathBuf, stored: Option<String>) -> String;
    LONG_TIMEOUT setup_differences(tree: PathBuf, read: Fingerprints) -> Vec<String>;
    LONG_TIMEOUT make_mount_points(root: PathBuf, dirs: Vec<String>, is_work_tree: bool) -> Vec<String>;
    LONG_TIMEOUT share_from(vault: PathBuf, packs: PackDir, checkpoint: Checkpoint) -> ();
    LONG_TIMEOUT take(checkpoint_source: CheckpointSource, histories: Vec<History>, status_writer: StatusWriter) -> (Option<NewCheckpoint>, Option<Duration>);
    LONG_TIMEOUT missing(vault: PathBuf, checkpoint: Checkpoint) -> Vec<Pack>;
    LONG_TIMEOUT restore(target: RestoreTarget, checkpoint: Checkpoint, status_writer: StatusWriter) -> ();
    LONG_TIMEOUT import(vault: PathBuf, checkpoint: Checkpoint) -> ();
    LONG_TIMEOUT merge(vault: PathBuf, plan: MergePlan, branch: Option<RemoteBranch>) -> Merged;
    LONG_TIMEOUT record_conflicts(tree: PathBuf, conflicts: Vec<Conflict>) -> Vec<String>;
    LONG_TIMEOUT baseline(tree: PathBuf, inherited: Option<String>) -> Baseline;
    LONG_TIMEOUT rewind(vault: PathBuf, to: Checkpoint, current: Checkpoint, tree: PathBuf) -> ();
    LONG_TIMEOUT test_changes(vault: PathBuf, pair: [Checkpoint; 2], checks: CheckSettings, by_products: Vec<String>) -> TestChanges;
    LONG_TIMEOUT compare(vault: PathBuf, sides: Sides, checks: CheckSettings) -> Comparison;
    LONG_TIMEOUT changed_lines(vault: PathBuf, sides: Sides) -> stratavore_test_report::ChangedLines;
    LONG_TIMEOUT write_trial_tree(vault: PathBuf, source: TreeSource, tree: Destination, shared: SharedHistory) -> ();
    LONG_TIMEOUT end_base_trial(tree: PathBuf) -> ();
    LONG_TIMEOUT has_planning_edits(tree: PathBuf, home: PathBuf) -> bool;
    LONG_TIMEOUT pause_planning(tree: PathBuf, home: PathBuf) -> ();
    LONG_TIMEOUT resume_planning(tree: PathBuf, home: PathBuf) -> ();
    LONG_TIMEOUT end_planning(tree: PathBuf, home: PathBuf) -> Vec<String>;
    LONG_TIMEOUT note_start(tree: PathBuf) -> ();
    LONG_TIMEOUT note_plain_tree(vault: PathBuf, newest: Checkpoint, tree: PathBuf, home: PathBuf) -> ();
    LONG_TIMEOUT commit_first_files(vault: PathBuf, first: Checkpoint, tree: PathBuf) -> Option<String>;
    LONG_TIMEOUT last_failure(tree: PathBuf, home: PathBuf) -> Option<super::work::last_failure::LastFailure>;
    LONG_TIMEOUT record_setup_edits(tree: PathBuf, home: PathBuf) -> ();
    LONG_TIMEOUT prepare_preview_tree(tree: PathBuf, base_commit: Option<String>) -> ();
    LONG_TIMEOUT prune(vault: PathBuf, keep: Vec<Checkpoint>) -> ();
}

impl Owner {
    pub(super) fn for_account(account: Option<&Account>) -> Self {
        Self(account.map(|account| Arc::new(Workers::new(Confinement::Account(account.clone())))))
    }

    pub(super) fn for_sandbox(bubblewrap: BubblewrapSettings, files: PathBuf, project: String) -> Self {
        Self(Some(Arc::new(Workers::new(Confinement::Sandbox { bubblewrap, files, project }))))
    }

    /// Whether the jobs run in a worker, which cannot reach the host agent's own files.
    pub(super) fn is_confined(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn account(&self) -> Option<&Account> {
        match &self.0.as_ref()?.confinement {
            Confinement::Account(account) => Some(account),
            Confinement::Sandbox { .. } => None,
        }
    }

    /// `None` for the host agent's own user.
    pub(super) fn uid(&self) -> Option<u32> {
        match &self.0.as_ref()?.confinement {
            Confinement::Account(account) => Some(account.uid),
            Confinement::Sandbox { bubblewrap, .. } => bubblewrap.uid,
        }
    }

    pub(super) fn sandbox_dir(&self) -> Option<&PathBuf> {
        match &self.0.as_ref()?.confinement {
            Confinement::Account(_) => None,
            Confinement::Sandbox { files, .. } => Some(files),
        }
    }

    /// Opens a regular file with the owner's permissions.
    pub(super) fn open(&self, path: &Path, access: Access) -> io::Result<File> {
        let Some(workers) = &self.0 else { return open(path, access) };
        let (_, file) = workers.call(OPEN_JOB, to_value((path, access))?, SHORT_TIMEOUT)?;
        // The kernel drops the descriptor that the worker sent if this process cannot open any more files.
        file.ok_or_else(|| io::Error::other("the host agent has too many open files"))
    }
}

/// How to open a file. For writing, a missing file and its directory are created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Access {
    Read,
    Append,
    Replace,
}

/// What a checkpoint is taken of.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct CheckpointSource {
    pub(super) vault: PathBuf,
    pub(super) tree: PathBuf,
    /// A session works in `tree`, which is the project's own directory.
    pub(super) is_in_place: bool,
    /// The kind of coding agent, and the session's directory for the coding agent's own files.
    pub(super) agent: Option<(Kind, PathBuf)>,
    /// The newest permanent checkpoint, on which the new checkpoint builds. Checkpoints that are taken automatically while the
    /// coding agent works are temporary: the next checkpoint replaces them. All others are permanent.
    pub(super) base: Option<Checkpoint>,
    /// The newest checkpoint, whether permanent or temporary.
    pub(super) last: Option<Checkpoint>,
    pub(super) baseline: Option<Baseline>,
    pub(super) base_rule: Option<stratavore_checkpoint::BaseRule>,
    pub(super) large_files: LargeFiles,
    /// A changed file is left out of the checkpoint if it contains one of these values.
    pub(super) secrets: Vec<String>,
}

/// Where a checkpoint is restored.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct RestoreTarget {
    pub(super) vault: PathBuf,
    pub(super) destination: Destination,
    /// The session's directory for the coding agent's own files.
    pub(super) agent: PathBuf,
    /// The new git branch on which the restored tree is put, if any.
    pub(super) branch: Option<String>,
    pub(super) shared: SharedHistory,
    pub(super) files: RestoredFiles,
}

/// Which of a checkpoint's files are restored.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum RestoredFiles {
    AsSaved,
    /// What a clone of the session's commit has, and the carried files.
    Delivered,
}

fn open(path: &Path, access: Access) -> io::Result<File> {
    let mut options = File::options();
    match access {
        Access::Read => options.read(true),
        Access::Append => options.create(true).append(true),
        Access::Replace => options.create(true).write(true).truncate(true),
    };
    path.parent().filter(|_| access != Access::Read).map_or(Ok(()), fs::create_dir_all)?;
    // Without `O_NONBLOCK`, opening a named pipe would block until another process opened its other end.
    let file = options.custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY).open(path)?;
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::Error::other(format!("{} is not a regular file", path.display())))
    }
}

/// Reads the coding agent's status, such as whether it is working or waiting.
fn status(kind: Kind, dir: PathBuf) -> Result<Status, Error> {
    Ok(kind.status(&dir))
}

fn outbox(dir: PathBuf, typed_from: u64) -> Result<Outbox, Error> {
    Ok(mail::read(&dir, typed_from))
}

fn hand_messages(dir: PathBuf, handed: Handed) -> Result<(), Error> {
    mail::hand(&dir, &handed).map_err(|error| Error::Failed(error.to_string()))
}

fn publish_permit(dir: PathBuf, permit: Permit) -> Result<(), Error> {
    gate::publish(&dir, &permit).map_err(|error| Error::Failed(error.to_string()))
}

fn held_calls(dir: PathBuf) -> Result<Vec<HeldCall>, Error> {
    Ok(gate::held_calls(&dir))
}

/// Lists the questions that the coding agent has asked a person. `known_keys` identifies the questions that the caller has
/// already read. These are listed too, but their text is left out.
fn questions(kind: Kind, dir: PathBuf, known_keys: Vec<String>) -> Result<Vec<QuestionState>, Error> {
    Ok(questions::list(kind, &dir, &known_keys))
}

fn deliver_answer(dir: PathBuf, question_key: String, answer: Answer) -> Result<(), Error> {
    questions::deliver(&dir, &question_key, &answer).map_err(|error| Error::Failed(error.to_string()))
}

fn forget_question(dir: PathBuf, question_key: String) -> Result<(), Error> {
    questions::remove(&dir, &question_key);
    Ok(())
}

/// Adds a question to those that [`questions()`] lists. The added question tells people that the coding agent is waiting at a
/// dialog that appears only on its terminal.
fn post_terminal_question(dir: PathBuf, description: String) -> Result<(), Error> {
    questions::post_terminal_question(&dir, &description).map_err(|error| Error::Failed(error.to_string()))
}

/// Lists the names of the coding agent's transcript files, each with its length in bytes.
fn transcripts(kind: Kind, dir: PathBuf) -> Result<Vec<(String, u64)>, Error> {
    let with_length =
        |name: String| fs::metadata(dir.join(&name)).ok().map(|metadata| (name, metadata.len()));
    Ok(kind.transcripts(&dir).into_iter().filter_map(with_length).collect())
}

/// Removes the transcripts, and the files that describe an earlier run of the coding agent.
fn clear_conversation(kind: Kind, dir: PathBuf) -> Result<(), Error> {
    fs::create_dir_all(&dir)?;
    stratavore_adapter::remove_run_state(&dir);
    Ok(kind.transcripts(&dir).iter().try_for_each(|name| fs::remove_file(dir.join(name)))?)
}

/// Unpacks `content` into `dir`. `content` is a serialized [`Home`]: the user's personal settings for the coding agent.
fn install_home(content: Vec<u8>, dir: PathBuf) -> Result<(), Error> {
    Home::from_bytes(&content)
        .and_then(|home| home.install(&dir))
        .map_err(|error| Error::Failed(error.to_string()))
}

/// Removes a person's settings and memory.
fn remove_home(dir: PathBuf, memory_record: PathBuf) -> Result<(), Error> {
    // The record goes first, or the notes would count as deleted by the session.
    memory_record.exists().then(|| fs::remove_file(memory_record)).transpose()?;
    Home::remove(&dir);
    Ok(())
}

fn remote_urls(tree: PathBuf) -> Result<Vec<String>, Error> {
    Ok(stratavore_checkpoint::remote_urls(&tree)?)
}

fn place_worktrees(tree: PathBuf, seen_at: PathBuf) -> Result<(), Error> {
    Ok(stratavore_checkpoint::place_worktrees(&tree, &seen_at)?)
}

fn create_dir(dir: PathBuf) -> Result<(), Error> {
    Ok(fs::create_dir(dir)?)
}

fn rename(from: PathBuf, to: PathBuf) -> Result<(), Error> {
    Ok(fs::rename(from, to)?)
}

fn pack_path(vault: PathBuf, pack: Pack) -> Result<PathBuf, Error> {
    Ok(Vault::open(&vault)?.pack_path(&pack))
}

fn remove_packs(vault: PathBuf, packs: Vec<Pack>) -> Result<(), Error> {
    let vault = Vault::open(&vault)?;
    packs.iter().for_each(|pack| drop(fs::remove_file(vault.pack_path(pack))));
    Ok(())
}

/// Removes a directory with all its contents.
fn remove(dir: PathBuf) -> Result<(), Error> {
    Ok(force_remove_dir(&dir)?)
}

/// Removes a work tree, and the temporary directories that an interrupted restore has left beside it.
fn remove_tree(tree: PathBuf) -> Result<(), Error> {
    let siblings = tree.with_file_name("").read_dir()?.flatten();
    let leftovers = siblings.filter(|entry| entry.file_name().to_string_lossy().starts_with(".stratavore-"));
    Ok(leftovers.map(|entry| entry.path()).chain([tree]).try_for_each(|dir| force_remove_dir(&dir))?)
}

/// Creates the work tree `tree` as a clone of the repository `source`, on a new branch.
/// Returns a note for the person.
fn worktree(source: PathBuf, tree: Destination, branch: String) -> Result<Option<String>, Error> {
    Ok(stratavore_checkpoint::clone_work_tree(&source, tree, &branch)?)
}

fn check_out(
    source: RemoteBranch,
    destination: Destination,
    branch: String,
    shared: SharedHistory,
) -> Result<(), Error> {
    Ok(source.check_out(destination, &branch, &shared)?)
}

fn inputs_hash(tree: PathBuf, stored: Option<String>) -> Result<String, Error> {
    Ok(match stored.filter(|_| stratavore_settings::project::lacks_setup(&tree)) {
        Some(text) => stratavore_checkpoint::inputs_hash_with(&tree, Settings::parse(text.as_bytes())?)?,
        None => stratavore_checkpoint::inputs_hash(&tree)?,
    })
}

fn setup_differences(tree: PathBuf, read: Fingerprints) -> Result<Vec<String>, Error> {
    Ok(reads::differences(&tree, &read))
}

fn make_mount_points(root: PathBuf, dirs: Vec<String>, is_work_tree: bool) -> Result<Vec<String>, Error> {
    Ok(stratavore_checkpoint::make_mount_points(&root, dirs, is_work_tree)?)
}

fn share_from(vault: PathBuf, packs: PackDir, checkpoint: Checkpoint) -> Result<(), Error> {
    Ok(Vault::open(&vault)?.share_from(&packs, &checkpoint)?)
}

fn hidden_values(
    vault: PathBuf,
    tree: PathBuf,
    secrets: Vec<String>,
    plain: Vec<String>,
    mut searches: Searches,
) -> Result<(Vec<String>, Searches), Error> {
    Ok((Vault::open(&vault)?.hidden_values(&tree, &secrets, &plain, &mut searches)?, searches))
}

/// Takes a checkpoint, or returns `None` if nothing has changed since the last one. `histories` describes the packs of commit
/// history that the cluster already stores for the project. The checkpoint can reuse them, so that the same commits are not
/// uploaded again. `status_writer` receives progress messages.
/// Also returns the processor time that this process has used meanwhile.
fn take(
    checkpoint_source: CheckpointSource,
    histories: Vec<History>,
    status_writer: StatusWriter,
) -> Result<(Option<NewCheckpoint>, Option<Duration>), Error> {
    let CheckpointSource {
        vault,
        tree,
        is_in_place,
        agent,
        base,
        last,
        baseline,
        base_rule,
        large_files,
        secrets,
    } = &checkpoint_source;
    let agent_dir = agent.as_ref().map(|(_, dir)| dir.as_path());
    let agent_files = &agent.as_ref().map(|(kind, dir)| kind.files_to_checkpoint(dir)).unwrap_or_default();
    let (base, last) = (base.as_ref(), last.as_ref());
    let request = CheckpointRequest {
        tree,
        agent_dir,
        agent_files,
        base,
        last,
        baseline: baseline.as_ref(),
        base_rule: base_rule.as_ref(),
        large_files: *large_files,
        histories: &histories,
        secrets,
    };
    let before = processor_time();
    let take = if *is_in_place { Vault::take_in_place } else { Vault::take };
    let taken = take(&Vault::open(vault)?, &request, &|step| status_writer.report_checkpoint_step(step))?;
    Ok((taken, processor_time().zip(before).map(|(after, before)| after.saturating_sub(before))))
}

/// What this process and the children that it has waited for, such as git, have used.
fn processor_time() -> Option<Duration> {
    /// The length of the clock tick in `/proc`, on every architecture that hosts run on.
    const TICK_MS: u64 = 10;
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The fields utime, stime, cutime and cstime.
    let fields = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(4);
    let ticks: Option<u64> = fields.map(|field| field.parse::<u64>().ok()).sum();
    Some(Duration::from_millis(ticks? * TICK_MS))
}

/// Returns the packs that the checkpoint needs and that the vault does not have yet.
fn missing(vault: PathBuf, checkpoint: Checkpoint) -> Result<Vec<Pack>, Error> {
    Ok(Vault::open(&vault)?.missing_packs(&checkpoint))
}

fn restore(
    RestoreTarget { vault, destination, agent: agent_dir, branch, shared, files }: RestoreTarget,
    checkpoint: Checkpoint,
    status_writer: StatusWriter,
) -> Result<(), Error> {
    let vault = Vault::open(&vault)?;
    let checkpoint = match files {
        RestoredFiles::AsSaved => checkpoint,
        RestoredFiles::Delivered => vault.as_delivered(&checkpoint)?,
    };
    let tree = destination.tree.clone();
    vault.restore_sharing(&checkpoint, destination, Some(&shared), &|step| {
        status_writer.report_checkpoint_step(step)
    })?;
    vault.restore_agent_files(&checkpoint, &agent_dir)?;
    Ok(branch.map_or(Ok(()), |branch| stratavore_checkpoint::switch_to_new_branch(&tree, &branch))?)
}

fn import(vault: PathBuf, checkpoint: Checkpoint) -> Result<(), Error> {
    Ok(Vault::open(&vault)?.import(&checkpoint)?)
}

fn merge(vault: PathBuf, plan: MergePlan, branch: Option<RemoteBranch>) -> Result<Merged, Error> {
    Ok(Vault::open(&vault)?.merge(&plan, branch.as_ref())?)
}

fn record_conflicts(tree: PathBuf, conflicts: Vec<Conflict>) -> Result<Vec<String>, Error> {
    Ok(stratavore_checkpoint::record_conflicts(&tree, &conflicts)?)
}

fn baseline(tree: PathBuf, inherited: Option<String>) -> Result<Baseline, Error> {
    Ok(Baseline::read(&tree, inherited)?)
}

/// Changes the files in `tree` from the checkpoint `current` to the checkpoint `to`.
fn rewind(vault: PathBuf, to: Checkpoint, current: Checkpoint, tree: PathBuf) -> Result<(), Error> {
    Ok(Vault::open(&vault)?.rewind(&to, &current, &tree)?)
}

/// Drops the locally created objects that no checkpoint in `keep` needs.
fn prune(vault: PathBuf, keep: Vec<Checkpoint>) -> Result<(), Error> {
    Ok(Vault::open(&vault)?.prune(&Vec::from_iter(&keep))?)
}
