//! `stratavore sessions update` and `sessions check`, which work on a session's files without a new request to the model.

use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use stratavore_checkpoint::LocalBranch;
use stratavore_journal::{names, remote};
use stratavore_proto::CheckStatus;
use stratavore_proto::v1::change_action::Action;
use stratavore_proto::v1::continue_task_request::Purpose;
use stratavore_proto::v1::{ChangeAction, ContinueTaskRequest, FetchedBranch, Session, UploadedBranch};
use uuid::Uuid;

use crate::app::App;
use crate::cmd::shared::follow::Followed;
use crate::cmd::shared::{preflight, task};
use crate::cmd::{push, run};
use crate::errors::{Exit, Failure, Result};
use crate::session::failed_to;
use crate::session::store::{Operation, Store};
use crate::{complete, session, view};

#[derive(Debug, Clone, Args)]
pub(super) struct CheckArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    pub(super) session: String,
    /// Exit without waiting for the result.
    #[arg(short = 'd', long)]
    pub(super) detach: bool,
}

#[derive(Debug, Clone, Args)]
pub(super) struct UpdateArgs {
    #[command(flatten)]
    run: CheckArgs,
    /// The branch to merge, from now on; by default the one that the task began on.
    #[arg(long, value_name = "BRANCH")]
    branch: Option<String>,
    /// Take the branch from the project's repository, even if the task was uploaded from this clone.
    #[arg(long)]
    fetch: bool,
}

pub(super) async fn check(app: &App, args: CheckArgs) -> Result<ExitCode> {
    let session = find_resting(app, &args.session).await?;
    if view::change::check_status(&session) == CheckStatus::NotNeeded {
        return Err(Failure::new(Exit::Conflict, format!("{} has no checks", session.name))
            .cause("its base has none in .stratavore.yaml, and it was started without --check")
            .advise(format!(
                "run `stratavore init`, commit the file, and then `stratavore sessions update {}`",
                session.name
            )));
    }
    Box::pin(carry_out(app, session, Action::Check(true), args.detach)).await
}

pub(super) async fn update(app: &App, args: UpdateArgs) -> Result<ExitCode> {
    let session = find_resting(app, &args.run.session).await?;
    if let Some(branch) = &args.branch {
        push::check_is_not_pulled(&session, branch)?;
    }
    let local = if args.fetch { None } else { local_branch(&session, args.branch.as_deref())? };
    let action = match local {
        Some(branch) => Action::Upload(Box::pin(upload(app, &session, branch)).await?),
        None => Action::Fetch(FetchedBranch { branch: args.branch, ..FetchedBranch::default() }),
    };
    Box::pin(carry_out(app, session, action, args.run.detach)).await
}

async fn find_resting(app: &App, name: &str) -> Result<Session> {
    preflight::offer_local_cluster(app).await?;
    let session = Box::pin(session::get_or_adopt(app, name)).await?;
    if session.live {
        let mut cause = "its files could change at any moment".to_owned();
        if let Some(reason) = &session.status_reason {
            cause += &format!("; {}", crate::filter::one_line(&reason.text));
        }
        return Err(Failure::new(Exit::Conflict, format!("{} is still running", session.name))
            .cause(cause)
            .advise(format!(
                "wait for it with `stratavore wait {0}`, or stop it with `stratavore kill {0}`",
                session.name
            )));
    }
    Ok(session)
}

async fn carry_out(app: &App, session: Session, action: Action, detach: bool) -> Result<ExitCode> {
    let mut followed = Followed::from_now_on(app, session).await?;
    let purpose = Purpose::Action(ChangeAction { action: Some(action) });
    let request = ContinueTaskRequest { purpose: Some(purpose), ..Default::default() };
    let response = Box::pin(task::resume(app, &followed.session, request, None)).await?;
    followed.session = response.task.unwrap_or_default();
    Box::pin(run::follow_and_report(app, followed, detach)).await
}

/// The branch in the current directory's clone, if the session is to be updated from there.
fn local_branch(session: &Session, name: Option<&str>) -> Result<Option<LocalBranch>> {
    let is_published =
        session.pull.as_ref().is_some_and(|pull| !["merged", "closed"].contains(&pull.state.as_str()));
    if is_published || session::session_launch_settings(session).repository.is_some() {
        return Ok(None);
    }
    let change = session.change.as_deref().cloned().unwrap_or_default();
    let here = Path::new(".");
    // Any other repository would bring unrelated history.
    let is_clone = |branch: &LocalBranch| change.base.as_ref().is_none_or(|base| branch.knows(base));
    if !LocalBranch::find(here, Some("HEAD")).is_ok_and(|head| head.as_ref().is_some_and(is_clone)) {
        return Ok(None);
    }
    let is_target_on_forge = name.is_none() && change.branch.is_some() && change.branch == change.pull_base;
    let name = name.or(change.branch.as_deref());
    let found = LocalBranch::find(here, name).map_err(failed_to("read this repository"))?;
    if found.is_none() && is_target_on_forge {
        return Ok(None);
    }
    let missing = || {
        let what = name.map_or_else(
            || "no branch is checked out".into(),
            |name| format!("this repository has no branch {name}"),
        );
        Failure::usage(format!("cannot update {}", session.name)).cause(what).advise("name one with --branch")
    };
    found.map(Some).ok_or_else(missing)
}

async fn upload(app: &App, session: &Session, branch: LocalBranch) -> Result<UploadedBranch> {
    view::print_message(&format!("uploading {} at {:.10} from this clone", branch.name, branch.commit));
    if let Some(count @ 1..) = branch.commits_behind() {
        view::print_message(&format!(
            "warning: {} is behind its upstream by {count}; `git pull` gets those commits",
            branch.name
        ));
    }
    let known = Vec::from_iter(session.change.as_ref().and_then(|change| change.base.clone()));
    let dir = tempfile::tempdir()?;
    let file = dir.path().join(names::UPDATE);
    branch.pack(&known, &file).map_err(failed_to("pack the new commits"))?;
    let scope = format!("{}{}", names::UPLOAD_PREFIX, Uuid::now_v7());
    let store = Store::new(app, Operation::UploadFiles);
    remote::upload(&store, &names::object(&scope, names::UPDATE), &file, 0, std::fs::metadata(&file)?.len())
        .await?;
    Ok(UploadedBranch { branch: branch.name, commit: branch.commit, pack: scope })
}
