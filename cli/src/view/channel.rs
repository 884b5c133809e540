//! Prints notification channels as a table or as JSON. Through some channels, the person can also answer the questions of
//! coding agents.

use serde::Serialize;
use stratavore_proto::v1::NotifyChannel;

use super::json::non_empty;
use super::table::Table;
use super::time;
use crate::args::Output;
use crate::errors::Result;

#[derive(Debug, Serialize)]
struct ChannelJson<'a> {
    name: &'a str,
    owner: &'a str,
    service: &'a str,
    destination: &'a str,
    state: &'a str,
    events: &'a [String],
    projects: &'a [String],
    /// Whether the channel also reports on runners that other people have started.
    everybody: bool,
    /// The level of detail in a message: "none", "names" or "full".
    text: &'a str,
    min_priority: &'a str,
    quiet_hours: Option<String>,
    /// The lowest priority that is still sent during quiet hours.
    wake_priority: &'a str,
    time_zone: Option<String>,
    remind_after_ms: u64,
    /// How long the buttons and links in a message work.
    buttons_ms: u64,
    delivered: u64,
    delivered_at: Option<String>,
    /// A failure to send.
    failure: Option<FailureJson>,
    /// A failure to fetch people's answers.
    answers_failure: Option<FailureJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    signing_secret: Option<&'a str>,
}

#[derive(Debug, Serialize)]
struct FailureJson {
    why: String,
    since: Option<String>,
}

fn to_json<'a>(channel: &'a NotifyChannel, new_secret: Option<&'a str>) -> ChannelJson<'a> {
    let failure_json = |why: &str, since: i64| {
        non_empty(why).map(|why| FailureJson { why, since: time::format_rfc3339(since) })
    };
    ChannelJson {
        name: &channel.name,
        owner: &channel.owner,
        service: &channel.service,
        destination: &channel.destination,
        state: &channel.state,
        events: &channel.events,
        projects: &channel.projects,
        everybody: channel.everybody,
        text: &channel.text,
        min_priority: &channel.min_priority,
        quiet_hours: non_empty(&channel.quiet_hours),
        wake_priority: &channel.wake_priority,
        time_zone: non_empty(&channel.time_zone),
        remind_after_ms: channel.remind_after_ms,
        buttons_ms: channel.buttons_ms,
        delivered: channel.delivered,
        delivered_at: time::format_rfc3339(channel.delivered_at_unix_ms),
        failure: failure_json(&channel.failure, channel.failing_since_unix_ms),
        answers_failure: failure_json(&channel.answers_failure, channel.answers_failing_since_unix_ms),
        signing_secret: new_secret,
    }
}

/// The text of the STATE column. For a failing channel it says what fails (sending, or fetching people's answers), for how long
/// and why.
fn describe_state(channel: &NotifyChannel) -> String {
    let failures = [
        ("failing", &channel.failure, channel.failing_since_unix_ms),
        ("unable to fetch answers", &channel.answers_failure, channel.answers_failing_since_unix_ms),
    ];
    let failure = failures.into_iter().find(|(_, why, _)| !why.is_empty() && channel.state == "failing");
    failure.map_or_else(
        || channel.state.clone(),
        |(what, why, since)| format!("{what} for {}: {why}", time::format_age(since)),
    )
}

/// Prints the channels. `new_secret` is the secret with which the messages to a newly added channel are signed. The secret is
/// shown only this once.
pub(crate) fn print(
    output: Output,
    channels: &[NotifyChannel],
    show_owner: bool,
    new_secret: Option<&str>,
) -> Result<()> {
    super::print_list(
        output,
        "ChannelList",
        channels.iter().map(|channel| to_json(channel, new_secret)).collect(),
        || {
            let headers =
                ["NAME", "OWNER", "SERVICE", "TO", "EVENTS", "TEXT", "QUIET", "SENT", "LAST", "STATE"];
            // Only `-o wide` shows the `wide_only` columns. The optional columns are dropped when the terminal is too narrow.
            let wide_only: &[&str] =
                if show_owner { &["SERVICE", "QUIET"] } else { &["OWNER", "SERVICE", "QUIET"] };
            let mut table = Table::new(&headers)
                .with_wide_only_columns(wide_only)
                .optional_columns(&["EVENTS", "SENT", "TEXT"])
                .wrap_last_column();
            for channel in channels {
                let quiet_hours = non_empty(format!("{} {}", channel.quiet_hours, channel.time_zone).trim());
                let cells = [
                    channel.name.clone(),
                    channel.owner.clone(),
                    channel.service.clone(),
                    channel.destination.clone(),
                    channel.events.join(","),
                    channel.text.clone(),
                    quiet_hours.unwrap_or_else(|| "-".into()),
                    channel.delivered.to_string(),
                    time::format_age(channel.delivered_at_unix_ms),
                    describe_state(channel),
                ];
                table.add_row(cells.map(Into::into).into());
            }
            table
        },
    )?;
    match new_secret {
        Some(secret) if matches!(output, Output::Table) => {
            super::print(&format!("\nThe channel's signing secret, shown only now: {secret}\n"))
        }
        _ => Ok(()),
    }
}
