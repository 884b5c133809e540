//! The `pull` command, which fetches a session's work to this machine. The command takes the
//! session's newest checkpoint and turns it into a Git branch or, outside a repository, a new directory.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use stratavore_adapter::answer::is_feedback;
use stratavore_adapter::shell;
use stratavore_adapter::{Conversation, Kind};
use stratavore_checkpoint::{BranchName, CheckoutObstacle, Checkpoint, Error, PullOptions, PulledBranch};
use stratavore_journal::commit_message;
use stratavore_proto::v1::Session;

use super::shared::chat;
use crate::app::App;
use crate::errors::{OK, Result};
use crate::session::content::Content;
use crate::session::tree::{self, TempVault};
use crate::session::{self, content, env_variable, failed_to};
use crate::view::result::ResultJson;
use crate::{complete, filter, view};

#[derive(Debug, Clone, Args)]
pub(crate) struct PullArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// The branch to create or fast-forward; by default stratavore/NAME, where NAME is the name of the session.
    #[arg(long, value_name = "BRANCH")]
    branch: Option<String>,
    /// Write the files into this new directory instead of a branch. Without this option and outside a repository, they go into a
    /// new directory next to the current one.
    #[arg(long, value_name = "DIR", conflicts_with = "branch")]
    into: Option<PathBuf>,
    /// Also fetch the conversation, so that the coding agent on this machine can resume it.
    #[arg(long)]
    conversation: bool,
}

impl PullArgs {
    pub(super) fn for_session(session: &str, branch: Option<&str>) -> Self {
        Self { session: session.into(), branch: branch.map(String::from), into: None, conversation: false }
    }
}

#[derive(Debug, Default, Serialize)]
pub(super) struct PulledJson {
    session: String,
    branch: Option<String>,
    commit: Option<String>,
    directory: Option<String>,
    /// The shell command that resumes the conversation on this machine.
    resume: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    other_branches: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<ResultJson>,
}

pub(crate) async fn run(app: &App, args: PullArgs) -> Result<ExitCode> {
    let local_dir = std::env::current_dir().map_err(failed_to("determine the current directory"))?;
    let (sentence, fields) = Box::pin(pull_session(app, &local_dir, args)).await?;
    view::session::print_outcome(app.output(), "Pulled", &sentence, fields)?;
    OK
}

/// Pulls into the repository that contains `local_dir`, or into a new directory. Returns a description of the result, as a
/// sentence and as JSON fields.
pub(super) async fn pull_session(
    app: &App,
    local_dir: &Path,
    args: PullArgs,
) -> Result<(String, PulledJson)> {
    let session = session::get(app, &args.session).await?;
    // Ask the machine that runs the session for a fresh checkpoint, and then read what the cluster has stored of the session.
    let mut content = content::checkpoint_and_read(app, &session, args.conversation).await?;
    let mut sentence_parts = Vec::new();
    let mut fields = PulledJson { session: session.id.clone(), ..PulledJson::default() };
    // With `--conversation`, a session without a checkpoint is no error: only the conversation is pulled.
    if !(args.conversation && content.checkpoints.is_empty()) {
        let outcome = |place: String, count: u32| {
            format!(
                "{place} has the work of {}: {count} changed file{}",
                session.name,
                if count == 1 { "" } else { "s" }
            )
        };
        let wants_branch = args.into.is_none() && local_dir.ancestors().any(|dir| dir.join(".git").exists());
        if wants_branch
            && let Some(pulled) =
                Box::pin(pull_into_branch(app, &session, &content, local_dir, args.branch)).await?
        {
            let shows_setup_edits = session.result.is_some() && !has_later_edits(&session, &content);
            for note in &pulled.notes {
                if !(shows_setup_edits && note.starts_with(stratavore_checkpoint::SETUP_NOTE)) {
                    view::print_message(&filter::one_line(note));
                }
            }
            sentence_parts.push(outcome(format!("branch {}", pulled.branch), pulled.files_changed));
            (fields.branch, fields.commit) = (Some(pulled.branch), Some(pulled.commit));
            fields.other_branches = pulled.others;
        } else {
            let files = if args.into.is_some() { Files::AsTheyAre } else { Files::WithoutSetupEdits };
            let dir = args.into.unwrap_or_else(|| unused_sibling(local_dir, &session.name));
            let count = Box::pin(pull_into_directory(app, &session, &content, &dir, files)).await?;
            sentence_parts.push(outcome(dir.display().to_string(), count));
            fields.directory = Some(dir.to_string_lossy().into_owned());
        }
    }
    view::result::announce_without(&session, &["diff", "pull", "publish", "pull_request", "message"]);
    if let Some(pull) = session.pull.as_ref().filter(|pull| !pull.url.is_empty() && !pull.detail.is_empty()) {
        view::print_message(&filter::one_line(&format!("{} is {}: {}", pull.url, pull.state, pull.detail)));
    }
    if has_later_edits(&session, &content) {
        view::print_message(
            "note: the session's files have changed since that result, and those changes were not checked",
        );
    }
    if session.result.is_none()
        && session::coding_agent_kind(&session) != Kind::Command
        && chat::is_busy(&session)
    {
        let state = if session.state() == stratavore_proto::SessionState::Lost {
            "waiting for its host"
        } else {
            &session.state
        };
        view::print_message(&format!(
            "note: {0} is still {state}, so this work may be unfinished and unchecked; `stratavore run --continue {0}` follows it",
            session.name
        ));
    }
    fields.result = session.result.as_ref().map(ResultJson::from);
    if args.conversation {
        // These are the coding agent's transcript files.
        let files = std::mem::take(&mut content.transcript_files)
            .into_iter()
            .map(|(name, text)| (name, text.into_bytes()))
            .collect();
        // `own_id` is the id by which the coding agent knows the conversation. It comes from the latest report that the
        // session's machine has sent to the cluster.
        let own_id = session::latest_report(&session::get(app, &session.id).await?).own_id;
        let conversation = Conversation { kind: session::coding_agent_kind(&session), own_id, files };
        // `install` returns the shell command that resumes the conversation. The argument `env_variable` is a function that
        // looks up variables such as `HOME`.
        let command = conversation
            .install(&env_variable, local_dir)
            .map_err(failed_to("install the conversation on this machine"))?;
        sentence_parts.push(format!("continue the conversation here with: {command}"));
        fields.resume = Some(command);
    }
    Ok((sentence_parts.join("; "), fields))
}

/// A pull has the newest files, so that no edit by `exec` or `cp` is lost. The result says nothing about those.
fn has_later_edits(session: &Session, content: &Content) -> bool {
    let mut checkpoints = content.checkpoints.iter().map(|(_, record)| &record.checkpoint);
    let judged = checkpoints.find(|checkpoint| {
        session.result.as_ref().is_some_and(|result| result.checkpoint == checkpoint.commit)
    });
    judged.zip(checkpoints.next_back()).is_some_and(|(judged, newest)| judged.tree != newest.tree)
}

/// Returns the message for the commit of the `uncommitted` paths, and notes for the user.
fn describe_commit(session: &Session, content: &Content, uncommitted: &[String]) -> (String, Vec<String>) {
    let strays =
        Vec::from_iter(content.scratch_files.iter().filter(|path| uncommitted.contains(*path)).cloned());
    let mut notes = Vec::from_iter(commit_message::strays_note(&strays));
    if let Some(stated) = content.commit_message.as_ref().filter(|_| !has_later_edits(session, content)) {
        return (Vec::from_iter(stated.trim().lines().map(filter::one_line)).join("\n"), notes);
    }
    // The title describes neither a later request nor what is left after the model's own commits.
    let requests = content.messages.iter().filter(|said| said.role == "person" && !is_feedback(&said.text));
    let changed =
        content.checkpoints.last().map_or(0, |(_, record)| record.checkpoint.files_changed as usize);
    let is_whole_change = uncommitted.is_empty() || uncommitted.len() >= changed;
    let is_whole_task = requests.count() <= 1 && is_whole_change;
    let stated_title = session
        .change
        .as_ref()
        .and_then(|change| change.title.as_deref())
        .filter(|_| is_whole_change && session.pull.is_none());
    let title = filter::one_line(&session::latest_report(session).title);
    let subject = commit_message::for_strays(uncommitted, &strays)
        .or_else(|| stated_title.map(filter::one_line))
        .or_else(|| commit_message::for_title(&title).filter(|_| is_whole_task))
        .unwrap_or_else(|| commit_message::for_files("Update", uncommitted));
    if !uncommitted.is_empty()
        && session.result.is_some()
        && session::coding_agent_kind(session) != Kind::Command
    {
        notes.push(format!(
            "the agent wrote no commit message for the final files, so the subject is \"{subject}\""
        ));
    }
    (subject, notes)
}

/// Fetches the newest checkpoint, and says what is wrong with it.
async fn fetch_newest(
    app: &App,
    session: &Session,
    content: &Content,
    vault: &TempVault,
) -> Result<Checkpoint> {
    let checkpoint = &content.checkpoint_of_turn(session, None)?.checkpoint;
    vault.fetch(app, session, checkpoint).await?;
    tree::warn_about_omitted_files(checkpoint);
    if !content.terms.conflicts.is_empty() {
        let newest = checkpoint.clone();
        let paths = content.terms.conflicts.clone();
        let left = vault
            .run_blocking("look for conflicts", move |vault, _| vault.unresolved_conflicts(&newest, &paths))
            .await?;
        if !left.is_empty() {
            view::print_message(&filter::one_line(&format!(
                "Its predecessors still conflict in {}.",
                left.join(", ")
            )));
        }
    }
    Ok(checkpoint.clone())
}

/// Fetches [`Content::root`]. After a restore the store can lack it, which must not keep the work from being pulled.
async fn fetch_root(
    app: &App,
    session: &Session,
    content: &Content,
    vault: &TempVault,
) -> Option<Checkpoint> {
    let root = content.root()?;
    let is_fetched = vault.fetch(app, session, root).await.is_ok();
    if !is_fetched && content.chain_root.is_some() {
        view::print_message(
            "The files that its predecessors began with cannot be fetched, so only its own changes are counted.",
        );
    }
    is_fetched.then(|| root.clone())
}

/// What a pull into a directory writes.
#[derive(Clone, Copy)]
enum Files {
    AsTheyAre,
    WithoutSetupEdits,
}

/// Writes the newest checkpoint into a new directory. Returns how many files the session and its predecessors have changed.
async fn pull_into_directory(
    app: &App,
    session: &Session,
    content: &Content,
    dir: &Path,
    files: Files,
) -> Result<u32> {
    let temp_vault = TempVault::new()?;
    let action = format!("write {}", dir.display());
    let target = std::path::absolute(dir).map_err(failed_to(&action))?;
    let checkpoint = fetch_newest(app, session, content, &temp_vault).await?;
    if let Some(worktree) = checkpoint.worktree() {
        view::print_message(&filter::one_line(&format!("The work is in {}.", dir.join(worktree).display())));
    }
    let root = if content.chain_root.is_some() {
        fetch_root(app, session, content, &temp_vault).await
    } else {
        None
    };
    let restored = temp_vault.run_blocking(&action, move |vault, progress| {
        let written = match files {
            Files::AsTheyAre => checkpoint.clone(),
            Files::WithoutSetupEdits => vault.without_setup_edits(&checkpoint)?,
        };
        vault.restore(&written, &target, progress)?;
        let changes = root.map(|root| vault.changed_files(&root, &checkpoint)).transpose()?;
        Ok(changes.map_or(checkpoint.files_changed, |changes| changes.len() as u32))
    });
    restored.await
}

/// Creates a branch from the newest checkpoint. Returns `None` if `repository` is not a Git repository. The caller prints
/// the branch's notes.
pub(crate) async fn pull_into_branch(
    app: &App,
    session: &Session,
    content: &Content,
    repository: &Path,
    branch: Option<String>,
) -> Result<Option<PulledBranch>> {
    // A vault is a store of Git objects. This temporary one receives the checkpoint.
    let (temp_vault, repository) = (TempVault::new()?, repository.to_owned());
    // Reuse the objects that the local repository already has. If that fails, `fetch` downloads every object.
    temp_vault.vault.borrow_from(&repository).ok();
    let checkpoint = fetch_newest(app, session, content, &temp_vault).await?;
    let root = fetch_root(app, session, content, &temp_vault).await;
    let branch = branch
        .map_or_else(|| BranchName::Preferred(format!("stratavore/{}", session.name)), BranchName::Exact);
    let newest = checkpoint.clone();
    let uncommitted = temp_vault.run_blocking("list the uncommitted files", move |vault, _| {
        vault.patches(&newest, &newest.clone().without_base())?.uncommitted_paths(&newest)
    });
    // The list only improves the message. The pull itself reports a damaged checkpoint.
    let (message, notes) = describe_commit(session, content, &uncommitted.await.unwrap_or_default());
    let options = PullOptions { session: session.id.clone(), branch, message, root };
    let action = "create the branch";
    let pulled = temp_vault.run_blocking(action, move |vault, progress| {
        Ok(vault.pull(&checkpoint, &repository, &options, progress))
    });
    match pulled.await? {
        Ok(pulled) => {
            notes.iter().for_each(|note| view::print_message(&filter::one_line(&format!("note: {note}"))));
            Ok(Some(pulled))
        }
        Err(Error::NoRepository { .. }) => Ok(None),
        Err(
            error @ (Error::CannotSetBranch { why: stratavore_checkpoint::HAS_OWN_COMMITS, .. }
            | Error::BranchCheckedOut { obstacle: CheckoutObstacle::Diverged, .. }),
        ) => {
            let name = &session.name;
            let wait = if session.live {
                format!(", wait for the merge with `stratavore wait {name}`,")
            } else {
                String::new()
            };
            Err(failed_to(action)(error).advise(format!(
                "hand them back with `stratavore push {name}`{wait} and pull again; or pull with --branch ANOTHER_NAME"
            )))
        }
        Err(error @ Error::CannotSetBranch { .. }) => Err(failed_to(action)(error)
            .advise(format!("stratavore pull {} --branch ANOTHER_NAME", session.name))),
        Err(Error::BranchCheckedOut { branch, obstacle }) => {
            let other = shell::quote(&format!("{branch}.new"));
            let next = format!(
                "run `stratavore pull {} --branch {other}`, and then, on {branch} with your own work committed, `git merge --no-overwrite-ignore {other}`",
                session.name
            );
            Err(failed_to(action)(Error::BranchCheckedOut { branch, obstacle }).advise(next))
        }
        Err(error) => Err(failed_to(action)(error)),
    }
}

/// Returns an unused path next to the directory `local_dir`: `name`, or else `name.2`, `name.3` and so on.
fn unused_sibling(local_dir: &Path, name: &str) -> PathBuf {
    let numbered = (2..u32::MAX).map(|n| local_dir.with_file_name(format!("{name}.{n}")));
    std::iter::once(local_dir.with_file_name(name))
        .chain(numbered)
        .find(|dir| !dir.exists())
        .unwrap_or_default()
}
