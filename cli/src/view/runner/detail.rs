//! Formats all details of one runner, for the `describe` command. Some rows need an explanation:
//!
//! - "epoch" identifies one start of the runner.
//! - "fence" names the host's means of killing the runner's whole process tree.
//! - "god" gives the reason why an operator launched the runner beyond quotas and budgets.
//! - "leftovers" lists its processes that could not be ended.
//! - "slots" says how many of its host's units of capacity it takes.

use std::time::Duration;

use stratavore_proto::v1::{self, RunnerState};

use super::{RunnerJson, command_text, exit_detail, state_word};
use crate::args::Output;
use crate::errors::Result;
use crate::view::event::{self, epoch_text};
use crate::view::json::{self, List};
use crate::view::table::{self, Cell, fields};
use crate::view::{self, style, time};

/// Prints one runner with everything about it, and its newest events.
///
/// # Errors
/// Fails when stdout is closed.
pub(crate) fn print_detail(output: Output, runner: &v1::Runner, events: &[v1::Event]) -> Result<()> {
    if output == Output::Json {
        return json::print(&List::new("RunnerList", vec![RunnerJson::from(runner)]));
    }
    let mut text = detail(runner);
    if !events.is_empty() {
        text.push('\n');
        text.push_str(&event::table(events).render(table::stdout_columns()));
    }
    view::print(&text)
}

pub(super) fn detail(runner: &v1::Runner) -> String {
    let spec = runner.spec.clone().unwrap_or_default();
    let exit = runner.exit.clone().unwrap_or_default();
    let state = runner.state();
    // While a runner is lost because its host is silent, the cluster keeps the state that the host reported last.
    let last_reported = match runner.state_under_lost() {
        RunnerState::Unspecified => String::new(),
        reported => format!(" (last reported {})", state_word(reported)),
    };
    let labels = spec.labels.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>().join(" ");
    // A quota sets these limits where the spec names no CPU or memory.
    let share = runner.share.unwrap_or_default();
    let limits = [
        (spec.max_runtime_ms != 0).then(|| {
            format!("run time {}", humantime::format_duration(Duration::from_millis(spec.max_runtime_ms)))
        }),
        (spec.cpu_milli != 0).then(|| format!("cpu {}", f64::from(spec.cpu_milli) / 1000.0)),
        (spec.memory_bytes != 0).then(|| format!("memory {} MiB", spec.memory_bytes >> 20)),
        (share.cpu_milli != 0).then(|| format!("cpu {} (by quota)", view::quota::cores(share.cpu_milli))),
        (share.memory_bytes != 0)
            .then(|| format!("memory {} (by quota)", view::quota::memory(share.memory_bytes))),
        (spec.token_limit != 0).then(|| format!("{} tokens", spec.token_limit)),
    ];
    let at = |ms: i64| time::rfc3339(ms).unwrap_or_default();
    let json = RunnerJson::from(runner);
    let on_disconnect = on_disconnect_text(runner, &json);
    fields(&[
        ("name", runner.name.as_str().into()),
        ("id", runner.id.as_str().into()),
        ("project", runner.project.as_str().into()),
        ("state", Cell::styled(style::of_state(state), format!("{}{last_reported}", state_word(state)))),
        ("reason", super::reason(runner).into()),
        ("exit", runner.exit.as_ref().map(exit_detail).unwrap_or_default().into()),
        ("leftovers", exit.leftovers.join(", ").into()),
        ("usage", usage_text(&exit).into()),
        ("host", runner.host.as_str().into()),
        ("epoch", json.epoch.unwrap_or_default().into()),
        ("pid", if runner.pid == 0 { "".into() } else { runner.pid.to_string().into() }),
        ("command", command_text(runner).into()),
        ("directory", spec.workdir.as_str().into()),
        ("terminal", if spec.tty { "yes".into() } else { "no (pipes)".into() }),
        ("input", input_text(runner, &spec).into()),
        ("god", spec.god.clone().into()),
        ("priority", if spec.priority == 0 { "".into() } else { spec.priority.to_string().into() }),
        ("slots", spec.slots.to_string().into()),
        ("limits", limits.into_iter().flatten().collect::<Vec<_>>().join(", ").into()),
        ("only on", spec.host.as_str().into()),
        ("labels", labels.into()),
        ("placement", spec.constraints.as_ref().map(constraints_text).unwrap_or_default().into()),
        ("on disconnect", on_disconnect.into()),
        ("restart", restart_text(runner, json.restart).into()),
        ("last start", last_start_text(runner).into()),
        ("isolation", json.isolation.unwrap_or("process").into()),
        ("fence", runner.fence.as_str().into()),
        ("created", format!("{} by {}", at(runner.created_at_unix_ms), runner.created_by).into()),
        ("started", at(runner.started_at_unix_ms).into()),
        ("ended", at(runner.ended_at_unix_ms).into()),
    ])
}

/// Formats the placement constraints as the options of `launch` that set them.
fn constraints_text(constraints: &v1::Constraints) -> String {
    let v1::Constraints { group, spread, resources, tolerations, require, forbid, prefer, avoid } =
        constraints;
    let resources: Vec<_> = resources.iter().map(|(name, amount)| format!("{name}={amount}")).collect();
    let options = [
        ("group", std::slice::from_ref(group)),
        ("spread", std::slice::from_ref(spread)),
        ("resource", &resources),
        ("tolerate", tolerations),
        ("require", require),
        ("forbid", forbid),
        ("prefer", prefer),
        ("avoid", avoid),
    ];
    let arguments = options.into_iter().flat_map(|(option, values)| {
        values.iter().filter(|value| !value.is_empty()).map(move |value| format!("--{option} {value}"))
    });
    arguments.collect::<Vec<_>>().join(" ")
}

/// Describes the restart policy, the number of restarts so far, and when the next one is due.
pub(super) fn restart_text(runner: &v1::Runner, policy: &str) -> String {
    let mut text = format!("{policy}, {} so far", runner.restarts);
    if runner.restart_limit > 0 {
        text.push_str(&format!(", {} of {} in a row", runner.restart_attempts, runner.restart_limit));
    } else if runner.restart_attempts > 0 {
        text.push_str(&format!(", {} in a row", runner.restart_attempts));
    }
    if runner.state() == RunnerState::Pending && runner.not_before_unix_ms != 0 {
        text.push_str(&format!(", the next in {}", time::until(runner.not_before_unix_ms)));
    }
    text
}

/// Describes how and where the runner's previous start ended. The output of that start is still available.
pub(super) fn last_start_text(runner: &v1::Runner) -> String {
    let Some(last) = &runner.last_start else { return String::new() };
    let how = last.exit.as_ref().map(exit_detail).unwrap_or_default();
    let epoch = last.epoch.as_ref().map(epoch_text).unwrap_or_default();
    let host = if last.host.is_empty() { String::new() } else { format!(" on {}", last.host) };
    format!("{how}; it was {epoch}{host} (logs --previous)")
}

/// Describes what the runner does when its host loses contact with the cluster. `json` has the policy that is in effect, which may
/// differ from the requested one.
pub(super) fn on_disconnect_text(runner: &v1::Runner, json: &RunnerJson) -> String {
    let asked = runner.spec.as_ref().map(v1::RunnerSpec::on_disconnect);
    if json.on_disconnect == "keep" && asked == Some(v1::OnDisconnect::Stop) {
        return "keep (stop was asked for, but its host cannot fence)".to_owned();
    }
    match json.hold_ms.map(Duration::from_millis) {
        Some(hold) => {
            format!("{} after {} without contact", json.on_disconnect, humantime::format_duration(hold))
        }
        None => json.on_disconnect.to_owned(),
    }
}

fn usage_text(exit: &v1::Exit) -> String {
    if exit.user_cpu_ms + exit.system_cpu_ms + exit.max_rss_bytes == 0 {
        return String::new();
    }
    let seconds = |ms: u64| ms as f64 / 1000.0;
    let (user, system) = (seconds(exit.user_cpu_ms), seconds(exit.system_cpu_ms));
    format!("cpu {user:.2}s user, {system:.2}s system; memory {} MiB at most", exit.max_rss_bytes >> 20)
}

/// The "input" row, which is empty if there is nothing to point out.
fn input_text(runner: &v1::Runner, spec: &v1::RunnerSpec) -> String {
    if spec.no_stdin {
        "none".into()
    } else if spec.tty || super::is_ended(runner) {
        String::new()
    } else {
        "the command may wait for input; send it with attach <FILE, or launch with --stdin none".into()
    }
}
