//! Reads the log file of the coding agent Codex to learn whether it is waiting for a person, or waiting to retry a request to its
//! model. Codex's transcript shows neither.
//!
//! Codex's events call the conversation a *thread*.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use crate::reader::PERMISSION;
use crate::status::parse_timestamp_ms;
use crate::{Activity, Kind};

/// The log file, relative to Codex's home directory.
pub(super) const LOG_PATH: &str = "run/codex-tui.log";
/// The value for Codex's `RUST_LOG`. These two modules of Codex log the names and times of events, but nothing of the
/// conversation.
pub(super) const LOG_FILTER: &str =
    "codex_app_server::outgoing_message=trace,codex_core::responses_retry=warn";
const EVENT_PREFIX: &str = "app-server event: ";
/// Tells the user what Codex is waiting for when [`is_at_start_dialog`] is true.
pub(super) const START_DIALOG: &str =
    "a dialog before Codex's first turn, such as a login or a review of hooks";
/// Codex opens its conversation within this time unless a dialog comes first.
const STARTUP_DURATION_MAX: Duration = Duration::from_secs(15);

/// Whether Codex seems to be showing a dialog before the conversation: it has had time to start, but has not opened the
/// conversation.
///
/// Codex logs its first event when it opens the conversation. A later version of Codex might word its log differently, so a
/// transcript that was written since the start also counts as an open conversation.
pub(super) fn is_at_start_dialog(codex_home: &Path, log: &str, started_ms: u64) -> bool {
    let started = UNIX_EPOCH + Duration::from_millis(started_ms);
    let was_written_since_start = |file: &String| {
        codex_home.join(file).metadata().and_then(|meta| meta.modified()).is_ok_and(|at| at > started)
    };
    !log.contains(EVENT_PREFIX)
        && started.elapsed().is_ok_and(|elapsed| elapsed > STARTUP_DURATION_MAX)
        && !Kind::Codex.transcripts(codex_home).iter().any(was_written_since_start)
}

/// Returns what the log says Codex is waiting for. Returns `Unknown` if the log shows neither a request for permission nor a
/// retry, or if a later version of Codex words its log differently. The caller then relies on the transcript.
pub(super) fn activity(log: &str, now_ms: u64) -> Activity {
    let (mut events, mut retry) = (Vec::new(), None);
    for line in log.lines() {
        if let Some(event) = word_after(line, EVENT_PREFIX) {
            events.push(event);
        } else if line.contains("responses_retry") {
            retry = parse_retry_time_ms(line).map(|until| (until, events.len()));
        }
    }
    // A request for permission has no event of its own, so it is inferred: the thread's status changes directly after an item (a
    // command or an edit) has started. The same two events also occur where a turn starts, ends or fails, so they do not count if
    // such an event is next. `serverRequest/resolved` means that a request was answered, so only the events after it matter.
    let since_last_answer = events.rsplit(|event| *event == "serverRequest/resolved").next().unwrap_or(&[]);
    let is_turn_boundary = |at: usize| {
        since_last_answer.get(at).is_some_and(|event| event.starts_with("turn/") || *event == "error")
    };
    if since_last_answer
        .windows(2)
        .enumerate()
        .any(|(at, pair)| pair == ["item/started", "thread/status/changed"] && !is_turn_boundary(at + 2))
    {
        return Activity::Waiting { what: PERMISSION.into() };
    }
    let count_from = |start: usize, name| events[start..].iter().filter(|event| **event == name).count();
    match retry {
        // A retry is over once its turn has completed. Codex also logs `turn/completed` when it has generated a title for the
        // conversation, together with `thread/name/updated`. The real turn is therefore still open unless there are more
        // completions than title updates.
        Some((until, first_event_after_retry))
            if until > now_ms
                && count_from(first_event_after_retry, "turn/completed")
                    <= count_from(first_event_after_retry, "thread/name/updated") =>
        {
            Activity::Throttled { until_ms: Some(until) }
        }
        _ => Activity::Unknown,
    }
}

fn word_after<'a>(line: &'a str, prefix: &str) -> Option<&'a str> {
    line.split_once(prefix)?.1.split(' ').next()
}

/// Returns when the retry is due: the timestamp of the log line plus the delay that the line states.
fn parse_retry_time_ms(line: &str) -> Option<u64> {
    let delay: jiff::SignedDuration = word_after(line, " delay=")?.parse().ok()?;
    parse_timestamp_ms(line.split(' ').next()?)?.checked_add(delay.as_millis().try_into().ok()?)
}
