//! Prints notification channels as a table or as JSON. Through some channels, the person can also answer the questions of
//! coding agents.

use serde::Serialize;
use stratavore_proto::v1::NotifyChannel;

use super::json::non_empty;
use super::table::Table;
use super::time;
use crate::args::Output;
use crate::errors::Result;
use crate::filter;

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
    /// Whether only its owner is known to read the channel.
    personal: bool,
    /// Whether its messages have buttons or links that answer as its owner.
    takes_answers: bool,
    delivered: u64,
    delivered_at: Option<String>,
    /// A failure to send.
    failure: Option<FailureJson>,
    /// A failure to fetch people's answers.
    answers_failure: Option<FailureJson>,
    /// How many messages were not delivered, because the service refused them.
    set_aside_count: u64,
    /// The newest of them.
    set_aside: Vec<SetAsideJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    signing_secret: Option<&'a str>,
}

#[derive(Debug, Serialize)]
struct FailureJson {
    why: String,
    since: Option<String>,
}

#[derive(Debug, Serialize)]
struct SetAsideJson<'a> {
    title: &'a str,
    event: Option<String>,
    answer: &'a str,
    at: Option<String>,
}

fn to_json<'a>(channel: &'a NotifyChannel, new_secret: Option<&'a str>) -> ChannelJson<'a> {
    let failure_json = |why: &str, since: i64| {
        non_empty(why).map(|why| FailureJson { why, since: time::format_rfc3339(since) })
    };
    let set_aside = channel.set_aside.iter().map(|message| SetAsideJson {
        title: &message.title,
        event: non_empty(&message.event),
        answer: &message.answer,
        at: time::format_rfc3339(message.at_unix_ms),
    });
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
        personal: channel.personal,
        takes_answers: channel.takes_answers,
        delivered: channel.delivered,
        delivered_at: time::format_rfc3339(channel.delivered_at_unix_ms),
        failure: failure_json(&channel.failure, channel.failing_since_unix_ms),
        answers_failure: failure_json(&channel.answers_failure, channel.answers_failing_since_unix_ms),
        set_aside_count: channel.set_aside_count,
        set_aside: set_aside.collect(),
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

/// Lists the messages that the channel has set aside.
fn describe_set_aside(channel: &NotifyChannel) -> String {
    let (name, owner, count) = (&channel.name, &channel.owner, channel.set_aside_count);
    let listed = channel.set_aside.len() as u64;
    let part = if listed < count { format!(", the newest {listed} of {count}") } else { String::new() };
    let mut text =
        format!("\nSet aside by channel {name} of {owner}, because the service refused them{part}:\n");
    for message in &channel.set_aside {
        let event =
            if message.event.is_empty() { "a reminder".into() } else { format!("event {}", message.event) };
        let line = format!(
            "{} ago: {} ({event}, {})",
            time::format_age(message.at_unix_ms),
            message.title,
            message.answer
        );
        text.push_str(&format!("  {}\n", filter::one_line(&line)));
    }
    text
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
            let headers = [
                "NAME", "OWNER", "SERVICE", "TO", "EVENTS", "TEXT", "ANSWER", "QUIET", "SENT", "LAST",
                "STATE",
            ];
            // Only `-o wide` shows the `wide_only` columns. The optional columns are dropped when the terminal is too narrow.
            let wide_only: &[&str] =
                if show_owner { &["SERVICE", "QUIET"] } else { &["OWNER", "SERVICE", "QUIET"] };
            let mut table = Table::new(&headers)
                .with_wide_only_columns(wide_only)
                .optional_columns(&["EVENTS", "SENT", "TEXT", "ANSWER"])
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
                    if channel.takes_answers { "here" } else { "inbox" }.into(),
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
    if matches!(output, Output::Table) {
        for channel in channels.iter().filter(|channel| channel.set_aside_count > 0) {
            super::print(&describe_set_aside(channel))?;
        }
    }
    match new_secret {
        Some(secret) if matches!(output, Output::Table) => {
            super::print(&format!("\nThe channel's signing secret, shown only now: {secret}\n"))
        }
        _ => Ok(()),
    }
}
