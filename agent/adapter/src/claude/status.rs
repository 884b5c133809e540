//! Reads what Claude Code is doing from the files in its home directory, `dir`: its state from `sessions/PID.json`, and its retries
//! of requests from a diagnostics log.

use std::path::Path;

use serde_json::Value;

use crate::readable::{self, LenientJson};
use crate::reader::{ANSWER, PERMISSION};
use crate::status::{now_ms, parse_ms};
use crate::{Activity, Status, files};

pub(super) const DIAGNOSTICS: &str = "run/diagnostics.log";

/// Combines `saved`, the status that Stratavore wrote, with what Claude Code's files say.
pub(super) fn status(dir: &Path, saved: Status) -> Status {
    let activity = match saved.activity {
        // Claude Code reports a successful retry only when the response has arrived, so it counts as working once the time of the
        // retry has passed.
        Activity::Throttled { until_ms: Some(until) } if has_passed(until) => Activity::Working,
        Activity::Unknown => {
            let Some(file) = read_state_file(dir, &saved) else { return saved };
            return Status { activity: activity(dir, &file), own_id: file["sessionId"].name(), ..saved };
        }
        _ => return saved,
    };
    Status { activity, ..saved }
}

/// Reads the state file of the session's running Claude Code.
fn read_state_file(dir: &Path, saved: &Status) -> Option<Value> {
    let folder = dir.join("sessions");
    let names = files::names(&folder).into_iter().filter(|name| name.ends_with(".json"));
    let all =
        names.filter_map(|name| serde_json::from_str::<Value>(&files::tail(&folder.join(name), 8192)?).ok());
    // The earliest process is chosen, because a `claude` that a tool starts has the same home. A pid in another pid namespace
    // cannot be checked.
    let is_in_other_namespace =
        saved.pid_space.is_some_and(|space| Some(space) != crate::status::pid_space());
    all.filter(|file| is_in_other_namespace || is_alive(file)).min_by_key(|file| file["startedAt"].count())
}

/// The time of Claude Code's last change of state, or `None` if it shows a dialog or does not run.
pub(super) fn not_waiting_since(dir: &Path) -> Option<u64> {
    let file = read_state_file(dir, &crate::status::load(dir))?;
    (file["status"] != "waiting").then(|| file["statusUpdatedAt"].count())
}

/// Whether the time of a retry has passed. Half a second is added, in which the provider may refuse the request again.
fn has_passed(until_ms: u64) -> bool {
    now_ms() > until_ms.saturating_add(500)
}

/// Whether the process of a state file still runs. The file stays after SIGKILL and the pid may be reused, so the start time is
/// compared too.
fn is_alive(file: &Value) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", file["pid"].count())).unwrap_or_default();
    let mut fields = stat.rsplit(')').next().unwrap_or("").split_whitespace();
    fields.next().is_some_and(|state| state != "Z")
        && file["procStart"].as_str().is_none_or(|at| fields.nth(18) == Some(at))
}

fn activity(dir: &Path, file: &Value) -> Activity {
    match (file["status"].text(), file["waitingFor"].text()) {
        // "shell" means that only a background command still runs.
        ("idle" | "shell", _) => Activity::Idle,
        ("waiting", "permission prompt") => Activity::Waiting { what: PERMISSION.into() },
        ("waiting", "input needed" | "") => Activity::Waiting { what: ANSWER.into() },
        ("waiting", other) => Activity::Waiting { what: readable::one_line(other) },
        ("busy", _) => retry(dir, file["statusUpdatedAt"].count()).unwrap_or(Activity::Working),
        _ => Activity::Unknown,
    }
}

fn retry(dir: &Path, busy_since_ms: u64) -> Option<Activity> {
    let log = files::tail(&dir.join(DIAGNOSTICS), 16 << 10)?;
    let line: Value =
        serde_json::from_str(log.lines().rfind(|line| line.contains("\"cli_api_retry\""))?).ok()?;
    let at = parse_ms(line["timestamp"].text())?;
    let until = at + line["data"]["delay_ms"].count();
    (at >= busy_since_ms && !has_passed(until)).then_some(Activity::Throttled { until_ms: Some(until) })
}
