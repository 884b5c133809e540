//! Formats all details of one runner, for the `describe` command. Some rows need an explanation:
//!
//! - "fence" names the mechanism, such as a cgroup, with which the host can kill the runner's whole process tree.
//! - "god" is set if an operator exempted the runner from quotas and budgets. It gives the operator's reason.
//! - "isolation" is the level that the runner has on its host.
//! - "leftovers" lists the runner's processes that could not be killed.

use std::time::Duration;

use stratavore_proto::v1::{self, RunnerState};

use super::{RunnerJson, command_text, exit_text_with_detail, state_word};
use crate::args::Output;
use crate::errors::Result;
use crate::view::event::{self, epoch_text};
use crate::view::json::{self, List};
use crate::view::start::Beginning;
use crate::view::table::{self, Cell, format_fields};
use crate::view::{self, style, time};

#[derive(Debug, serde::Serialize)]
struct DetailJson {
    #[serde(flatten)]
    runner: RunnerJson,
    #[serde(flatten)]
    beginning: Beginning,
}

/// Prints all details of a runner, followed by `events`, the runner's newest events.
pub(crate) fn print_detail(
    output: Output,
    runner: &v1::Runner,
    start: Option<v1::SessionStart>,
    events: &[v1::Event],
) -> Result<()> {
    if output == Output::Json {
        let detail =
            DetailJson { runner: runner.into(), beginning: Beginning::new(runner.spec.as_ref(), start) };
        return json::print(&List::new("RunnerList", vec![detail]));
    }
    let mut text = format_details(runner, start);
    if !events.is_empty() {
        text.push('\n');
        text.push_str(&event::table(events).render(table::stdout_width()));
    }
    view::print(&text)
}

pub(super) fn format_details(runner: &v1::Runner, start: Option<v1::SessionStart>) -> String {
    let spec = runner.spec.clone().unwrap_or_default();
    let exit = runner.exit.clone().unwrap_or_default();
    let state = runner.state();
    // While a runner's host is unreachable, the runner is in the state `Lost`. `state_under_lost` is then the state that the host
    // reported last.
    let last_reported = match runner.state_under_lost() {
        RunnerState::Unspecified => String::new(),
        reported => format!(" (last reported {})", state_word(reported)),
    };
    let labels = spec.labels.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>().join(" ");
    // `share` holds the CPU and memory limits that a quota imposes on a runner whose spec does not set them.
    let quota_limits = runner.share.unwrap_or_default();
    let limits = [
        (spec.max_runtime_ms != 0).then(|| {
            format!("run time {}", humantime::format_duration(Duration::from_millis(spec.max_runtime_ms)))
        }),
        (spec.cpu_milli != 0).then(|| format!("cpu {}", f64::from(spec.cpu_milli) / 1000.0)),
        (spec.memory_bytes != 0).then(|| format!("memory {} MiB", spec.memory_bytes >> 20)),
        (quota_limits.cpu_milli != 0)
            .then(|| format!("cpu {} (by quota)", view::quota::format_cores(quota_limits.cpu_milli))),
        (quota_limits.memory_bytes != 0)
            .then(|| format!("memory {} (by quota)", view::quota::format_memory(quota_limits.memory_bytes))),
        (spec.token_limit != 0).then(|| format!("{} tokens", spec.token_limit)),
    ];
    let format_time = |ms: i64| time::format_rfc3339(ms).unwrap_or_default();
    let json = RunnerJson::from(runner);
    let on_disconnect = on_disconnect_text(runner, &json);
    let has_repository = spec.session.as_ref().is_some_and(|session| session.repository.is_some());
    let mut rows: Vec<(&str, Cell)> = vec![
        ("name", runner.name.as_str().into()),
        ("id", runner.id.as_str().into()),
        ("project", runner.project.as_str().into()),
        (
            "state",
            Cell::styled(style::for_runner_state(state), format!("{}{last_reported}", state_word(state))),
        ),
        ("reason", super::reason(runner).into()),
        ("exit", runner.exit.as_ref().map(exit_text_with_detail).unwrap_or_default().into()),
        ("leftovers", exit.leftovers.join(", ").into()),
        ("usage", usage_text(&exit).into()),
        ("host", runner.host.as_str().into()),
        ("epoch", json.epoch.unwrap_or_default().into()),
        ("pid", if runner.pid == 0 { "".into() } else { runner.pid.to_string().into() }),
        ("command", command_text(runner).into()),
        ("directory", if has_repository { "" } else { &spec.workdir }.into()),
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
        ("image", spec.image.as_str().into()),
        ("unattended", if spec.unattended { "yes" } else { "" }.into()),
        ("fence", runner.fence.as_str().into()),
        ("created", format!("{} by {}", format_time(runner.created_at_unix_ms), runner.created_by).into()),
        ("started", format_time(runner.started_at_unix_ms).into()),
        ("ended", format_time(runner.ended_at_unix_ms).into()),
    ];
    rows.extend(
        Beginning::new(Some(&spec), start).rows().into_iter().map(|(label, text)| (label, Cell::from(text))),
    );
    format_fields(&rows)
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

/// Describes the restart policy, the number of restarts so far, how many of them were consecutive (and the limit on that, if
/// any), and when the next restart is due.
pub(super) fn restart_text(runner: &v1::Runner, policy: &str) -> String {
    let mut text = format!("{policy}, {} so far", runner.restarts);
    if runner.restart_limit > 0 {
        text.push_str(&format!(", {} of {} in a row", runner.restart_attempts, runner.restart_limit));
    } else if runner.restart_attempts > 0 {
        text.push_str(&format!(", {} in a row", runner.restart_attempts));
    }
    if runner.state() == RunnerState::Pending && runner.not_before_unix_ms != 0 {
        text.push_str(&format!(", the next in {}", time::format_time_until(runner.not_before_unix_ms)));
    }
    text
}

/// Describes how and where the runner's previous start ended, as in `exited with 7; it was 1.9 on alpha (logs --previous)`. Here
/// `1.9` is the epoch of that start, `alpha` is its host, and `logs --previous` is the command that shows its output.
pub(super) fn last_start_text(runner: &v1::Runner) -> String {
    let Some(last) = &runner.last_start else { return String::new() };
    let exit_text = last.exit.as_ref().map(exit_text_with_detail).unwrap_or_default();
    let epoch = last.epoch.as_ref().map(epoch_text).unwrap_or_default();
    let host = if last.host.is_empty() { String::new() } else { format!(" on {}", last.host) };
    format!("{exit_text}; it was {epoch}{host} (logs --previous)")
}

/// Describes what happens to the runner when its host loses contact with the cluster. With the policy `keep`, the runner keeps
/// running. With `stop`, it is stopped after a delay.
///
/// A requested `stop` becomes `keep` if the host cannot guarantee the kill, or if a restore has lost the runner's start.
/// `runner.spec` has the requested policy, and `json` has the policy in effect.
pub(super) fn on_disconnect_text(runner: &v1::Runner, json: &RunnerJson) -> String {
    let requested = runner.spec.as_ref().map(v1::RunnerSpec::on_disconnect);
    if json.on_disconnect == "keep" && requested == Some(v1::OnDisconnect::Stop) {
        return "keep (stop was asked for, but its host cannot fence, or a restore lost its start)"
            .to_owned();
    }
    match json.hold_ms.map(Duration::from_millis) {
        Some(stop_delay) => {
            format!("{} after {} without contact", json.on_disconnect, humantime::format_duration(stop_delay))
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

/// The "input" row. It says that the runner has no stdin, or warns that its command might be waiting for piped input. Otherwise
/// it is empty.
fn input_text(runner: &v1::Runner, spec: &v1::RunnerSpec) -> String {
    if spec.no_stdin {
        "none".into()
    } else if spec.tty || super::is_ended(runner) {
        String::new()
    } else {
        "the command might be waiting for input; to send some, run `stratavore attach RUNNER < FILE`, or launch with --stdin none".into()
    }
}
