//! The `watch` command, which shows runners as they change. Instead of polling, it reads a stream from a node of the cluster. The
//! stream begins with an initial list of runners, and continues with their changes. Other commands that wait for runners read
//! such a stream too, through [`RunnerChanges`].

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
    /// Show only this project's runners.
    #[arg(value_name = "PROJECT", add = complete::projects())]
    pub(crate) only: Option<String>,
    /// The same as the PROJECT argument.
    #[arg(long, conflicts_with = "only", add = complete::projects())]
    pub(crate) project: Option<String>,
    /// Leave out the runners that have already ended; this is the default for a table on a terminal.
    #[arg(long)]
    pub(crate) live: bool,
}

/// Shows the runners until interrupted.
pub(crate) async fn run(app: &App, args: WatchArgs) -> Result<ExitCode> {
    let project = args.project.or(args.only).unwrap_or_default();
    let filter = RunnerFilter { project, ..Default::default() };
    let mut changes = RunnerChanges::new(app, RunnerFilter { include_ended: true, ..filter });
    let redraws_table = app.output() == Output::Table && std::io::stdout().is_terminal();
    if redraws_table || args.live {
        // Omit from the initial list every runner that has already ended.
        changes.ended_after_unix_ms = u64::MAX;
    }
    if redraws_table {
        return keep_table_updated(&mut changes).await;
    }
    loop {
        let change = changes.next().await?;
        match app.output() {
            Output::Json => {
                change.runners.iter().try_for_each(|runner| json::print_line(&RunnerJson::from(runner)))?
            }
            Output::Table => view::print(&change.runners.iter().map(format_line).collect::<String>())?,
        }
    }
}

fn format_line(runner: &Runner) -> String {
    let state = view::runner::state_word(runner.state());
    let reason = runner.exit.as_ref().map_or_else(|| runner.reason.clone(), view::runner::exit_text);
    let text =
        format!("{}  {}  {}  {state}  {}  {reason}", runner.id, runner.name, runner.project, runner.host);
    crate::filter::one_line(&text) + "\n"
}

/// Draws the table of runners, and keeps redrawing it in place. A runner that ends stays in the table until the cluster removes
/// its record.
async fn keep_table_updated(changes: &mut RunnerChanges<'_>) -> Result<ExitCode> {
    let mut visible = VisibleRunners::default();
    let mut lines_drawn = 0;
    // The timeout below would cancel `changes.next()`, and with it any attempt to open the node's stream. `unfold` keeps the
    // unfinished future, so that the attempt continues after a timeout.
    let mut changes =
        Box::pin(futures::stream::unfold(
            changes,
            |changes| async move { Some((changes.next().await, changes)) },
        ));
    // A *frame* is one drawing of the table. The next frame is drawn at `due`. When a change arrives, `due` is brought forward to
    // `earliest`, which is `FRAME_INTERVAL_MIN` after the previous frame.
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
        let mut text = view::runner::table(&rows, verbose).render(view::table::stdout_width());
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
        // `view::print` is not used, because with NO_COLOR set it strips all escape sequences, including the cursor movements.
        raw::UnbufferedOutput::stdout()?.write(frame.as_bytes())?;
    }
}

/// The runners that belong in the table, by id.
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

    /// Returns as many runners as fit in the terminal, the newest last. If not all fit, ended runners are left out first, and
    /// then the oldest.
    fn rows(&self) -> Vec<Runner> {
        let mut rows: Vec<&Runner> = self.runners.values().collect();
        // Two lines of the terminal are needed for the table's header and for the cursor.
        let rows_max = raw::window_size().map_or(usize::MAX, |size| (size.rows as usize).saturating_sub(2));
        if rows.len() > rows_max {
            // One line is needed to say how many runners are not shown.
            let kept = rows_max.saturating_sub(1).max(1);
            rows.select_nth_unstable_by_key(kept - 1, |runner| {
                (
                    view::runner::is_ended(runner),
                    std::cmp::Reverse((runner.created_at_unix_ms, runner.name.len(), &runner.name)),
                )
            });
            rows.truncate(kept);
        }
        // Comparing the lengths of the names first puts `job-9` before `job-10`.
        rows.sort_by_key(|runner| (runner.created_at_unix_ms, runner.name.len(), &runner.name));
        rows.into_iter().cloned().collect()
    }
}

/// A stream of changes to the runners that match a filter. If the connection breaks, the stream is reopened and begins with a new
/// initial list. The caller therefore learns of every runner's end, even if it happened during the interruption.
#[derive(Debug)]
pub(crate) struct RunnerChanges<'a> {
    app: &'a App,
    filter: RunnerFilter,
    stream: Option<Streaming<WatchRunnersResponse>>,
    /// Whether the stream has been open before. Reopening it is retried for longer than opening it for the first time.
    was_opened: bool,
    /// The initial list omits the runners that had ended by this time. A time in the future means "now": the node replaces it
    /// with its current time. The node sends back the time that it used, and a reopened stream asks for that same time.
    ended_after_unix_ms: u64,
}

impl<'a> RunnerChanges<'a> {
    /// The stream is opened by the first call of [`Self::next`].
    pub(crate) fn new(app: &'a App, filter: RunnerFilter) -> Self {
        Self { app, filter, stream: None, was_opened: false, ended_after_unix_ms: 0 }
    }

    /// Returns the next change. This method is cancel-safe, except that cancelling it while the stream is being opened discards
    /// that attempt to open it.
    pub(crate) async fn next(&mut self) -> Result<WatchRunnersResponse> {
        loop {
            let stream = match &mut self.stream {
                Some(stream) => stream,
                None => {
                    let (filter, ended_after_unix_ms) = (&self.filter, self.ended_after_unix_ms);
                    let opened = self
                        .app
                        .client()?
                        .open_stream("watch the runners", self.was_opened, async |channel| {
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
        assert_eq!(visible.rows().iter().map(|row| row.id.as_str()).collect::<Vec<_>>(), ["live"]);
        visible.apply(WatchRunnersResponse { removed: vec!["live".to_owned()], ..Default::default() });
        assert!(visible.rows().is_empty());
    }
}
