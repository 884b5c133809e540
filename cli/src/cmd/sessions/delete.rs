//! `stratavore sessions delete`, for sessions that are named or selected by their stage.

use std::process::ExitCode;

use clap::Args;
use stratavore_proto::v1::{DeleteSessionRequest, ListSessionsRequest, Session};

use super::STAGES;
use crate::app::App;
use crate::args::value::parse_point_in_time;
use crate::cmd::shared::consent;
use crate::errors::{Failure, OK, Result};
use crate::term::prompt::{can_ask, confirm_or_abort};
use crate::{client, cluster_reads, complete, session, view};

#[derive(Debug, Clone, Args)]
pub(super) struct DeleteArgs {
    /// The names or ids of the sessions.
    #[arg(value_name = "SESSION", required_unless_present = "stage", conflicts_with_all = ["stage", "before", "project", "all_users"], add = complete::sessions())]
    sessions: Vec<String>,
    /// Instead, all of your sessions in these stages, such as `done`.
    #[arg(long, value_name = "STAGE", value_delimiter = ',', value_parser = STAGES, hide_possible_values = true)]
    stage: Vec<String>,
    /// With --stage, only those that were last active before this time, such as 7d (ago).
    #[arg(long, value_name = "TIME", value_parser = parse_point_in_time)]
    before: Option<i64>,
    /// With --stage, only those of this project.
    #[arg(long, value_name = "PROJECT", add = complete::projects())]
    project: Option<String>,
    /// With --stage, also those that other users or the forge have started.
    #[arg(long)]
    all_users: bool,
    /// Do not ask for confirmation. In a script, --stage needs this.
    #[arg(short, long)]
    yes: bool,
    /// Also delete a session that has an open pull request, which stays open.
    #[arg(long)]
    abandon_pr: bool,
}

/// `project` is the option before the word `delete`.
pub(super) async fn run(app: &App, args: DeleteArgs, project: Option<String>) -> Result<ExitCode> {
    let sessions = if args.stage.is_empty() {
        named(app, &args.sessions).await?
    } else {
        selected(app, &args, project).await?
    };
    if !args.stage.is_empty() && !args.yes && !sessions.is_empty() && !can_ask(app) {
        list(&sessions);
        return Err(Failure::usage("nothing was deleted")
            .cause("deleting by stage needs a confirmation, and nobody can be asked here")
            .advise("to delete the sessions above, add --yes"));
    }
    // The cluster refuses to delete a live session, so there is nothing to confirm for it.
    if !args.yes && sessions.iter().any(|session| !session.live) {
        confirm_or_abort(app, args.yes, &question(&sessions))?;
    }
    let total = sessions.len();
    let (mut deleted, mut failures) = (Vec::new(), Vec::<Failure>::new());
    for session in sessions {
        match Box::pin(delete(app, &session, args.abandon_pr)).await {
            Ok(()) => deleted.push(Session { state: "deleted".into(), ..session }),
            Err(failure) if total == 1 => return Err(failure),
            Err(failure) => {
                failure.print();
                let is_refusal = !failure.reason().is_empty();
                failures.push(failure);
                if !is_refusal {
                    break;
                }
            }
        }
    }
    view::session::print(app.output(), &deleted)?;
    let Some(first) = failures.first() else { return OK };
    view::print_message(&format!("{} of {total} sessions were not deleted", total - deleted.len()));
    Ok(ExitCode::from(first.exit_status().code()))
}

/// A mistyped name deletes nothing.
async fn named(app: &App, names: &[String]) -> Result<Vec<Session>> {
    let mut sessions = Vec::<Session>::new();
    for name in names {
        // If the session exists only as stored files, this first registers it with the cluster.
        let session = Box::pin(session::get_or_adopt(app, name)).await?;
        if sessions.iter().all(|known| known.id != session.id) {
            sessions.push(session);
        }
    }
    Ok(sessions)
}

async fn selected(app: &App, args: &DeleteArgs, project: Option<String>) -> Result<Vec<Session>> {
    let request = ListSessionsRequest {
        project: args.project.clone().or(project).unwrap_or_default(),
        stages: args.stage.clone(),
        active_before_unix_ms: args.before,
        ..Default::default()
    };
    let (mut sessions, _) = session::list(app, request).await?;
    // The stage of a session that only the store has is a guess.
    sessions.retain(|session| session.state != "found");
    if !args.all_users {
        let allow_stale = true;
        let caller =
            cluster_reads::fetch_status(app.client()?, allow_stale, client::READ_TIMEOUT).await?.whoami;
        let others = sessions.extract_if(.., |session| session.created_by != caller).count();
        if others > 0 {
            view::print_message(&format!(
                "sessions that others have started are left out: {others}; --all-users includes them"
            ));
        }
    }
    Ok(sessions)
}

fn facts(session: &Session) -> String {
    let summary = session::latest_report(session);
    format!("turns: {}, changed files: {}", summary.turns, summary.files_changed)
}

fn list(sessions: &[Session]) {
    for session in sessions {
        let stage = view::change::stage_text(session);
        let line = format!("{} of {}: {stage} ({})", session.name, session.created_by, facts(session));
        view::print_message(&crate::filter::one_line(&line));
    }
}

fn question(sessions: &[Session]) -> String {
    if let [only] = sessions {
        return format!("Delete {} for good ({})? [y/N] ", only.name, facts(only));
    }
    list(sessions);
    format!("Delete these {} sessions for good? [y/N] ", sessions.len())
}

async fn delete(app: &App, session: &Session, abandon_pull_request: bool) -> Result<()> {
    let mut request = DeleteSessionRequest {
        request_id: String::new(),
        session_id: session.id.clone(),
        abandon_pull_request,
    };
    loop {
        let call = async |channel, request_id| {
            client::sessions(channel)
                .delete_session(DeleteSessionRequest { request_id, ..request.clone() })
                .await
        };
        let answer = app.client()?.mutate(&format!("delete {}", session.name), None, call).await;
        if !consent::is_given(app, &answer, consent::PULL_REQUEST_OPEN)? {
            return answer.map(drop);
        }
        request.abandon_pull_request = true;
    }
}
