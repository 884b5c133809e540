//! The tables of the `top` dashboard. For each tab, this file defines the columns, which rows appear in which order, and the text of
//! their cells.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::rc::Rc;

use stratavore_proto::v1::{AuditEntry, Budget, Host, HostState, Node, Question};

use super::data::{Data, Entry, Group, RECENT_MS};
use super::text::cell;
use crate::term::visible::escape_invisible;
use crate::view::{self, time};

/// The width of a progress bar, in characters.
const BAR_CELLS: u64 = 10;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Tab {
    #[default]
    Sessions,
    /// The questions that agent programs have asked and that wait for a person's answer.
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

    /// The column headers. A narrow window always keeps the last column, and drops the ones before it from right to left.
    pub(super) const fn headers(self) -> &'static [&'static str] {
        match self {
            Self::Sessions => &["NAME", "STATE", "AGE", "HOST", "PROJECT", "WHAT"],
            Self::Inbox => &["SESSION", "WAITS", "TOOL", "PROJECT", "QUESTION"],
            Self::Hosts => &["HOST", "STATE", "SLOTS", "USE", "RUNNERS", "MEMORY", "LABELS"],
            Self::Queue => &["NAME", "WAITS", "PRIORITY", "PROJECT", "WHY"],
            Self::Budgets => &["SCOPE", "PERIOD", "USE", "RENEWS", "ACTION", "SPENT"],
            Self::Cluster => &["NODE", "ROLE", "REACHABLE", "APPLIED", "VERSION", "ADDRESS"],
            Self::Audit => &["AGE", "WHO", "REQUEST", "PROJECT", "ARGUMENTS"],
        }
    }

    pub(super) const fn empty_text(self) -> &'static str {
        match self {
            Self::Sessions => "Nothing runs. Press n to start a session.",
            Self::Inbox => "Nobody waits for an answer.",
            Self::Hosts => "No hosts. stratavore token create --role host invites one.",
            Self::Queue => "Nothing is queued.",
            Self::Budgets => "No budget. stratavore budget set daily 50 --usd makes one.",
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

/// A runner or a session in the list. A session is a conversation with a coding agent; it may currently have no runner.
#[derive(Debug, Clone)]
pub(super) struct ListItem {
    /// The displayed fields of the runner or session.
    pub(super) entry: Rc<Entry>,
    /// The runner's oldest open question.
    pub(super) question: Option<Rc<Question>>,
    /// The entry of the session that `entry` belongs to.
    session: Option<Rc<Entry>>,
    /// The section of the list in which the item appears, such as waiting or failed.
    pub(super) group: Group,
}

impl ListItem {
    fn state(&self) -> &str {
        if self.group == Group::Waiting { "waiting" } else { &self.entry.state }
    }

    /// The time from which the AGE column counts.
    fn since_ms(&self) -> i64 {
        self.question.as_ref().map_or(self.entry.since_ms, |question| question.asked_at_unix_ms)
    }

    /// The text of the WHAT column: the open question, or else the reason for the state, the agent's last sentence, or the command.
    fn description(&self) -> Cow<'_, str> {
        if let Some(question) = &self.question {
            return cell(&format!("{}: {}", question_topic(question), question.text)).into();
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
            // An entry that a restore from a backup has undone (an abandoned one) can have the same id as a newer one.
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
                Group::Resting => Tone::Dim,
            },
            Self::Question(_) => Tone::Warning,
            Self::Host(host) if host.state() == HostState::Unreachable => Tone::Bad,
            Self::Host(host) if host.cordoned || host.memory_pressure => Tone::Warning,
            Self::Budget(budget) if budget.exhausted => Tone::Bad,
            // Three quarters or more are spent.
            Self::Budget(budget) if budget.spent >= budget.amount - budget.amount / 4 => Tone::Warning,
            Self::Node(node) if !node.reachable || !node.quarantined.is_empty() => Tone::Bad,
            Self::Audit(entry) if entry.abandoned => Tone::Dim,
            Self::Audit(entry) if entry.outcome != "done" => Tone::Bad,
            Self::Host(_) | Self::Budget(_) | Self::Node(_) | Self::Audit(_) => Tone::Plain,
        }
    }

    /// The texts of the row, one for each of the tab's column headers.
    pub(super) fn cells(&self, tab: Tab, now_ms: i64) -> Vec<String> {
        let age = |since_ms: i64| if since_ms == 0 { "-".into() } else { time::span(now_ms - since_ms) };
        let until = |due_ms: i64| time::span(due_ms.saturating_sub(now_ms));
        match self {
            Self::Item(ListItem { entry, .. }) if tab == Tab::Queue => {
                let mut why =
                    if entry.detail.is_empty() { "e explains why".into() } else { entry.detail.clone() };
                if entry.due_ms > now_ms {
                    why += &format!("; starts again in {}", until(entry.due_ms));
                }
                vec![
                    entry.name.clone(),
                    age(entry.since_ms),
                    entry.priority.to_string(),
                    entry.project.clone(),
                    why,
                ]
            }
            Self::Item(item) => {
                let (Entry { name, host, project, .. }, since) = (&*item.entry, age(item.since_ms()));
                let host = if host.is_empty() { "-" } else { host };
                vec![
                    name.clone(),
                    item.state().into(),
                    since,
                    host.into(),
                    project.clone(),
                    item.description().into(),
                ]
            }
            Self::Question(question) => [
                &question.session_name,
                &age(question.asked_at_unix_ms),
                question_topic(question),
                &question.project,
                &question.text,
            ]
            .map(cell)
            .into(),
            Self::Host(host) => host_cells(host),
            Self::Budget(budget) => {
                let amount = |amount| view::spending::amount(budget, amount);
                let unit = if budget.unit == "tokens" { " tokens" } else { "" };
                vec![
                    cell(&budget.scope),
                    cell(&budget.period),
                    usage_bar(budget.spent, budget.amount),
                    if budget.period == "total" { "never".into() } else { until(budget.until_unix_ms) },
                    cell(&budget.action),
                    format!("{} of {}{unit}", amount(budget.spent), amount(budget.amount)),
                ]
            }
            Self::Node(node) => vec![
                node.id.to_string(),
                cell(if node.quarantined.is_empty() { &node.role } else { "quarantined" }),
                if node.reachable { "yes" } else { "no" }.into(),
                node.last_applied.to_string(),
                cell(&node.version),
                cell(&node.address),
            ],
            Self::Audit(entry) => {
                let person = entry.actor.trim_start_matches("user/");
                [&age(entry.time_unix_ms), person, &audit_request(entry), &entry.project, &entry.arguments]
                    .map(cell)
                    .into()
            }
        }
    }

    /// Whether the row contains all words of the filter, which must be in lower case. A word that begins with `host:`, `project:` or
    /// `state:` must equal that field.
    fn matches(&self, words: &[&str], tab: Tab) -> bool {
        let has = |text: &str, word: &str| text.to_lowercase().contains(word);
        let (project, host, state) = match self {
            Self::Item(item) => (item.entry.project.as_str(), item.entry.host.as_str(), item.state()),
            Self::Question(question) => (question.project.as_str(), "", "waiting"),
            Self::Audit(entry) => (entry.project.as_str(), "", entry.outcome.as_str()),
            _ => return words.iter().all(|word| self.cells(tab, 0).iter().any(|text| has(text, word))),
        };
        words.iter().all(|word| match (word.split_once(':'), self) {
            (Some(("project", name)), _) => project.eq_ignore_ascii_case(name),
            (Some(("host", name)), _) => host.eq_ignore_ascii_case(name),
            (Some(("state", name)), _) => state == name,
            (_, Self::Item(item)) => {
                [item.entry.name.as_str(), project, host, state].iter().any(|text| has(text, word))
                    || has(&item.description(), word)
            }
            _ => self.cells(tab, 0).iter().any(|text| has(text, word)),
        })
    }
}

/// One word for what the agent asks about: the name of the tool, "plan" or "question".
pub(super) fn question_topic(question: &Question) -> &str {
    if question.kind == "tool" {
        &question.tool
    } else if question.kind == "plan" {
        "plan"
    } else {
        "question"
    }
}

/// The verb of an audit entry. The outcome is appended if the cluster refused the request, and "abandoned" if a restore from a backup has
/// undone the request.
fn audit_request(entry: &AuditEntry) -> String {
    match entry.outcome.as_str() {
        _ if entry.abandoned => format!("{} (abandoned)", entry.verb),
        "done" => entry.verb.clone(),
        outcome => format!("{} ({outcome})", entry.verb),
    }
}

/// The complete text of an audit entry, for the pager.
pub(super) fn audit_details(entry: &AuditEntry) -> String {
    let fields = [
        ("time", time::rfc3339(entry.time_unix_ms).unwrap_or_default()),
        ("event", view::event::id_text(&entry.id.unwrap_or_default())),
        ("who", entry.actor.clone()),
        ("request", audit_request(entry)),
        ("project", entry.project.clone()),
        ("arguments", entry.arguments.clone()),
    ];
    fields
        .map(|(name, value)| format!("{name:<10} {}", escape_invisible(&value).replace('\n', r"\n")))
        .join("\n")
}

fn host_cells(host: &Host) -> Vec<String> {
    let mut labels: Vec<_> = host.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    labels.sort();
    vec![
        cell(&host.name),
        view::host::state_text(host),
        format!("{}/{}", host.slots_used, host.slots),
        usage_bar(host.slots_used.into(), host.slots.into()),
        host.runners.to_string(),
        view::host::memory(host),
        cell(&labels.join(" ")),
    ]
}

/// A progress bar with a percentage.
fn usage_bar(used: u64, total: u64) -> String {
    let scaled = |full: u64| used.saturating_mul(full).checked_div(total).unwrap_or(full);
    let cells: String = (0..BAR_CELLS).map(|at| if at < scaled(BAR_CELLS) { '█' } else { '░' }).collect();
    format!("{cells} {}%", scaled(100))
}

/// Merges runners and sessions into one item per session or plain runner, sorted by group. Waiting items are ordered by the longest wait,
/// queued ones by priority and then by the longest wait, and all others with the newest first.
pub(super) fn items(data: &Data, now_ms: i64) -> Vec<ListItem> {
    // One entry for each session or plain runner. A live runner comes first, then a session that is not live, then the newest runner.
    let mut newest: HashMap<&str, &Rc<Entry>> = HashMap::with_capacity(data.runners.len());
    for runner in data.runners.values() {
        let known = newest.entry(runner.key()).or_insert(runner);
        if (runner.is_live, runner.since_ms) > (known.is_live, known.since_ms) {
            *known = runner;
        }
    }
    for session in data.sessions.values().filter(|session| !session.is_live) {
        let known = newest.entry(session.key()).or_insert(session);
        if !known.is_live {
            *known = session;
        }
    }
    // The questions are sorted oldest first. In reverse order, each runner's oldest one is inserted last and stays.
    let oldest_questions: HashMap<&str, _> =
        data.questions.iter().rev().map(|question| (question.runner.as_str(), question)).collect();
    let item = |entry: &Rc<Entry>| {
        let question = oldest_questions.get(entry.runner.as_str()).copied().cloned();
        let group = match entry.group {
            _ if question.is_some() => Group::Waiting,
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
    let mut items: Vec<ListItem> = newest.into_values().map(item).collect();
    let rank = |item: &ListItem| match item.group {
        Group::Waiting => (item.group, Reverse(0), item.since_ms()),
        Group::Queued => (item.group, Reverse(item.entry.priority), item.since_ms()),
        _ => (item.group, Reverse(0), -item.since_ms()),
    };
    items.sort_unstable_by(|a, b| {
        // Shorter names come first, so that `web-9` precedes `web-10`.
        let (one, other) = (&a.entry.name, &b.entry.name);
        rank(a).cmp(&rank(b)).then_with(|| (one.len(), one).cmp(&(other.len(), other)))
    });
    items
}

/// The rows of a tab that match the filter.
pub(super) fn rows(tab: Tab, data: &Data, items: &[ListItem], filter: &str) -> Vec<Row> {
    let mut rows: Vec<Row> = match tab {
        Tab::Sessions => items.iter().cloned().map(Row::Item).collect(),
        Tab::Queue => {
            items.iter().filter(|item| item.group == Group::Queued).cloned().map(Row::Item).collect()
        }
        Tab::Inbox => data.questions.iter().cloned().map(Row::Question).collect(),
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
