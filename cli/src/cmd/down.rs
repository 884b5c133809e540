//! The `down` command. It stops the local cluster that `stratavore up` started on this machine, including the user commands that
//! the cluster is running.

use std::process::ExitCode;

use stratavore_adapter::Kind;
use stratavore_proto::SessionState;
use stratavore_proto::v1::ListSessionsRequest;

use crate::app::App;
use crate::args::{DownArgs, Globals};
use crate::context::LOCAL;
use crate::errors::{OK, Result};
use crate::local::record::{LocalClusterRecord, Member};
use crate::local::{Layout, stop};
use crate::{session, view};

/// Stops the local cluster. With `--purge` it also deletes the cluster's data and its context.
///
/// # Errors
/// Fails when a process cannot be stopped or a file cannot be removed.
pub(crate) async fn run(app: &App, args: DownArgs) -> Result<ExitCode> {
    // `Layout` gives the paths of the local cluster's files. `LocalClusterRecord` is the contents of one of them,
    // `processes.json`, which lists the cluster's processes.
    let layout = Layout::for_current_user()?;
    if !layout.root().exists() {
        if args.purge {
            stop::purge(&app.globals, &layout)?;
        }
        view::print_message("there is no local cluster");
        return OK;
    }
    let lock = layout.lock()?;
    crate::local::service::mark_unwanted(&layout);
    match LocalClusterRecord::load(&layout) {
        Ok(Some(mut record)) => {
            // `stop_all` spares the supervisor (the process that restarts the others) if its pid is `spared_pid`. No process has
            // pid 0, so the supervisor is stopped too.
            let spared_pid = 0;
            let runs = |members: &[Member]| members.iter().any(|member| member.running_process().is_some());
            let unfinished = match (runs(&record.nodes), runs(&record.agents)) {
                _ if args.purge => Some(Vec::new()),
                (true, _) => Box::pin(busy_sessions(app)).await.ok(),
                (false, true) => None,
                (false, false) => Some(Vec::new()),
            };
            stop::stop_all(&app.globals, &layout, &mut record, spared_pid).await?;
            match unfinished.as_deref() {
                Some([]) => {}
                Some(all @ [first, ..]) => view::print_message(&format!(
                    "stopped in the middle of their work: {}; `stratavore run --continue {first} 'go on'` continues one",
                    all.join(", ")
                )),
                None => view::print_message(
                    "the nodes did not say whether sessions were at work; after `stratavore up`, `stratavore sessions` shows them",
                ),
            }
            view::print_message("the local cluster is down");
        }
        Ok(None) => view::print_message("the local cluster is not running"),
        // An unreadable `processes.json` must not prevent the purge.
        Err(failure) if args.purge => view::print_message(failure.render().trim_end()),
        Err(failure) => return Err(failure),
    }
    if args.purge {
        stop::purge(&app.globals, &layout)?;
        view::print_message("the local cluster's data and its context (the saved login) have been removed");
    } else {
        view::print_message(&format!(
            "its data, keys and secrets stay in {}; `stratavore down --purge` deletes them",
            layout.root().display()
        ));
    }
    drop(lock);
    OK
}

/// The names of the coding agents' sessions that are within a turn. Nodes that do not answer must not keep the cluster from stopping.
async fn busy_sessions(app: &App) -> Result<Vec<String>> {
    let local = App::new(Globals { timeout: Some(stop::REQUEST_TIMEOUT), ..app.globals.with_context(LOCAL) });
    local.accept_any_release();
    let states = [
        SessionState::Starting,
        SessionState::Working,
        SessionState::Waiting,
        SessionState::Throttled,
        SessionState::Paused,
    ];
    let request = ListSessionsRequest {
        states: states.map(|state| state.as_str().into()).into(),
        ..Default::default()
    };
    let (sessions, _) = session::list(&local, request).await?;
    let of_agents = sessions.into_iter().filter(|found| session::coding_agent_kind(found) != Kind::Command);
    Ok(of_agents.map(|found| found.name).collect())
}
