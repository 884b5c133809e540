//! The `up` command, which starts a cluster on this machine, and creates it first if there is none. A supervisor process restarts
//! its nodes and agents when they die. The `Record` is the file that lists these processes, and the `Layout` holds the paths of the
//! cluster's files.

use std::process::ExitCode;
use std::time::Duration;

use stratavore_settings::threads;
use tokio::signal::unix::{SignalKind, signal};

use super::OK;
use crate::app::App;
use crate::args::{Output, UpArgs};
use crate::check::Check;
use crate::context::LOCAL;
use crate::errors::{Exit, Failure, Result};
use crate::local::child::LogFormat;
use crate::local::foreground::Tails;
use crate::local::programs::Programs;
use crate::local::record::Record;
use crate::local::supervisor::Supervisor;
use crate::local::{Layout, logout, servers, start, stop};
use crate::view;
use crate::view::json::{self, Object};

/// The number of threads that the smallest cluster needs.
const THREADS_MIN: usize = 32;

/// Starts the processes that are not running, and waits until the cluster is ready.
///
/// # Errors
/// Fails when the number of nodes is invalid, a port is taken, a program is missing, or a process dies while starting.
pub(crate) async fn run(app: &App, args: UpArgs) -> Result<ExitCode> {
    let layout = Layout::of_user()?;
    // This call only validates the requested numbers of nodes and agents.
    start::counts(&args, Record::load(&layout)?.as_ref())?;
    threads::check_room::<Exit>(THREADS_MIN)?;
    layout.create()?;
    let lock = layout.lock()?;
    let programs = Programs::find()?;
    // The servers are Postgres and RabbitMQ, if this or an earlier `up` asked for them.
    servers::start(&layout, &args, Record::load(&layout)?.as_ref()).await?;
    let record = start::prepare(&app.globals, &layout, &programs, &args).await?;
    // The code below must talk to the local cluster, even if the user has selected another one.
    let local = App::new(app.globals.with_context(LOCAL));
    if args.foreground {
        // `foreground` handles Ctrl-C and SIGTERM itself.
        crate::signals::leave_to_command();
        return foreground(&local, &layout, &programs, record).await;
    }
    start::ensure_supervisor(&layout, &record).await?;
    start::until_ready(&local, &layout, &programs).await?;
    drop(lock);
    let record = Record::load(&layout)?.unwrap_or(record);
    start::print_ready(&record);
    // Warn if systemd will kill the cluster when the user logs out.
    if let Some(Check { detail, next: Some(next), .. }) = logout::check(&record) {
        view::print_message(&format!("warning: {detail}; to prevent that: {next}"));
    }
    match app.output() {
        Output::Json => json::print(&Object::new("LocalCluster", &record))?,
        Output::Table => {
            view::print_message("next: stratavore new NAME, then stratavore NAME; stop with stratavore down")
        }
    }
    OK
}

/// Supervises in this terminal until Ctrl-C, then stops everything.
async fn foreground(app: &App, layout: &Layout, programs: &Programs, record: Record) -> Result<ExitCode> {
    if record.live_supervisor().is_some() || record.members().any(|member| member.alive().is_some()) {
        return Err(Failure::new(Exit::Conflict, "the local cluster is already running")
            .cause("its logs go to files")
            .next(format!("read them in {}", layout.logs().display())));
    }
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut log_tails = Tails::new(&record);
    let mut supervisor = Supervisor::new(layout.clone(), LogFormat::Human)?;
    let announce_ready = async {
        // Give the supervisor time to write the record, which `until_ready` reads.
        tokio::time::sleep(Duration::from_millis(50)).await;
        start::until_ready(app, layout, programs).await?;
        start::print_ready(&record);
        view::print_message("Ctrl-C stops everything");
        std::future::pending::<Result<()>>().await
    };
    let ended = tokio::select! {
        ended = supervisor.supervise() => ended.map(|_| ()),
        ended = announce_ready => ended,
        () = log_tails.run() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    };
    view::print_message("stopping");
    let mut record = Record::load(layout)?.unwrap_or(record);
    let stopped = tokio::select! {
        stopped = stop::stop_all(&app.globals, layout, &mut record, std::process::id()) => stopped,
        () = log_tails.run() => Ok(()),
    };
    log_tails.show();
    ended.and(stopped)?;
    OK
}
