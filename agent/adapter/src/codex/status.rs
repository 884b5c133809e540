//! Finds out from the log of Codex's terminal what its transcript does not show: whether Codex waits for a person, and whether it
//! waits to retry a request.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use crate::reader::PERMISSION;
use crate::status::parse_ms;
use crate::{Activity, Kind};

pub(super) const LOG: &str = "run/codex-tui.log";
/// The value for `RUST_LOG`. These two modules log the names and times of events, and no content.
pub(super) const FILTER: &str = "codex_app_server::outgoing_message=trace,codex_core::responses_retry=warn";
const EVENT_PREFIX: &str = "app-server event: ";
pub(super) const START_DIALOG: &str =
    "a dialog before Codex's first turn, such as a login or a review of hooks";
/// Codex opens its conversation within this time unless a dialog comes first.
const START_TIME: Duration = Duration::from_secs(15);

/// Codex logs its first event when it has opened the conversation. The transcripts are checked too, because a later version may word its
/// log differently.
pub(super) fn is_at_start_dialog(dir: &Path, log: &str, started_ms: u64) -> bool {
    let started = UNIX_EPOCH + Duration::from_millis(started_ms);
    let is_written_since = |file: &String| {
        dir.join(file).metadata().and_then(|meta| meta.modified()).is_ok_and(|at| at > started)
    };
    !log.contains(EVENT_PREFIX)
        && started.elapsed().is_ok_and(|elapsed| elapsed > START_TIME)
        && !Kind::Codex.transcripts(dir).iter().any(is_written_since)
}

/// Returns `Unknown` if the log shows neither a question nor a retry, or if a later version words its log differently. The caller
/// then relies on the transcript.
pub(super) fn activity(log: &str, now_ms: u64) -> Activity {
    let (mut events, mut retry) = (Vec::new(), None);
    for line in log.lines() {
        if let Some(event) = word_after(line, EVENT_PREFIX) {
            events.push(event);
        } else if line.contains("responses_retry") {
            retry = retry_at(line).map(|until| (until, events.len()));
        }
    }
    // Codex does not log a request for permission. The request shows as a change of status directly after the start of an item (a
    // command or edit), unless the start or end of a turn follows.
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
    let count = |from: usize, name| events[from..].iter().filter(|event| **event == name).count();
    match retry {
        // A retry is over when its turn has completed. Codex's request for a title also logs a completed turn, but with
        // `thread/name/updated`, so those are not counted.
        Some((until, from))
            if until > now_ms && count(from, "turn/completed") <= count(from, "thread/name/updated") =>
        {
            Activity::Throttled { until_ms: Some(until) }
        }
        _ => Activity::Unknown,
    }
}

fn word_after<'a>(line: &'a str, prefix: &str) -> Option<&'a str> {
    line.split_once(prefix)?.1.split(' ').next()
}

fn retry_at(line: &str) -> Option<u64> {
    let delay: jiff::SignedDuration = word_after(line, " delay=")?.parse().ok()?;
    parse_ms(line.split(' ').next()?)?.checked_add(delay.as_millis().try_into().ok()?)
}
