//! Reads Claude Code's status from its files: its state from `sessions/PID.json`, its retries from a diagnostics log.

use std::path::Path;

use serde_json::Value;

use crate::reader::{ANSWER, PERMISSION};
use crate::said::{self, Loose};
use crate::status::{now_ms, parse_ms};
use crate::{Activity, Status, files};

pub(super) const DIAGNOSTICS: &str = "run/diagnostics.log";

pub(super) fn status(dir: &Path, ours: Status) -> Status {
    let activity = match ours.activity {
        // The stream does not say that a retry went through until the answer has come.
        Activity::Throttled { until_ms: Some(until) } if is_over(until) => Activity::Working,
        Activity::Unknown => {
            let Some(file) = live(dir, &ours) else { return ours };
            return Status { activity: activity(dir, &file), own_id: file["sessionId"].name(), ..ours };
        }
        _ => return ours,
    };
    Status { activity, ..ours }
}

fn live(dir: &Path, ours: &Status) -> Option<Value> {
    let folder = dir.join("sessions");
    let names = files::names(&folder).into_iter().filter(|name| name.ends_with(".json"));
    let all =
        names.filter_map(|name| serde_json::from_str::<Value>(&files::tail(&folder.join(name), 8192)?).ok());
    // A `claude` that a tool starts has the same home, and comes later.
    let is_elsewhere = ours.pid_space.is_some_and(|space| Some(space) != crate::status::pid_space());
    all.filter(|file| is_elsewhere || is_alive(file)).min_by_key(|file| file["startedAt"].count())
}

/// Since when its terminal shows no dialog.
pub(super) fn not_waiting_since(dir: &Path) -> Option<u64> {
    let file = live(dir, &crate::status::load(dir))?;
    (file["status"] != "waiting").then(|| file["statusUpdatedAt"].count())
}

/// Allows time for the next refusal to arrive.
fn is_over(until_ms: u64) -> bool {
    now_ms() > until_ms.saturating_add(500)
}

/// The file stays after a KILL, and its pid may be given to another process.
fn is_alive(file: &Value) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", file["pid"].count())).unwrap_or_default();
    let mut fields = stat.rsplit(')').next().unwrap_or("").split_whitespace();
    fields.next().is_some_and(|state| state != "Z")
        && file["procStart"].as_str().is_none_or(|at| fields.nth(18) == Some(at))
}

fn activity(dir: &Path, file: &Value) -> Activity {
    match (file["status"].text(), file["waitingFor"].text()) {
        // With "shell" only a command in the background is left.
        ("idle" | "shell", _) => Activity::Idle,
        ("waiting", "permission prompt") => Activity::Waiting { what: PERMISSION.into() },
        ("waiting", "input needed" | "") => Activity::Waiting { what: ANSWER.into() },
        ("waiting", other) => Activity::Waiting { what: said::one_line(other) },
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
    (at >= busy_since_ms && !is_over(until)).then_some(Activity::Throttled { until_ms: Some(until) })
}
