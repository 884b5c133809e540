//! All that a contribution says. The reasons here are shown both in the cluster and on the forge.

pub(crate) mod assessment;
pub(crate) mod ci;
pub(crate) mod for_forge;
pub(crate) mod for_model;
mod preview;
pub(crate) mod review;
pub(crate) mod stack;
pub(crate) mod standing;
pub(crate) mod upkeep;

use stratavore_forge::{CiJob, Update, text};
use stratavore_model::session::checks;
use stratavore_settings::amount::{format_dollars, round_up_to_cents};

use crate::contribution::{Contribution, Obstacle, ObstacleKind};
use crate::facts::{Budget, Question, Session, Setting};
use crate::outbox::Write;

pub(crate) const TITLE_BYTES_MAX: usize = 200;
pub(crate) const REASON_BYTES_MAX: usize = 800;
/// Escaping can make a text eight times as long, and a forge takes 65,536 characters.
pub(crate) const ANSWER_BYTES_MAX: usize = 6000;
/// What fits into a question beside its reason.
const QUOTE_BYTES_MAX: usize = 2500;
const FILES_MAX: usize = 50;

// Reasons. They are shown as they are in the cluster, and as sentences on the forge.
pub(crate) const CHECKS_FAIL: &str = "the checks still fail";
pub(crate) const ASKING: &str = "the session is waiting for an answer";
pub(crate) const HAS_QUESTION: &str = "the session has a question";
pub(crate) const PLAN_WAITS: &str = "the plan waits for approval";
pub(crate) const PLAN_NEEDS_PERSON: &str = "nothing was done, because only a person can approve a plan";
pub(crate) const ANSWERED: &str = "the session has answered";
pub(crate) const DUPLICATE: &str = "an open pull request closes this issue already";
pub(crate) const AT_CAP: &str =
    "this is queued until fewer of the project's pull requests are waiting for review";
pub(crate) const NOT_RUN_AGAIN: &str = "CI has failed, and has not run again";
pub(crate) const NOTHING_RUNS: &str = "no session is working on this";
pub(crate) const NOTHING_TO_RETRY: &str = "there is nothing to retry";
pub(crate) const NOTHING_TO_APPROVE: &str = "there was nothing to approve when this comment was posted";
pub(crate) const NOT_AUTHENTIC: &str =
    "nothing was done, because this command works only in a regular, unedited comment";
pub(crate) const BAD_BUDGET: &str = "the budget was not changed; write an amount like 10 USD or 40M tokens";
pub(crate) const BASE_TOO_LATE: &str =
    "nothing was done, because the base can be chosen only when work on an issue begins";
pub(crate) const REOPEN_FIRST: &str =
    "this pull request is closed; reopen it and ask again to continue the same conversation";
pub(crate) const SUPERSEDED: &str =
    "the session moved on to other work, and no longer follows this pull request";
pub(crate) const NOTHING_YET: &str = "the session has nothing to publish yet";
pub(crate) const NO_CHANGE: &str = "the session has changed nothing";
pub(crate) const NO_SESSION: &str = "the session was deleted, or the store does not have it";
pub(crate) const NO_MODEL: &str =
    "the session runs a plain command, so it cannot respond to a review, a CI failure or a conflict";
pub(crate) const UNFIT: &str = "the session's changes are still not committed on top of the branch after three attempts; its logs say why";
pub(crate) const UNSTORED: &str = "the session's work could not be stored in three attempts; `stratavore sessions` says why, and a new comment tries again";
pub(crate) const MERGED: &str = "the pull request was merged";
pub(crate) const PULL_CLOSED: &str = "the pull request was closed";
pub(crate) const ISSUE_CLOSED: &str = "the issue was closed, so nothing is published";
pub(crate) const ISSUE_GONE: &str = "the issue was deleted or transferred, so nothing is published";
pub(crate) const LOST_BEFORE_START: &str =
    "the cluster was restored before the session began; please ask again";
pub(crate) const EDITED: &str = "nothing was started, because the text may have been edited after the request, or just before it; please read it, and ask again";
pub(crate) const CONFIDENTIAL: &str = "the agent cannot work on a confidential issue, because more people would see its \
    branch and pull request; ask in a private fork, or ask again once it is not confidential";
pub(crate) const INTERNAL_NOTE: &str = "the agent cannot read an internal note, because more people would see its answer; ask in a regular comment";
pub(crate) const HAS_LEFT: &str = "nothing was done, because this account no longer has access to the cluster; sign in to the cluster's web UI, and ask again";
pub(crate) const FROM_FORK: &str =
    "nothing was started, because this branch is in a fork; push it to this repository, and ask there";

pub(crate) const PROFILE_TOO_LATE: &str =
    "The session already started, so the profile in this label was not applied.";
pub(crate) const PLAN_IS_REVISED: &str =
    "A new comment arrived in the meantime, so a revised plan will follow.";
pub(crate) const APPROVAL_TOO_LATE: &str =
    "The approval has no effect, because the plan was approved or corrected elsewhere first.";
pub(crate) const TOO_MANY: &str =
    "The session's message queue is full, so the last message was not delivered. Please send it again later.";
pub(crate) const TOO_LONG: &str = "The last message is longer than 96 KiB. The agent received only the beginning, and was told that the rest is missing.";
pub(crate) const CUT_FOR_MODEL: &str =
    "\n\n[Stratavore] The rest of this message was too long, and is missing.";
pub(crate) const GO_ON: &str = "Go on where you have stopped, and finish the work.";
pub(crate) const HIDDEN_TEXT: &str = "The agent did not receive the parts of this text that the page hides, such as collapsed blocks, \
    HTML comments and descriptions of images. To include one, a user with write access can read it, copy it into a comment, and mention \
    the bot there.";
pub(crate) const NOT_BEGUN: &str = "CI has failed on an earlier commit, and has not begun on this one";
pub(crate) const UNSTATED: &str = "The agent did not write a description, so its replies are used instead.";
pub(crate) const UNDONE: &str = "the pull request no longer changes anything, and can be closed";
pub(crate) const WITHHELD: &str = "The agent does not receive comments from users without write access. Please quote any text that it should read.";
pub(crate) const LEFTOVERS: &str = "[Stratavore] Your last turn has left changed files, which will be published with your next \
    change. Undo those that were only an experiment.";
pub(crate) const CI_UNWATCHED: &str = "The session does not watch CI on your branch. If a job fails, mention the bot again to send it the failure.";
pub(crate) const RERUN: &str = "Rerunning the failed jobs.";
pub(crate) const NO_RERUN: &str =
    "The agent asked to rerun CI, but this server has no API for that. Please rerun the jobs yourself.";
pub(crate) const PUBLISH: &str = "publish";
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
        "nothing was done, because {login} is not linked to a Stratavore user; an admin can run `stratavore forge set {} --link {login}=PERSON`",
        setting.forge.project
    )
}

fn trouble(contribution: &Contribution) -> &'static str {
    let head = &contribution.notes.head;
    if head.ci.has_failed() {
        "CI still fails"
    } else if head.fails_on_target() && !head.conflicts {
        "the checks still fail once it is merged into its target"
    } else {
        "the branch still has conflicts"
    }
}

pub(crate) fn gave_up(contribution: &Contribution) -> String {
    format!("{} after {} rounds", trouble(contribution), contribution.notes.rounds)
}

pub(crate) fn unmended(contribution: &Contribution) -> String {
    format!("{}, and {NO_CHANGE}", trouble(contribution))
}

pub(crate) const WARNINGS_UNKNOWN: &str = "a host of an earlier release ran a part of this work, so warnings of the tasks that it builds on may be missing";
pub(crate) const CHECKS_RUN: &str = "its checks are running";

pub(crate) fn checks_failed(session: &Session) -> String {
    let is_new = |result: &&checks::CheckResult| !result.failure.is_empty() && !result.fails_on_base;
    let has_failed = |report: &&checks::CheckReport| {
        report.state() == checks::CheckStatus::Failed && report.results.iter().any(|result| is_new(&result))
    };
    let Some(report) = session.checks.as_ref().filter(has_failed) else {
        return format!("{CHECKS_FAIL} in a fresh sandbox");
    };
    let failed = report.results.iter().filter(is_new);
    let commands = Vec::from_iter(failed.map(|result| result.command.as_str())).join("; ");
    match report.round {
        0 => format!("{CHECKS_FAIL}: {commands}"),
        1 => format!("{CHECKS_FAIL} after 1 round: {commands}"),
        rounds => format!("{CHECKS_FAIL} after {rounds} rounds: {commands}"),
    }
}

pub(crate) fn approval(hazards: &[String], session: &str) -> String {
    format!(
        "a person must approve the push (see `stratavore sessions diff {session}`), because it {}",
        hazards.join(", and ")
    )
}

pub(crate) fn in_terminal(session: &str) -> String {
    format!(
        "a message cannot be delivered while the session's terminal is running; stop it with `stratavore kill {session}`"
    )
}

pub(crate) fn unguarded(session: &Session) -> String {
    let name = &session.name;
    match session.is_sandboxed {
        true => format!(
            "a message from the forge is on hold, because the session has personal secrets; pass it on in the inbox, or stop the session with `stratavore kill {name}`"
        ),
        false => format!(
            "a message from the forge is on hold, because the session has no sandbox; pass it on in the inbox, or run `stratavore resume {name} --isolation sandbox`"
        ),
    }
}

pub(crate) fn write_refused(write: &Write, reason: &str) -> String {
    let what = match write {
        Write::Open(_) => "the pull request could not be opened",
        Write::MarkReady | Write::Lift { .. } => "the draft could not be marked ready",
        Write::MarkDraft => "it is no longer ready, but could not be made a draft again",
        Write::EditComment(_) => "a question has ended, but its comment could not be updated",
        Write::EditTitle(_) => "the title could not be updated",
        Write::Upload(_, image) => &format!("the screenshot {} could not be published", image.name),
        Write::Update(Update::React(_)) => "the request has been read, but no reaction could be added",
        Write::Update(Update::Assign { login, .. }) => {
            &format!("the requester {login} could not be assigned")
        }
        Write::Update(Update::Label { name, .. }) => &format!("the label {name} could not be added"),
        Write::Update(Update::RequestReview { reviewer, .. }) => {
            &format!("no review could be requested from {reviewer}")
        }
        Write::Update(Update::Resolve { .. }) => "a review thread could not be resolved",
        Write::Update(Update::Retarget { base, .. }) => &format!("its base could not be changed to {base}"),
        Write::Update(Update::Rerun { .. }) => "the jobs could not be run again",
        Write::Update(Update::Status { name, .. }) => &format!("the status {name} could not be set"),
        Write::EditDescription { .. } => "the description could not be updated",
        _ => "a comment could not be written",
    };
    format!("{what}: {reason}")
}

pub(crate) fn question(contribution: &Contribution, obstacle: &Obstacle) -> Question {
    let choices: &[&str] = match obstacle.kind {
        ObstacleKind::Approval(_) => &[PUBLISH],
        ObstacleKind::PassOn => &["pass it on"],
        ObstacleKind::ClosedParent => &[stack::INCLUDE, stack::DROP],
        ObstacleKind::Silence => &[],
        _ => &["try again"],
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
        "You can also answer with a message for the coding agent.",
    ];
    Question {
        text: Vec::from_iter(parts.into_iter().filter(|part: &&str| !part.is_empty())).join("\n"),
        choices: choices.iter().copied().chain([LEAVE]).map(String::from).collect(),
    }
}

fn capitalised(reason: &str) -> String {
    let mut letters = reason.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

pub(crate) fn paragraphs(parts: impl IntoIterator<Item = String>) -> String {
    Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("\n\n")
}

fn dollars(micro_usd: u64) -> String {
    format!("{} USD", format_dollars(round_up_to_cents(micro_usd)))
}

pub(crate) fn amount(budget: Budget) -> String {
    Vec::from_iter(
        budget
            .micro_usd
            .map(dollars)
            .into_iter()
            .chain(budget.tokens.map(|tokens| format!("{tokens} tokens"))),
    )
    .join(" or ")
}

pub(crate) fn spent(budget: Budget) -> String {
    format!("the session's budget of {} does not cover its next step", amount(budget))
}

pub(crate) fn no_branch(name: &str) -> String {
    format!("nothing was started, because the repository has no branch {name:.100}")
}

/// A short name of letters and digits, for what somebody else has named.
pub(crate) fn file_name(name: &str) -> String {
    format!(
        "{:.40}",
        Vec::from_iter(name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()))
            .join("-")
    )
}

pub(crate) fn job_name(job: &CiJob) -> String {
    cut(&text::plain(&job.key.to_string()).replace('\n', " "), 100)
}
