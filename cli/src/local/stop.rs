//! `down`: ends the supervisor, then the agents with everything they run, then the nodes. Works with all nodes dead.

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
use super::supervisor::nudge_supervisor;
use super::{Layout, servers};
use crate::app::App;
use crate::args::Globals;
use crate::client;
use crate::context::{LOCAL, contexts_file};
use crate::errors::{Exit, Failure, Result};
use crate::read;
use crate::view;

/// A supervisor does nothing at its end.
const SUPERVISOR_GRACE: Duration = Duration::from_secs(5);

/// A node finishes its writes.
const NODE_GRACE: Duration = Duration::from_secs(15);

/// An agent whose runners are stopped has nothing left to do.
const AGENT_GRACE: Duration = Duration::from_secs(5);

/// Nodes of this machine answer at once.
const ASK_WITHIN: Duration = Duration::from_secs(3);

/// Every runner goes through its stop sequence, all concurrently.
const RUNNERS_WITHIN: Duration = Duration::from_secs(60);

/// Stops everything, in order; continues past failures and returns the first.
///
/// # Errors
/// What could not be stopped.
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
    // It may have started something in its last moments.
    if let Some(latest) = Record::load(layout)? {
        *record = latest;
    }
    let agents = record.agents.iter().map(|agent| stop_agent(globals, layout, agent));
    failures.extend(join_all(agents).await.into_iter().filter_map(Result::err));
    let told = record.nodes.iter().any(|node| node.alive().is_some()) && tell_waiting(globals).await;
    if !told {
        let noted = noted(std::fs::write(layout.unreported(), ""));
        failures.extend(noted.map_err(|error| cannot_stop("what waits for its next start", &error)).err());
    }
    failures.extend(join_all(record.nodes.iter().map(stop_node)).await.into_iter().filter_map(Result::err));
    failures.extend(servers::stop(layout).await.err());
    record.supervisor = None;
    for member in record.nodes.iter_mut().chain(&mut record.agents) {
        member.process = None;
        member.restarts = 0;
    }
    noted(record.save(layout)).map_err(|error| {
        Failure::new(Exit::Generic, format!("cannot write {}", layout.record().display()))
            .cause(error.to_string())
    })?;
    failures.into_iter().next().map_or(Ok(()), Err)
}

/// On a read-only file system everything can be stopped, but nothing can be recorded.
fn noted(written: std::io::Result<()>) -> std::io::Result<()> {
    match written {
        Err(error) if error.kind() == std::io::ErrorKind::ReadOnlyFilesystem => {
            view::tell("the file system is read-only: the next up may report the stopped runners as lost");
            Ok(())
        }
        written => written,
    }
}

/// A runner that its restart policy would start again later is on no host that could be stopped, and must not come back with the next
/// `up`. Returns whether a node has accepted that.
async fn tell_waiting(globals: &Globals) -> bool {
    let app = App::new(Globals { timeout: Some(ASK_WITHIN), ..globals.with_context(LOCAL) });
    end(&app, backs_off).await.is_ok()
}

/// Reports to the nodes the runners that an earlier `down` ended without them: those waiting for their next start, and those that were
/// on this machine's hosts, whatever the hosts report about their end.
///
/// # Errors
/// The cluster's refusal.
pub(crate) async fn report_unreported(app: &App, layout: &Layout, record: &Record) -> Result<()> {
    if !layout.unreported().exists() {
        return Ok(());
    }
    let ours = |runner: &Runner| record.agents.iter().any(|agent| agent.name == runner.host);
    end(app, |runner| backs_off(runner) || ours(runner)).await?;
    std::fs::remove_file(layout.unreported())?;
    nudge_supervisor(layout)
}

fn backs_off(runner: &Runner) -> bool {
    runner.not_before_unix_ms != 0
}

async fn end(app: &App, is_meant: impl Fn(&Runner) -> bool) -> Result<()> {
    let (live, _) = read::runners(app, &RunnerFilter::default(), false).await?;
    let runners: Vec<String> = live.into_iter().filter(is_meant).map(|runner| runner.id).collect();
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
        Ok(Stopped::Killed) => view::tell(&format!("{} did not end by itself and was killed", node.name)),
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

/// The agent's own program does it, whether or not the agent is running: it finds the shims where they registered.
async fn stop_runners(globals: &Globals, agent: &Member) -> Result<()> {
    let within = globals.timeout.unwrap_or(RUNNERS_WITHIN);
    let output = Command::new(Programs::find()?.agent)
        .args(["stop", "--runners", "--timeout"])
        .arg(humantime::format_duration(within).to_string().replace(' ', ""))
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
    let said = String::from_utf8_lossy(&output.stderr);
    let line = |label: &str| said.lines().rev().find_map(|line| line.strip_prefix(label)).map(str::trim);
    let why = line("cause:")
        .or_else(|| line("error:"))
        .or_else(|| said.lines().last())
        .unwrap_or("it said nothing");
    Err(Failure::new(Exit::Timeout, format!("cannot stop every runner of {}", agent.name))
        .cause(why.to_owned())
        .next("stratavore down again; what was asked to stop goes on stopping"))
}

fn cannot_stop(what: &str, error: &std::io::Error) -> Failure {
    Failure::new(Exit::Generic, format!("cannot stop {what}")).cause(error.to_string())
}

/// Removes data and context.
///
/// # Errors
/// When something cannot be removed.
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

/// Each agent has recorded where its sockets are, outside the state directory. Other files there are kept.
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

/// The store goes with the cluster, so trees and transcripts on its hosts are the last copy of that work.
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
        view::tell(&format!("the trees and transcripts of its sessions are kept in {}", kept.display()));
    }
    Ok(())
}
