//! What a contribution tells the model. Text from the forge is reduced to what is visible there, unless a writer typed it.

use stratavore_forge::text::{Dialect, admitted, loses_rest, plain, visible};
use stratavore_forge::{CiJob, Event, EventKind, LineComment, ReviewState, Side, Thread, ThreadId};
use stratavore_journal::publishing::{FORGE_DIR, RULE_MARK};

use super::{FILES_MAX, QUOTE_BYTES_MAX, cut, job_name, paragraphs};
use crate::events::trust::Author;

/// Shown before the lines of a comment.
const CONTEXT_LINES: usize = 3;
pub(crate) const STOP_IS_OVER: &str =
    "\n\n[Stratavore] You were stopped for that, and have been asked since to go on.";
pub(crate) const MORE_REMARKS: &str =
    "[Stratavore] Earlier comments are only in your copy of the discussion.";

/// Sets a text off, so that none of its lines passes for the cluster's own.
pub(crate) fn quoted(text: &str) -> String {
    Vec::from_iter(text.trim().lines().map(|line| format!("> {line}"))).join("\n")
}

fn line(text: &str) -> String {
    plain(text).replace('\n', " ")
}

/// Whether the model misses a part of the text that its author may have meant for it.
pub(crate) fn lacks_text(markdown: &str, author: Author) -> bool {
    match author {
        Author::Writer => false,
        Author::Bot => loses_rest(markdown),
        Author::Reader => admitted(markdown).lacks_text,
    }
}

fn shown(markdown: &str, author: Author) -> String {
    let text = match author {
        Author::Writer => plain(markdown),
        Author::Bot => visible(markdown),
        Author::Reader => admitted(markdown).markdown,
    };
    let lost = if lacks_text(markdown, author) {
        "\n[Stratavore] The forge hides a part of this text, so that is missing."
    } else {
        ""
    };
    quoted(&text) + lost
}

/// The first line becomes the session's title.
pub(crate) fn opening(thread: &Thread, author: Author, dialect: Dialect) -> String {
    let kind = if thread.pull_request.is_some() { "Pull request" } else { "Issue" };
    paragraphs([
        format!("{kind} {}: {}", dialect.reference(thread.id), line(&thread.title)),
        shown(&thread.body, author),
    ])
}

pub(crate) fn assignment(thread: &Thread, author: Author, requester: &str, dialect: Dialect) -> String {
    let place = match &thread.pull_request {
        Some(request) if thread.is_open() => format!(
            " Its branch is checked out, and `git diff origin/{}...HEAD` shows what it changes.",
            line(&request.base)
        ),
        Some(request) if request.is_merged => {
            " It has been merged, so a change becomes a new pull request.".into()
        }
        _ if !thread.is_open() => " It is closed.".into(),
        _ => String::new(),
    };
    paragraphs([
        opening(thread, author, dialect),
        format!(
            "[Stratavore] {requester} asks you to work on this, in the repository that is checked out here.{place} Quoted text comes from \
             the forge, and your last message of each turn is posted there as Markdown. If you need to know more, ask in that message."
        ),
    ])
}

pub(crate) fn withheld(comments: usize) -> Option<String> {
    (comments > 0).then(|| format!("[Stratavore] Comments and reviews by people without write access are withheld. This thread has {comments}."))
}

pub(crate) fn remarks(remarks: Vec<String>) -> String {
    paragraphs(
        (!remarks.is_empty())
            .then(|| "[Stratavore] This has also been said meanwhile:".into())
            .into_iter()
            .chain(remarks),
    )
}

fn line_comment(comment: &LineComment, author: Author) -> String {
    let LineComment { place, review_thread, .. } = comment;
    let is_reply = comment.id != *review_thread;
    let marks = [
        (is_reply, ", a reply"),
        (place.side == Side::Old, ", on removed lines"),
        (comment.is_outdated, ", on lines that have changed since"),
    ];
    let marks = String::from_iter(marks.into_iter().filter_map(|(holds, words)| holds.then_some(words)));
    let code = comment.hunk.as_ref().zip(place.lines).map(|(hunk, (first, last))| {
        let hunk = plain(hunk);
        let other_side = if place.side == Side::Old { '+' } else { '-' };
        let mut wanted = (last.saturating_sub(first) as usize).saturating_add(CONTEXT_LINES + 2);
        let mut lines = Vec::from_iter(hunk.lines().rev().take_while(|line| {
            wanted -= usize::from(!line.starts_with(other_side));
            wanted > 0
        }));
        lines.reverse();
        format!(
            "\nThe code up to there:\n{}",
            quoted(&format!("```diff\n{}\n```", cut(&lines.join("\n"), QUOTE_BYTES_MAX)))
        )
    });
    format!(
        "{}\n{}\n(thread {review_thread}{marks}){}",
        line(&place.to_string()),
        shown(&comment.body, author),
        code.unwrap_or_default()
    )
}

pub(crate) fn internal_notes(thread: &Thread) -> Option<String> {
    let has_some = thread.events.iter().any(|event| matches!(event.kind, EventKind::InternalNote(_)));
    has_some.then(|| "[Stratavore] This thread has internal notes, which are withheld.".into())
}

/// `None` for an event that says nothing.
pub(crate) fn event(event: &Event, author: Author) -> Option<String> {
    let (verb, body) = match &event.kind {
        EventKind::Comment(body) => ("comments", body),
        EventKind::Review { state: ReviewState::ChangesRequested, body, .. } => {
            ("requests changes in a review", body)
        }
        EventKind::Review { state: ReviewState::Approved, body, .. } => ("approves the pull request", body),
        EventKind::Review { body, .. } => ("comments in a review", body),
        _ => return None,
    };
    let on_lines = event.line_comments().iter().map(|comment| line_comment(comment, author));
    let text = paragraphs([shown(body, author)].into_iter().chain(on_lines));
    if text.is_empty() && matches!(event.kind, EventKind::Review { state: ReviewState::ChangesRequested, .. })
    {
        return Some(format!("[Stratavore] {} requests changes, with no further words.", event.by.login));
    }
    (!text.is_empty()).then(|| format!("[Stratavore] {} {verb}:\n\n{text}", event.by.login))
}

pub(crate) fn job(job: &CiJob) -> String {
    let summary = job.summary.as_ref().map(|text| cut(text, QUOTE_BYTES_MAX));
    plain(&Vec::from_iter([job_name(job)].into_iter().chain(summary).chain(job.url.clone())).join("\n"))
}

pub(crate) fn ci(failures: &[&(CiJob, String)]) -> String {
    let lead = "[Stratavore] CI has failed on your pull request. Find the cause and fix it. Each job is quoted with the end of its failed step, if the forge has its log.";
    paragraphs(
        [lead.into()]
            .into_iter()
            .chain(failures.iter().map(|(failed, step)| quoted(&format!("{}\n{step}", job(failed))))),
    )
}

pub(crate) fn failing_jobs(jobs: &[CiJob]) -> Option<String> {
    let names = Vec::from_iter(jobs.iter().take(FILES_MAX).map(job_name)).join("\n");
    (!jobs.is_empty())
        .then(|| format!("[Stratavore] These jobs of CI fail on that pull request:\n{}", quoted(&names)))
}

pub(crate) fn conflict(base: &str, files: &[String]) -> String {
    let more = if files.len() > FILES_MAX { " and more" } else { "" };
    format!(
        "[Stratavore] Your pull request conflicts with {base} in {}{more}. That branch is being merged into your tree: resolve the conflicts, \
         and keep what both sides meant.",
        plain(&files[..files.len().min(FILES_MAX)].join(", "))
    )
}

/// It quotes nothing of the target, so any session may read it (rule G5).
pub(crate) fn fails_on_target(target: &str) -> String {
    format!(
        "[Stratavore] {} has got new commits, and the checks fail once your pull request is merged with them. That branch is being merged \
         into your tree. Run the checks, read the new commits with `git log`, and adapt the code so that both changes work.",
        line(target)
    )
}

pub(crate) fn merge(files: &str) -> String {
    format!(
        "[Stratavore] New commits from the forge are being merged into your tree. Resolve the conflicts:\n{}",
        quoted(&plain(files))
    )
}

pub(crate) fn edited(id: ThreadId, dialect: Dialect) -> String {
    format!(
        "[Stratavore] The text of {} has been edited. See {FORGE_DIR}/thread-{}.md.",
        dialect.reference(id),
        dialect.key(id)
    )
}

pub(crate) fn review_request(requester: &str) -> String {
    format!(
        "[Stratavore] {requester} requests your review of this pull request as it is now. Change no file. State the kind \"review\", put \
         remarks about particular lines into \"comments\", and end with your overall assessment."
    )
}

/// The host reads this line too, and records the rule if the model does not.
pub(crate) fn rule(rule: &str) -> String {
    format!("{RULE_MARK} {}", line(rule)).trim_end().into()
}
