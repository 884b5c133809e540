//! The steps of `down`, which stops the local cluster. It first stops the supervisor, which would restart the other processes,
//! then the agents with their runners, and then the nodes. It also works when all nodes are dead. The [`Record`] is the file that
//! lists these processes. The [`Layout`] gives the paths within the local cluster's state directory.

use std::os::unix::fs::FileTypeExt;
use std::process::Stdio;
use std::time::Duration;

use futures::future::join_all;
use stratavore_proto::v1::{KillRunnersRequest, Runner, RunnerFilter};
use stratavore_settings::chain;
use stratavore_settings::context::Contexts;
use tokio::process::Command;

use super::process::Stopped;
use super::programs::Programs;
use super::record::{Member, Record};
use super::supervisor::wake_supervisor;
use super::{Layout, servers};
use crate::app::App;
use crate::args::Globals;
use crate::client;
use crate::context::{LOCAL, contexts_file};
use crate::errors::{Exit, Failure, Result};
use crate::read;
use crate::view;

/// The time between SIGTERM and SIGKILL for the supervisor, which has nothing to clean up.
const SUPERVISOR_GRACE: Duration = Duration::from_secs(5);

/// The time between SIGTERM and SIGKILL for a node, which must finish its writes.
const NODE_GRACE: Duration = Duration::from_secs(15);

/// The time between SIGTERM and SIGKILL for an agent, whose runners are already stopped by then.
const AGENT_GRACE: Duration = Duration::from_secs(5);

/// The timeout for requests to the nodes. It is short, because they are on this machine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The time allowed for stopping an agent's runners, which all stop concurrently.
const RUNNERS_STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Stops all processes in order, and continues after a failure. A supervisor with the pid `own_pid` is not stopped, because that
/// is the caller.
///
/// # Errors
/// Returns the first failure.
pub(crate) async fn stop_all(
    globals: &Globals,
    layout: &Layout,
    record: &mut Record,
    own_pid: u32,
) -> Result<()> {
    let mut failures = Vec::new();
    if let Some(supervisor) = record.live_supervisor().filter(|supervisor| supervisor.pid != own_pid)
        && let Err(error) = supervisor.stop(SUPERVISOR_GRACE).await
    {
        failures.push(cannot_stop("the supervisor", &error));
    }
    // Reload the record, because the supervisor may have started a process just before it ended.
    if let Some(latest) = Record::load(layout)? {
        *record = latest;
    }
    let agents = record.agents.iter().map(|agent| stop_agent(globals, layout, agent));
    failures.extend(join_all(agents).await.into_iter().filter_map(Result::err));
    // If the cluster cannot be told of the stop now, a marker file makes the next `up` call `report_earlier_stop`.
    let is_reported = record.nodes.iter().any(|node| node.alive().is_some())
        && kill_runners_awaiting_restart(globals).await;
    if !is_reported {
        let written = tolerate_read_only(std::fs::write(layout.unreported_stop_marker(), ""));
        failures.extend(written.map_err(|error| cannot_stop("the runners waiting to restart", &error)).err());
    }
    failures.extend(join_all(record.nodes.iter().map(stop_node)).await.into_iter().filter_map(Result::err));
    // The servers are the local cluster's own Postgres and RabbitMQ, if it has them.
    failures.extend(servers::stop(layout).await.err());
    record.supervisor = None;
    for member in record.nodes.iter_mut().chain(&mut record.agents) {
        member.process = None;
        member.restarts = 0;
    }
    tolerate_read_only(record.save(layout)).map_err(|error| {
        Failure::new(Exit::Generic, format!("cannot write {}", layout.record().display()))
            .cause(error.to_string())
    })?;
    failures.into_iter().next().map_or(Ok(()), Err)
}

/// Turns a write error on a read-only file system into a warning, so that the cluster can still be stopped.
fn tolerate_read_only(written: std::io::Result<()>) -> std::io::Result<()> {
    match written {
        Err(error) if error.kind() == std::io::ErrorKind::ReadOnlyFilesystem => {
            view::print_message(
                "the file system is read-only: the next up may report the stopped runners as lost",
            );
            Ok(())
        }
        written => written,
    }
}

/// Kills the runners that are waiting for a delayed restart. They are on no host, so stopping the agents does not end them, and
/// they would come back with the next `up`. Returns whether the cluster accepted the request.
async fn kill_runners_awaiting_restart(globals: &Globals) -> bool {
    let app = App::new(Globals { timeout: Some(REQUEST_TIMEOUT), ..globals.with_context(LOCAL) });
    kill_matching(&app, awaits_restart).await.is_ok()
}

/// Completes an earlier `down` that could not reach any node. It kills, in the cluster's state, the runners that were waiting for
/// a restart and those on this machine's hosts, so that none of them starts again.
///
/// # Errors
/// Fails when the cluster refuses the request or cannot be reached.
pub(crate) async fn report_earlier_stop(app: &App, layout: &Layout, record: &Record) -> Result<()> {
    if !layout.unreported_stop_marker().exists() {
        return Ok(());
    }
    let is_local = |runner: &Runner| record.agents.iter().any(|agent| agent.name == runner.host);
    kill_matching(app, |runner| awaits_restart(runner) || is_local(runner)).await?;
    std::fs::remove_file(layout.unreported_stop_marker())?;
    wake_supervisor(layout)
}

/// Whether the runner has a time before which it may not start again.
fn awaits_restart(runner: &Runner) -> bool {
    runner.not_before_unix_ms != 0
}

async fn kill_matching(app: &App, matches: impl Fn(&Runner) -> bool) -> Result<()> {
    let allow_stale = false;
    let (live, _) = read::runners(app, &RunnerFilter::default(), allow_stale).await?;
    let runners: Vec<String> = live.into_iter().filter(matches).map(|runner| runner.id).collect();
    if runners.is_empty() {
        return Ok(());
    }
    app.client()?
        .mutate("end the runners that should not start again", None, async |channel, request_id| {
            let request = KillRunnersRequest { request_id, runners: runners.clone(), ..Default::default() };
            client::runners(channel).kill_runners(request).await
        })
        .await
        .map(drop)
}

async fn stop_node(node: &Member) -> Result<()> {
    let Some(process) = node.alive() else { return Ok(()) };
    match process.stop(NODE_GRACE).await {
        Ok(Stopped::Killed) => {
            view::print_message(&format!("{} did not end by itself and was killed", node.name))
        }
        Ok(Stopped::ByItself) => {}
        Err(error) => return Err(cannot_stop(&node.name, &error)),
    }
    Ok(())
}

async fn stop_agent(globals: &Globals, layout: &Layout, agent: &Member) -> Result<()> {
    let stopped = if layout.has_joined(&agent.name) { stop_runners(globals, agent).await } else { Ok(()) };
    if let Some(process) = agent.alive()
        && let Err(error) = process.stop(AGENT_GRACE).await
    {
        return Err(cannot_stop(&agent.name, &error));
    }
    stopped
}

/// Runs `stratavore-agent stop --runners`. This works even if the agent is dead, because that command finds the shims (the
/// processes that own the runners' terminals) by itself.
async fn stop_runners(globals: &Globals, agent: &Member) -> Result<()> {
    let timeout = globals.timeout.unwrap_or(RUNNERS_STOP_TIMEOUT);
    let output = Command::new(Programs::find()?.agent)
        .args(["stop", "--runners", "--timeout"])
        .arg(humantime::format_duration(timeout).to_string().replace(' ', ""))
        .arg("--data-dir")
        .arg(&agent.data_dir)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .output()
        .await
        .map_err(|error| cannot_stop(&agent.name, &error))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr_text = String::from_utf8_lossy(&output.stderr);
    let text_after =
        |label: &str| stderr_text.lines().rev().find_map(|line| line.strip_prefix(label)).map(str::trim);
    let why = text_after("cause:")
        .or_else(|| text_after("error:"))
        .or_else(|| stderr_text.lines().last())
        .unwrap_or("it said nothing");
    Err(Failure::new(Exit::Timeout, format!("cannot stop every runner of {}", agent.name))
        .cause(why.to_owned())
        .next("run stratavore down again; the stops already requested continue"))
}

fn cannot_stop(what: &str, error: &std::io::Error) -> Failure {
    Failure::new(Exit::Generic, format!("cannot stop {what}")).cause(error.to_string())
}

/// Deletes the local cluster's data and its context (the saved login to it).
///
/// # Errors
/// Fails when something cannot be removed.
pub(crate) fn purge(globals: &Globals, layout: &Layout) -> Result<()> {
    let failed =
        |what: String, why: String| Failure::new(Exit::Generic, format!("cannot remove {what}")).cause(why);
    keep_sessions(layout)
        .map_err(|error| failed("the data without losing the files of sessions".into(), error.to_string()))?;
    servers::purge(layout);
    remove_sockets(layout);
    match std::fs::remove_dir_all(layout.root()) {
        Ok(()) => {}
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => return Err(failed(layout.root().display().to_string(), error.to_string())),
    }
    let file = contexts_file(globals)?;
    if !file.exists() {
        return Ok(());
    }
    Contexts::edit(&file, |contexts| {
        contexts.remove(LOCAL);
        Ok(())
    })
    .map_err(|error| failed(format!("the context {LOCAL}"), chain(&error)))
}

/// Removes the agents' sockets and lock files, which are outside the state directory. Each agent's `sockets` file holds the path of
/// the directory that contains them. Other files in that directory are kept.
fn remove_sockets(layout: &Layout) {
    for member in std::fs::read_dir(layout.root()).into_iter().flatten().flatten() {
        let Ok(dir) = std::fs::read_to_string(member.path().join("sockets")) else { continue };
        for entry in std::fs::read_dir(dir.trim_end()).into_iter().flatten().flatten() {
            if entry.file_name() == "LOCK" || entry.file_type().is_ok_and(|kind| kind.is_socket()) {
                std::fs::remove_file(entry.path()).ok();
            }
        }
        std::fs::remove_dir(dir.trim_end()).ok();
    }
}

/// Moves the sessions' working files and transcripts out of the state directory. The purge deletes the nodes' copies, so these
/// are the last copies of that work.
fn keep_sessions(layout: &Layout) -> std::io::Result<()> {
    let kept = layout.root().with_file_name("salvage").join(jiff::Timestamp::now().as_second().to_string());
    for member in std::fs::read_dir(layout.root()).into_iter().flatten().flatten() {
        let sessions = member.path().join("sessions");
        if std::fs::read_dir(&sessions).is_ok_and(|mut entries| entries.next().is_some()) {
            std::fs::create_dir_all(&kept)?;
            std::fs::rename(sessions, kept.join(member.file_name()))?;
        }
    }
    if kept.exists() {
        view::print_message(&format!(
            "the trees and transcripts of its sessions are kept in {}",
            kept.display()
        ));
    }
    Ok(())
}
