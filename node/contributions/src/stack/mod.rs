//! Keeps a pull request that builds on another one correct (rule G12): decides its base, when its change moves, and whether it may be
//! ready. [`place`] finds what is below it, [`restack`] keeps its diff its own, and the session's host moves and checks the change.

mod blockers;
mod place;
mod restack;

use serde::{Deserialize, Serialize};
use stratavore_checkpoint::Push;
use stratavore_forge::Update;
use stratavore_journal::publishing::{Restacked, StackRules};
use stratavore_model::forge::{ContributionRecord, ContributionState};

pub(crate) use self::blockers::{After, Blockers};
pub(crate) use self::place::survey;
pub(crate) use self::restack::DueRestack;
use crate::contribution::{Cause, Contribution, Notes, ObstacleKind};
use crate::facts::{Activity, Facts, Session};
use crate::messages::stack as texts;
use crate::revision::Revision;

/// How often a move to one place is ordered before a person is asked.
const MOVES_MAX: u32 = 3;
const FORKS_MAX: usize = 8;

/// How a contribution builds on others. It ends with the first push on top of their common target.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stack {
    /// Names the session's foundation. With another key, the host finds that anew.
    key: String,
    /// See [`StackRules`], also for the next.
    sessions: Vec<String>,
    first_foundation: Option<String>,
    /// The ids of the contributions directly below it. Empty once they are merged.
    parents: Vec<String>,
    /// The branch that the whole stack goes into.
    target: String,
    place: Place,
    /// The number of the pull request that it was on top of last.
    pub(crate) last_parent: Option<u64>,
    /// The commits of its base that its pushes were on top of, the newest last.
    forks: Vec<String>,
    /// The branch that its last push was on top of. `None` if a new base is not to wait for the next push.
    pushed_onto: Option<String>,
    /// The leader's copies of the pushed change, until the session has published again. The last may not have reached the forge.
    restacked: Vec<Restacked>,
    /// A digest of the commits for which the leader has last tried to make one.
    restack_tried: String,
    /// That has failed, and the session has not published since.
    is_restack_left: bool,
    /// The commits of a closed parent have become its own.
    includes_parent: bool,
    /// The commit and the fork of the last push that was attempted.
    pushing: Option<(String, String)>,
    patch_id: Option<String>,
    /// Where a move was last ordered to, and how often.
    ordered: Option<(String, u32)>,
    /// The base that the forge has refused.
    refused_base: Option<String>,
    /// Set once it is known why its pull request was closed.
    pub(crate) closure: Option<Closure>,
}

/// Where a change belongs now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Place {
    /// All below it is merged.
    #[default]
    Target,
    On(Parent),
    /// It may work, and publishes nothing.
    Waiting {
        reason: String,
        is_brief: bool,
    },
    Closed(ClosedParent),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Parent {
    pub(crate) reference: String,
    number: u64,
    pub(crate) branch: String,
    head: String,
    pub(crate) health: Health,
    is_guarded: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Health {
    Ready,
    /// Its head is worth following, although it waits, for example for CI.
    Draft,
    Changing,
    Failing,
    Stuck,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClosedParent {
    id: String,
    pub(crate) reference: String,
    session: String,
    /// Its own.
    parents: Vec<String>,
    fork: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Closure {
    ByPerson,
    /// The forge has closed it with the branch of its parent, which was merged into this one.
    WithBase(String),
}

/// Whether a push has changed the pull request's own diff.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Moved {
    pub(crate) commit: String,
    pub(crate) is_diff_same: bool,
}

impl Stack {
    /// The id of the unmerged contribution directly below that of `row`.
    #[must_use]
    pub fn parent_of(row: &ContributionRecord) -> Option<String> {
        if !row.status.state.is_open() {
            return None;
        }
        Notes::from_json(&row.notes, row.status.issue).ok()?.stack?.parents.into_iter().next()
    }

    pub(crate) fn new(key: &str, parents: Vec<String>, target: &str) -> Self {
        Self { key: crate::marker::digest(key), parents, target: target.into(), ..Self::default() }
    }

    /// What a memo or a later pull request of the session needs of it.
    pub(crate) fn link(&self) -> Self {
        let Self { key, sessions, first_foundation, parents, target, restacked, .. } = self.clone();
        Self { key, sessions, first_foundation, parents, target, restacked, ..Self::default() }
    }

    pub(crate) const fn place(&self) -> &Place {
        &self.place
    }

    pub(crate) fn target(&self) -> &str {
        &self.target
    }

    /// The commits of its base that its branch has been on top of.
    pub(crate) fn former_bases(&self) -> Vec<String> {
        self.forks.iter().chain(self.restacked.iter().map(|copy| &copy.fork)).cloned().collect()
    }

    /// The commit below the change that was pushed last, as `pushed`.
    fn fork_of(&self, pushed: &str) -> Option<&String> {
        let copy = self.restacked.iter().find(|copy| copy.commit == pushed);
        copy.map(|copy| &copy.fork).or_else(|| self.forks.last())
    }

    pub(crate) fn foundation_ref(&self) -> String {
        format!("refs/stratavore/foundation/{}", self.key)
    }

    /// The branch that its pull request must go into.
    pub(crate) fn base(&self) -> Option<&String> {
        match &self.place {
            Place::Target => Some(&self.target),
            Place::On(parent) => Some(&parent.branch),
            Place::Waiting { .. } | Place::Closed(_) => None,
        }
    }

    pub(crate) fn needs_guard(&self) -> bool {
        matches!(&self.place, Place::On(parent) if parent.is_guarded)
    }

    pub(crate) fn has_parent(&self) -> bool {
        matches!(self.place, Place::On(_))
    }

    pub(crate) fn has_head_of(&self, parent: &Parent) -> bool {
        self.restacked.is_empty() && self.forks.last() == Some(&parent.head)
    }

    /// The commit or branch onto which the pushed change has yet to move, if that is worth it.
    fn due_move(&self) -> Option<&String> {
        match &self.place {
            Place::Target => Some(&self.target),
            Place::On(parent) if matches!(parent.health, Health::Ready | Health::Draft) => {
                (!self.has_head_of(parent)).then_some(&parent.head)
            }
            _ => None,
        }
    }

    pub(crate) fn rules(&self) -> StackRules {
        StackRules {
            foundation_ref: self.foundation_ref(),
            first_foundation: self.first_foundation.clone(),
            sessions: self.sessions.clone(),
            onto: self.base().cloned(),
            is_unmerged: self.place != Place::Target,
            needs_guard: self.needs_guard(),
            restacked: self.restacked.clone(),
        }
    }

    /// The commit of `push` may reach the forge although no answer does.
    pub(crate) fn record(&mut self, push: &Push) -> Option<Moved> {
        self.pushing = Some((push.commit.clone(), push.fork.clone()));
        let former = std::mem::replace(&mut self.patch_id, push.patch_id.clone())?;
        let has_moved = self.forks.last().is_some_and(|fork| *fork != push.fork);
        has_moved.then(|| Moved { commit: push.commit.clone(), is_diff_same: Some(former) == push.patch_id })
    }

    /// Goes on from where the closed parent was. Its changes become this one's if they are included.
    fn leave_closed_parent(&mut self, is_included: bool) {
        let Place::Closed(closed) = self.place.clone() else { return };
        self.parents.retain(|id| *id != closed.id);
        self.parents.extend(closed.parents);
        if is_included {
            self.key = crate::marker::digest(&format!("{} {}", self.key, closed.id));
            self.first_foundation = closed.fork;
            self.includes_parent = true;
            self.retarget_at_once();
            self.sessions.retain(|name| *name != closed.session);
        }
        // The next survey finds the place.
        self.place = Place::Waiting { reason: texts::MOVES.into(), is_brief: true };
    }

    pub(crate) fn refuse_base(&mut self, base: &str) {
        self.refused_base = Some(base.into());
    }

    /// From now on a new base no longer waits for the move.
    pub(crate) fn retarget_at_once(&mut self) {
        self.pushed_onto = None;
    }

    pub(crate) fn start_afresh(&mut self) {
        (self.ordered, self.refused_base) = (None, None);
    }
}

impl Contribution {
    #[must_use]
    pub const fn is_stacked(&self) -> bool {
        self.notes.stack.is_some()
    }

    #[must_use]
    pub fn stack_target(&self) -> Option<&str> {
        self.notes.stack.as_ref().map(Stack::target)
    }

    /// The branch for the pull request that replaces this one, if the forge has closed it with its base.
    #[must_use]
    pub fn orphaned_target(&self) -> Option<&String> {
        match self.notes.stack.as_ref()?.closure.as_ref()? {
            Closure::WithBase(target) if self.status.state == ContributionState::Closed => Some(target),
            _ => None,
        }
    }

    /// Whether the files below it may be taken only by a run that the session has not had yet (rule G5).
    pub(crate) fn lacks_guard(&self, session: &Session) -> bool {
        !session.is_guarded && self.notes.stack.as_ref().is_some_and(Stack::needs_guard)
    }

    /// The branch on top of which its next push goes.
    pub(crate) fn next_base(&self) -> &String {
        self.notes.stack.as_ref().and_then(Stack::base).unwrap_or(&self.status.base)
    }

    /// Whether the pull request keeps its old base until a moved change is ready to be pushed. Against the new one, its diff would
    /// have the work of the former parent all that time.
    fn moves_before_retarget(&self) -> bool {
        let Some(stack) = &self.notes.stack else { return false };
        let can_move_soon = match &stack.place {
            Place::Target => true,
            Place::On(parent) => !matches!(parent.health, Health::Failing | Health::Stuck),
            Place::Waiting { .. } | Place::Closed(_) => false,
        };
        can_move_soon
            && stack.pushed_onto.as_ref() == Some(&self.status.base)
            && self.notes.obstacle.is_none()
            && !self.is_stopped()
    }

    /// Whether the session's files are neither examined nor moved now.
    pub(crate) fn is_held_by_stack(&self, session: &Session) -> bool {
        let Some(stack) = &self.notes.stack else { return false };
        let lacks_base = stack.base() != Some(&self.status.base) && !self.moves_before_retarget();
        !session.is_planning && (lacks_base || (session.is_live && self.lacks_guard(session)))
    }

    /// Whether what is below it lets it be ready. The base excuses failures, so it must be ready itself.
    pub(crate) fn has_sound_footing(&self) -> bool {
        self.notes.stack.as_ref().is_none_or(|stack| match &stack.place {
            Place::On(parent) => {
                parent.health == Health::Ready
                    && stack.has_head_of(parent)
                    && self.status.base == parent.branch
            }
            _ => false,
        })
    }

    /// Whether only failures of CI wait for the model, which may be the parent's, or be mended by a move.
    pub(crate) fn awaits_parent(&self) -> bool {
        !self.has_sound_footing() && self.notes.waiting.iter().all(|message| message.cause == Cause::Ci)
    }

    pub(crate) fn due_retarget(&self) -> Option<Update> {
        let stack = self.notes.stack.as_ref().filter(|_| self.is_open() && self.status.number > 0)?;
        let base = stack.base().filter(|base| **base != self.status.base)?;
        (stack.refused_base.as_ref() != Some(base) && !self.moves_before_retarget())
            .then(|| Update::Retarget { number: self.status.number, base: base.clone() })
    }

    fn forget_former_base(&mut self) {
        (self.notes.head.standing, self.notes.head.conflicts) = (None, false);
        self.notes.waiting.retain(|message| message.cause != Cause::Conflict);
    }

    /// Call it before the answer to its question is taken.
    pub(crate) fn follow_stack(&mut self, facts: &Facts) {
        let Some(mut stack) = facts.stack.clone().filter(|_| self.is_open()) else { return };
        stack.closure = None;
        if let Some(answer) =
            facts.answer.as_ref().filter(|it| [texts::INCLUDE, texts::DROP].contains(&&*it.choice))
        {
            stack.leave_closed_parent(answer.choice == texts::INCLUDE);
        }
        let former_base = self.notes.stack.as_ref().and_then(Stack::base);
        if stack.base().is_some() && stack.base() != former_base {
            stack.start_afresh();
            // The former base may have been its cause.
            if self.notes.obstacle.take_if(|obstacle| obstacle.kind == ObstacleKind::Refusal).is_some() {
                self.notes.examined = Revision::default();
            }
        }
        if !self.is_stacked() {
            self.forget_former_base();
        }
        if !matches!(stack.place, Place::Closed(_)) {
            self.notes.obstacle.take_if(|obstacle| obstacle.kind == ObstacleKind::ClosedParent);
        }
        if let Some(base) = stack.base().filter(|_| self.status.number == 0) {
            self.status.base.clone_from(base);
        }
        self.notes.stack = Some(stack);
    }

    /// Has the host move the pushed change, or asks what is to become of it. An examination finds out whether a first push needs a move.
    pub(crate) fn order_move(&mut self, session: &Session) {
        let Some(stack) = &self.notes.stack else { return };
        let is_resting = matches!(session.activity, Activity::Done | Activity::Idle { .. });
        if !self.is_open() || self.is_stopped() || !is_resting || self.has_person_waiting() {
            return;
        }
        if let Place::Closed(parent) = &stack.place {
            if self.notes.obstacle.is_none() && !session.is_planning {
                let reason = texts::closed(&parent.reference);
                self.block(ObstacleKind::ClosedParent, &reason, "");
            }
            return;
        }
        let is_busy =
            self.needs_examination(session) || self.notes.needs_run || self.notes.answering.is_some();
        let Some(onto) = stack.due_move().cloned() else { return };
        if is_busy || self.status.pushed.is_empty() || session.is_planning || self.is_held_by_stack(session) {
            return;
        }
        // The session would make a second copy of its change.
        if self.due_restack(session).is_some() {
            return;
        }
        let moves = stack.ordered.as_ref().filter(|(to, _)| *to == onto).map_or(0, |(_, moves)| *moves);
        // What was wrong on the old base may be right on the new one.
        self.notes.obstacle.take_if(|obstacle| {
            moves == 0 && matches!(obstacle.kind, ObstacleKind::Unfinished | ObstacleKind::Head)
        });
        if self.notes.obstacle.is_some() {
            return;
        }
        if moves >= MOVES_MAX {
            return self.block(ObstacleKind::Refusal, &texts::not_moved(&self.status.base), "");
        }
        if let Some(stack) = &mut self.notes.stack {
            stack.ordered = Some((onto, moves + 1));
        }
        self.notes.merges_base = true;
        if session.is_live {
            self.notes.examined = Revision::default();
        } else {
            self.notes.needs_run = true;
        }
    }

    /// Says once that the branch could not be rid of commits which its base has dropped.
    pub(crate) fn tell_of_outdated_commits(&mut self, push: &Push) {
        let Some(stack) = &self.notes.stack else { return };
        // A repository that takes only rebases has a comment of its own.
        if push.has_former_base && !stack.includes_parent && !self.notes.upkeep.is_rebased() {
            self.say(self.pull_request(), "outdated-commits".into(), texts::OUTDATED_COMMITS.into());
        }
    }

    /// The branch has `commit`, by an attempt that began with the row `began`.
    pub(crate) fn follow_push(&mut self, began: &Self, session: &Session, commit: &str) {
        let Some(stack) = &mut self.notes.stack else { return };
        let onto = began.next_base();
        if began.status.base != *onto {
            // A reading from before the attempt may have brought the old one back.
            self.status.base.clone_from(onto);
        }
        stack.pushed_onto = Some(onto.clone());
        stack.is_restack_left = false;
        let copy = std::mem::take(&mut stack.restacked).into_iter().find(|copy| copy.commit == commit);
        let has_arrived = began.notes.stack.as_ref().is_some_and(|then| {
            let was_ordered = then.ordered.as_ref().is_some_and(|(to, _)| *to == then.target);
            then.place == Place::Target && (was_ordered || began.status.pushed.is_empty())
        });
        if has_arrived && stack.place == Place::Target && stack.target == *onto {
            self.notes.stack = None;
            return;
        }
        let pushed = stack.pushing.take().filter(|(pushed, _)| pushed == commit).map(|(_, fork)| fork);
        let pushed = pushed.or_else(|| Some(copy?.fork));
        if let Some(fork) = pushed.or_else(|| session.files.as_ref()?.base.clone()) {
            stack.forks.retain(|other| *other != fork);
            stack.forks.push(fork);
            stack.forks.drain(..stack.forks.len().saturating_sub(FORKS_MAX));
        }
    }
}
