//! Decides what follows from a look at the session's files, from CI, and from a trial merge (rules G2 and G6).

use std::collections::BTreeSet;

use stratavore_forge::{CiRun, CiState, text};
use stratavore_model::forge::ContributionState;
use stratavore_model::session::checks;

use crate::contribution::{Cause, Contribution, Head, ObstacleKind};
use crate::facts::{Session, Setting};
use crate::marker::digest;
use crate::messages;

/// How often in a row a session is asked to commit or merge before a person is.
const ATTEMPTS_MAX: u32 = 3;
/// For this long after a push, a forge may still show the previous head.
const LAG_MS: u64 = 60_000;
/// A failure waits this long for the other runs of CI, so that one message has them all.
const SIBLINGS_MS: u64 = 10 * 60_000;

/// How an attempt to publish a session's files has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The branch has this commit.
    Published(String),
    Empty,
    /// The session has yet to commit, or to merge what people have pushed.
    Unfit,
    /// Somebody else has a branch of that name.
    Taken,
    /// The merge in a live session has left these conflicts.
    Conflicted(String),
    NeedsApproval(Vec<Hazard>),
    Refused(String),
}

/// Something in a push that would act on the forge before or beside any review.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hazard {
    digest: String,
    what: String,
}

/// The runs of CI on a head.
#[derive(Debug, Default)]
pub(crate) struct CiResult {
    pub(crate) runs: Vec<CiRun>,
    /// The failures that the base does not have, each with the end of its log. `None` if they were not asked for.
    pub(crate) own_failures: Option<Vec<(CiRun, String)>>,
}

/// Whether `run` is among the failures of the base. Gitea adds the event to a job's name.
pub(crate) fn fails_on_base(run: &CiRun, base: &[CiRun]) -> bool {
    let job =
        |run: &CiRun| run.name.trim_end_matches(" (push)").trim_end_matches(" (pull_request)").to_owned();
    base.iter().any(|other| other.state == CiState::Failed && job(other) == job(run))
}

impl Contribution {
    /// All hazards of a push, unless a person has approved every one.
    pub(crate) fn unapproved(
        &self,
        ci_files: &[(String, String)],
        messages: &[String],
    ) -> Option<Vec<Hazard>> {
        let own = format!("#{}", self.status.issue);
        let files =
            ci_files.iter().map(|(path, blob)| (format!("changes the CI definition {path}"), blob.as_str()));
        let closed =
            messages.iter().flat_map(|message| text::closed_issues(message)).filter(|issue| *issue != own);
        let all: BTreeSet<_> = files
            .chain(closed.map(|issue| (format!("has a commit message that would close {issue}"), "")))
            .collect();
        let all = Vec::from_iter(
            all.into_iter()
                .map(|(what, version)| Hazard { digest: digest(&format!("{what} {version}")), what }),
        );
        all.iter().any(|hazard| !self.notes.approved.contains(&hazard.digest)).then_some(all)
    }

    /// `session` and `requests` are as they were when the attempt began. `answers` are the model's, one for each turn.
    pub(crate) fn examined(
        &mut self,
        (session, requests): (&Session, u32),
        outcome: Outcome,
        answers: &[String],
        now_ms: u64,
    ) {
        let (answer, was_requested) =
            (answers.last().map_or("", String::as_str), requests != self.notes.requests_served);
        let attempts = std::mem::take(&mut self.notes.attempts) + 1;
        (self.notes.obstacle, self.notes.merges_base) = (None, false);
        self.notes.problem.clear();
        match outcome {
            Outcome::Taken => {
                self.status.branch = format!(
                    "stratavore/{}-{}",
                    session.name,
                    &digest(&format!("{} {}", self.id, self.status.branch))[..4]
                );
                return;
            }
            Outcome::Unfit if attempts > ATTEMPTS_MAX => {
                self.block(ObstacleKind::Refusal, messages::UNFIT, "")
            }
            Outcome::Unfit if session.is_live => return self.notes.attempts = attempts,
            Outcome::Unfit => (self.notes.needs_run, self.notes.attempts) = (true, attempts),
            Outcome::Conflicted(files) => self.queue_notice(Cause::Merge, messages::merge(&files)),
            Outcome::Refused(reason) => self.block(ObstacleKind::Refusal, &reason, ""),
            Outcome::NeedsApproval(hazards) => {
                let (digests, all): (_, Vec<_>) =
                    hazards.into_iter().map(|Hazard { digest, what }| (digest, what)).unzip();
                self.block(ObstacleKind::Approval(digests), &messages::approval(&all, &session.name), "");
            }
            Outcome::Empty => {
                self.notes.answering = None;
                if self.is_scheduled {
                    self.end(ContributionState::Closed, messages::NO_CHANGE);
                } else if (was_requested || !session.is_live) && self.notes.waiting.is_empty() {
                    self.block(ObstacleKind::Silence, messages::NO_CHANGE, answer);
                }
            }
            Outcome::Published(commit) => {
                (self.notes.report.story, self.notes.report.checks) =
                    (messages::story(answers), messages::checks(session));
                self.published(session, &commit, answer, now_ms);
            }
        }
        (self.notes.examined, self.notes.requests_served) = (session.stage(), requests);
        // A person may have spoken while the session worked, and that may be the way out.
        let has_person = self.notes.waiting.iter().any(|message| message.cause.is_person());
        self.notes.obstacle.take_if(|_| has_person);
        self.notes.obstacle.iter_mut().for_each(|obstacle| obstacle.stage = Some(session.stage()));
    }

    fn published(&mut self, session: &Session, commit: &str, answer: &str, now_ms: u64) {
        let is_new = self.status.pushed != commit;
        if is_new {
            self.status.pushed = commit.into();
            self.saw_head(commit, now_ms);
        }
        let head = &self.notes.head;
        // The first answer is in the description.
        match self.notes.answering.take().filter(|_| self.status.number > 0) {
            Some(message) if !is_new && !message.cause.is_person() && (head.is_red || head.conflicts) => {
                self.block(ObstacleKind::Head, &messages::unmended(self), answer);
            }
            Some(message) => {
                let thread = match message.cause {
                    Cause::Person { thread: thread @ 1.., .. } => thread,
                    _ => self.status.number,
                };
                self.say(
                    thread,
                    format!("reply-{}", message.id),
                    messages::reply(answer, is_new.then_some(commit)),
                );
            }
            None => {}
        }
        if let Some(report) =
            session.checks.as_ref().filter(|report| report.state == checks::FAILED && !session.is_accepted)
        {
            self.block(ObstacleKind::Unfinished, &messages::checks_failed(report), "");
        }
    }

    pub(crate) fn saw_head(&mut self, commit: &str, now_ms: u64) {
        let head = &mut self.notes.head;
        if commit == head.commit || (commit == head.previous && now_ms < head.since_ms + LAG_MS) {
            return;
        }
        *head = Head {
            commit: commit.into(),
            previous: head.commit.clone(),
            since_ms: now_ms,
            ..Head::default()
        };
        self.status.ci.clear();
        self.forget(&Cause::Ci);
        self.forget(&Cause::Conflict);
    }

    /// The loops know a head by its commit and time, so this makes them ask again.
    pub(crate) fn look_at_head_again(&mut self) {
        let head = &mut self.notes.head;
        (head.is_red, head.conflicts, head.since_ms) = (false, false, head.since_ms + 1);
        self.status.ci.clear();
    }

    fn forget(&mut self, cause: &Cause) {
        self.notes.waiting.retain(|message| message.cause != *cause);
        let is_fine = !self.notes.head.is_red && !self.notes.head.conflicts;
        self.notes.obstacle.take_if(|obstacle| {
            obstacle.kind == ObstacleKind::PassOn || (is_fine && obstacle.kind == ObstacleKind::Head)
        });
    }

    /// Whether the model is to be told of failures now.
    pub(crate) fn acts_on(&self, runs: &[CiRun], now_ms: u64) -> bool {
        let (has, head) = (|state| runs.iter().any(|run| run.state == state), &self.notes.head);
        has(CiState::Failed)
            && !head.is_red
            && (!has(CiState::Pending) || now_ms >= head.since_ms + SIBLINGS_MS)
    }

    pub(crate) fn tested(&mut self, commit: &str, result: &CiResult, setting: &Setting, now_ms: u64) {
        if commit != self.notes.head.commit || !self.is_open() {
            return;
        }
        let (has, head) = (|state| result.runs.iter().any(|run| run.state == state), &mut self.notes.head);
        let (word, is_green) = match result.runs.is_empty() {
            true => ("", now_ms >= head.since_ms + setting.forge.rules.ci_wait_ms),
            false if has(CiState::Failed) => ("failed", false),
            false if has(CiState::Pending) => ("pending", false),
            false => ("passed", true),
        };
        (self.status.ci, head.is_green) = (word.into(), is_green);
        // Without a result, CI may only be slow to begin.
        if word == "passed" && !head.conflicts {
            self.notes.rounds = 0;
        }
        if is_green && std::mem::take(&mut head.is_red) {
            self.forget(&Cause::Ci);
        } else if let Some(failures) = result.own_failures.as_ref().filter(|_| !head.is_red) {
            head.is_red = true;
            if !failures.is_empty() {
                self.queue_notice(Cause::Ci, messages::ci(failures));
            } else if self.notes.obstacle.is_none() && self.notes.waiting.is_empty() {
                self.block(ObstacleKind::Head, &messages::fails_on_base(&self.status.base), "");
            }
        }
    }

    /// `files` conflict between the head and the base.
    pub(crate) fn compared(&mut self, commit: &str, files: &[String]) {
        if commit != self.notes.head.commit || !self.is_open() {
            return;
        }
        match (std::mem::replace(&mut self.notes.head.conflicts, !files.is_empty()), files) {
            (false, [_, ..]) => {
                self.queue_notice(Cause::Conflict, messages::conflict(&self.status.base, files))
            }
            (true, []) => self.forget(&Cause::Conflict),
            _ => {}
        }
    }
}
