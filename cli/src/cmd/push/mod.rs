//! `stratavore push`, the counterpart of `pull`: hands the commits of a local branch to a task.

mod outgoing;
mod underway;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use stratavore_checkpoint::{OutgoingBranch, SessionClone};
use stratavore_proto::v1::change_action::Action;
use stratavore_proto::v1::continue_task_request::Purpose;
use stratavore_proto::v1::{ChangeAction, ContinueTaskRequest, PushedCommits, Session};

use self::outgoing::{Outgoing, unreadable};
use super::run::{ends_by_itself, follow_and_report};
use super::shared::follow::{Followed, OnInterrupt};
use super::shared::{chat, preflight, task};
use crate::app::App;
use crate::errors::{Exit, Failure, OK, Result};
use crate::filter::one_line;
use crate::term::prompt::{Usually, can_ask, offer};
use crate::{complete, session, view};

const PAUSE: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Args)]
pub(crate) struct PushArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// The branch to push; by default the one that `pull` has made.
    #[arg(long, value_name = "BRANCH")]
    branch: Option<String>,
    /// Push even if you have amended, rebased or removed commits that the task has. It gets the difference.
    #[arg(long)]
    force: bool,
    /// Exit without waiting for the checks.
    #[arg(short = 'd', long)]
    detach: bool,
}

#[derive(Debug, Serialize)]
struct UpToDateJson {
    session: String,
    branch: String,
}

pub(crate) async fn run(app: &App, args: PushArgs) -> Result<ExitCode> {
    preflight::offer_local_cluster(app).await?;
    let session = Box::pin(session::get_or_adopt(app, &args.session)).await?;
    let clone = SessionClone::open(Path::new("."), &session.id).map_err(unreadable)?;
    let branch = choose_branch(&clone, &session, args.branch.as_deref())?;
    let name = branch.name.clone();
    let Some(outgoing) = Box::pin(Outgoing::find(app, &session, &clone, branch)).await? else {
        if clone.has_uncommitted().unwrap_or(false) {
            view::print_message("warning: you have uncommitted changes; commit them, and push again");
        }
        let sentence = format!("nothing to push: {} has been given all commits of {name}", session.name);
        let fields = UpToDateJson { session: session.id, branch: name };
        view::session::print_outcome(app.output(), "UpToDate", &sentence, fields)?;
        return OK;
    };
    check_can_take(&session)?;
    if outgoing.is_rewrite() && !args.force {
        return Err(rewritten(&outgoing, &session));
    }
    outgoing.announce(&session);
    let pushed = Box::pin(outgoing.upload(app, &session)).await?;
    let followed = Box::pin(hand_over(app, session, pushed)).await?;
    outgoing.note_sent()?;
    Box::pin(follow_and_report(app, followed, args.detach)).await
}

/// When commits that the person agrees to push reach the session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Timing {
    /// In the run that their message starts, unless the session runs already.
    WithMessage,
    /// In a run of their own, which is awaited.
    Before,
    /// An interruption must not wait for an answer, so the person is only warned.
    Later,
}

/// Call it before a session is continued. It deals with commits that the session lacks on its pulled branches in the current directory,
/// and returns those that have to go with the message.
pub(super) async fn offer_unpushed(
    app: &App,
    session: &Session,
    timing: Timing,
) -> Result<Option<PushedCommits>> {
    let Ok(clone) = SessionClone::open(Path::new("."), &session.id) else { return Ok(None) };
    let Some(outgoing) = Box::pin(find_unpushed(app, session, &clone)).await? else { return Ok(None) };
    let name = &session.name;
    let missing = one_line(&format!("{} has {} that {name} lacks", outgoing.branch.name, outgoing.count()));
    let command = format!("`stratavore push {name}{}`", if outgoing.is_rewrite() { " --force" } else { "" });
    if timing == Timing::Later {
        view::print_message(&format!("warning: {missing}; run {command}"));
        return Ok(None);
    }
    if !can_ask(app) {
        return Err(Failure::new(Exit::Conflict, format!("{name} was not continued")).cause(missing).advise(
            format!(
                "run {command} first; to keep the commits to yourself, rename the branch with `git branch -m`"
            ),
        ));
    }
    view::print_message(&format!("{missing}:"));
    outgoing.print_list();
    let is_wanted = if outgoing.is_rewrite() {
        offer(app, "You have rewritten commits that it has. Push the difference first?", Usually::No)?
    } else {
        offer(app, "Push first?", Usually::Yes)?
    };
    if !is_wanted {
        return Ok(None);
    }
    check_can_take(session)?;
    let pushed = Box::pin(outgoing.upload(app, session)).await?;
    if timing == Timing::WithMessage && !session.live {
        outgoing.note_sent()?;
        return Ok(Some(pushed));
    }
    let mut now = Box::pin(hand_over(app, session.clone(), pushed)).await?.session;
    outgoing.note_sent()?;
    while now.live && !session.live {
        tokio::time::sleep(PAUSE).await;
        now = chat::get_with_retries(app, &session.id).await?;
    }
    Ok(None)
}

async fn find_unpushed<'a>(
    app: &App,
    session: &Session,
    clone: &'a SessionClone,
) -> Result<Option<Outgoing<'a>>> {
    // The session can be continued from a repository that git cannot read.
    let mut branches = clone.pulled_branches().unwrap_or_default();
    // A person who has pulled into the target branch goes on with their own work there.
    branches.retain(|branch| !is_target(session, &branch.name));
    for branch in branches {
        match Box::pin(Outgoing::find(app, session, clone, branch)).await {
            Ok(None) => {}
            // This session can take no commits.
            Err(failure) if failure.exit_status() == Exit::Conflict => break,
            found => return found,
        }
    }
    Ok(None)
}

/// As the target of an update, the session's own branch would take its work out of the diff.
pub(super) fn check_is_not_pulled(session: &Session, name: &str) -> Result<()> {
    let pulled = SessionClone::open(Path::new("."), &session.id).and_then(|clone| clone.pulled_branches());
    let is_default = name.strip_prefix("stratavore/") == Some(session.name.as_str());
    if is_default && pulled.is_ok_and(|all| all.iter().any(|branch| branch.name == name)) {
        return Err(Failure::usage(format!("cannot update {} from {name}", session.name))
            .cause("that branch has the task's own work")
            .advise(format!("to hand your commits back, run `stratavore push {}`", session.name)));
    }
    Ok(())
}

pub(super) fn purpose(pushed: PushedCommits) -> Purpose {
    Purpose::Action(ChangeAction { action: Some(Action::Push(pushed)) })
}

fn is_target(session: &Session, branch: &str) -> bool {
    session.change.as_ref().is_some_and(|change| change.branch.as_deref() == Some(branch))
}

fn choose_branch(clone: &SessionClone, session: &Session, named: Option<&str>) -> Result<OutgoingBranch> {
    let refuse = |why: String, next: String| {
        Failure::usage(format!("cannot push to {}", session.name)).cause(why).advise(next)
    };
    if let Some(name) = named {
        let missing =
            || refuse(format!("this repository has no branch {name}"), "`git branch` lists them".into());
        return clone.branch(name).map_err(unreadable)?.ok_or_else(missing);
    }
    let checked_out = clone.checked_out().map_err(unreadable)?;
    let mut pulled = clone.pulled_branches().map_err(unreadable)?;
    if let Some(at) = pulled.iter().position(|branch| Some(&branch.name) == checked_out.as_ref()) {
        return Ok(pulled.swap_remove(at));
    }
    let is_moved = |branch: &OutgoingBranch| branch.pulled.as_ref() != Some(&branch.commit);
    let mut moved = Vec::from_iter(pulled.iter().filter(|branch| is_moved(branch)).cloned());
    // The person may have begun a branch of their own on the pulled one.
    if let Some(name) = checked_out.filter(|name| !is_target(session, name))
        && !clone.is_pulled(&name).map_err(unreadable)?
        && let Some(own) = clone.branch(&name).map_err(unreadable)?.filter(is_moved)
    {
        let base = session.change.as_ref().and_then(|change| change.base.as_ref());
        let has_work =
            own.pulled.as_ref().is_some_and(|shared| base.is_none_or(|base| !clone.contains(base, shared)));
        moved.extend(has_work.then_some(own));
    }
    if moved.len() > 1 {
        let names = Vec::from_iter(moved.iter().map(|branch| branch.name.as_str())).join(", ");
        return Err(refuse(
            format!("several branches have commits for it: {names}"),
            "name one with --branch".into(),
        ));
    }
    if let Some(found) = moved.pop().or_else(|| pulled.into_iter().next()) {
        return Ok(found);
    }
    let on_forge = session.pull.as_ref().map(|pull| &pull.branch).filter(|name| !name.is_empty());
    let fetched = on_forge.map(|name| clone.branch(name)).transpose().map_err(unreadable)?;
    fetched.flatten().ok_or_else(|| {
        let next = format!(
            "run `stratavore pull {}` and commit on that branch, or name another with --branch",
            session.name
        );
        refuse("it has not been pulled into this repository".into(), next)
    })
}

fn rewritten(outgoing: &Outgoing<'_>, session: &Session) -> Failure {
    Failure::new(Exit::Conflict, format!("cannot push {}", outgoing.branch.name))
        .cause(format!("you have amended, rebased or removed commits that {} has", session.name))
        .advise("pass --force; the task then gets the difference, including what you have removed")
}

/// A person may be typing in a chat or a terminal, so nothing is merged beside one.
fn check_can_take(session: &Session) -> Result<()> {
    if !session.live || ends_by_itself(session) {
        return Ok(());
    }
    Err(Failure::new(Exit::Conflict, format!("cannot push to {}", session.name))
        .cause("it is open as a chat or a terminal")
        .advise(format!("run `stratavore kill {}`, and push again", session.name)))
}

/// Returns once the cluster has the push, and will merge it without this command.
async fn hand_over(app: &App, mut session: Session, pushed: PushedCommits) -> Result<Followed> {
    let request = ContinueTaskRequest { purpose: Some(purpose(pushed)), ..Default::default() };
    let mut waiting = None;
    loop {
        let mut followed = Followed::from_now_on(app, session).await?;
        followed.skip_start_notes();
        let was_live = followed.session.live;
        let sent = if was_live {
            Box::pin(task::send_to_running(app, &followed.session, request.clone())).await.map(drop)
        } else {
            Box::pin(task::resume(app, &followed.session, request.clone(), None)).await.map(drop)
        };
        session = chat::get_with_retries(app, &followed.session.id).await?;
        match sent {
            Err(failure)
                if ["ended", "runner_ended", "session_owned"].contains(&failure.reason())
                    && (was_live || session.live) =>
            {
                check_can_take(&session)?;
                if session.live && waiting.is_none() {
                    view::print_message(&format!(
                        "{} is {}, and gets the commits when it is ready",
                        session.name, session.state
                    ));
                    waiting = Some(OnInterrupt::say("the commits were not pushed".into()));
                }
                tokio::time::sleep(PAUSE).await;
            }
            sent => {
                waiting.into_iter().for_each(OnInterrupt::cancel);
                sent?;
                if was_live && session.runner == followed.session.runner {
                    view::print_message(&format!(
                        "{} is working, and merges the commits when its turn ends",
                        session.name
                    ));
                }
                followed.session = session;
                return Ok(followed);
            }
        }
    }
}
