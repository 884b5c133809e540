//! Decides what follows from a look at the session's files, and from a trial merge (rules G2 and G6).

use std::collections::BTreeSet;

use stratavore_checkpoint::{Ownership, Push, Target, WorkflowRefusal};
use stratavore_forge::text;
use stratavore_model::forge::CiSummary;

use crate::ci::Ci;
use crate::contribution::{Cause, Contribution, Head, ObstacleKind};
use crate::facts::{Activity, Session, Setting, Turn};
use crate::marker::digest;
use crate::messages::{self, for_model};
use crate::published_work::PublishedWork;
use crate::resting::RestingCommit;

/// How often in a row a session is asked to commit or merge before a person is.
const ATTEMPTS_MAX: u32 = 3;
/// For this long after a push, a forge may still show the previous head.
const LAG_MS: u64 = 60_000;
const OWN_COMMITS_MAX: usize = 100;

/// How an attempt to publish a session's files has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The branch has this commit.
    Published(String),
    Empty,
    /// Its files are not looked at before a plan is approved. With the line that says how to approve.
    Planned(String),
    /// The files are not committed, lack what people have pushed, or need a run after the host's commit.
    Unfit,
    /// The host of the resting session has committed and merged.
    Committed,
    /// Its checks have yet to run on its files.
    Unchecked,
    /// They are running beside a live program.
    Checking,
    /// Somebody else has a branch of that name.
    Taken,
    /// The merge in a live session has left these conflicts.
    Conflicted(String),
    /// With the diff of the CI definitions.
    NeedsApproval(Vec<Hazard>, String),
    RewriteRefused(String),
    /// It has merge commits, and the repository could not merge those.
    NeedsRebase,
    /// With GitHub's answer.
    WorkflowsRefused(WorkflowRefusal, String),
    /// Why the change does not go to the branch of the author who has asked for it.
    NotToAuthor(&'static str),
    Refused(String),
}

/// Something in a push that would act on the forge before or beside any review.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hazard {
    digest: String,
    what: String,
}

impl Contribution {
    /// Where the next push goes. The caller adds the remote and the signer.
    pub(crate) fn target(&self, setting: &Setting) -> Target {
        let status = &self.status;
        if self.notes.pushes_to_author {
            return Target {
                branch: status.base.clone(),
                base: self.trunk().into(),
                ownership: Ownership::Person,
                ..Target::default()
            };
        }
        let ownership = Ownership::Cluster {
            prefix: setting.forge.rules.branch_prefix().into(),
            commits: self.notes.own_commits.clone(),
        };
        Target {
            branch: status.branch.clone(),
            base: self.next_base().clone(),
            pushed: status.pushed.clone(),
            follows_base: self.commit_rules(setting).follows_base,
            ownership,
            is_rebased: self.notes.upkeep.is_rebased() || self.is_stacked(),
            foundation_ref: self.notes.stack.as_ref().map(crate::Stack::foundation_ref),
            former_bases: self.notes.stack.as_ref().map(crate::Stack::former_bases).unwrap_or_default(),
            ..Target::default()
        }
    }

    /// Before the push, since its answer may be lost.
    pub(crate) fn record(&mut self, push: &Push) {
        // The session may have merged a person's commit before any poll has seen it.
        if let Some(over) = push.over.as_ref().filter(|_| self.status.number > 0) {
            self.saw_commit(over);
        }
        let own = &mut self.notes.own_commits;
        own.retain(|id| !push.commits.contains(id));
        own.extend_from_slice(&push.commits);
        own.drain(..own.len().saturating_sub(OWN_COMMITS_MAX));
        self.notes.sources.retain(|head, _| *head == self.status.pushed);
        self.notes.sources.insert(push.commit.clone(), push.source.clone());
        self.notes.report.is_empty = push.is_empty;
        self.notes.upkeep.record(push);
        self.tell_of_outdated_commits(push);
        let moved = self.notes.stack.as_mut().and_then(|stack| stack.record(push));
        // A repeated push is not compared with itself.
        self.notes.report.moved =
            self.notes.report.moved.take().filter(|it| it.commit == push.commit).or(moved);
        self.notes.replaced = push.over.clone().filter(|_| push.is_rewrite);
    }

    /// All hazards of a push, unless a person has approved every one.
    pub(crate) fn unapproved(
        &self,
        Push { ci_files, messages, foreign, .. }: &Push,
        dialect: text::Dialect,
    ) -> Option<Vec<Hazard>> {
        let skips = messages
            .last()
            .filter(|message| text::skips_ci(message))
            .map(|_| ("has a commit message that would skip CI".into(), ""));
        let own = self.origin().into_iter().chain(self.requested_issues());
        let own =
            Vec::from_iter(own.filter(|_| !self.notes.report.has_next_step).map(|id| dialect.reference(id)));
        let files =
            ci_files.iter().map(|(path, blob)| (format!("changes the CI definition {path}"), blob.as_str()));
        let closed = messages
            .iter()
            .flat_map(|message| dialect.closed_issues(message))
            .filter(|issue| !own.contains(issue));
        let all: BTreeSet<_> = files
            .chain(skips)
            .chain(foreign.iter().map(|commits| (format!("has {commits}"), "")))
            .chain(closed.map(|issue| (format!("has a commit message that would close {issue}"), "")))
            .collect();
        let all = Vec::from_iter(
            all.into_iter()
                .map(|(what, version)| Hazard { digest: digest(&format!("{what} {version}")), what }),
        );
        all.iter().any(|hazard| !self.notes.approved.contains(&hazard.digest)).then_some(all)
    }

    /// Forgets what the attempt has settled, and notes how far the steps before a push have got.
    fn note_progress(&mut self, outcome: &Outcome, attempts: u32) {
        if let Outcome::Published(commit) = outcome {
            self.note_adoption(commit);
        }
        let notes = &mut self.notes;
        notes.obstacle = None;
        notes.problem.clear();
        // The run makes the merge that the host has not.
        notes.merges_base &= *outcome == Outcome::Unfit && notes.resting_commit == Some(RestingCommit::Due);
        match outcome {
            Outcome::RewriteRefused(why) => notes.refused_rewrite = Some(why.clone()),
            Outcome::Published(_) => notes.upkeep.published(),
            _ => {}
        }
        notes.resting_commit = match (outcome, notes.resting_commit) {
            (Outcome::Committed, _) => Some(RestingCommit::Made),
            (Outcome::Unchecked, Some(RestingCommit::Made)) => Some(RestingCommit::Checking),
            (Outcome::Unfit | Outcome::RewriteRefused(_), Some(_)) if attempts <= ATTEMPTS_MAX => {
                Some(RestingCommit::LeftToSession)
            }
            (Outcome::Unchecked | Outcome::Taken | Outcome::NotToAuthor(_), step) => step,
            _ => None,
        };
    }

    /// `session` and `requests` are as they were when the attempt began.
    pub(crate) fn examined(
        &mut self,
        (session, requests): (&Session, u32),
        outcome: Outcome,
        turn: &Turn,
        now_ms: u64,
    ) {
        let was_requested = requests != self.notes.requests_served;
        let attempts = std::mem::take(&mut self.notes.attempts) + 1;
        self.note_progress(&outcome, attempts);
        let is_published = matches!(outcome, Outcome::Published(_) | Outcome::Empty);
        self.notes.has_unpushed_turn = !is_published
            && (self.notes.has_unpushed_turn || (!session.is_last_run_woken && self.is_edited(session)));
        if is_published {
            self.notes.published_work = PublishedWork::of(session);
        }
        match outcome {
            Outcome::Committed => return,
            Outcome::NotToAuthor(why) => {
                self.notes.pushes_to_author = false;
                return self.say(
                    self.origin(),
                    "own-branch".into(),
                    format!("The change goes into a pull request of its own, because {why}."),
                );
            }
            Outcome::Taken => {
                let prefix = self.status.branch.rsplit_once('/').map_or("", |(prefix, _)| prefix);
                self.status.branch = format!(
                    "{prefix}/{}-{:.4}",
                    session.name,
                    digest(&format!("{} {}", self.id, self.status.branch))
                );
                return;
            }
            Outcome::Unfit | Outcome::RewriteRefused(_) if attempts > ATTEMPTS_MAX => {
                let reason =
                    if session.activity == Activity::Unstored { messages::UNSTORED } else { messages::UNFIT };
                self.block(ObstacleKind::Refusal, reason, "")
            }
            Outcome::Unfit | Outcome::RewriteRefused(_) if session.is_live => {
                return self.notes.attempts = attempts;
            }
            Outcome::Unfit | Outcome::RewriteRefused(_) => {
                (self.notes.needs_run, self.notes.attempts) = (true, attempts)
            }
            Outcome::Checking => return self.notes.attempts = attempts,
            Outcome::Unchecked => {
                self.notes.needs_run = true;
                self.notes.only_checks = true;
                self.notes.attempts = attempts;
            }
            Outcome::Conflicted(files) => self.queue_notice(Cause::Merge, for_model::merge(&files)),
            Outcome::NeedsRebase if session.is_live => return self.order_rebase(session),
            Outcome::NeedsRebase => self.order_rebase(session),
            Outcome::WorkflowsRefused(cause, answer) => {
                if self.workflows_refused(session, &cause, &answer) {
                    return;
                }
            }
            Outcome::Refused(reason) => self.block(ObstacleKind::Refusal, &reason, ""),
            Outcome::NeedsApproval(hazards, diff) => {
                let (digests, all): (_, Vec<_>) =
                    hazards.into_iter().map(|Hazard { digest, what }| (digest, what)).unzip();
                self.block(ObstacleKind::Approval(digests), &messages::approval(&all, &session.name), &diff);
            }
            Outcome::Planned(footer) => self.show_plan(session, turn, footer),
            Outcome::Empty => self.changed_nothing(session, turn, was_requested),
            Outcome::Published(commit) if self.notes.pushes_to_author => {
                match self.notes.sources.remove(&commit) {
                    Some(source) => self.pushed_to_author(session, turn, &commit, source),
                    None => self.changed_nothing(session, turn, was_requested),
                }
            }
            Outcome::Published(commit) => self.published(session, turn, &commit, now_ms),
        }
        self.notes.examined = session.revision();
        self.notes.requests_served = requests;
        // A person may have spoken while the session worked, and that may be the way out.
        if self.has_person_waiting()
            && let Some(obstacle) = self.notes.obstacle.take()
        {
            self.reply_before_push(turn, &obstacle);
        }
        if let Some(obstacle) = &mut self.notes.obstacle {
            obstacle.revision = Some(session.revision());
        }
    }

    /// Whether a reading that shows `commit` as the head is taken to be from before the last push.
    pub(crate) fn is_lagging_head(&self, commit: &str, now_ms: u64) -> bool {
        commit == self.notes.head.previous && now_ms < self.notes.head.since_ms + LAG_MS
    }

    pub(crate) fn saw_head(&mut self, commit: &str, now_ms: u64) {
        if commit == self.notes.head.commit || self.is_lagging_head(commit, now_ms) {
            return;
        }
        let head = &mut self.notes.head;
        *head = Head {
            commit: commit.into(),
            previous: head.commit.clone(),
            follows_failure: self.status.ci == CiSummary::Failed
                || (head.follows_failure && !head.ci.has_passed()),
            since_ms: now_ms,
            ci: head.ci.of_next_commit(),
            ..Head::default()
        };
        self.status.ci = CiSummary::NoResult;
        if commit != self.status.pushed && !self.notes.sources.contains_key(commit) {
            self.notes.upkeep.forget_shape();
        }
        self.forget(&Cause::Ci);
        self.forget(&Cause::Conflict);
    }

    /// The loops know a head by its commit and time, so this makes them ask again.
    pub(crate) fn look_at_head_again(&mut self) {
        let head = &mut self.notes.head;
        head.ci = Ci::default();
        head.conflicts = false;
        head.is_repair_asked = false;
        head.since_ms += 1;
        self.status.ci = CiSummary::NoResult;
    }

    pub(crate) fn forget(&mut self, cause: &Cause) {
        self.notes.waiting.retain(|message| message.cause != *cause);
        let is_fine = !self.notes.head.ci.has_failed() && !self.notes.head.needs_target();
        self.notes.obstacle.take_if(|obstacle| {
            obstacle.kind == ObstacleKind::PassOn || (is_fine && obstacle.kind == ObstacleKind::Head)
        });
    }

    /// `files` conflict between the head and the base.
    pub(crate) fn compared(&mut self, commit: &str, files: &[String]) {
        // In a stack, the move finds the conflicts.
        if commit != self.notes.head.commit || !self.is_open() || self.is_stacked() {
            return;
        }
        self.tell_of_merge_commits();
        match (std::mem::replace(&mut self.notes.head.conflicts, !files.is_empty()), files) {
            (false, [_, ..]) => {
                self.queue_notice(Cause::Conflict, for_model::conflict(&self.status.base, files))
            }
            (true, []) => self.forget(&Cause::Conflict),
            _ => {}
        }
    }
}
