//! Composes the content of a notification, independent of the service that carries it (such as ntfy, Telegram or a webhook). A
//! message is composed again for each delivery attempt, so it reveals only what the recipient is allowed to see at that time.
//! Nothing here does I/O.
//!
//! A [`Disclosure`] level limits what a message reveals: `Nothing` gives only the kind of event, `Names` adds names, and `Full`
//! adds the text.

use serde_json::{Value, json};
use stratavore_model::forge::ContributionRecord;
use stratavore_model::inbox::channel::{ChannelRecord, Disclosure, Priority, Service};
use stratavore_model::inbox::concern::Concern;
use stratavore_model::inbox::{ALLOW, DENY, OPTIONS, PLAN, QuestionRecord};
use stratavore_model::runner::QUOTA_REACHED;
use stratavore_model::state::canonical;
use stratavore_model::{Code, EventKind, Millis, ProjectName, RecordedEvent, State, session};

use super::classify::{self, Person};
use super::outbox::{Batch, REMINDER_PRIORITY};
use super::text;
use super::ticket::Ticket;
use crate::convert::id;

const TITLE_BYTES_MAX: usize = 200;
const URL_BYTES_MAX: usize = 250;
/// When several messages are joined into one, each becomes a line of at most this length.
const LINE_BYTES_MAX: usize = 110;
/// The longest label of a button.
const LABEL_BYTES_MAX: usize = 48;
/// The longest body for ntfy and Telegram. It leaves room for the title and footer within those services' size limits.
const CHAT_BYTES_MAX: usize = 3000;

#[derive(Debug, Clone)]
pub(super) struct Button {
    pub(super) label: String,
    /// A *ticket* is a signed token that authorizes its bearer to answer one question.
    pub(super) ticket: String,
}

/// A notification. Its title, body and button labels contain no control characters, except for line ends and tabs in the body.
#[derive(Debug, Clone)]
pub(crate) struct Message {
    /// Stays the same when the message is sent again, so that receivers can detect duplicates.
    pub(super) id: String,
    /// The name of an event kind, or a name like `question.reminder` for a message that is not about one event.
    pub(super) kind: &'static str,
    pub(super) at: Millis,
    pub(super) priority: Priority,
    /// The name of the emoji that ntfy shows with the message.
    pub(super) emoji: &'static str,
    pub(super) title: String,
    pub(super) body: String,
    /// Tells the recipient which `stratavore` command shows more details. Empty if there is none.
    hint: String,
    /// It asks something that the inbox can answer.
    has_question: bool,
    /// The events as JSON, for webhooks.
    pub(super) events: Vec<Value>,
    pub(super) buttons: Vec<Button>,
    /// What a reply to the message does, if it answers its question.
    pub(super) reply_hint: Option<&'static str>,
    /// The URL of the web page on which the question can be answered: with a ticket, or else after signing in.
    pub(super) link: Option<String>,
    /// The address of the pull request or issue that the message is about.
    pub(super) pull_url: Option<String>,
    /// Where the web page shows its session, for a person who may have no command line.
    page_url: Option<String>,
}

/// The forge has supplied the address, so it is left out unless it is plainly one.
fn url_of(ContributionRecord { status, .. }: &ContributionRecord) -> Option<String> {
    let url = if status.url.is_empty() { &status.issue_url } else { &status.url };
    let is_plain = url.bytes().all(|byte| byte.is_ascii_alphanumeric() || b":/.-_~%[]".contains(&byte));
    (is_plain && url.len() <= URL_BYTES_MAX && (url.starts_with("https://") || url.starts_with("http://")))
        .then(|| url.clone())
}

pub(super) fn format_timestamp(at: Millis) -> String {
    jiff::Timestamp::from_millisecond(id::millis_to_proto(at)).unwrap_or_default().to_string()
}

/// Derives a message id from the channel and from `unique_value`, which must be unique among the channel's messages.
fn message_id(channel: &ChannelRecord, unique_value: &impl serde::Serialize) -> String {
    format!("msg_{}", data_encoding::HEXLOWER.encode(&canonical::hash(&(&channel.id, unique_value))[..10]))
}

impl Message {
    fn new(kind: &'static str, at: Millis, priority: Priority, title: &str, body: &str) -> Self {
        Self {
            id: String::new(),
            kind,
            at,
            priority,
            emoji: if priority >= Priority::High { "warning" } else { "information_source" },
            title: text::escape_to_single_line(title, TITLE_BYTES_MAX),
            body: text::escape_hidden(body.trim_end()),
            hint: String::new(),
            has_question: false,
            events: Vec::new(),
            buttons: Vec::new(),
            reply_hint: None,
            link: None,
            pull_url: None,
            page_url: None,
        }
    }

    /// Creates the message that `stratavore notify test` sends.
    pub(crate) fn for_channel_test(
        channel: &ChannelRecord,
        custom_text: &str,
        priority: Priority,
        now: Millis,
    ) -> Self {
        let body = if custom_text.is_empty() { "This channel works." } else { custom_text };
        let message = Self::new("notification.test", now, priority, "A message from Stratavore", body);
        Self {
            id: message_id(channel, &("test", now, custom_text)),
            body: text::truncate_with_ellipsis(&message.body, CHAT_BYTES_MAX),
            ..message
        }
    }

    /// Creates the notice that is sent in place of this message, which the service has refused with `answer`. The notice has
    /// nothing of the message's text, since that might be what the service refuses.
    pub(super) fn notice_of_refusal(&self, channel: &ChannelRecord, answer: &str) -> Self {
        let title = format!("A notification is missing: this service refused it ({answer})");
        Self {
            id: message_id(channel, &("refused", &self.id)),
            hint: "stratavore notify list".into(),
            events: vec![json!({"type": "notification.gap"})],
            ..Self::new("notification.gap", self.at, self.priority, &title, "")
        }
    }

    /// Returns the hint, if there is one, and the message id.
    pub(super) fn footer(&self) -> String {
        if self.hint.is_empty() { self.id.clone() } else { format!("{}\n{}", self.hint, self.id) }
    }

    /// Where its subject can be seen.
    pub(super) fn subject_url(&self) -> Option<&str> {
        self.pull_url.as_deref().or_else(|| self.page_url.as_deref().filter(|_| self.link.is_none()))
    }

    /// Returns the body followed by its subject's address and the footer.
    pub(super) fn text(&self) -> String {
        let footer = self.subject_url().iter().fold(self.footer(), |footer, url| format!("{url}\n{footer}"));
        if self.body.is_empty() { footer } else { format!("{}\n\n{footer}", self.body) }
    }
}

/// Composes messages for one channel.
pub(super) struct Composer<'a> {
    pub(super) state: &'a State,
    pub(super) channel: &'a ChannelRecord,
    /// The owner of the channel, who receives the messages.
    pub(super) person: &'a Person,
    pub(super) web_url: Option<&'a str>,
    pub(super) now: Millis,
}

impl Composer<'_> {
    /// Composes one message for a whole batch. A batch lists either event ids, or open questions that need a reminder.
    /// `events` holds the batch's events, with `None` for each one that has already been trimmed (deleted) from the event log.
    /// Returns `None` if the recipient is no longer allowed to see any of the content.
    pub(super) fn compose(&self, batch: &Batch, events: &[Option<RecordedEvent>]) -> Option<Message> {
        let visible = events.iter().flatten().filter(|event| self.person.may_view(event.project.as_ref()));
        let reminders = batch.reminders.iter().filter_map(|id| self.state.question(id)).map(|question| {
            let message = self.compose_question(question, "Still waiting: ");
            let events = vec![json!({"question": self.question_fields(question)})];
            Message { kind: "question.reminder", priority: REMINDER_PRIORITY, events, ..message }
        });
        let gap_notice = events.iter().any(Option::is_none).then(|| {
            let title = "Notifications are missing: their events were deleted from the event log before they could be delivered";
            let events = vec![json!({"type": "notification.gap"})];
            Message { events, ..Message::new("notification.gap", self.now, Priority::High, title, "") }
        });
        let mut parts: Vec<_> = gap_notice
            .into_iter()
            .chain(visible.map(|event| self.compose_event(event)))
            .chain(reminders)
            .collect();
        let message = if parts.len() > 1 { join_messages(parts) } else { parts.pop()? };
        // `batch.end` says how far delivery on this channel will have come once this batch is sent. It differs for each batch, so
        // it identifies the message.
        Some(Message { id: message_id(self.channel, &batch.end), ..message })
    }

    /// How much a message about `project` is allowed to reveal: the level that is set for the channel, lowered if the
    /// recipient's role requires it. Only a person with the developer role may read a session's text and answer its questions.
    fn disclosure(&self, project: Option<&ProjectName>) -> Disclosure {
        let allowed = if self.person.is_developer(project) { Disclosure::Full } else { Disclosure::Names };
        let requested = self.channel.preferences.text;
        requested.min(allowed)
    }

    /// Composes the message for one event.
    fn compose_event(&self, event: &RecordedEvent) -> Message {
        let disclosure = self.disclosure(event.project.as_ref());
        let runner = event.runner.and_then(|id| self.state.runner(id));
        let pull = classify::contribution_of(self.state, event);
        let name = runner.map(|row| &row.name).or_else(|| Some(&pull?.session(self.state)?.name));
        let name = name.map(ToString::to_string).or_else(|| event.runner.map(|id| id.to_string()));
        // This is `event.kind`, except that a runner that stopped with an error counts as failed.
        let effective_kind = classify::effective_kind(self.state, event);
        let reason = classify::describe_failure(self.state, event).unwrap_or_else(|| event.reason.clone());
        let task = classify::ended_task(self.state, event);
        let mut fields = json!({
            "id": event.id.to_string(),
            "type": event.kind.as_str(),
            "time": format_timestamp(event.at),
            "priority": classify::priority(effective_kind).as_str(),
        });
        if disclosure >= Disclosure::Names {
            fields["project"] = json!(event.project.as_ref().map(ProjectName::as_str));
            fields["runner"] = json!(event.runner.map(|id| id.to_string()));
            fields["name"] = json!(name);
            task.inspect(|task| super::task::add_fields(&mut fields, self.state, task));
            fields["host"] = json!(event.host_name.as_ref().map(ToString::to_string));
            let numbers = [("exit_code", event.exit_code), ("signal", event.signal)];
            for (name, number) in numbers.into_iter().filter(|(_, number)| number.is_some()) {
                fields[name] = json!(number);
            }
        }
        if disclosure == Disclosure::Full {
            fields["reason"] = json!(reason);
        }
        if let Some(question) = classify::question_id(event).and_then(|id| self.state.question(id)) {
            fields["question"] = self.question_fields(question);
            return Message { events: vec![fields], ..self.compose_question(question, "") };
        }
        let name = name.filter(|_| disclosure >= Disclosure::Names);
        let summary =
            runner.and_then(|runner| session::session_of_runner(self.state, runner)).map(|row| &row.summary);
        let body = match (event.kind, summary) {
            _ if disclosure < Disclosure::Full => String::new(),
            _ if let Some(task) = task => super::task::describe(self.state, task),
            (EventKind::SessionWaited | EventKind::SessionFailed, Some(summary)) => summary.detail.clone(),
            _ if let Some(text) = super::task::describe_host(self.state, event) => text,
            (EventKind::SessionOutage, _) => format!("{reason}. Your tasks retry by themselves."),
            (EventKind::SessionTurnEnded, Some(summary)) => summary.last_sentence.clone(),
            (EventKind::RunnerStopped, Some(summary)) => format!("{reason}\n{}", summary.last_sentence),
            (
                EventKind::SessionChecksPassed
                | EventKind::SessionChecksFailed
                | EventKind::SessionOverlapped,
                _,
            ) => reason.split_once(' ').unwrap_or_default().1.into(),
            _ => pull.map_or(reason, |ContributionRecord { status, .. }| {
                text::truncate_with_ellipsis(
                    &text::escape_hidden(&format!("{}\n{}", status.title, status.detail)),
                    CHAT_BYTES_MAX,
                )
            }),
        };
        let request = task.and_then(|task| super::task::request(self.state, task));
        let title = build_title(event, effective_kind, request, name.as_deref(), disclosure);
        let message = Message::new(
            event.kind.as_str(),
            event.at,
            classify::priority(effective_kind),
            &title,
            body.trim(),
        );
        // `SessionWaited` means that the session is waiting for a person at its terminal, so suggest attaching to that terminal.
        let subcommand = if event.kind == EventKind::SessionWaited { "attach" } else { "describe" };

        let advice = task.and_then(|task| super::task::next_command(self.state, task));
        let hint = advice.or_else(|| Some(format!("stratavore {subcommand} {}", event.runner?)));
        let pull_url = pull.filter(|_| disclosure >= Disclosure::Names).and_then(url_of);
        Message {
            hint: hint.filter(|_| name.is_some() && pull.is_none()).unwrap_or_default(),
            pull_url,
            page_url: runner.and_then(|runner| {
                self.page_url(session::session_of_runner(self.state, runner)?.id, disclosure)
            }),
            events: vec![fields],
            ..message
        }
    }

    fn page_url(&self, session: uuid::Uuid, disclosure: Disclosure) -> Option<String> {
        self.web_url
            .filter(|_| disclosure >= Disclosure::Names)
            .map(|url| format!("{url}/#/sessions/{session}"))
    }

    /// Describes a question as JSON, for webhooks.
    fn question_fields(&self, question: &QuestionRecord) -> Value {
        // `asked` is the content of the question, as the coding agent sent it.
        let (asked, state) = (&question.asked, question.state());
        match self.disclosure(Some(&question.project)) {
            Disclosure::Full => json!({
                "id": question.id,
                "state": state,
                "kind": asked.kind,
                "tool": asked.tool,
                "text": asked.text,
                "truncated": asked.truncated,
                "choices": asked.choices,
            }),
            _ => json!({"id": question.id, "state": state}),
        }
    }

    /// Composes the message for a question. `prefix` goes before the title.
    fn compose_question(&self, question: &QuestionRecord, prefix: &str) -> Message {
        let (asked, disclosure) = (&question.asked, self.disclosure(Some(&question.project)));
        let is_developer = self.person.is_developer(Some(&question.project));
        let session_label = format!("{} in {}", question.session_name, question.project);
        let title = match asked.kind.as_str() {
            _ if disclosure == Disclosure::Nothing => "A session has a question".to_owned(),
            _ if question.concern == Some(Concern::CostLimit) => {
                format!("{session_label} has reached its cost limit")
            }
            _ if question.is_from_cluster() => format!("{session_label} is stuck"),
            kind if kind == OPTIONS || !is_developer => format!("{session_label} has a question"),
            PLAN => format!("{session_label} has a plan"),
            // Leave out a tool name that looks like a web or email address, because chat apps would turn it into a link.
            _ if asked.tool.contains(['.', '/', '@', ':']) || asked.tool.is_empty() => {
                format!("{session_label} wants to use a tool")
            }
            _ => format!("{session_label} wants to use {}", asked.tool),
        };
        let mut body = String::new();
        if !question.is_open() {
            let outcome = if disclosure == Disclosure::Full {
                question.describe_state()
            } else {
                "is no longer open".into()
            };
            body = format!("It {outcome}.\n");
        }
        if disclosure == Disclosure::Full {
            body.push_str(&asked.text);
            let options = asked.choices.iter().zip(1..).filter(|_| asked.kind == OPTIONS);
            body.extend(options.map(|(label, number): (_, u8)| format!("\n{number}. {label}")));
        }
        let (kind, title) = (EventKind::QuestionOpened, format!("{prefix}{title}"));
        let mut message =
            Message::new(kind.as_str(), question.asked_at, classify::priority(kind), &title, &body);
        let pull = self.state.session(question.session).and_then(|row| self.state.contribution_of(row));
        message.pull_url = pull.filter(|_| disclosure >= Disclosure::Names).and_then(url_of);
        message.page_url = self.page_url(question.session, disclosure);
        let is_chat = matches!(self.channel.destination.service, Service::Ntfy | Service::Telegram);
        let body_bytes_max = if is_chat { CHAT_BYTES_MAX } else { usize::MAX };
        let is_complete = !asked.truncated && message.body.len() <= body_bytes_max;
        (message.emoji, message.body) =
            ("question", text::truncate_with_ellipsis(&message.body, body_bytes_max));
        if !(is_developer && question.is_open()) {
            return message;
        }
        let truncation_notice = if is_complete || disclosure < Disclosure::Full {
            ""
        } else {
            "This is only the beginning of the question. "
        };
        message.has_question = true;
        message.hint = format!("{truncation_notice}stratavore inbox show {}", question.id);
        message.link = self.web_url.map(|url| match self.sign_ticket(question, None) {
            Some(ticket) => format!("{url}/answer/{ticket}"),
            None => format!("{url}/#/inbox"),
        });
        if is_chat && disclosure == Disclosure::Full {
            // A person must not approve a tool or a plan without seeing its full text. If the text is incomplete, only the button
            // that denies is offered. A choice between options keeps all its buttons.
            let offered = asked
                .choices
                .iter()
                .zip(1..)
                .filter(|(label, _)| is_complete || asked.kind == OPTIONS || *label == DENY);
            let button = |(label, number): (&String, u8)| {
                let label = if asked.kind == OPTIONS { format!("{number}. {label}") } else { label.clone() };
                Some(Button {
                    label: text::escape_to_single_line(&label, LABEL_BYTES_MAX),
                    ticket: self.sign_ticket(question, Some(number))?,
                })
            };
            message.buttons = offered.filter_map(button).collect();
            message.reply_hint = (!message.buttons.is_empty() && question.concern.is_none()).then(|| {
                if question.asked.kind == OPTIONS {
                    "Reply to this message to answer in words."
                } else if message.buttons.iter().any(|button| button.label == ALLOW) {
                    "Reply yes to allow. Any other reply denies, and the agent reads it."
                } else {
                    "Any reply denies, and the agent reads it."
                }
            });
        }
        message
    }

    /// Signs a ticket for `question`. For a button, `choice` is the number of the answer that the button gives. For a link, it
    /// is `None`. Returns `None` if the channel takes no answers.
    fn sign_ticket(&self, question: &QuestionRecord, choice: Option<u8>) -> Option<String> {
        let lifetime_ms = self.channel.takes_answers().then_some(self.channel.preferences.buttons_ms)?;
        let (channel, question) = (self.channel.id.clone(), question.id.clone());
        Ticket { channel, question, choice, expires: self.now.plus(lifetime_ms) }
            .sign(self.channel.secret_key.reveal())
    }
}

/// Builds the title for an event. `name` is the runner's name, if the message is allowed to reveal it.
fn build_title(
    event: &RecordedEvent,
    effective_kind: EventKind,
    request: Option<&'static str>,
    name: Option<&str>,
    disclosure: Disclosure,
) -> String {
    let project = event.project.as_ref().filter(|_| disclosure >= Disclosure::Names);
    let host = event.host_name.as_ref().filter(|_| disclosure >= Disclosure::Names);
    let subject = match (name, project, host) {
        (Some(name), Some(project), _) => Some(format!("{name} in {project}")),
        (_, Some(project), _) => Some(format!("project {project}")),
        (_, None, Some(host)) => Some(format!("host {host}")),
        _ => None,
    };
    let what_happened = match effective_kind {
        _ if let Some(request) = request => request,
        EventKind::QuestionOpened => "had a question",
        EventKind::SessionWaited => "is waiting for you at its terminal",
        EventKind::SessionTurnEnded => "has finished a turn",
        EventKind::SessionFailed => "has run into an error",
        EventKind::RunnerStarted => "has started",
        EventKind::RunnerStopped => "has ended",
        EventKind::RunnerFailed | EventKind::TaskFailed => "has failed",
        EventKind::TaskSucceeded => "has succeeded",
        EventKind::SessionOutage => "is waiting out an outage",
        EventKind::SessionCostPassed => "is getting expensive",
        EventKind::TaskAccepted => "was accepted",
        EventKind::RunnerLost => "is lost: its host does not answer",
        EventKind::RunnerRestarted => "is restarting or moving to another host",
        EventKind::RunnerQueued => describe_wait(&event.reason),
        EventKind::SessionChecksPassed => "has passed its checks",
        EventKind::SessionChecksFailed => "has failed its checks",
        EventKind::SessionOverlapped => "has conflicting changes",
        EventKind::PullOpened => "has opened a pull request",
        EventKind::PullReady => "has a pull request ready for review",
        EventKind::PullStuck if event.runner.is_none() => "cannot start on an issue",
        EventKind::PullStuck => "is stuck",
        EventKind::PullEnded if event.reason.contains(" merged") => "has had its pull request merged",
        EventKind::PullEnded => "has finished without a merge",
        EventKind::ForgeFailed if subject.is_some() => "cannot use its forge",
        EventKind::ForgeRecovered if subject.is_some() => "can use its forge again",
        EventKind::NodeUnreachable => return "A node does not answer".into(),
        EventKind::NodeReachable => return "A node answers again".into(),
        kind => return subject.map_or_else(|| kind.to_string(), |subject| format!("{kind}: {subject}")),
    };
    format!("{} {what_happened}", subject.as_deref().unwrap_or("A session"))
}

/// Words the reason of the event `runner.queued`.
fn describe_wait(reason: &str) -> &'static str {
    match reason {
        QUOTA_REACHED => "waits for a place in a quota",
        _ if reason == Code::NoCapacity.as_str() => "waits for room on a host",
        _ if reason == Code::NoSuitableHost.as_str() => "waits for a suitable host",
        _ if reason.starts_with("waits for ") && reason.contains("the project") => {
            "waits for its project's setup"
        }
        _ if reason.starts_with("waits for ") => "waits for its predecessors",
        _ => "is queued to start",
    }
}

/// Joins several messages into one that has a line for each, in order.
fn join_messages(parts: Vec<Message>) -> Message {
    let line = |part: &Message| {
        let whole =
            if part.body.is_empty() { part.title.clone() } else { format!("{}: {}", part.title, part.body) };
        // An address takes its room from the text, unless too little would remain.
        let url = part.pull_url.as_ref().filter(|url| url.len() <= LINE_BYTES_MAX * 3 / 4);
        let url = url.map(|url| format!(" {url}")).unwrap_or_default();
        text::escape_to_single_line(&whole, LINE_BYTES_MAX - url.len()) + &url
    };
    let body = parts.iter().map(line).collect::<Vec<_>>().join("\n");
    let priority = parts.iter().map(|part| part.priority).max().unwrap_or(Priority::Default);
    let at = parts.iter().map(|part| part.at).max().unwrap_or_default();
    let has_question = parts.iter().any(|part| part.has_question);
    let message =
        Message::new("notification.joined", at, priority, &format!("{} notifications", parts.len()), &body);
    Message {
        has_question,
        hint: if has_question { "stratavore inbox".into() } else { String::new() },
        events: parts.into_iter().flat_map(|part| part.events).collect(),
        ..message
    }
}

#[cfg(test)]
mod tests {
    use stratavore_model::SecretBytes;
    use stratavore_model::inbox::channel::{Cursor, Progress};
    use stratavore_proto::v1::AddChannelRequest;

    use super::*;
    use crate::history::sample::event;
    use crate::notify::settings::Settings;

    #[test]
    fn trimmed_events_are_reported_and_events_hidden_from_the_owner_are_dropped() {
        let request = AddChannelRequest {
            service: "slack".into(),
            url: "https://slack.example".into(),
            ..Default::default()
        };
        let Settings { name, destination, preferences, .. } =
            Settings::from_request(&request, false, false).unwrap();
        let channel = &ChannelRecord {
            id: "c".into(),
            owner: "nobody".parse().unwrap(),
            name,
            destination,
            preferences,
            secret_key: SecretBytes::new(Vec::new()),
            set_at: Millis(0),
            progress: Progress::default(),
        };
        let state = &State::new();
        let composer = Composer {
            state,
            channel,
            person: &Person::owner_of(state, channel),
            web_url: None,
            now: Millis(0),
        };
        let batch = Batch { end: Cursor::default(), events: Vec::new(), reminders: Vec::new() };
        let alert = Some(event(1, EventKind::SystemAlert));
        assert!(composer.compose(&batch, std::slice::from_ref(&alert)).is_none());
        assert_eq!(composer.compose(&batch, &[None, None, alert]).unwrap().kind, "notification.gap");
    }
}
