//! Reads from Codex's terminal log what its transcript lacks: open questions and retries.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use crate::reader::PERMISSION;
use crate::status::parse_ms;
use crate::{Activity, Kind};

pub(super) const LOG: &str = "run/codex-tui.log";
/// These two write names of events and times, no content.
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

/// Unknown defers to the transcript, also if a later version words its log differently.
pub(super) fn activity(log: &str, now_ms: u64) -> Activity {
    let (mut events, mut retry) = (Vec::new(), None);
    for line in log.lines() {
        if let Some(event) = word_after(line, EVENT_PREFIX) {
            events.push(event);
        } else if line.contains("responses_retry") {
            retry = retry_at(line).map(|until| (until, events.len()));
        }
    }
    // A question is not logged itself. It shows as a change of status after the start of an item, and not at the edge
    // of a turn.
    let open = events.rsplit(|event| *event == "serverRequest/resolved").next().unwrap_or(&[]);
    let is_edge =
        |at: usize| open.get(at).is_some_and(|event| event.starts_with("turn/") || *event == "error");
    if open
        .windows(2)
        .enumerate()
        .any(|(at, pair)| pair == ["item/started", "thread/status/changed"] && !is_edge(at + 2))
    {
        return Activity::Waiting { what: PERMISSION.into() };
    }
    let count = |from: usize, name| events[from..].iter().filter(|event| **event == name).count();
    match retry {
        // The request for a title is a turn too, and ends with a new name.
        Some((until, from))
            if until > now_ms && count(from, "turn/completed") <= count(from, "thread/name/updated") =>
        {
            Activity::Throttled { until_ms: Some(until) }
        }
        _ => Activity::Unknown,
    }
}

fn word_after<'a>(line: &'a str, mark: &str) -> Option<&'a str> {
    line.split_once(mark)?.1.split(' ').next()
}

fn retry_at(line: &str) -> Option<u64> {
    let delay: jiff::SignedDuration = word_after(line, " delay=")?.parse().ok()?;
    parse_ms(line.split(' ').next()?)?.checked_add(delay.as_millis().try_into().ok()?)
}
