//! What a contribution writes on the forge, in Markdown. Text of others is made harmless on its way.

use stratavore_forge::text::{harmless, harmless_title, inert_line, plain};
use stratavore_model::forge::ContributionState;
use stratavore_model::session::checks::CheckResult;

use super::{
    ANSWER_BYTES_MAX, DUPLICATE, HAS_QUESTION, REASON_BYTES_MAX, capitalised, cut, dollars, paragraphs,
};
use crate::contribution::{Cause, Contribution, Message, Obstacle, ObstacleKind, Rest};
use crate::facts::{Cost, OpenQuestion, Permission, Session, Setting, Turn};
use crate::outbox::{Comment, Placement};
use crate::readiness::PushedChecks;

/// A forge takes 65,536 characters, and the cluster adds its own.
pub(crate) const PROSE_BYTES_MAX: usize = 40_000;
pub(crate) const ANSWER_BY_MENTION: &str =
    "<sub>This thread is closed, so mention the bot in your answer.</sub>";
pub(crate) const ANSWER_HERE: &str =
    "<sub>The next comment from someone with write access is taken as the answer.</sub>";

/// A model's Markdown.
pub(crate) fn prose(text: &str) -> String {
    let mut bytes = text.len().min(PROSE_BYTES_MAX);
    loop {
        let shown = harmless(&text[..text.floor_char_boundary(bytes)]);
        if shown.len() <= PROSE_BYTES_MAX {
            return if bytes == text.len() {
                shown
            } else {
                shown + "\n\n*The rest is too long for the forge, and is in the session's transcript.*"
            };
        }
        bytes = bytes / 4 * 3;
    }
}

/// Without a stated description, the answers of the turns that have changed something serve.
pub(crate) fn continued(story: &str, turn: &Turn) -> String {
    let new = Vec::from_iter(turn.parts().filter(|part| !story.contains(&prose(part))));
    if new.is_empty() || story.contains(&prose(&turn.text())) {
        return story.into();
    }
    // Together, since the end of one and the beginning of the next could close an issue.
    prose(&joined(&[vec![story], new].concat(), PROSE_BYTES_MAX))
}

/// Cuts the middle out of the longest parts until all fit once they are escaped, so that a long answer does not push out its
/// correction. A single part is left to [`prose`].
pub(crate) fn joined(parts: &[&str], bytes_max: usize) -> String {
    let mut share = bytes_max;
    loop {
        let text = paragraphs(parts.iter().map(|part| {
            if part.len() <= share || parts.len() == 1 {
                return (*part).to_owned();
            }
            let start = &part[..part.floor_char_boundary(share / 2)];
            let end = &part[part.ceil_char_boundary(part.len() - share / 2)..];
            format!("{start}\n\n*Part of this reply is omitted. See the session's transcript.*\n\n{end}")
        }));
        if parts.len() == 1 || share == 0 || (text.len() <= bytes_max && harmless(&text).len() <= bytes_max) {
            return text;
        }
        share = share / 4 * 3;
    }
}

pub(crate) fn sentence(reason: &str) -> String {
    sentences(&cut(reason, REASON_BYTES_MAX))
}

fn sentences(text: &str) -> String {
    let text = capitalised(text);
    let text = text.trim_end_matches('.');
    let has_code = text.matches('`').count().is_multiple_of(2) && !text.contains("``");
    let part = |(at, part): (usize, &str)| {
        let space = |has: bool| if has { " " } else { "" };
        if at % 2 == 1 {
            code(part)
        } else {
            [space(part.starts_with(' ')), &inert_line(part), space(part.ends_with(' '))].concat()
        }
    };
    // The parts are harmless, but not yet what they make together.
    (if has_code {
        harmless(&String::from_iter(text.split('`').enumerate().map(part)))
    } else {
        inert_line(text)
    }) + "."
}

pub(crate) fn code(text: &str) -> String {
    let line = Vec::from_iter(plain(text).split_whitespace()).join(" ");
    if line.contains('`') || line.is_empty() { inert_line(&line) } else { harmless(&format!("`{line}`")) }
}

/// A comment to the bot, as an example.
pub(super) fn mention(setting: &Setting, words: &str) -> String {
    format!("`@{}{words}`", setting.forge.login.name.trim_end_matches("[bot]"))
}

fn cost(Cost { tokens, micro_usd, is_unpriced, is_extrapolated }: Cost) -> String {
    if is_unpriced {
        return format!(
            "an unknown amount for {tokens} tokens, because a model has no price. Budgets were charged {}",
            dollars(micro_usd)
        );
    }
    if is_extrapolated {
        return format!(
            "an estimated {} for {tokens} tokens, at the prices of an earlier model plus a safety margin",
            dollars(micro_usd)
        );
    }
    format!("{} at list prices, for {tokens} tokens", dollars(micro_usd))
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
    format!("To get its unpublished work, run `stratavore pull {}`.", contribution.notes.report.session)
}

pub(crate) fn held_back(contribution: &Contribution) -> String {
    format!("The session also changed files. {}", kept(contribution))
}

fn working(contribution: &Contribution) -> String {
    match contribution.notes.report.minutes {
        0 => "is working on this".into(),
        minutes => format!("has been working on this for {minutes} minutes"),
    }
}

pub(crate) fn status(contribution: &Contribution, setting: &Setting) -> String {
    let status = &contribution.status;
    let session = session(contribution, setting);
    let detail = sentence(&status.detail);
    let request = contribution
        .pull_request()
        .map(|id| format!("Its pull request is {}.", setting.dialect().reference(id)));
    let text = match status.state {
        _ if contribution.session.is_none() => detail,
        ContributionState::Merged | ContributionState::Closed => {
            let has_rest = request.is_none() && contribution.notes.rest != Some(Rest::Answered);
            format!(
                "{detail} Session {session} has cost {}. {}",
                cost(contribution.notes.report.cost),
                if has_rest { kept(contribution) } else { String::new() }
            )
        }
        ContributionState::Stuck => format!("Session {session} needs help from a person. {detail}"),
        ContributionState::Working if !status.detail.is_empty() => {
            format!("Session {session} is assigned to this. {detail}")
        }
        ContributionState::Working => {
            format!(
                "Session {session} {}. Comment {} to stop it.",
                working(contribution),
                mention(setting, " stop")
            )
        }
        _ if contribution.is_stopped() || request.is_none() || contribution.notes.shown_plan.is_some() => {
            format!("{detail} Mention {} to resume session {session}.", mention(setting, ""))
        }
        _ => format!("Session {session} is waiting for CI and reviews."),
    };
    let warning = contribution.notes.report.limit_warning.as_deref().filter(|_| contribution.is_open());
    let parts = [
        Some(text.trim_end().to_owned()),
        request,
        setup_offer(contribution, setting),
        warning.map(sentence),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join(" ")
}

fn setup_offer(contribution: &Contribution, setting: &Setting) -> Option<String> {
    let pull = stratavore_forge::ThreadId::pull_request(contribution.notes.report.setup_pull?);
    Some(format!("The project's setup is proposed in {}.", setting.dialect().reference(pull)))
}

/// Of a new pull request.
pub(crate) fn title(contribution: &Contribution) -> String {
    let Contribution { status, notes, .. } = contribution;
    let lead = if notes.is_about_pull_request { "Follow-up: " } else { "" };
    let title =
        notes.report.title.clone().unwrap_or_else(|| harmless_title(&format!("{lead}{}", status.title)));
    if title.is_empty() { notes.report.session.clone() } else { title }
}

/// The part that people may edit. `None` while it is not known.
pub(crate) fn description(contribution: &Contribution, setting: &Setting) -> Option<String> {
    let notes = &contribution.notes;
    let issue = contribution.origin().map(|id| match setting.dialect().reference(id) {
        origin if notes.began_closed => format!("This follows up on {origin}."),
        origin if notes.is_about_pull_request => format!("This adds to {origin}."),
        origin if notes.report.is_partial => format!("Part of {origin}."),
        origin => format!("Closes {origin}."),
    });
    (!notes.report.story.is_empty()).then(|| {
        paragraphs([
            notes.report.story.clone(),
            issue.unwrap_or_default(),
            contribution.referring_lines(setting.dialect()),
        ])
    })
}

/// What the cluster adds to the description. An edit can start CI, so nothing here follows the clock or a running job (rule G11).
pub(crate) fn footer(contribution: &Contribution, setting: &Setting) -> String {
    let Contribution { status, notes, .. } = contribution;
    let requester = (!notes.requester.is_empty()).then(|| format!(" for {}", inert_line(&notes.requester)));
    let now = match status.state {
        ContributionState::Merged | ContributionState::Closed => "It has ended.".into(),
        ContributionState::Working if notes.answering.is_some() => "It is working on this.".into(),
        _ => format!("To request changes, leave a review or mention {}.", mention(setting, "")),
    };
    let held = contribution
        .held_by_checks()
        .filter(|_| contribution.is_open() && notes.pushed_checks != Some(PushedChecks::FAILED));
    let results = match &notes.report.assessed {
        _ if let Some((_, reason)) = held
            .as_ref()
            .filter(|_| !contribution.has_unchecked_head() || notes.report.assessed.is_none()) =>
        {
            sentence(reason)
        }
        None => notes.report.checks.clone(),
        Some(_) if contribution.awaits_assessment() => super::assessment::coming(&notes.head.commit),
        Some(_) if contribution.has_unassessed_head() => {
            super::assessment::missing(&notes.head.commit, setting)
        }
        Some(assessed) => paragraphs([notes.report.checks.clone(), assessed.markdown.clone()]),
    };
    let origin = format!(
        "<sub>Made by session {}{}. It has cost {}. {now}</sub>",
        session(contribution, setting),
        requester.unwrap_or_default(),
        cost(notes.report.cost)
    );
    paragraphs(notes.report.images.iter().cloned().chain([
        "---".into(),
        super::stack::section(contribution),
        super::preview::line(contribution, setting).unwrap_or_default(),
        super::assessment::warnings(&contribution.open_warnings()),
        notes.report.setup_advice.as_deref().map(sentence).unwrap_or_default(),
        super::assessment::advice(contribution),
        super::standing::section(contribution, setting),
        results,
        super::ci::section(contribution),
        origin,
    ]))
}

/// For the summaries of all checks, after escaping.
const TESTS_BYTES_MAX: usize = 4000;

pub(crate) fn checks(session: &Session) -> String {
    let line = |CheckResult { command, failure, fails_on_base, name, is_explained }: &CheckResult| {
        let result =
            if failure.is_empty() { "passed".into() } else { format!("**{}**", inert_line(failure)) };
        format!(
            "- {}: {result}{}",
            code(name.as_ref().unwrap_or(command)),
            match (fails_on_base, is_explained) {
                (false, _) => "",
                (true, true) => ", also without these changes. There are no new failures.",
                (true, false) => ", also without these changes. **New failures could not be ruled out.**",
            }
        )
    };
    let report = session.checks.clone().unwrap_or_default();
    let skipped = report
        .skipped
        .iter()
        .map(|check| format!("- {}: skipped, because none of its paths changed", code(check)));
    let tests = report.tests.iter().map(|tests| {
        format!(
            "- Tests of {}: {}",
            code(&tests.check),
            super::assessment::fitted(&tests.text, TESTS_BYTES_MAX / report.tests.len(), sentences)
        )
    });
    let unchecked = (!report.unchecked.is_empty()).then(|| {
        let names = Vec::from_iter(report.unchecked.iter().map(|path| code(path))).join(", ");
        let more = report.more_unchecked.map(|count| format!(" and {count} more")).unwrap_or_default();
        format!("- No check covers the changes to {names}{more}")
    });
    let waived = (!report.waived.is_empty()).then(|| {
        format!(
            "- Waived, and not run: {}",
            Vec::from_iter(report.waived.iter().map(|suite| code(suite))).join(", ")
        )
    });
    let coverage = report.coverage.iter().map(|coverage| {
        format!("- Coverage: {}", super::assessment::fitted(&coverage.text, TESTS_BYTES_MAX / 2, sentences))
    });
    let lines = Vec::from_iter(
        report
            .results
            .iter()
            .map(line)
            .chain(skipped)
            .chain(tests)
            .chain(coverage)
            .chain(unchecked)
            .chain(waived),
    );
    let checks = if let Some(why) = session.lacks_setup.as_ref().filter(|_| lines.is_empty()) {
        format!(
            "**This change is untested**, because the project has no working setup: {}. \
             To try again, run `stratavore init`, or use the project's page in the web UI.",
            code(why)
        )
    } else if lines.is_empty() {
        "No checks were run.".into()
    } else {
        format!("**Checks**\n\n{}", lines.join("\n"))
    };
    let edited = Vec::from_iter(session.edited_tests.iter().map(|path| code(path))).join(", ");
    let edited = (!session.edited_tests.is_empty())
        .then(|| format!("This changes existing tests or checks: {edited}"));
    let accepted =
        session.is_accepted.then(|| "The task did not succeed, but a person accepted the work as is.".into());
    paragraphs([checks, edited.unwrap_or_default(), accepted.unwrap_or_default()])
}

pub(crate) fn pushed(commit: &str, replaced: Option<&str>) -> String {
    replaced.map_or_else(
        || format!("Pushed {commit}."),
        |former| format!("Pushed {commit} in place of {former}."),
    )
}

pub(crate) fn not_rewritten(why: &str) -> String {
    format!(
        "**The branch was not rewritten.** {} Its commits stay, and the session's changes are on top of them.",
        sentence(why)
    )
}

pub(crate) fn notes(notes: &[String]) -> String {
    Vec::from_iter(notes.iter().map(|note| format!("> {}", sentence(note)))).join("\n>\n")
}

/// An ordinary comment with all that the forge has not taken in a review.
pub(crate) fn misplaced(comment: &Comment, reason: &str, marker: &str) -> String {
    let lines =
        if let Placement::Review { comments, .. } = &comment.placement { comments.as_slice() } else { &[] };
    let lines = lines.iter().map(|(place, body)| format!("On {}:\n\n{body}", code(&place.to_string())));
    let text = paragraphs([comment.text.replace(marker, "").trim_end().into()].into_iter().chain(lines));
    paragraphs([
        prose(&text),
        notes(&[format!("this could not be posted as inline comments: {reason}")]),
        marker.into(),
    ])
}

pub(crate) fn overruled(what: &str, markdown: &str) -> String {
    format!(
        "<details><summary>Someone edited the {what}, so it was not overwritten. Expand to see the agent's version.</summary>\n\n{markdown}\n\n</details>"
    )
}

pub(crate) fn plan_footer(setting: &Setting) -> String {
    format!(
        "**This plan needs approval.** Comment {} to start the work, or reply to {} with a correction.",
        mention(setting, " approve"),
        mention(setting, "")
    )
}

pub(crate) fn stopped(setting: &Setting) -> String {
    format!(
        "Stopped. Nothing more will be published, and the session keeps its work. To continue, comment {} or make a new request.",
        mention(setting, " retry")
    )
}

pub(crate) fn asked(question: &OpenQuestion, verb: &str) -> String {
    let text = &question.asked.text;
    let (what, shown) = match &question.permission {
        Some(Permission::Network(destination)) => {
            ("network access to a destination that is not on its allowlist".into(), destination)
        }
        Some(Permission::Tool(name)) => (format!("permission to use the tool {}", code(name)), text),
        Some(Permission::Plan) => ("permission to carry out this plan".into(), text),
        Some(Permission::Spending) => ("a higher cost limit".into(), text),
        Some(Permission::Other) => ("a permission".into(), text),
        None => {
            let choices = question.asked.choices.iter().map(|choice| format!("- {}", inert_line(choice)));
            return paragraphs([prose(text), Vec::from_iter(choices).join("\n")]);
        }
    };
    paragraphs([format!("The session {verb} for {what}:"), fenced("", shown)])
}

pub(crate) fn question(question: &OpenQuestion, setting: &Setting) -> String {
    let next = if question.permission == Some(Permission::Spending) {
        format!(
            "A linked developer can comment {} to raise the limit. Comment {} to stop the work instead.",
            mention(setting, " approve"),
            mention(setting, " stop")
        )
    } else if question.permission.is_some() {
        format!(
            "A linked developer can comment {} to allow it. Any other comment that mentions {} denies it.",
            mention(setting, " approve"),
            mention(setting, "")
        )
    } else {
        ANSWER_HERE.into()
    };
    paragraphs([asked(question, "asks"), next])
}

pub(crate) fn ended_question(asked: &str, is_answered: Option<bool>, setting: &Setting) -> String {
    let how = match is_answered {
        Some(true) => "It was answered.",
        Some(false) => "It expired without an answer.",
        None => "The cluster has no record of how it ended.",
    };
    let lead = format!(
        "**This is no longer open.** {how} Mention {} to send the session a message.",
        mention(setting, "")
    );
    paragraphs([lead, asked.into()])
}

pub(super) fn fenced(language: &str, text: &str) -> String {
    // Whoever approves it must see what a terminal's sequences would hide.
    let text = plain(&text.replace('\x1b', "␛"));
    let fence = "`".repeat(text.split(|c| c != '`').map(str::len).fold(2, usize::max) + 1);
    if text.is_empty() { text } else { prose(&format!("{fence}{language}\n{text}\n{fence}")) }
}

pub(crate) fn stuck(contribution: &Contribution, obstacle: &Obstacle, setting: &Setting) -> String {
    let [plain, retry] = ["", " retry"].map(|words| mention(setting, words));
    let mut quote = prose(&obstacle.quote);
    let next = match obstacle.kind {
        _ if obstacle.reason == HAS_QUESTION => return paragraphs([quote, ANSWER_HERE.into()]),
        _ if obstacle.reason == DUPLICATE => {
            return format!(
                "{quote} is open, and says that it closes this issue. Should a session work on it anyway? If so, comment {retry}."
            );
        }
        _ if contribution.session.is_none() => format!("Comment {retry} to try again."),
        ObstacleKind::Approval(_) => {
            quote = fenced("diff", &obstacle.quote);
            let cut = if obstacle.quote.len() > ANSWER_BYTES_MAX {
                "**This is only the beginning of the diff.** "
            } else {
                ""
            };
            format!(
                "{cut}A linked developer can comment {}, or answer in `stratavore inbox`.",
                mention(setting, " approve")
            )
        }
        ObstacleKind::ClosedParent => super::stack::HOW_TO_GO_ON.into(),
        ObstacleKind::PassOn => {
            quote.clear();
            "The question is in `stratavore inbox`.".into()
        }
        _ if contribution.notes.spent_budget.is_some() => {
            let more = (contribution.notes.report.cost.micro_usd / 1_000_000 + 5).next_multiple_of(5);
            format!(
                "The work is saved. To continue, a linked operator can raise the budget with a comment such as {}.",
                mention(setting, &format!(" budget {more} USD"))
            )
        }
        _ => format!("Comment {retry} to try again, or mention {plain} with instructions."),
    };
    paragraphs([format!("**This needs a person.** {}", sentence(&obstacle.reason)), quote, next])
}

pub(crate) fn farewell(contribution: &Contribution, has_leftovers: bool) -> String {
    let unread = contribution.notes.waiting.iter().any(|message| message.cause.is_person());
    paragraphs([
        format!("The session has ended. It has cost {}.", cost(contribution.notes.report.cost)),
        if has_leftovers { kept(contribution) } else { String::new() },
        if unread { "It did not read the latest comments." } else { "" }.into(),
    ])
}

/// For the commits of a run with these messages, if the model states nothing. Empty leaves it to the host, which takes its last answer.
pub(crate) fn subject(contribution: &Contribution, messages: &[Message]) -> String {
    let Contribution { status, notes, .. } = contribution;
    match messages.iter().map(|message| &message.cause).max_by_key(|cause| cause.is_person()) {
        _ if status.pushed.is_empty() && status.issue > 0 && !notes.is_about_pull_request => {
            harmless_title(&status.title)
        }
        Some(Cause::Conflict | Cause::Merge) => harmless_title(&format!("Merge branch '{}'", status.base)),
        _ => String::new(),
    }
}
