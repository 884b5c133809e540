//! Prints forges and pulls as tables or as JSON.

use std::collections::BTreeMap;

use serde::Serialize;
use stratavore_proto::v1::{Clash, ConnectForgeResponse, Forge, MergeCheck, Pull};
use stratavore_settings::amount::format_dollars;

use super::json::{self, Object, non_empty};
use super::table::{Table, format_fields};
use super::time;
use crate::args::Output;
use crate::errors::Result;

#[derive(Debug, Serialize)]
pub(crate) struct PullJson {
    id: String,
    project: String,
    session: Option<String>,
    state: String,
    detail: Option<String>,
    title: Option<String>,
    issue: Option<u64>,
    issue_url: Option<String>,
    number: Option<u64>,
    url: Option<String>,
    branch: Option<String>,
    base: String,
    pushed: Option<String>,
    ci: Option<String>,
    review: Option<String>,
    began_at: Option<String>,
    updated_at: Option<String>,
    cost_micro_usd: Option<u64>,
    merge_check: Option<MergeCheckJson>,
    builds_on: Option<String>,
}

#[derive(Debug, Serialize)]
struct MergeCheckJson {
    result: Option<String>,
    commit: Option<String>,
    is_current: bool,
    tested_with: Vec<u64>,
    clashes: Vec<ClashJson>,
    target_fails_since: Option<String>,
}

#[derive(Debug, Serialize)]
struct ClashJson {
    pulls: Vec<u64>,
    files: Vec<String>,
    failure: Option<String>,
}

impl From<MergeCheck> for MergeCheckJson {
    fn from(check: MergeCheck) -> Self {
        let clash =
            |Clash { pulls, files, failure }| ClashJson { pulls, files, failure: non_empty(&failure) };
        Self {
            result: non_empty(&check.result),
            commit: non_empty(&check.commit),
            is_current: check.is_current,
            tested_with: check.tested_with,
            clashes: check.clashes.into_iter().map(clash).collect(),
            target_fails_since: non_empty(&check.target_fails_since),
        }
    }
}

impl From<&Pull> for PullJson {
    fn from(pull: &Pull) -> Self {
        Self {
            id: pull.id.clone(),
            project: pull.project.clone(),
            session: non_empty(&pull.session),
            state: pull.state.clone(),
            detail: non_empty(&pull.detail),
            title: non_empty(&pull.title),
            issue: (pull.issue > 0).then_some(pull.issue),
            issue_url: non_empty(&pull.issue_url),
            number: (pull.number > 0).then_some(pull.number),
            url: non_empty(&pull.url),
            branch: non_empty(&pull.branch),
            base: pull.base.clone(),
            pushed: non_empty(&pull.pushed),
            ci: non_empty(&pull.ci),
            review: non_empty(&pull.review),
            began_at: pull.began_at_unix_ms.and_then(time::format_rfc3339),
            updated_at: time::format_rfc3339(pull.updated_at_unix_ms),
            cost_micro_usd: pull.cost_micro_usd,
            merge_check: pull.merge_check.clone().map(Into::into),
            builds_on: pull.builds_on.clone(),
        }
    }
}

#[derive(Debug, Serialize)]
struct ForgeJson {
    project: String,
    forge: String,
    api_url: String,
    repository: String,
    login: String,
    label: String,
    poll_ms: u64,
    ci_wait_ms: u64,
    rounds: u32,
    token_limit: u64,
    linked_only: bool,
    links: BTreeMap<String, String>,
    bots: Vec<String>,
    problem: Option<String>,
    micro_usd_limit: Option<u64>,
    ci_timeout_ms: u64,
    ignored_jobs: Vec<String>,
    branch_prefix: String,
    reviewers: Vec<String>,
    labels: Vec<String>,
    open_max: Option<u32>,
    signs_off: bool,
    runs_hooks: bool,
    pushes_to_author: bool,
    wants_second_approval: bool,
    signing_fingerprint: Option<String>,
    merge_check_interval_ms: Option<u64>,
}

#[derive(Debug, Serialize)]
struct ConnectionJson<'a> {
    #[serde(flatten)]
    forge: ForgeJson,
    webhook_url: Option<String>,
    webhook_secret: &'a str,
}

fn forge_json(forge: &Forge) -> ForgeJson {
    let forge = forge.clone();
    ForgeJson {
        forge: forge.kind,
        problem: non_empty(&forge.problem),
        signing_fingerprint: non_empty(&forge.signing_fingerprint),
        project: forge.project,
        api_url: forge.api_url,
        repository: forge.repository,
        login: forge.login,
        label: forge.label,
        poll_ms: forge.poll_ms,
        ci_wait_ms: forge.ci_wait_ms,
        rounds: forge.rounds,
        token_limit: forge.token_limit,
        linked_only: forge.linked_only,
        links: forge.links,
        bots: forge.bots,
        micro_usd_limit: forge.micro_usd_limit,
        ci_timeout_ms: forge.ci_timeout_ms,
        ignored_jobs: forge.ignored_jobs,
        branch_prefix: forge.branch_prefix,
        reviewers: forge.reviewers,
        labels: forge.labels,
        open_max: forge.open_max,
        merge_check_interval_ms: forge.merge_check_interval_ms,
        signs_off: forge.signs_off,
        runs_hooks: forge.runs_hooks,
        pushes_to_author: forge.pushes_to_author,
        wants_second_approval: forge.wants_second_approval,
    }
}

fn describe_commits(forge: &Forge) -> String {
    let parts = [
        Some(format!(
            "on {}SESSION, {} hooks",
            forge.branch_prefix,
            if forge.runs_hooks { "with" } else { "without" }
        )),
        forge.signs_off.then(|| "signed off".into()),
        non_empty(&forge.signing_fingerprint).map(|key| format!("signed with {key}")),
        forge.pushes_to_author.then(|| "or on the branch of an author who asks".into()),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join(", ")
}

fn describe_reviews(forge: &Forge) -> String {
    let parts = [
        Some(format!("by {}", non_empty(&forge.reviewers.join(", ")).as_deref().unwrap_or("the requester"))),
        forge.wants_second_approval.then(|| "a status asks for a second person".into()),
        forge.open_max.map(|count| format!("at most {count} waiting at once")),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join("; ")
}

fn describe_merge_checks(forge: &Forge) -> String {
    let Some(ms) = forge.merge_check_interval_ms else { return String::new() };
    let interval = humantime::format_duration(std::time::Duration::from_millis(ms));
    format!("at most one every {interval} for each target branch")
}

fn print_fields<const N: usize>(fields: [(&str, &str); N]) -> Result<()> {
    let shown =
        fields.into_iter().filter(|(_, text)| !text.is_empty()).map(|(name, text)| (name, text.into()));
    super::print(&format_fields(&Vec::from_iter(shown)))
}

pub(crate) fn print_forges(output: Output, forges: &[Forge]) -> Result<()> {
    super::print_list(output, "ForgeList", forges.iter().map(forge_json).collect(), || {
        let mut table =
            Table::new(&["PROJECT", "FORGE", "REPOSITORY", "LOGIN", "LABEL", "PROBLEM"]).wrap_last_column();
        for Forge { project, kind, repository, login, label, problem, .. } in forges {
            table.add_row(
                [project, kind, repository, login, label, problem].map(|text| or_dash(text).into()).into(),
            );
        }
        table
    })
}

pub(crate) fn print_connection(output: Output, done: &ConnectForgeResponse) -> Result<()> {
    let (forge, webhook_url, webhook_secret) =
        (done.forge.clone().unwrap_or_default(), non_empty(&done.webhook_url), done.webhook_secret.as_str());
    if output == Output::Json {
        return json::print(&Object::new(
            "Forge",
            ConnectionJson { forge: forge_json(&forge), webhook_url, webhook_secret },
        ));
    }
    let budget = forge.micro_usd_limit.map_or_else(
        || format!("{} tokens", forge.token_limit),
        |limit| format!("{} USD", format_dollars(limit)),
    );
    let [poll, ci_wait, ci_timeout] = [forge.poll_ms, forge.ci_wait_ms, forge.ci_timeout_ms]
        .map(|ms| humantime::format_duration(std::time::Duration::from_millis(ms)));
    let links = Vec::from_iter(forge.links.iter().map(|(login, person)| format!("{login}={person}")));
    print_fields([
        ("repository", &format!("{} ({})", forge.repository, forge.kind)),
        (
            "starts work",
            &format!(
                "the label {}, or assigning or mentioning @{}",
                forge.label,
                forge.login.trim_end_matches("[bot]")
            ),
        ),
        (
            "who may",
            if forge.linked_only { "linked people with write access" } else { "everybody with write access" },
        ),
        ("links", &links.join(", ")),
        ("bots", &forge.bots.join(", ")),
        ("each issue", &format!("at most {budget}, and {} rounds for CI", forge.rounds)),
        ("commits", &describe_commits(&forge)),
        ("reviews", &describe_reviews(&forge)),
        ("labels", &forge.labels.join(", ")),
        ("ignored jobs", &forge.ignored_jobs.join(", ")),
        ("merge checks", &describe_merge_checks(&forge)),
        (
            "polls",
            &format!(
                "every {poll}; waits {ci_wait} for CI to begin on a draft, {ci_wait} more once it is ready, and {ci_timeout} for its end"
            ),
        ),
        (
            "webhook",
            &webhook_url
                .map(|url| format!("{url}, with the secret {webhook_secret} (optional)"))
                .unwrap_or_default(),
        ),
    ])
}

fn or_dash(text: &str) -> &str {
    if text.is_empty() { "-" } else { text }
}

/// As its forge writes it. On GitLab, `#7` would name an issue.
pub(super) fn reference(pull: &Pull) -> String {
    let sign = if pull.url.contains("/-/merge_requests/") { '!' } else { '#' };
    format!("{sign}{}", pull.number)
}

fn date(unix_ms: Option<i64>) -> String {
    let time = unix_ms.filter(|ms| *ms > 0).and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.map(|time| time.to_zoned_datetime(jiff::tz::TimeZone::system()).date().to_string())
        .unwrap_or_default()
}

/// Each pull with its level in its stack, below the one that it builds on.
fn in_stack_order(pulls: &[Pull]) -> Vec<(usize, &Pull)> {
    let has_parent = |pull: &Pull| pulls.iter().any(|other| pull.builds_on.as_ref() == Some(&other.id));
    let (above, bottom): (Vec<_>, Vec<_>) =
        pulls.iter().partition(|pull| pull.builds_on.is_some() && has_parent(pull));
    let mut open = Vec::from_iter(bottom.into_iter().rev().map(|pull| (0, pull)));
    let (mut ordered, mut rest) = (Vec::new(), above);
    while let Some((level, pull)) = open.pop() {
        ordered.push((level, pull));
        let children =
            Vec::from_iter(rest.extract_if(.., |other| other.builds_on.as_ref() == Some(&pull.id)));
        open.extend(children.into_iter().rev().map(|child| (level + 1, child)));
    }
    // People can make a circle by changing bases.
    ordered.extend(rest.into_iter().map(|pull| (0, pull)));
    ordered
}

/// A list with ended pull requests is a history, and has their dates. A list price includes what a subscription has covered, which a
/// session's cost leaves out.
pub(crate) fn print_pulls(output: Output, pulls: &[Pull], is_history: bool) -> Result<()> {
    super::print_list(output, "PullList", pulls.iter().map(PullJson::from).collect(), || {
        let mut table = Table::new(&[
            "SESSION",
            "ISSUE",
            "PR",
            "STATE",
            "CI",
            "REVIEW",
            "BEGAN",
            "UPDATED",
            "LIST PRICE",
            "URL",
            "ABOUT",
        ])
        .with_wide_only_columns(if is_history {
            &["URL"]
        } else {
            &["BEGAN", "UPDATED", "LIST PRICE", "URL"]
        })
        .optional_columns(if is_history { &["REVIEW", "CI"] } else { &[] })
        .wrap_last_column();
        for (level, pull) in in_stack_order(pulls) {
            let issue = if pull.issue > 0 { format!("#{}", pull.issue) } else { String::new() };
            let number = if pull.number > 0 { reference(pull) } else { String::new() };
            let about =
                Vec::from_iter([&pull.title, &pull.detail].into_iter().filter_map(|text| non_empty(text)))
                    .join(": ");
            let [began, updated] = [pull.began_at_unix_ms, Some(pull.updated_at_unix_ms)].map(date);
            let cost = pull.cost_micro_usd.map(super::report::format_cost).unwrap_or_default();
            let Pull { session, state, ci, review, url, .. } = pull;
            let session = "  ".repeat(level) + or_dash(session);
            let cells = [&session, &issue, &number, state, ci, review, &began, &updated, &cost, url, &about];
            table.add_row(cells.map(|text| or_dash(text).into()).into());
        }
        table
    })
}

pub(crate) fn print_pull(output: Output, pull: &Pull) -> Result<()> {
    if output == Output::Json {
        return json::print(&Object::new("Pull", PullJson::from(pull)));
    }
    print_fields([
        ("pull request", &pull.url),
        ("state", &pull.state),
        ("detail", &pull.detail),
        ("branch", &format!("{} into {}", pull.branch, pull.base)),
    ])
}
