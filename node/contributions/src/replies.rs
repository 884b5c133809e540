//! Decides what is said on the forge when a turn has ended as a change, an answer, a question or a review.

use std::collections::BTreeSet;

use stratavore_forge::{Place, ThreadId, ThreadKind, Update, text};
use stratavore_journal::publishing::{LineRemark, TurnKind};
use stratavore_model::forge::ContributionState;

use crate::contribution::{Cause, Contribution, Message, Obstacle, ObstacleKind, Rest};
use crate::facts::{Session, Turn};
use crate::marker::digest;
use crate::messages::{self, for_forge, paragraphs};
use crate::outbox::Placement;
use crate::readiness::PushedChecks;
use crate::statuses::{Assessed, Review};

/// For one turn, like the next. The rest goes into its comment.
const REPLIES_MAX: usize = 30;
const LINE_COMMENTS_MAX: usize = 50;
const NOTES_MAX: usize = 70;

impl Turn {
    pub(crate) fn parts(&self) -> impl Iterator<Item = &str> {
        self.answer.iter().chain(&self.later_replies).map(String::as_str)
    }

    pub(crate) fn text(&self) -> String {
        self.text_within(for_forge::PROSE_BYTES_MAX)
    }

    fn text_within(&self, bytes_max: usize) -> String {
        for_forge::joined(&Vec::from_iter(self.parts()), bytes_max)
    }

    fn asks(&self) -> bool {
        self.parts().any(ends_in_question)
    }
}

/// Whether the last paragraph asks something outside code and quotes. A list of choices may follow it.
fn ends_in_question(markdown: &str) -> bool {
    let prose = String::from_iter(text::plain(markdown).split('`').step_by(2));
    for paragraph in prose.rsplit("\n\n").map(str::trim).filter(|paragraph| !paragraph.is_empty()) {
        let mut words =
            paragraph.lines().filter(|line| !line.starts_with(['>', '#'])).flat_map(str::split_whitespace);
        if words.any(|word| word.trim_end_matches(['*', '_', ')']).ends_with(['?', '？', '؟'])) {
            return true;
        }
        let start = paragraph.trim_start_matches(|c: char| c.is_ascii_digit());
        if !["- ", "* ", ". ", ") "].iter().any(|bullet| start.starts_with(bullet)) {
            break;
        }
    }
    false
}

/// The turn's notes whose digests are not in `told`, in Markdown. `told` then has those of this turn.
fn untold(turn: &Turn, told: &mut BTreeSet<String>) -> String {
    let mut notes = turn.report.notes.clone();
    if notes.len() > NOTES_MAX {
        let count = notes.drain(NOTES_MAX..).count();
        notes.push(format!("{count} more notes are not shown"));
    }
    let before = std::mem::replace(told, notes.iter().map(|note| digest(note)).collect());
    notes.retain(|note| !before.contains(&digest(note)));
    for_forge::notes(&notes)
}

fn place_of(remark: &LineRemark) -> Place {
    let other = remark.start_line.unwrap_or(remark.line);
    Place {
        path: remark.path.clone(),
        lines: Some((other.min(remark.line), other.max(remark.line))),
        ..Place::default()
    }
}

impl Contribution {
    pub(crate) fn thread_of(&self, message: &Message) -> Option<ThreadId> {
        if let Cause::Person { thread: Some(thread), .. } = message.cause {
            Some(thread)
        } else {
            self.thread()
        }
    }

    pub(crate) fn changed_nothing(&mut self, session: &Session, turn: &Turn, was_requested: bool) {
        let message = self.notes.answering.take();
        if self.is_scheduled {
            return self.end(ContributionState::Closed, messages::NO_CHANGE);
        }
        let statement = &turn.report.statement;
        let is_talk =
            message.as_ref().is_some_and(|message| !message.expects_change) && turn.answer.is_some();
        let reason = match statement.kind {
            _ if self.origin().is_none() || was_requested => Some(messages::NO_CHANGE),
            Some(TurnKind::Question) => Some(messages::HAS_QUESTION),
            Some(TurnKind::Answer | TurnKind::Review) => None,
            None if turn.parts().any(|part| part.trim_end().ends_with('?')) => Some(messages::HAS_QUESTION),
            None if is_talk || !statement.comments.is_empty() || self.notes.rest.is_some() => None,
            _ => Some(messages::NO_CHANGE),
        };
        let turn = &mut turn.clone();
        if turn.report.is_held_back && message.is_some() {
            turn.report.notes.push(for_forge::held_back(self));
            self.notes.remarks.push(messages::LEFTOVERS.into());
        }
        match reason.filter(|_| self.notes.waiting.is_empty()) {
            Some(reason) if was_requested || !session.is_live => {
                self.ask(reason, message.as_ref(), turn, String::new())
            }
            Some(_) => {}
            None => {
                self.reply(message.as_ref(), turn, &turn.text(), String::new());
                self.rest_if_done();
            }
        }
    }

    pub(crate) fn pushed_to_author(&mut self, session: &Session, turn: &Turn, commit: &str, source: String) {
        let assessed = Assessed::of(session, commit, &source)
            .filter(|assessed| assessed.is_for(commit))
            .unwrap_or_default();
        if let Some(status) = assessed.status_for(commit, Review::of(&assessed.warnings)) {
            self.notes.outbox.add(status);
        }
        let warnings = messages::assessment::warnings(&assessed.warnings);
        self.notes.report.assessed_for_author = Some(assessed.without_text());
        self.notes.published_elsewhere = Some(source);
        let message = self.notes.answering.take();
        self.reply(
            message.as_ref(),
            turn,
            &turn.text(),
            paragraphs([
                for_forge::pushed(commit, None),
                messages::CI_UNWATCHED.into(),
                warnings,
                assessed.markdown,
            ]),
        );
        self.rest_if_done();
    }

    fn rest_if_done(&mut self) {
        if !self.notes.waiting.is_empty() {
            return;
        }
        self.notes.rest.get_or_insert(Rest::Answered);
        self.notes.pushes_to_author = false;
        // Nothing else would ever end it.
        if self.notes.began_closed {
            self.end(ContributionState::Closed, messages::ANSWERED);
        }
    }

    /// The comment about the obstacle has the answer.
    fn ask(&mut self, reason: &str, message: Option<&Message>, turn: &Turn, outcome: String) {
        let text = turn.text();
        let is_long = text.len() > messages::ANSWER_BYTES_MAX && message.is_some();
        self.reply(message, turn, if is_long { text.as_str() } else { "" }, outcome);
        self.block(ObstacleKind::Silence, reason, if is_long { "" } else { text.as_str() });
    }

    pub(crate) fn published(&mut self, session: &Session, turn: &Turn, commit: &str, now_ms: u64) {
        let is_new = self.status.pushed != commit;
        if is_new {
            self.status.pushed = commit.into();
            self.saw_head(commit, now_ms);
        }
        // The session may only have caught up with what a person has pushed.
        let is_persons = self.status.number > 0
            && (self.notes.has_persons_commit || self.notes.sources.contains_key(commit))
            && self.notes.own_commits.iter().all(|own| own != commit)
            && self.notes.replaced.is_none();
        let has_pushed = is_new && !is_persons;
        self.take_assessment(session);
        self.notes.pushed_checks = PushedChecks::of(session, turn.has_checks);
        let is_reworded = self.describe(session, turn, has_pushed);
        let message = self.notes.answering.take();
        let is_task = message.is_none() && !session.is_live;
        let opens = self.status.number == 0 && (is_task || message.is_some());
        if has_pushed && opens {
            self.tell_earlier_answers(turn);
        }
        if has_pushed && (opens || (is_task && self.is_scheduled)) {
            self.tell_reviewers(turn);
        }
        let known =
            std::mem::replace(&mut self.notes.report.known_replies, turn.parts().map(digest).collect());
        if is_task && !opens {
            self.tell_later_replies(turn, &known);
        }
        let replaced = self.notes.replaced.take();
        let refusal = self.notes.refused_rewrite.take().map(|why| for_forge::not_rewritten(&why));
        // The run that has undone it had no message, so the model still believes in its rewrite.
        self.notes.remarks.extend(refusal.as_ref().map(|text| format!("[Stratavore] {text}")));
        let pushed = (has_pushed && self.status.number > 0 && (message.is_some() || replaced.is_some()))
            .then(|| for_forge::pushed(commit, replaced.as_deref()));
        let mut outcome = paragraphs(refusal.into_iter().chain(pushed));
        let statement = &turn.report.statement;
        let wants_rerun = !is_new && message.is_some() && statement.rerun_ci == Some(true);
        let reruns = wants_rerun && self.rerun();
        if wants_rerun {
            outcome = paragraphs([outcome, if reruns { messages::RERUN } else { messages::NO_RERUN }.into()]);
        }
        // A lint of the title or description runs again without a commit.
        if is_reworded && self.notes.head.ci.has_failed() {
            self.expect_rerun(now_ms);
        }
        let head = &self.notes.head;
        let is_unmended = head.needs_target() || (head.ci.has_failed() && !reruns && !is_reworded);
        match &message {
            Some(_) if statement.kind == Some(TurnKind::Question) && self.notes.waiting.is_empty() => {
                self.ask(messages::HAS_QUESTION, message.as_ref(), turn, outcome)
            }
            Some(notice) if !notice.cause.is_person() && is_unmended && self.notes.waiting.is_empty() => {
                self.reply(Some(notice), turn, "", outcome);
                self.block(
                    ObstacleKind::Head,
                    &messages::unmended(self),
                    &turn.text_within(messages::ANSWER_BYTES_MAX),
                );
            }
            // The pull request says it.
            Some(first)
                if self.status.number == 0
                    && is_new
                    && (first.expects_change || statement.description.is_none()) =>
            {
                self.reply(Some(first), turn, "", outcome)
            }
            Some(_) if !is_new && outcome.is_empty() && statement.may_be_change() => {
                self.reply(message.as_ref(), turn, &turn.text(), "No file was changed.".into())
            }
            _ => self.reply(message.as_ref(), turn, &turn.text(), outcome),
        }
        self.tell_notes_to_reviewers(turn);
        if self.notes.report.is_empty && self.notes.obstacle.is_none() && self.notes.head.commit == commit {
            self.block(ObstacleKind::Head, messages::UNDONE, "");
        }
        if session.has_failed_checks() && !session.is_accepted {
            let question = self.notes.obstacle.take().map(|obstacle| obstacle.quote);
            self.block(
                ObstacleKind::Unfinished,
                &messages::checks_failed(session),
                &question.unwrap_or_default(),
            );
        }
    }

    /// A run without a message can call the model too, for example to repair a colleague's commit.
    fn tell_later_replies(&mut self, turn: &Turn, known: &BTreeSet<String>) {
        // The replies to a new request go to whoever has made it.
        if turn.answer.as_ref().is_some_and(|answer| !known.contains(&digest(answer))) {
            return;
        }
        let untold =
            turn.later_replies.iter().map(String::as_str).filter(|reply| !known.contains(&digest(reply)));
        let text = for_forge::prose(&for_forge::joined(&Vec::from_iter(untold), for_forge::PROSE_BYTES_MAX));
        let key = format!("later-{}", digest(&format!("{} {text}", self.status.pushed)));
        self.say(self.pull_request(), key, text);
    }

    /// They can hold a warning that the description has left out.
    fn tell_earlier_answers(&mut self, turn: &Turn) {
        let is_untold = |answer: &&str| !self.notes.report.story.contains(&for_forge::prose(answer));
        let answers = Vec::from_iter(turn.earlier_answers.iter().map(String::as_str).filter(is_untold));
        if !answers.is_empty() {
            let text = for_forge::prose(&for_forge::joined(&answers, for_forge::PROSE_BYTES_MAX));
            let text = paragraphs(["**From the session's earlier turns**".into(), text]);
            self.notes.outbox.opening_answers.push(("earlier-answers".into(), text));
        }
    }

    /// Puts the turn's last message on the pull request, unless the description has it and it needs no answer.
    fn tell_reviewers(&mut self, turn: &Turn) {
        let text = for_forge::prose(&turn.text());
        let asks = turn.report.statement.kind == Some(TurnKind::Question) || turn.asks();
        if text.is_empty() || (self.notes.report.story.contains(&text) && !asks) {
            return;
        }
        let key = format!("answer-{}", digest(&text));
        let hint = if asks { self.await_answer(&key) } else { "" };
        self.notes.outbox.opening_answers.push((key, paragraphs([text, hint.into()])));
        self.say_opening_answers();
    }

    /// Lets a plain reply to the comment with this key wake the session. Returns the line that says so.
    fn await_answer(&mut self, key: &str) -> &'static str {
        self.notes.closing_questions.insert(key.into());
        for_forge::ANSWER_HERE
    }

    pub(crate) fn say_opening_answers(&mut self) {
        let Some(thread) = self.pull_request() else { return };
        for (key, text) in std::mem::take(&mut self.notes.outbox.opening_answers) {
            self.say(Some(thread), key, text);
        }
    }

    /// Returns whether the title or description has changed.
    fn describe(&mut self, session: &Session, turn: &Turn, is_new: bool) -> bool {
        let statement = &turn.report.statement;
        let issues = Vec::from_iter(self.requested_issues().map(|id| id.number).chain([self.status.issue]));
        let report = &mut self.notes.report;
        let before = (report.title.clone(), report.story.clone());
        if let Some(title) = self
            .wording
            .title
            .as_ref()
            .or(statement.title.as_ref())
            .map(String::as_str)
            .map(text::harmless_title)
            .filter(|title| !title.is_empty())
        {
            report.title = Some(title);
        }
        report.is_partial = statement.closes_issue == Some(false) || session.has_next_step;
        let description = self.wording.description.as_ref().or(statement.description.as_ref());
        let was_chosen = std::mem::replace(&mut report.is_story_chosen, self.wording.description.is_some());
        let unstated = (session.has_model && description.is_none()).then(|| messages::UNSTATED.into());
        report.checks = paragraphs(unstated.into_iter().chain([for_forge::checks(session)]));
        match description {
            Some(description) => {
                let rest = issues
                    .iter()
                    .fold(description.clone(), |rest, issue| text::without_closing_line(&rest, *issue));
                report.story = for_forge::prose(&rest)
            }
            None if was_chosen => report.story.clear(),
            // After a restore, only the forge has the earlier answers.
            None if is_new && !report.story.is_empty() && self.notes.replaced.is_none() => {
                report.story = for_forge::continued(&report.story, turn)
            }
            None => {}
        }
        let answers = Vec::from_iter(turn.earlier_answers.iter().map(String::as_str).chain(turn.parts()));
        for fallback in
            [&for_forge::joined(&answers, for_forge::PROSE_BYTES_MAX), "The session has given no summary."]
        {
            if (self.status.number == 0 || was_chosen) && report.story.is_empty() {
                report.story = for_forge::prose(fallback);
            }
        }
        before != (report.title.clone(), report.story.clone())
    }

    /// The next turn begins at once, and its answer would take the place of this one.
    pub(crate) fn reply_before_push(&mut self, turn: &Turn, obstacle: &Obstacle) {
        let Some(message) = self.notes.answering.take() else { return };
        let mut turn = turn.clone();
        turn.report.statement.replies.iter_mut().for_each(|reply| reply.resolve = false);
        self.reply(
            Some(&message),
            &turn,
            &turn.text(),
            format!("Nothing is pushed yet. {}", for_forge::sentence(&obstacle.reason)),
        );
    }

    /// What the host has to say that the readers of `thread` have not been told, in Markdown. Without a thread, it waits for
    /// [`Self::tell_notes_to_reviewers`].
    pub(crate) fn new_notes(&mut self, thread: Option<ThreadId>, turn: &Turn) -> String {
        match thread {
            None => String::new(),
            Some(_) if thread == self.pull_request() => untold(turn, &mut self.notes.report.told_reviewers),
            Some(_) => untold(turn, &mut self.notes.report.told),
        }
    }

    /// The notes qualify the pushed commit, so the pull request gets them wherever else they were said.
    fn tell_notes_to_reviewers(&mut self, turn: &Turn) {
        let text = untold(turn, &mut self.notes.report.told_reviewers);
        if !text.is_empty() {
            let key = format!("notes-{}", digest(&format!("{} {text}", self.status.pushed)));
            self.notes.outbox.opening_answers.push((key, text));
            self.say_opening_answers();
        }
    }

    /// `outcome` is the cluster's own Markdown. A turn that a person has begun in a terminal has no `message`, and its answer is theirs.
    fn reply(&mut self, message: Option<&Message>, turn: &Turn, answer: &str, outcome: String) {
        let thread = message.map_or_else(|| self.thread(), |message| self.thread_of(message));
        self.queue_images(thread, &turn.report.images);
        // A request that still waits gets a review of its own.
        let is_for_origin = message.is_some() && thread == self.origin();
        let is_last = !self.has_person_waiting();
        let requested = self.notes.review_of.clone().filter(|_| is_for_origin);
        self.notes.review_of.take_if(|_| message.is_some() && is_last);
        let checked = turn.report.reviewed.as_ref().filter(|_| is_for_origin);
        let checks = (checked.is_some() || requested.is_some()).then(|| messages::review::checks(checked));
        let own = paragraphs([outcome, checks.unwrap_or_default(), self.new_notes(thread, turn)]);
        let Some(message) = message else {
            let key = format!("note-{}", digest(&format!("{} {own}", self.status.pushed)));
            return if thread.is_some() {
                self.say(thread, key, own)
            } else {
                self.notes.outbox.opening_note = Some(own)
            };
        };
        let statement = &turn.report.statement;
        let reviewed =
            thread.filter(|thread| thread.kind == ThreadKind::PullRequest).or_else(|| self.pull_request());
        // After a restore, `message` can be older than the turn.
        let stated = digest(&turn.report.id);
        let mut words = vec![answer.to_owned()];
        for (at, reply) in statement.replies.iter().enumerate() {
            let Some(request) = reviewed.filter(|_| at < REPLIES_MAX) else {
                words.push(reply.body.clone());
                continue;
            };
            self.say_at(
                reviewed,
                format!("thread-{stated}-{at}"),
                for_forge::prose(&reply.body),
                Placement::Reply(reply.thread),
            );
            if reply.resolve {
                self.notes.outbox.add(Update::Resolve { number: request.number, comment: reply.thread });
            }
        }
        let commit = statement
            .comments
            .iter()
            .find_map(|remark| remark.commit.clone())
            // Only a review answers the forge's request for one.
            .or_else(|| requested.map(|head| checked.map_or(head, |checked| checked.commit.clone())))
            .filter(|commit| !commit.is_empty())
            .filter(|_| thread == reviewed && thread == self.origin());
        let mut comments = Vec::new();
        for remark in &statement.comments {
            if commit.is_some() && remark.commit == commit && comments.len() < LINE_COMMENTS_MAX {
                comments.push((place_of(remark), for_forge::prose(&remark.body)));
            } else {
                let why = if remark.commit.is_none() && self.notes.target.is_some() {
                    ", which is not in the diff"
                } else {
                    ""
                };
                words.push(format!(
                    "On {}{why}:\n\n{}",
                    for_forge::code(&place_of(remark).to_string()),
                    remark.body
                ));
            }
        }
        let key = format!("reply-{}", if commit.is_some() { &stated } else { &message.id });
        let placement = commit.map_or(Placement::Thread, |commit| Placement::Review { commit, comments });
        let hint = if answer.is_empty() || !turn.asks() {
            ""
        } else if self.notes.began_closed && thread == self.origin() {
            for_forge::ANSWER_BY_MENTION
        } else {
            self.await_answer(&key)
        };
        let text = paragraphs([for_forge::prose(&paragraphs(words)), own, hint.into()]);
        self.say_at(thread, key, text, placement);
    }
}
