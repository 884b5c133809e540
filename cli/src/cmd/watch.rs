//! The `watch` command, which shows runners as they change. It uses a stream from the node instead of polling. Other commands
//! that wait for runners use the same stream through [`Changes`].

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use futures::StreamExt;
use stratavore_proto::v1::{Runner, RunnerFilter, WatchRunnersRequest, WatchRunnersResponse};
use tokio::time::Instant;
use tonic::Streaming;

use crate::app::App;
use crate::args::Output;
use crate::client::{self, AttemptError};
use crate::complete;
use crate::errors::{Failure, Result};
use crate::term::raw;
use crate::view::runner::RunnerJson;
use crate::view::{self, json};

/// Pause before a lost stream is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(200);

/// The table is redrawn this often even without changes, to update the AGE column.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);

/// However many changes come, the table is drawn at most this often.
const FRAME_INTERVAL_MIN: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Args)]
pub(crate) struct WatchArgs {
    /// Only this project's runners.
    #[arg(value_name = "PROJECT", add = complete::projects())]
    pub(crate) only: Option<String>,
    /// Only this project's runners.
    #[arg(long, conflicts_with = "only", add = complete::projects())]
    pub(crate) project: Option<String>,
    /// Start with the live runners only, as on a terminal; by default a pipe also gets the ended ones.
    #[arg(long)]
    pub(crate) live: bool,
}

/// Shows the runners until interrupted.
///
/// # Errors
/// Fails when the cluster refuses the request or cannot be reached.
pub(crate) async fn run(app: &App, args: WatchArgs) -> Result<ExitCode> {
    let project = args.project.or(args.only).unwrap_or_default();
    let filter = RunnerFilter { project, ..Default::default() };
    let mut changes = Changes::new(app, RunnerFilter { include_ended: true, ..filter });
    let is_table = app.output() == Output::Table && std::io::stdout().is_terminal();
    if is_table || args.live {
        // Leave all runners that have already ended out of the initial list.
        changes.ended_after_unix_ms = u64::MAX;
    }
    if is_table {
        return redraw(&mut changes).await;
    }
    loop {
        let change = changes.next().await?;
        match app.output() {
            Output::Json => {
                change.runners.iter().try_for_each(|runner| json::print_line(&RunnerJson::from(runner)))?
            }
            Output::Table => view::print(&change.runners.iter().map(line).collect::<String>())?,
        }
    }
}

fn line(runner: &Runner) -> String {
    let state = view::runner::state_word(runner.state());
    let why = runner.exit.as_ref().map_or_else(|| runner.reason.clone(), view::runner::exit_text);
    let text = format!("{}  {}  {}  {state}  {}  {why}", runner.id, runner.name, runner.project, runner.host);
    crate::filter::one_line(&text) + "\n"
}

/// Draws the table of runners, and keeps redrawing it in place. A runner that ends stays in the table until the cluster removes
/// its record.
async fn redraw(changes: &mut Changes<'_>) -> Result<ExitCode> {
    let mut visible = VisibleRunners::default();
    let mut lines_drawn = 0;
    // Wrap the changes in a `Stream`, so that the timeout below does not cancel a call that is still being opened.
    let mut changes =
        Box::pin(futures::stream::unfold(
            changes,
            |changes| async move { Some((changes.next().await, changes)) },
        ));
    // The next frame is drawn at `due`. A change brings that forward, but not before `earliest`.
    let (mut earliest, mut due) = (Instant::now(), Instant::now());
    loop {
        if let Ok(Some(change)) = tokio::time::timeout_at(due, changes.next()).await {
            visible.apply(change?);
            due = earliest;
            if Instant::now() < due {
                continue;
            }
        }
        due = Instant::now() + REDRAW_INTERVAL;
        if !visible.has_initial_list {
            continue;
        }
        earliest = Instant::now() + FRAME_INTERVAL_MIN;
        let rows = visible.rows();
        let verbose = false;
        let mut text = view::runner::table(&rows, verbose).render(view::table::stdout_columns());
        if rows.len() < visible.runners.len() {
            writeln!(text, "… {} more", visible.runners.len() - rows.len()).ok();
        }
        let mut frame = String::new();
        if lines_drawn > 0 {
            // Move the cursor up to the first line of the previous frame. Writing into a String cannot fail.
            write!(frame, "\x1b[{lines_drawn}A").ok();
        }
        // Turn line wrapping off, because a wrapped line would make `lines_drawn` wrong.
        frame.push_str("\r\x1b[?7l");
        let has_colours = anstream::AutoStream::choice(&std::io::stdout()) != anstream::ColorChoice::Never;
        let text = if has_colours { text } else { anstream::adapter::strip_str(&text).to_string() };
        for row in text.lines() {
            writeln!(frame, "\x1b[K{row}").ok();
        }
        // Erase what is left of the previous frame, and turn line wrapping on again.
        frame.push_str("\x1b[J\x1b[?7h");
        lines_drawn = text.lines().count();
        // `view::print` is not used, because with NO_COLOR it would also strip the cursor movements.
        raw::Sink::stdout()?.write(frame.as_bytes())?;
    }
}

#[derive(Debug, Default)]
struct VisibleRunners {
    runners: BTreeMap<String, Runner>,
    /// Whether the initial list of runners has arrived completely. Ended runners in that list are not shown.
    has_initial_list: bool,
}

impl VisibleRunners {
    fn apply(&mut self, change: WatchRunnersResponse) {
        for runner in change.runners {
            if self.has_initial_list || !view::runner::is_ended(&runner) {
                self.runners.insert(runner.id.clone(), runner);
            }
        }
        for id in change.removed {
            self.runners.remove(&id);
        }
        // The node sets `snapshot_end` in the last message of the initial list.
        self.has_initial_list |= change.snapshot_end;
    }

    /// Returns as many runners as fit the terminal, the newest last. Ended runners are dropped first.
    fn rows(&self) -> Vec<Runner> {
        let mut rows: Vec<&Runner> = self.runners.values().collect();
        let fit = raw::window_size().map_or(usize::MAX, |size| (size.rows as usize).saturating_sub(2));
        if rows.len() > fit {
            // One line is needed to say how many runners are not shown.
            let kept = fit.saturating_sub(1).max(1);
            rows.select_nth_unstable_by_key(kept - 1, |runner| {
                (
                    view::runner::is_ended(runner),
                    std::cmp::Reverse((runner.created_at_unix_ms, runner.name.len(), &runner.name)),
                )
            });
            rows.truncate(kept);
        }
        rows.sort_by_key(|runner| (runner.created_at_unix_ms, runner.name.len(), &runner.name));
        rows.into_iter().cloned().collect()
    }
}

/// A stream of changes to the runners that match a filter. A lost stream is reopened and starts with the runners' current state,
/// so no final state is missed.
#[derive(Debug)]
pub(crate) struct Changes<'a> {
    app: &'a App,
    filter: RunnerFilter,
    stream: Option<Streaming<WatchRunnersResponse>>,
    /// Whether a stream was open before. Reopening is retried for longer than the first opening.
    was_opened: bool,
    /// The initial list of a stream omits the runners that had ended by this time. A time in the future means now.
    ended_after_unix_ms: u64,
}

impl<'a> Changes<'a> {
    /// The stream is opened by the first call of [`Self::next`].
    pub(crate) fn new(app: &'a App, filter: RunnerFilter) -> Self {
        Self { app, filter, stream: None, was_opened: false, ended_after_unix_ms: 0 }
    }

    /// Returns the next change. It is cancel-safe, except that cancelling it while the stream is being opened discards that
    /// attempt.
    ///
    /// # Errors
    /// Fails when the cluster refuses the request, or when no node replies any more.
    pub(crate) async fn next(&mut self) -> Result<WatchRunnersResponse> {
        loop {
            let stream = match &mut self.stream {
                Some(stream) => stream,
                None => {
                    let (filter, ended_after_unix_ms) = (&self.filter, self.ended_after_unix_ms);
                    let opened = self
                        .app
                        .client()?
                        .open("watch the runners", self.was_opened, async |channel| {
                            let request =
                                WatchRunnersRequest { filter: Some(filter.clone()), ended_after_unix_ms };
                            client::runners(channel).watch_runners(request).await
                        })
                        .await?;
                    self.was_opened = true;
                    self.stream.insert(opened)
                }
            };
            let status = match stream.message().await {
                Ok(Some(change)) => {
                    if change.snapshot_end {
                        self.ended_after_unix_ms = change.ended_after_unix_ms;
                    }
                    return Ok(change);
                }
                Ok(None) => tonic::Status::unavailable("the node ended the stream"),
                Err(status) => status,
            };
            self.stream = None;
            match self.app.client()?.classify_error(status) {
                AttemptError::Refused(status) if status.code() != tonic::Code::Unavailable => {
                    return Err(Failure::from_status(&status, "watch the runners"));
                }
                AttemptError::Fatal(failure) => return Err(failure),
                _ => tokio::time::sleep(REOPEN_PAUSE).await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1::RunnerState;

    use super::*;

    fn runner(id: &str, state: RunnerState) -> Runner {
        Runner { id: id.to_owned(), state: state.into(), ..Default::default() }
    }

    #[test]
    fn only_runners_that_end_during_the_watch_are_shown_as_ended() {
        let mut visible = VisibleRunners::default();
        visible.apply(WatchRunnersResponse {
            runners: vec![runner("old", RunnerState::Terminated), runner("live", RunnerState::Running)],
            snapshot_end: true,
            ..Default::default()
        });
        visible.apply(WatchRunnersResponse {
            runners: vec![runner("live", RunnerState::Failed)],
            ..Default::default()
        });
        assert_eq!(visible.rows().iter().map(|r| r.id.as_str()).collect::<Vec<_>>(), ["live"]);
        visible.apply(WatchRunnersResponse { removed: vec!["live".to_owned()], ..Default::default() });
        assert!(visible.rows().is_empty());
    }
}
