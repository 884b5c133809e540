//! The tables of the `top` dashboard. For each tab, this file defines the columns, which rows appear in which order, and the text
//! of their cells.
//!
//! A session is live while its runner is.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::rc::Rc;

use stratavore_proto::v1::{AuditEntry, Budget, Host, HostState, Node, Question};

use super::data::{Data, Entry, Group, RECENT_MS};
use super::text::to_single_line;
use crate::term::visible::escape_invisible;
use crate::view::{self, time};

/// The width of a progress bar, in characters.
const BAR_WIDTH: u64 = 10;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Tab {
    #[default]
    Sessions,
    /// The questions that coding agents have asked and that wait for a person's answer.
    Inbox,
    Hosts,
    /// The runners that wait to be started.
    Queue,
    Budgets,
    Cluster,
    Audit,
}

impl Tab {
    pub(super) const ALL: [Self; 7] =
        [Self::Sessions, Self::Inbox, Self::Hosts, Self::Queue, Self::Budgets, Self::Cluster, Self::Audit];

    pub(super) const fn title(self) -> &'static str {
        match self {
            Self::Sessions => "sessions",
            Self::Inbox => "inbox",
            Self::Hosts => "hosts",
            Self::Queue => "queue",
            Self::Budgets => "budgets",
            Self::Cluster => "cluster",
            Self::Audit => "audit",
        }
    }

    /// The column headers. In a narrow window, columns are dropped from right to left, except that the last column always stays.
    pub(super) const fn headers(self) -> &'static [&'static str] {
        match self {
            Self::Sessions => &["NAME", "STATE", "AGE", "HOST", "PROJECT", "WHAT"],
            Self::Inbox => &["SESSION", "WAITED", "TOOL", "PROJECT", "QUESTION"],
            Self::Hosts => &["HOST", "STATE", "SLOTS", "USE", "RUNNERS", "MEMORY", "LABELS"],
            Self::Queue => &["NAME", "WAITED", "PRIORITY", "PROJECT", "WHY"],
            Self::Budgets => &["SCOPE", "PERIOD", "USE", "RENEWS", "ACTION", "SPENT"],
            Self::Cluster => &["NODE", "ROLE", "REACHABLE", "APPLIED", "VERSION", "ADDRESS"],
            Self::Audit => &["AGE", "WHO", "REQUEST", "PROJECT", "ARGUMENTS"],
        }
    }

    pub(super) const fn text_when_empty(self) -> &'static str {
        match self {
            Self::Sessions => "Nothing runs. Press n to start a session.",
            Self::Inbox => "Nobody waits for an answer.",
            Self::Hosts => "No hosts. To add one, run `stratavore token create --role host`.",
            Self::Queue => "Nothing is queued.",
            Self::Budgets => "No budgets. To set one, run `stratavore budget set daily 50 --usd`.",
            Self::Cluster => "No node has answered yet.",
            Self::Audit => "No entries. Every change that a person requests is listed here.",
        }
    }
}

/// The meaning of a row's colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tone {
    Plain,
    Good,
    Warning,
    Bad,
    Dim,
}

/// A runner or a session, as listed on the sessions tab and the queue tab.
#[derive(Debug, Clone)]
pub(super) struct ListItem {
    /// The displayed fields of the runner or session.
    pub(super) entry: Rc<Entry>,
    /// The runner's oldest open question.
    pub(super) question: Option<Rc<Question>>,
    /// The displayed fields of the session that `entry` belongs to, if any. The WHAT column takes the coding agent's last
    /// sentence from `session.detail`, because a runner's own `detail` holds the reason for the runner's state.
    session: Option<Rc<Entry>>,
    /// The section of the list in which the item appears, such as waiting or failed.
    pub(super) group: Group,
}

impl ListItem {
    /// The text of the STATE column.
    fn state(&self) -> &str {
        if self.group == Group::Waiting { "waiting" } else { &self.entry.state }
    }

    /// The time from which the AGE column counts.
    fn since_ms(&self) -> i64 {
        self.question.as_ref().map_or(self.entry.since_ms, |question| question.asked_at_unix_ms)
    }

    /// The text of the WHAT column.
    fn description(&self) -> Cow<'_, str> {
        match self.session.as_ref().filter(|session| !session.work.is_empty()) {
            Some(session) => format!("[{}] {}", session.work, self.latest_news()).into(),
            None => self.latest_news(),
        }
    }

    /// The first of these that exists: the open question, the reason for the item's state, the
    /// coding agent's last sentence, and the command line.
    fn latest_news(&self) -> Cow<'_, str> {
        if let Some(question) = &self.question {
            return to_single_line(&format!("{}: {}", question_topic(question), question.text)).into();
        }
        let last_sentence = self.session.as_ref().map_or("", |session| session.detail.as_str());
        let texts = [self.entry.detail.as_str(), last_sentence, self.entry.command.as_str()];
        texts.into_iter().find(|text| !text.is_empty()).unwrap_or_default().into()
    }
}

#[derive(Debug, Clone)]
pub(super) enum Row {
    Item(ListItem),
    Question(Rc<Question>),
    Host(Rc<Host>),
    Budget(Rc<Budget>),
    Node(Rc<Node>),
    Audit(Rc<AuditEntry>),
}

impl Row {
    /// Identifies the row, so that the selection stays on it when the rows are reordered.
    pub(super) fn key(&self) -> Cow<'_, str> {
        match self {
            Self::Item(item) => item.entry.key().into(),
            Self::Question(question) => question.id.as_str().into(),
            Self::Host(host) => host.id.as_str().into(),
            Self::Budget(budget) => format!("{} {} {}", budget.scope, budget.period, budget.unit).into(),
            Self::Node(node) => node.id.to_string().into(),
            // The id alone is not unique: after a restore from a backup, a new audit entry can get the id of one that the restore
            // has undone.
            Self::Audit(entry) => format!("{:?} {}", entry.id, entry.time_unix_ms).into(),
        }
    }

    pub(super) fn tone(&self) -> Tone {
        match self {
            Self::Item(item) => match item.group {
                Group::Waiting => Tone::Warning,
                Group::Failed => Tone::Bad,
                Group::Working => Tone::Good,
                Group::Idle | Group::Queued => Tone::Plain,
                // `Resting` is the group of ended runners, and of sessions that have no runner.
                Group::Resting => Tone::Dim,
            },
            Self::Question(_) => Tone::Warning,
            Self::Host(host) if host.state() == HostState::Unreachable => Tone::Bad,
            // A cordoned host takes no new runners.
            Self::Host(host) if host.cordoned || host.memory_pressure => Tone::Warning,
            Self::Budget(budget) if budget.exhausted => Tone::Bad,
            // Three quarters or more are spent.
            Self::Budget(budget) if budget.spent >= budget.amount - budget.amount / 4 => Tone::Warning,
            // A node is quarantined while its state differs from the majority's. `quarantined` holds the reason, or is empty.
            Self::Node(node) if !node.reachable || !node.quarantined.is_empty() => Tone::Bad,
            // An abandoned request is one that a restore from a backup has undone.
            Self::Audit(entry) if entry.abandoned => Tone::Dim,
            Self::Audit(entry) if entry.outcome != "done" => Tone::Bad,
            Self::Host(_) | Self::Budget(_) | Self::Node(_) | Self::Audit(_) => Tone::Plain,
        }
    }

    /// The texts of the row, one for each of the tab's column headers.
    pub(super) fn cells(&self, tab: Tab, now_ms: i64) -> Vec<String> {
        let format_age =
            |since_ms: i64| if since_ms == 0 { "-".into() } else { time::format_duration(now_ms - since_ms) };
        let format_time_until = |due_ms: i64| time::format_duration(due_ms.saturating_sub(now_ms));
        match self {
            Self::Item(ListItem { entry, .. }) if tab == Tab::Inbox => {
                inbox_cells(entry, format_age(entry.since_ms))
            }
            Self::Item(ListItem { entry, .. }) if tab == Tab::Queue => {
                let mut reason =
                    if entry.detail.is_empty() { "press e to see why".into() } else { entry.detail.clone() };
                if entry.due_ms > now_ms {
                    reason += &format!("; starts again in {}", format_time_until(entry.due_ms));
                }
                vec![
                    entry.name.clone(),
                    format_age(entry.since_ms),
                    entry.priority.to_string(),
                    entry.project.clone(),
                    reason,
                ]
            }
            Self::Item(item) => {
                let (Entry { name, host, project, .. }, age) = (&*item.entry, format_age(item.since_ms()));
                let host = if host.is_empty() { "-" } else { host };
                vec![
                    name.clone(),
                    item.state().into(),
                    age,
                    host.into(),
                    project.clone(),
                    item.description().into(),
                ]
            }
            Self::Question(question) => [
                &question.session_name,
                &format_age(question.asked_at_unix_ms),
                question_topic(question),
                &question.project,
                &question.text,
            ]
            .map(to_single_line)
            .into(),
            Self::Host(host) => host_cells(host),
            Self::Budget(budget) => {
                let format_amount = |amount| view::spending::format_amount(budget, amount);
                let unit = if budget.unit == "tokens" { " tokens" } else { "" };
                vec![
                    to_single_line(&budget.scope),
                    to_single_line(&budget.period),
                    usage_bar(budget.spent, budget.amount),
                    if budget.period == "total" {
                        "never".into()
                    } else {
                        format_time_until(budget.until_unix_ms)
                    },
                    to_single_line(&budget.action),
                    format!("{} of {}{unit}", format_amount(budget.spent), format_amount(budget.amount)),
                ]
            }
            Self::Node(node) => vec![
                node.id.to_string(),
                to_single_line(if node.quarantined.is_empty() { &node.role } else { "quarantined" }),
                if node.reachable { "yes" } else { "no" }.into(),
                node.last_applied.to_string(),
                to_single_line(&node.version),
                to_single_line(&node.address),
            ],
            Self::Audit(entry) => {
                let person = entry.actor.trim_start_matches("user/");
                [
                    &format_age(entry.time_unix_ms),
                    person,
                    &audit_request_text(entry),
                    &entry.project,
                    &entry.arguments,
                ]
                .map(to_single_line)
                .into()
            }
        }
    }

    /// Whether the row matches all `words` of the filter, which must be in lower case. Normally, a word matches if the row
    /// contains it. For runners, sessions, questions and audit entries, the word `host:NAME` matches only if the row's host is
    /// NAME. `project:NAME` and `state:NAME` work in the same way.
    fn matches(&self, words: &[&str], tab: Tab) -> bool {
        let contains = |text: &str, word: &str| text.to_lowercase().contains(word);
        let (project, host, state) = match self {
            Self::Item(item) => (item.entry.project.as_str(), item.entry.host.as_str(), item.state()),
            Self::Question(question) => (question.project.as_str(), "", "waiting"),
            Self::Audit(entry) => (entry.project.as_str(), "", entry.outcome.as_str()),
            _ => return words.iter().all(|word| self.cells(tab, 0).iter().any(|text| contains(text, word))),
        };
        words.iter().all(|word| match (word.split_once(':'), self) {
            (Some(("project", name)), _) => project.eq_ignore_ascii_case(name),
            (Some(("host", name)), _) => host.eq_ignore_ascii_case(name),
            (Some(("state", name)), _) => state == name,
            (_, Self::Item(item)) => {
                [item.entry.name.as_str(), project, host, state].iter().any(|text| contains(text, word))
                    || contains(&item.description(), word)
            }
            _ => self.cells(tab, 0).iter().any(|text| contains(text, word)),
        })
    }
}

fn inbox_cells(task: &Entry, age: String) -> Vec<String> {
    vec![task.name.clone(), age, "task".into(), task.project.clone(), task.detail.clone()]
}

/// One word for what the coding agent asks about: the name of the tool, "plan" or "question".
pub(super) fn question_topic(question: &Question) -> &str {
    if question.kind == "tool" {
        &question.tool
    } else if ["plan", "network"].contains(&question.kind.as_str()) {
        &question.kind
    } else {
        "question"
    }
}

/// The name of the request (its `verb`) that an audit entry records. The outcome is appended if the cluster refused the request,
/// and "abandoned" is appended if a restore from a backup has undone it.
fn audit_request_text(entry: &AuditEntry) -> String {
    match entry.outcome.as_str() {
        _ if entry.abandoned => format!("{} (abandoned)", entry.verb),
        "done" => entry.verb.clone(),
        outcome => format!("{} ({outcome})", entry.verb),
    }
}

/// The complete text of an audit entry, for the pager.
pub(super) fn audit_details(entry: &AuditEntry) -> String {
    let fields = [
        ("time", time::format_rfc3339(entry.time_unix_ms).unwrap_or_default()),
        ("event", view::event::id_text(&entry.id.unwrap_or_default())),
        ("who", entry.actor.clone()),
        ("request", audit_request_text(entry)),
        ("project", entry.project.clone()),
        ("arguments", entry.arguments.clone()),
    ];
    fields
        .map(|(name, value)| format!("{name:<10} {}", escape_invisible(&value).replace('\n', r"\n")))
        .join("\n")
}

/// The cells of a host's row.
fn host_cells(host: &Host) -> Vec<String> {
    let mut labels: Vec<_> = host.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    labels.sort();
    vec![
        to_single_line(&host.name),
        view::host::format_state(host),
        format!("{}/{}", host.slots_used, host.slots),
        usage_bar(host.slots_used.into(), host.slots.into()),
        host.runners.to_string(),
        view::host::format_memory(host),
        to_single_line(&labels.join(" ")),
    ]
}

/// A progress bar with a percentage.
fn usage_bar(used: u64, total: u64) -> String {
    let used_out_of = |scale: u64| used.saturating_mul(scale).checked_div(total).unwrap_or(scale);
    let bar: String =
        (0..BAR_WIDTH).map(|column| if column < used_out_of(BAR_WIDTH) { '█' } else { '░' }).collect();
    format!("{bar} {}%", used_out_of(100))
}

/// Builds one item for each session, and one for each runner that has no session. The items are sorted by group, and then
/// within each group:
/// - items that wait for an answer: the longest wait first;
/// - queued items: the highest priority first, and then the longest wait;
/// - all others: the newest first.
pub(super) fn build_items(data: &Data, now_ms: i64) -> Vec<ListItem> {
    // A session and its runners have the same key, and one entry is chosen to represent them all. A live runner is preferred.
    // Without one, the session's own entry is chosen. However, sessions are fetched separately from runners. The session's entry
    // can therefore be out of date and still be marked as live. In that case, the newest runner is chosen.
    let mut chosen_by_key: HashMap<&str, &Rc<Entry>> = HashMap::with_capacity(data.runners.len());
    for runner in data.runners.values() {
        let chosen = chosen_by_key.entry(runner.key()).or_insert(runner);
        if (runner.is_live, runner.since_ms) > (chosen.is_live, chosen.since_ms) {
            *chosen = runner;
        }
    }
    for session in data.sessions.values().filter(|session| !session.is_live) {
        let chosen = chosen_by_key.entry(session.key()).or_insert(session);
        if !chosen.is_live {
            *chosen = session;
        }
    }
    // The questions are sorted oldest first. In reverse order, each runner's oldest one is inserted last and stays.
    let oldest_questions: HashMap<&str, _> =
        data.questions.iter().rev().map(|question| (question.runner.as_str(), question)).collect();
    let to_item = |entry: &Rc<Entry>| {
        // The entry of an ended runner does not say that its task waits for an answer.
        let entry = data
            .sessions
            .get(&entry.session)
            .filter(|session| session.group == Group::Waiting && !entry.is_live)
            .unwrap_or(entry);
        let question = oldest_questions.get(entry.runner.as_str()).copied().cloned();
        // Only its session says that a parked runner needs a person, such as for a budget.
        let is_held = entry.state == "parked"
            && data.sessions.get(&entry.session).is_some_and(|session| session.group == Group::Waiting);
        let group = match entry.group {
            _ if question.is_some() || is_held => Group::Waiting,
            // An old failure moves down to the other items that have ended.
            Group::Failed if !entry.is_live && now_ms - entry.since_ms > RECENT_MS => Group::Resting,
            group => group,
        };
        ListItem {
            entry: Rc::clone(entry),
            question,
            session: data.sessions.get(&entry.session).cloned(),
            group,
        }
    };
    let mut items: Vec<ListItem> = chosen_by_key.into_values().map(to_item).collect();
    let sort_key = |item: &ListItem| match item.group {
        Group::Waiting => (item.group, Reverse(0), item.since_ms()),
        Group::Queued => (item.group, Reverse(item.entry.priority), item.since_ms()),
        _ => (item.group, Reverse(0), -item.since_ms()),
    };
    items.sort_unstable_by(|a, b| {
        // Shorter names come first, so that `web-9` precedes `web-10`.
        let (a_name, b_name) = (&a.entry.name, &b.entry.name);
        sort_key(a).cmp(&sort_key(b)).then_with(|| (a_name.len(), a_name).cmp(&(b_name.len(), b_name)))
    });
    items
}

/// The rows of a tab that match the filter.
pub(super) fn matching_rows(tab: Tab, data: &Data, items: &[ListItem], filter: &str) -> Vec<Row> {
    let mut rows: Vec<Row> = match tab {
        Tab::Sessions => items.iter().cloned().map(Row::Item).collect(),
        Tab::Queue => {
            items.iter().filter(|item| item.group == Group::Queued).cloned().map(Row::Item).collect()
        }
        Tab::Inbox => {
            let tasks = items.iter().filter(|item| {
                item.group == Group::Waiting && !item.entry.is_live && item.question.is_none()
            });
            tasks.cloned().map(Row::Item).chain(data.questions.iter().cloned().map(Row::Question)).collect()
        }
        Tab::Hosts => data.hosts.iter().cloned().map(Row::Host).collect(),
        Tab::Budgets => data.budgets.iter().cloned().map(Row::Budget).collect(),
        Tab::Cluster => data.nodes.iter().cloned().map(Row::Node).collect(),
        Tab::Audit => data.audit.iter().cloned().map(Row::Audit).collect(),
    };
    let filter = filter.to_lowercase();
    let words: Vec<&str> = filter.split_whitespace().collect();
    rows.retain(|row| row.matches(&words, tab));
    rows
}
