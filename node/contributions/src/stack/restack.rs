//! Decides when the leader replays a pushed change on a newer base (rule G12).
//!
//! A forge compares a branch with its base as they are. Once the base has lost the commit below the change, the pull request shows other
//! work too, and a move by the session would end that only after its checks. So the leader pushes a copy at once, as a draft. The session
//! takes the copy over, and checks it.

use stratavore_checkpoint::Push;
use stratavore_journal::publishing::Restacked;

use super::Place;
use crate::contribution::Contribution;
use crate::facts::Session;
use crate::marker::digest;
use crate::readiness::PushedChecks;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DueRestack {
    /// The commit below the pushed change.
    pub(crate) fork: String,
    /// The branch on top of which it belongs.
    base: String,
    /// The parent's head. Empty on the target, whose later commits leave the diff as it is.
    parent_head: String,
}

impl DueRestack {
    fn key(&self, pushed: &str) -> String {
        digest(&format!("{pushed} {} {}", self.base, self.parent_head))
    }
}

impl Contribution {
    /// It is tried once for each head of the parent, whatever that one's checks say.
    fn untried_restack(&self) -> Option<DueRestack> {
        // The commits of a closed parent that it includes are below the fork of its earlier pushes.
        let stack = self.notes.stack.as_ref().filter(|it| !it.includes_parent || it.pushed_onto.is_some())?;
        let (base, pushed) = (stack.base()?, &self.status.pushed);
        let fork = stack.fork_of(pushed)?;
        let parent_head = match &stack.place {
            Place::On(parent) if parent.head == *fork && self.status.base == *base => return None,
            Place::On(parent) => parent.head.clone(),
            _ => String::new(),
        };
        let due = DueRestack { fork: fork.clone(), base: base.clone(), parent_head };
        let is_open = self.is_open() && self.status.number > 0;
        (is_open && stack.restack_tried != due.key(pushed)).then_some(due)
    }

    /// A person has stopped the task, or has pushed a commit that its session lacks.
    fn is_restack_held_by_person(&self) -> bool {
        self.is_stopped() || self.notes.head.commit != self.status.pushed
    }

    pub(crate) fn due_restack(&self, session: &Session) -> Option<DueRestack> {
        let (due, stack) = (self.untried_restack()?, self.notes.stack.as_ref()?);
        let may_push = !self.is_restack_held_by_person()
            && self.notes.refused_rewrite.is_none()
            && stack.refused_base.as_ref() != Some(&due.base)
            // Its next run would take the parent's files from its own branch.
            && !self.lacks_guard(session);
        may_push.then_some(due)
    }

    /// Before the push, since its answer may be lost.
    pub(crate) fn record_restack(&mut self, push: &Push) {
        // The session knows its published work only by this id.
        let source = self.pushed_from().cloned().unwrap_or_default();
        self.record(&Push { source, ..push.clone() });
        if let Some(stack) = &mut self.notes.stack {
            stack.restacked.retain(|copy| copy.commit == self.status.pushed);
            stack.restacked.push(Restacked { commit: push.commit.clone(), fork: push.fork.clone() });
        }
    }

    /// The pull request shows only its own change against the new base, with `copy` as its head if it has needed one.
    pub(crate) fn restacked(&mut self, due: &DueRestack, copy: Option<&str>, now_ms: u64) {
        if let Some(commit) = copy {
            self.status.pushed = commit.into();
            self.saw_head(commit, now_ms);
            self.notes.pushed_checks = self.notes.pushed_checks.map(|_| PushedChecks::MISSING);
        }
        self.notes.problem.clear();
        // A reading from before the attempt may have brought the old one back.
        self.status.base.clone_from(&due.base);
        if let Some(stack) = &mut self.notes.stack {
            stack.pushed_onto = Some(due.base.clone());
            stack.restack_tried = due.key(&self.status.pushed);
            stack.is_restack_left = false;
        }
    }

    pub(crate) fn leave_restack_to_session(&mut self, due: &DueRestack) {
        if let Some(stack) = &mut self.notes.stack {
            stack.restack_tried = due.key(&self.status.pushed);
            stack.is_restack_left = true;
        }
    }

    /// Whether its diff may have more than its own change until the session has moved that.
    pub(crate) fn shows_other_changes(&self) -> bool {
        let is_left = self.is_open() && self.notes.stack.as_ref().is_some_and(|stack| stack.is_restack_left);
        is_left || (self.is_restack_held_by_person() && self.untried_restack().is_some())
    }

    /// The session has `commit`. If that is the leader's copy, evidence for the original no longer counts for it.
    pub(crate) fn note_adoption(&mut self, commit: &str) {
        let mut copies = self.notes.stack.iter().flat_map(|stack| &stack.restacked);
        if copies.any(|copy| copy.commit == commit) {
            self.notes.sources.insert(commit.into(), commit.into());
        }
    }
}
