//! Has an issue wait for those that block it, and build on the pull request of its only blocker (rule G12).

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use stratavore_forge::{Blocker, Thread, ThreadId};
use stratavore_model::forge::ContributionState;

use crate::contribution::Contribution;
use crate::facts::{Facts, Setting};
use crate::loops::Cluster;
use crate::messages::stack as texts;

/// What work that has not begun waits for. All of them are open.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Blockers {
    /// The forge's dependencies.
    pub(crate) listed: BTreeSet<Blocker>,
    /// Those that a comment has named.
    pub(crate) named: BTreeSet<ThreadId>,
    /// One has been closed meanwhile, so the branch of another may lack its work.
    has_closed_one: bool,
}

/// What a comment `after #N` leads to.
#[derive(Debug, Clone)]
pub(crate) enum After {
    /// It is closed already.
    Nothing,
    Wait(ThreadId),
    BuildOn(Arc<Contribution>),
    Refused(String),
}

impl Blockers {
    pub(crate) fn is_empty(&self) -> bool {
        self.listed.is_empty() && self.named.is_empty()
    }

    fn all(&self) -> BTreeSet<Blocker> {
        self.named.iter().copied().map(Blocker::Thread).chain(self.listed.iter().copied()).collect()
    }

    pub(crate) fn has(&self, id: ThreadId) -> bool {
        self.named.contains(&id) || self.listed.contains(&Blocker::Thread(id))
    }

    pub(crate) fn close(&mut self, id: ThreadId) {
        self.has_closed_one |= self.named.remove(&id) | self.listed.remove(&Blocker::Thread(id));
    }

    pub(crate) fn take_list(&mut self, listed: BTreeSet<Blocker>) {
        self.has_closed_one |= !self.listed.is_subset(&listed);
        self.listed = listed;
    }
}

/// The open contribution that was asked for on this thread, or whose pull request it is.
fn working_on(id: ThreadId, all: &[Arc<Contribution>]) -> Option<&Arc<Contribution>> {
    let is_for = |row: &Contribution| {
        row.pull_request() == Some(id) || (row.origin() == Some(id) && !row.notes.is_about_pull_request)
    };
    all.iter().find(|row| row.is_open() && is_for(row))
}

/// Whether the work on `first` is that on `second`, or waits for it or builds on it.
fn depends_on(first: ThreadId, second: ThreadId, all: &[Arc<Contribution>]) -> bool {
    let goal = working_on(second, all).map(|row| &row.id);
    let mut open = Vec::from_iter(working_on(first, all));
    let mut seen = BTreeSet::new();
    while let Some(row) = open.pop() {
        if Some(&row.id) == goal || row.notes.blockers.has(second) {
            return true;
        }
        if seen.insert(&row.id) {
            let is_below = |other: &&Arc<Contribution>| {
                row.notes.stack.as_ref().is_some_and(|stack| stack.parents.contains(&other.id))
                    || other
                        .origin()
                        .into_iter()
                        .chain(other.pull_request())
                        .any(|id| row.notes.blockers.has(id))
            };
            open.extend(all.iter().filter(|other| other.is_open()).filter(is_below));
        }
    }
    first == second
}

impl After {
    /// For a comment on the thread `here`, whose contribution is `row`.
    pub(crate) fn decide(
        named: &Thread,
        here: ThreadId,
        row: Option<&Contribution>,
        all: &[Arc<Contribution>],
        setting: &Setting,
    ) -> Self {
        let reference = setting.dialect().reference(named.id);
        let is_about_pull_request = row.map_or_else(
            || here == ThreadId::pull_request(here.number),
            |row| row.notes.is_about_pull_request,
        );
        if is_about_pull_request {
            return Self::Refused(texts::NOT_THE_BOTS.into());
        }
        if depends_on(named.id, here, all) {
            return Self::Refused(texts::circle(&reference));
        }
        let Some(row) = row.filter(|row| row.session.is_some()) else {
            return if named.is_open() { Self::Wait(named.id) } else { Self::Nothing };
        };
        match working_on(named.id, all).filter(|parent| parent.status.number > 0) {
            None => Self::Refused(texts::no_parent(&reference)),
            Some(_) if row.is_stacked() => Self::Refused(texts::STACKED_ALREADY.into()),
            Some(parent) if parent.trunk() != row.trunk() => Self::Refused(texts::other_target(&reference)),
            Some(parent) => Self::BuildOn(Arc::clone(parent)),
        }
    }
}

impl Contribution {
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_open() && self.session.is_none() && !self.notes.blockers.is_empty()
    }

    /// The ready contribution on which it can begin. The error says what it waits for.
    pub(crate) fn ready_blocker(
        &self,
        facts: &Facts,
        cluster: &impl Cluster,
        setting: &Setting,
    ) -> Result<Option<Arc<Self>>, String> {
        if !self.is_blocked() {
            return Ok(None);
        }
        let (blockers, all) = (self.notes.blockers.all(), cluster.contributions());
        let name = |blocker: &Blocker| match blocker {
            Blocker::Thread(id) => setting.dialect().reference(*id),
            Blocker::InOtherRepository => "an issue of another repository".into(),
        };
        let names = Vec::from_iter(blockers.iter().map(name)).join(" and ");
        let parent = match Vec::from_iter(blockers)[..] {
            [Blocker::Thread(id)] if !self.notes.blockers.has_closed_one && facts.lineage.is_some() => {
                working_on(id, &all)
            }
            _ => None,
        };
        // A pull request with only a part of the blocker is not enough to begin on.
        match parent.filter(|parent| parent.trunk() == self.trunk() && !parent.notes.report.is_partial) {
            Some(parent) if parent.status.state == ContributionState::Ready => Ok(Some(Arc::clone(parent))),
            Some(_) => Err(texts::awaits_pull_request(&names, setting)),
            None => Err(texts::awaits_closing(&names, setting)),
        }
    }

    pub(crate) fn build_on(&mut self, parent: &Self) {
        self.forget_former_base();
        self.notes.stack = Some(self.stack_on(parent));
    }

    /// Its child would otherwise show the target's commits that only the child has.
    pub(crate) fn catch_up_with(&mut self, child: &Self) {
        if self.is_open() && !self.is_stacked() && self.last_base() != child.last_base() {
            self.notes.merges_base = true;
            self.notes.needs_run = true;
        }
    }
}
