//! Finds out what Claude Code is doing from two kinds of file in its data directory, called `home` here. Each Claude Code process
//! writes its state to a *state file*, `sessions/PID.json`. The *diagnostics log* shows when Claude Code will retry a request
//! that the model provider has refused.

use std::path::Path;

use serde_json::Value;

use crate::reader::{ANSWER, PERMISSION};
use crate::status::{now_ms, parse_timestamp_ms};
use crate::transcript_text::{self, LenientJson};
use crate::{Activity, Status, files};

pub(super) const DIAGNOSTICS_LOG: &str = "run/diagnostics.log";

/// Returns the current status. `saved` is the status that Stratavore has stored earlier. If its activity is unknown, the activity
/// is read from Claude Code's files.
pub(super) fn read_status(home: &Path, saved: Status) -> Status {
    let activity = match saved.activity {
        // Claude Code does not report that a retry has succeeded until the response has arrived. Assume that Claude Code is
        // working as soon as the time of the retry has passed.
        Activity::Throttled { until_ms: Some(until) } if has_retry_time_passed(until) => Activity::Working,
        Activity::Unknown => {
            let Some(file) = read_state_file(home, &saved) else {
                let what = "a dialog at its start".to_owned();
                return if saved.has_screen && stands_in_first_dialog(home) {
                    Status { activity: Activity::Waiting { what }, ..saved }
                } else {
                    saved
                };
            };
            let conversation_id = file["sessionId"].as_identifier();
            return Status { activity: read_activity(home, &file), own_id: conversation_id, ..saved };
        }
        _ => return saved,
    };
    Status { activity, ..saved }
}

/// Claude Code writes its state file only after the dialogs of its start, such as the approval of a repository's MCP servers. Until then
/// the only sign is that its log falls silent.
fn stands_in_first_dialog(home: &Path) -> bool {
    const SILENCE: std::time::Duration = std::time::Duration::from_secs(15);
    let logged_at = home.join(DIAGNOSTICS_LOG).metadata().and_then(|log| log.modified());
    logged_at.is_ok_and(|at| at.elapsed().is_ok_and(|silence| silence > SILENCE))
        && !files::list_names(&home.join("sessions")).iter().any(|name| name.ends_with(".json"))
}

/// Reads the state file of the main Claude Code process, if that process is running.
fn read_state_file(home: &Path, saved: &Status) -> Option<Value> {
    let folder = home.join("sessions");
    let names = files::list_names(&folder).into_iter().filter(|name| name.ends_with(".json"));
    let state_files = names
        .filter_map(|name| serde_json::from_str::<Value>(&files::read_tail(&folder.join(name), 8192)?).ok());
    // `saved.pid_space` identifies the pid namespace of Claude Code. If this process is in a different namespace, it cannot look
    // up Claude Code's pids, so it assumes that they are all alive.
    let is_in_other_namespace =
        saved.pid_space.is_some_and(|namespace| Some(namespace) != crate::status::pid_namespace_inode());
    // If a tool call starts another `claude`, that process writes a state file to the same folder. The main process is the one
    // that started first.
    state_files
        .filter(|file| is_in_other_namespace || is_alive(file))
        .min_by_key(|file| file["startedAt"].as_count())
}

/// Returns when Claude Code last changed its state, in Unix milliseconds. Returns `None` if it is waiting for a person to answer
/// a dialog, or is not running.
pub(super) fn not_waiting_since(home: &Path) -> Option<u64> {
    let file = read_state_file(home, &crate::status::load(home))?;
    (file["status"] != "waiting").then(|| file["statusUpdatedAt"].as_count())
}

/// Whether the retry at `retry_at_ms` is more than half a second in the past. The margin leaves time for the provider to refuse
/// the request again.
fn has_retry_time_passed(retry_at_ms: u64) -> bool {
    now_ms() > retry_at_ms.saturating_add(500)
}

/// Whether the process that wrote a state file is still running. The file remains after SIGKILL, and a new process might reuse
/// the pid, so the start time is compared too.
fn is_alive(file: &Value) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", file["pid"].as_count())).unwrap_or_default();
    let mut fields = stat.rsplit(')').next().unwrap_or("").split_whitespace();
    fields.next().is_some_and(|state| state != "Z")
        && file["procStart"].as_str().is_none_or(|start_time| fields.nth(18) == Some(start_time))
}

fn read_activity(home: &Path, file: &Value) -> Activity {
    match (file["status"].text(), file["waitingFor"].text()) {
        // "shell" means that only a background command still runs.
        ("idle" | "shell", _) => Activity::Idle,
        ("waiting", "permission prompt") => Activity::Waiting { what: PERMISSION.into() },
        ("waiting", "input needed" | "") => Activity::Waiting { what: ANSWER.into() },
        ("waiting", other) => Activity::Waiting { what: transcript_text::one_line(other) },
        ("busy", _) => {
            find_pending_retry(home, file["statusUpdatedAt"].as_count()).unwrap_or(Activity::Working)
        }
        _ => Activity::Unknown,
    }
}

/// Returns `Throttled` if Claude Code has announced a retry since `busy_since_ms`, and the time of that retry has not passed.
fn find_pending_retry(home: &Path, busy_since_ms: u64) -> Option<Activity> {
    let log = files::read_tail(&home.join(DIAGNOSTICS_LOG), 16 << 10)?;
    let line: Value =
        serde_json::from_str(log.lines().rfind(|line| line.contains("\"cli_api_retry\""))?).ok()?;
    let logged_at = parse_timestamp_ms(line["timestamp"].text())?;
    let until = logged_at + line["data"]["delay_ms"].as_count();
    (logged_at >= busy_since_ms && !has_retry_time_passed(until))
        .then_some(Activity::Throttled { until_ms: Some(until) })
}
