//! The `up` command, which starts a cluster on this machine, and creates it first if there is none.
//!
//! The cluster's *members* are its nodes and its host agents. A supervisor process restarts members when they die. The
//! `LocalClusterRecord` is the file that lists the members and the supervisor. The `Layout` holds the paths of the cluster's
//! files, and `Programs` holds the paths of the node and host agent executables.

use std::process::ExitCode;
use std::time::Duration;

use stratavore_proto::v1::Host;
use stratavore_settings::threads;
use tokio::signal::unix::{SignalKind, signal};

use crate::app::App;
use crate::args::{Output, UpArgs};
use crate::check::Check;
use crate::context::LOCAL;
use crate::errors::{Exit, Failure, OK, Result};
use crate::local::child::LogFormat;
use crate::local::foreground::Tails;
use crate::local::programs::Programs;
use crate::local::record::LocalClusterRecord;
use crate::local::supervisor::Supervisor;
use crate::local::{Layout, logout_check, reports, servers, start, stop};
use crate::local::{changed_settings, service};
use crate::view;
use crate::view::json::{self, Object};

/// The number of threads that the smallest cluster needs.
const THREADS_MIN: usize = 32;

/// Starts the processes that are not running, and waits until the cluster is ready.
///
/// # Errors
/// Fails when the number of nodes is invalid, a port is taken, a program is missing, or a process dies while starting.
pub(crate) async fn run(app: &App, args: UpArgs) -> Result<ExitCode> {
    match (Box::pin(start(app, args)).await?, app.output()) {
        (None, _) => {}
        (Some(record), Output::Json) => json::print(&Object::new("LocalCluster", &record))?,
        (Some(_), Output::Table) => view::print_message(
            "next: in a repository, run `stratavore run TASK`; to stop, run `stratavore down`",
        ),
    }
    OK
}

/// Returns `None` when a cluster in the foreground has been stopped.
pub(super) async fn start(app: &App, args: UpArgs) -> Result<Option<LocalClusterRecord>> {
    let layout = Layout::for_current_user()?;
    // Refuse invalid numbers of nodes and agents before anything is created. The numbers themselves are not needed yet.
    start::resolve_member_counts(&args, LocalClusterRecord::load(&layout)?.as_ref())?;
    threads::check_can_spawn::<Exit>(THREADS_MIN)?;
    layout.create_dirs()?;
    // Only one `up` or `down` can run at a time.
    let lock = layout.lock()?;
    if let Err(failure) = stop::finish_purge(&layout) {
        view::print_message(&format!("warning: {}", failure.render_one_line()));
    }
    let programs = Programs::find()?;
    // The cluster can export its events to Postgres and RabbitMQ. Start them if this or an earlier `up` asked for them.
    servers::start(&layout, &args, LocalClusterRecord::load(&layout)?.as_ref()).await?;
    let record = start::create_if_missing(&app.globals, &layout, &programs, &args).await?;
    changed_settings::warn(&layout, &record, &args);
    if let Some(is_on) = args.docker {
        crate::local::docker::set(&layout, is_on).await?;
    }
    // The code below must talk to the local cluster, even if the user has selected another one.
    let local_app = App::new(app.globals.with_context(LOCAL));
    if args.foreground {
        // `run_in_foreground` handles Ctrl-C and SIGTERM itself.
        crate::signals::disable_default_handling();
        return run_in_foreground(&local_app, &layout, &programs, record).await.map(|_| None);
    }
    start::ensure_supervisor(&layout, &record).await?;
    service::mark_wanted(&layout);
    start::wait_until_ready(&local_app, &layout, &programs).await?;
    drop(lock);
    let record = LocalClusterRecord::load(&layout)?.unwrap_or(record);
    start::print_ready(&record);
    if args.service {
        service::install(&layout)?;
    }
    // Warn if systemd will kill the cluster when the user logs out.
    if let Some(Check { detail, next: Some(advice), .. }) = logout_check::logout_warning(&record) {
        view::print_message(&format!("warning: {detail}; to prevent that: {advice}"));
    }
    let lacks_sandbox = |host: &Host| host.features.iter().all(|feature| feature != "isolation:sandbox");
    match Box::pin(reports::current_hosts(&local_app, &layout, lacks_sandbox)).await {
        Ok(hosts) => {
            super::doctor::warn_of_missing_sandbox(&local_app, &hosts);
        }
        Err(failure) => view::print_message(&format!("warning: {}", failure.render_one_line())),
    }
    Ok(Some(record))
}

/// Runs the supervisor in this process and prints the members' logs. Stops the cluster on Ctrl-C or SIGTERM.
async fn run_in_foreground(
    app: &App,
    layout: &Layout,
    programs: &Programs,
    record: LocalClusterRecord,
) -> Result<ExitCode> {
    if record.live_supervisor().is_some() || record.members().any(|member| member.running_process().is_some())
    {
        return Err(Failure::new(Exit::Conflict, "the local cluster is already running")
            .cause("--foreground cannot show the logs of a cluster that is already running")
            .advise(format!("read the log files in {}", layout.log_dir().display())));
    }
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut log_tails = Tails::new(&record);
    let mut supervisor = Supervisor::new(layout.clone(), LogFormat::Human)?;
    let announce_ready = async {
        // Give the supervisor time to save the `LocalClusterRecord`, which `wait_until_ready` reads from disk.
        tokio::time::sleep(Duration::from_millis(50)).await;
        start::wait_until_ready(app, layout, programs).await?;
        start::print_ready(&record);
        view::print_message("Ctrl-C stops everything");
        std::future::pending::<Result<()>>().await
    };
    let run_result = tokio::select! {
        run_result = supervisor.supervise() => run_result.map(|_| ()),
        run_result = announce_ready => run_result,
        () = log_tails.follow() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    };
    view::print_message("stopping");
    let mut record = LocalClusterRecord::load(layout)?.unwrap_or(record);
    let stop_result = tokio::select! {
        stop_result = stop::stop_all(&app.globals, layout, &mut record, std::process::id()) => stop_result,
        () = log_tails.follow() => Ok(()),
    };
    log_tails.print_new_lines();
    run_result.and(stop_result)?;
    OK
}
