//! The `pull` command, which fetches a session's work to this machine without changing any existing file. It takes the session's
//! newest checkpoint (a saved state of its files) and turns it into a Git branch or, outside a repository, a new directory.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use serde_json::json;
use stratavore_adapter::Conversation;
use stratavore_checkpoint::{Checkpoint, Error, Pulled};
use stratavore_proto::v1::Session;

use super::OK;
use crate::app::App;
use crate::errors::Result;
use crate::session::tree::{self, TempVault};
use crate::session::{self, cannot, content, variable};
use crate::{complete, filter, view};

#[derive(Debug, Clone, Args)]
pub(crate) struct PullArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// The branch; by default stratavore/NAME.
    #[arg(long, value_name = "BRANCH")]
    branch: Option<String>,
    /// Write the files into this new directory instead. Outside a repository, the default is a sibling of the current directory.
    #[arg(long, value_name = "DIR", conflicts_with = "branch")]
    into: Option<PathBuf>,
    /// Also bring the conversation, for the agent on this machine to resume.
    #[arg(long)]
    conversation: bool,
}

impl PullArgs {
    pub(super) fn of(session: &str, branch: Option<&str>) -> Self {
        Self { session: session.into(), branch: branch.map(String::from), into: None, conversation: false }
    }
}

pub(crate) async fn run(app: &App, args: PullArgs) -> Result<ExitCode> {
    let here = std::env::current_dir().map_err(cannot("determine the current directory"))?;
    let (sentence, fields) = Box::pin(pull_session(app, &here, args)).await?;
    view::session::print_outcome(app.output(), "Pulled", &sentence, fields)?;
    OK
}

/// Pulls into the repository that contains the directory `here`, or into a new directory. Returns a description of the result, as
/// a sentence and as JSON fields.
pub(super) async fn pull_session(
    app: &App,
    here: &Path,
    args: PullArgs,
) -> Result<(String, serde_json::Value)> {
    let session = session::get(app, &args.session).await?;
    let mut content = content::read_fresh(app, &session, args.conversation).await?;
    let (mut clauses, mut fields) = (
        Vec::new(),
        json!({"session": session.id, "branch": null, "commit": null, "directory": null, "resume": null}),
    );
    // With `--conversation`, a session without a checkpoint is no error: only the conversation is pulled.
    if !(args.conversation && content.checkpoints.is_empty()) {
        let checkpoint = content.checkpoint_of_turn(&session, None)?.checkpoint.clone();
        let changed = format!(
            "{} changed file{}",
            checkpoint.files_changed,
            if checkpoint.files_changed == 1 { "" } else { "s" }
        );
        let is_in_git = args.into.is_none() && here.ancestors().any(|dir| dir.join(".git").exists());
        if is_in_git
            && let Some(pulled) = as_branch(app, &session, checkpoint.clone(), here, args.branch).await?
        {
            clauses.push(format!("branch {} has the work of {}: {changed}", pulled.branch, session.name));
            (fields["branch"], fields["commit"]) = (pulled.branch.into(), pulled.commit.into());
        } else {
            let dir = args.into.unwrap_or_else(|| unused_sibling(here, &session.name));
            tree::restore(app, &session, checkpoint, &dir).await?;
            clauses.push(format!("{} has the work of {}: {changed}", dir.display(), session.name));
            fields["directory"] = dir.to_string_lossy().into();
        }
    }
    if args.conversation {
        // These are the agent program's transcript files.
        let files = std::mem::take(&mut content.files)
            .into_iter()
            .map(|(name, text)| (name, text.into_bytes()))
            .collect();
        // `own_id` is the agent program's own id for the conversation.
        let own_id = session::summary(&session::get(app, &session.id).await?).own_id;
        let conversation = Conversation { kind: session::kind(&session), own_id, files };
        // `variable` reads environment variables. The result is the command that resumes the conversation.
        let command = conversation.install(&variable, here).map_err(cannot("bring the conversation"))?;
        clauses.push(format!("continue the conversation here with: {command}"));
        fields["resume"] = command.into();
    }
    Ok((clauses.join("; "), fields))
}

/// Creates a branch from the checkpoint. Returns `None` if `repository` is not a Git repository.
pub(crate) async fn as_branch(
    app: &App,
    session: &Session,
    checkpoint: Checkpoint,
    repository: &Path,
    branch: Option<String>,
) -> Result<Option<Pulled>> {
    // A vault is a store of Git objects. This temporary one receives the checkpoint.
    let (scratch, repository) = (TempVault::new()?, repository.to_owned());
    // Reuse the objects that the local repository already has. If that fails, they are all downloaded instead.
    scratch.vault.borrow_from(&repository).ok();
    scratch.fetch(app, session, &checkpoint).await?;
    tree::warn_about_omitted_files(&checkpoint);
    let branch = branch.unwrap_or_else(|| format!("stratavore/{}", session.name));
    let message = format!(
        "Uncommitted work of session {}\n\n{}",
        session.name,
        filter::one_line(&session::summary(session).title)
    );
    let pulled = scratch.run_blocking("make the branch", move |vault, progress| {
        match vault.pull(&checkpoint, &repository, &branch, message.trim(), progress) {
            Err(Error::NoRepository { .. }) => Ok(None),
            pulled => pulled.map(Some),
        }
    });
    let pulled = pulled.await?;
    pulled
        .iter()
        .flat_map(|pulled| &pulled.notes)
        .for_each(|note| view::print_message(&filter::one_line(note)));
    Ok(pulled)
}

/// Returns an unused path next to the directory `here`: `name`, or else `name.2`, `name.3` and so on.
fn unused_sibling(here: &Path, name: &str) -> PathBuf {
    let numbered = (2..u32::MAX).map(|n| here.with_file_name(format!("{name}.{n}")));
    std::iter::once(here.with_file_name(name)).chain(numbered).find(|dir| !dir.exists()).unwrap_or_default()
}
