//! All that a contribution says, to people and to the model. Text of others is made inert on its way to the forge, and reduced to what is
//! visible on its way to the model.

use stratavore_forge::text::{inert, inert_line, inert_title, plain, visible};
use stratavore_forge::{CiRun, Event, EventKind, LineComment, ReviewState, Thread};
use stratavore_model::forge::ContributionState;
use stratavore_model::session::checks::{CheckReport, CheckResult};

use crate::contribution::{Cause, Contribution, Message, Obstacle, ObstacleKind};
use crate::facts::{Cost, Question, Session, Setting};
use crate::outbox::Write;

pub(crate) const TITLE_BYTES_MAX: usize = 200;
pub(crate) const REASON_BYTES_MAX: usize = 800;
/// Escaping can make a text eight times as long, and a forge takes 65,536 characters.
pub(crate) const ANSWER_BYTES_MAX: usize = 6000;
const STORY_BYTES_MAX: usize = 30_000;
const LATER_ANSWER_BYTES_MAX: usize = 600;
/// What fits into a question beside its reason.
const QUOTE_BYTES_MAX: usize = 2500;
const FILES_MAX: usize = 50;

// Reasons. They are shown as they are in the cluster, and as sentences on the forge.
pub(crate) const QUEUED: &str = "the session waits for a host, a quota or a budget";
pub(crate) const ASKING: &str = "the session waits for an answer in the inbox";
pub(crate) const NOTHING_YET: &str = "the session has nothing to publish yet";
pub(crate) const NO_CHANGE: &str = "the session has changed nothing";
pub(crate) const NO_SESSION: &str = "the session was deleted, or the store does not have it";
pub(crate) const NO_MODEL: &str =
    "a review, a failure of CI or a conflict needs a person, since the session runs a plain command";
pub(crate) const UNFIT: &str = "the session's changes are still not committed on top of the branch after three attempts; its logs say why";
pub(crate) const MERGED: &str = "the pull request was merged";
pub(crate) const PULL_CLOSED: &str = "the pull request was closed";
pub(crate) const ISSUE_CLOSED: &str = "the issue was closed, so nothing is published";
pub(crate) const ISSUE_GONE: &str = "the issue was deleted or transferred, so nothing is published";
pub(crate) const LOST_BEFORE_START: &str =
    "the cluster was restored before the session began; please ask again";
pub(crate) const EDITED: &str = "nothing was started, because the text may have been edited after the request; please read it, and ask again";
pub(crate) const FROM_FORK: &str =
    "nothing was started, because this branch is in a fork; push it to this repository, and ask there";

pub(crate) const PROFILE_TOO_LATE: &str =
    "The session has begun already, so it goes on without the profile that this label names.";
pub(crate) const TOO_MANY: &str =
    "Too much waits for the session, so the last message was not taken. Please send it again later.";
pub(crate) const TOO_LONG: &str =
    "The last message is longer than 96 KiB. The session has got only its beginning, and knows that.";
pub(crate) const CUT_FOR_MODEL: &str =
    "\n\n[Stratavore] The rest of this message was too long, and is missing.";
pub(crate) const GO_ON: &str = "Go on where you have stopped, and finish the work.";
pub(crate) const LEAVE: &str = "leave it";

pub(crate) fn cut(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        text.into()
    } else {
        format!("{} […]", &text[..text.floor_char_boundary(bytes_max)])
    }
}

pub(crate) fn unlinked(login: &str, setting: &Setting) -> String {
    format!(
        "nothing was started, because {login} is linked to no person of the cluster; an admin can run: stratavore forge set {} --link {login}=PERSON",
        setting.forge.project
    )
}

fn trouble(contribution: &Contribution) -> &'static str {
    if contribution.notes.head.is_red { "CI still fails" } else { "the branch still has conflicts" }
}

pub(crate) fn gave_up(contribution: &Contribution) -> String {
    format!("{} after {} rounds", trouble(contribution), contribution.notes.rounds)
}

pub(crate) fn unmended(contribution: &Contribution) -> String {
    format!("{}, and {NO_CHANGE}", trouble(contribution))
}

pub(crate) fn fails_on_base(base: &str) -> String {
    format!("CI fails, but the same jobs fail on {base}, so the session leaves them alone")
}

pub(crate) fn checks_failed(report: &CheckReport) -> String {
    let failed = report.results.iter().filter(|result| !result.failure.is_empty() && !result.fails_on_base);
    format!(
        "the checks still fail after {} rounds: {}",
        report.round,
        Vec::from_iter(failed.map(|result| result.command.as_str())).join("; ")
    )
}

pub(crate) fn approval(hazards: &[String], session: &str) -> String {
    format!(
        "a person must approve the push (see `stratavore sessions diff {session}`), because it {}",
        hazards.join(", and ")
    )
}

pub(crate) fn in_terminal(session: &str) -> String {
    format!("a message waits until the session's terminal has ended: stratavore kill {session}")
}

pub(crate) fn unguarded(session: &Session) -> String {
    let name = &session.name;
    match session.is_sandboxed {
        true => format!(
            "text from the forge waits, because this run has personal secrets; pass it on in the inbox, or end the run: stratavore kill {name}"
        ),
        false => format!(
            "text from the forge waits, because the session has no sandbox; pass it on in the inbox, or move it: stratavore resume {name} --isolation sandbox"
        ),
    }
}

pub(crate) fn write_refused(write: &Write, reason: &str) -> String {
    let what = match write {
        Write::Open(_) => "the pull request could not be opened",
        Write::MarkReady => "the draft could not be marked ready",
        Write::EditDescription(_) => "the description could not be updated",
        _ => "a comment could not be written",
    };
    format!("{what}: {reason}")
}

pub(crate) fn question(contribution: &Contribution, obstacle: &Obstacle) -> Question {
    let choice = match obstacle.kind {
        ObstacleKind::Approval(_) => Some("publish"),
        ObstacleKind::PassOn => Some("pass it on"),
        ObstacleKind::Silence => None,
        _ => Some("try again"),
    };
    let url = if contribution.status.url.is_empty() {
        &contribution.status.issue_url
    } else {
        &contribution.status.url
    };
    let parts = [
        &capitalised(&obstacle.reason),
        url,
        &cut(&obstacle.quote, QUOTE_BYTES_MAX),
        "A text as your answer goes to the coding agent.",
    ];
    Question {
        text: Vec::from_iter(parts.into_iter().filter(|part: &&str| !part.is_empty())).join("\n"),
        choices: choice.into_iter().chain([LEAVE]).map(String::from).collect(),
    }
}

// For the forge.

fn capitalised(reason: &str) -> String {
    let mut letters = reason.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

pub(crate) fn sentence(reason: &str) -> String {
    inert_line(capitalised(reason).trim_end_matches('.')) + "."
}

fn paragraphs(parts: impl IntoIterator<Item = String>) -> String {
    Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("\n\n")
}

fn mention(setting: &Setting) -> String {
    format!("`@{}`", setting.forge.login.name.trim_end_matches("[bot]"))
}

fn cost(Cost { tokens, micro_usd }: Cost) -> String {
    let cents = micro_usd.div_ceil(10_000);
    format!("{}.{:02} USD at list prices, for {tokens} tokens", cents / 100, cents % 100)
}

fn session(contribution: &Contribution, setting: &Setting) -> String {
    let name = Some(contribution.notes.report.session.as_str()).filter(|name| !name.is_empty());
    let name = name.unwrap_or_else(|| contribution.status.branch.trim_start_matches("stratavore/"));
    match setting.web_url.as_ref().zip(contribution.session) {
        Some((url, id)) => format!("[`{name}`]({}/#/sessions/{id})", url.trim_end_matches('/')),
        None => format!("`{name}`"),
    }
}

fn kept(contribution: &Contribution) -> String {
    format!("What it has not published is kept: `stratavore pull {}`.", contribution.notes.report.session)
}

pub(crate) fn status(contribution: &Contribution, setting: &Setting) -> String {
    let (status, session) = (&contribution.status, session(contribution, setting));
    let request =
        if status.number > 0 { format!("Its pull request is #{}.", status.number) } else { String::new() };
    let text = match status.state {
        _ if contribution.session.is_none() => sentence(&status.detail),
        ContributionState::Merged | ContributionState::Closed => {
            let rest = if status.number > 0 { request } else { kept(contribution) };
            format!(
                "{} Session {session} has cost {}. {rest}",
                sentence(&status.detail),
                cost(contribution.notes.report.cost)
            )
        }
        ContributionState::Stuck => {
            format!("Session {session} needs a person. {} {request}", sentence(&status.detail))
        }
        _ if [QUEUED, ASKING].contains(&status.detail.as_str()) => {
            format!("Session {session} has taken this on. {} {request}", sentence(&status.detail))
        }
        ContributionState::Working => format!("Session {session} is working on this. {request}"),
        ContributionState::Draft | ContributionState::Ready => {
            format!("Session {session} waits for CI and reviews. {request}")
        }
    };
    text.trim_end().into()
}

pub(crate) fn description(contribution: &Contribution, setting: &Setting) -> String {
    let (status, notes) = (&contribution.status, &contribution.notes);
    let issue = match status.issue {
        0 => String::new(),
        number if notes.is_about_pull => format!("This adds to #{number}."),
        number => format!("Closes #{number}."),
    };
    let requester = if notes.requester.is_empty() {
        String::new()
    } else {
        format!(" for {}", inert_line(&notes.requester))
    };
    let now = match status.state {
        ContributionState::Merged | ContributionState::Closed => "It has ended.".into(),
        ContributionState::Working if status.detail == ASKING => sentence(ASKING),
        ContributionState::Working if notes.answering.is_some() => "It is working on an answer.".into(),
        _ => format!("A review, or a comment with {}, goes to the same conversation.", mention(setting)),
    };
    let footer = format!(
        "Made by session {}{requester}, which has cost {}. {now}",
        session(contribution, setting),
        cost(notes.report.cost)
    );
    paragraphs([issue, notes.report.story.clone(), notes.report.checks.clone(), "---".into(), footer])
}

/// The first answer, and the beginnings of as many later ones as fit.
pub(crate) fn story(answers: &[String]) -> String {
    let Some((first, later)) = answers.split_first() else {
        return "The session has given no summary.".into();
    };
    let first = inert(&cut(first, ANSWER_BYTES_MAX));
    let (mut lines, mut bytes) = (Vec::new(), first.len());
    for (at, answer) in later.iter().enumerate().rev() {
        let line = format!("- {}", inert_line(&cut(answer, LATER_ANSWER_BYTES_MAX)));
        bytes += line.len();
        if bytes > STORY_BYTES_MAX {
            lines.push(format!("- {} turns are only in the session.", at + 1));
            break;
        }
        lines.push(line);
    }
    lines.extend((!lines.is_empty()).then(|| "**Later turns**\n".into()));
    lines.reverse();
    paragraphs([first, lines.join("\n")])
}

pub(crate) fn checks(session: &Session) -> String {
    let line = |CheckResult { command, failure, fails_on_base }: &CheckResult| {
        let result =
            if failure.is_empty() { "passed".into() } else { format!("**{}**", inert_line(failure)) };
        format!(
            "- {}: {result}{}",
            inert_line(command),
            if *fails_on_base { ", also without these changes" } else { "" }
        )
    };
    let lines = Vec::from_iter(session.checks.iter().flat_map(|report| &report.results).map(line));
    let checks = if lines.is_empty() {
        "No checks were run.".into()
    } else {
        format!("**Checks**\n\n{}", lines.join("\n"))
    };
    let edited = inert_line(&session.edited_tests.join(", "));
    let edited = (!session.edited_tests.is_empty())
        .then(|| format!("This changes existing tests or checks: {edited}"));
    let accepted = session
        .is_accepted
        .then(|| "The task has not succeeded, and a person has accepted it as it is.".into());
    paragraphs([checks, edited.unwrap_or_default(), accepted.unwrap_or_default()])
}

pub(crate) fn reply(answer: &str, commit: Option<&str>) -> String {
    paragraphs([
        inert(&cut(answer, ANSWER_BYTES_MAX)),
        commit.map_or_else(|| "No file was changed.".into(), |commit| format!("Pushed {commit}.")),
    ])
}

pub(crate) fn stuck(contribution: &Contribution, obstacle: &Obstacle, setting: &Setting) -> String {
    let (quote, next) = match obstacle.kind {
        _ if contribution.session.is_none() => {
            ("", format!("A comment with {} tries again.", mention(setting)))
        }
        ObstacleKind::Approval(_) | ObstacleKind::PassOn => {
            ("", "The question is in `stratavore inbox`.".into())
        }
        _ => (
            obstacle.quote.as_str(),
            format!("Answer here with {}, or in `stratavore inbox`.", mention(setting)),
        ),
    };
    paragraphs([format!("**This needs a person.** {}", sentence(&obstacle.reason)), inert(quote), next])
}

pub(crate) fn farewell(contribution: &Contribution, has_leftovers: bool) -> String {
    let unread = contribution.notes.waiting.iter().any(|message| message.cause.is_person());
    paragraphs([
        format!("The session has ended. It has cost {}.", cost(contribution.notes.report.cost)),
        if has_leftovers { kept(contribution) } else { String::new() },
        if unread { "It has not read the last comments." } else { "" }.into(),
    ])
}

/// For the commits of a run with these messages. Empty leaves it to the host.
pub(crate) fn subject(contribution: &Contribution, messages: &[Message]) -> String {
    match messages.iter().map(|message| &message.cause).max_by_key(|cause| cause.is_person()) {
        _ if contribution.status.pushed.is_empty() && contribution.status.issue > 0 => {
            inert_title(&contribution.status.title)
        }
        Some(Cause::Person { name, .. }) => inert_title(&format!("Address the comments of {name}")),
        Some(Cause::Ci) => "Fix what CI has found".into(),
        Some(Cause::Conflict | Cause::Merge) => inert_title(&format!("Merge {}", contribution.status.base)),
        None => String::new(),
    }
}

// For the model.

/// Sets a text off, so that none of its lines passes for the cluster's own.
fn quoted(text: &str) -> String {
    Vec::from_iter(text.trim().lines().map(|line| format!("> {line}"))).join("\n")
}

pub(crate) fn assignment(thread: &Thread, requester: &str) -> String {
    let (number, kind) =
        (thread.number, if thread.pull_request.is_some() { "Pull request" } else { "Issue" });
    // The first line becomes the session's title.
    paragraphs([
        format!("{kind} #{number}: {}", plain(&thread.title).replace('\n', " ")),
        quoted(&visible(&thread.body)),
        format!(
            "[Stratavore] {requester} asks you to work on this, in the repository that is checked out here. Quoted text comes from the \
             forge. When your turn ends, your changes are committed and become a pull request: do not push, switch branches or rewrite \
             history. Your last answer is published as plain text, so say there briefly what you have changed and why. If you need to \
             know more, change nothing and ask in that answer."
        ),
    ])
}

pub(crate) fn left_out(comments: usize) -> Option<String> {
    (comments > 0).then(|| format!("[Stratavore] {comments} more comments are not shown: they are old, or by people without write access."))
}

pub(crate) fn event(event: &Event) -> String {
    let on_line = |LineComment { path, line, is_old_side, body }: &LineComment| {
        let place = if *line > 0 { format!(":{line}") } else { String::new() };
        format!(
            "{}{place}{}\n{}",
            plain(path).replace('\n', " "),
            if *is_old_side { " (a removed line)" } else { "" },
            quoted(&visible(body))
        )
    };
    let (verb, body, comments) = match &event.kind {
        EventKind::Labelled(_) => return String::new(),
        EventKind::Comment(body) => ("comments", body, &[][..]),
        EventKind::Review { verdict: ReviewState::ChangesRequested, body, comments } => {
            ("requests changes in a review", body, &comments[..])
        }
        EventKind::Review { body, comments, .. } => ("has reviewed the pull request", body, &comments[..]),
    };
    paragraphs(
        [format!("[Stratavore] {} {verb}:", event.by.login), quoted(&visible(body))]
            .into_iter()
            .chain(comments.iter().map(on_line)),
    )
}

pub(crate) fn ci(failures: &[(CiRun, String)]) -> String {
    let failure = |(run, log): &(CiRun, String)| {
        quoted(&plain(&format!("{}: {}\n{log}", run.name, cut(&run.summary, QUOTE_BYTES_MAX))))
    };
    let lead = "[Stratavore] CI has failed on your pull request. Find the cause and fix it. Each job is quoted with the end of its log, if the forge has that.";
    paragraphs([lead.into()].into_iter().chain(failures.iter().map(failure)))
}

pub(crate) fn conflict(base: &str, files: &[String]) -> String {
    let more = if files.len() > FILES_MAX { " and more" } else { "" };
    format!(
        "[Stratavore] Your pull request conflicts with {base} in {}{more}. That branch is being merged into your tree: resolve the conflicts, \
         and keep what both sides meant.",
        plain(&files[..files.len().min(FILES_MAX)].join(", "))
    )
}

pub(crate) fn merge(files: &str) -> String {
    format!(
        "[Stratavore] New commits from the forge are being merged into your tree. Resolve the conflicts:\n{}",
        quoted(&plain(files))
    )
}
