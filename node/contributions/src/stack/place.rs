//! Finds what a contribution builds on, and what has become of that.

use std::sync::Arc;

use stratavore_model::forge::ContributionState;

use super::{ClosedParent, Closure, Health, Parent, Place, Stack};
use crate::arrival::Arrival;
use crate::contribution::{Contribution, ObstacleKind};
use crate::facts::{Facts, Setting};
use crate::loops::Cluster;
use crate::messages::{self, stack as texts};

/// How many pull requests one stack has at most. A further one waits for a merge.
const LEVELS_MAX: usize = 10;
/// Ends a walk in a circle, which people can make by changing bases.
const STEPS_MAX: usize = 200;

/// What is left of a parent after the merges so far.
enum Found {
    /// It has reached this branch.
    Merged(String),
    Open(Arc<Contribution>),
    Closed(Arc<Contribution>),
    /// With the contribution's id.
    Unknown(String),
}

/// The contribution's stack as it is now, if it has one.
pub(crate) fn survey(
    row: &Contribution,
    facts: &Facts,
    cluster: &impl Cluster,
    setting: &Setting,
) -> Option<Stack> {
    if !row.is_open() {
        return None;
    }
    // Until a successor begins, the approval of a plan can give it another predecessor.
    let has_not_begun = row.status.pushed.is_empty()
        && facts.session.as_ref().is_some_and(|session| session.turns == 0 && session.files.is_none())
        && facts.lineage.as_ref().is_some_and(|lineage| !lineage.predecessors.is_empty());
    let known = row.notes.stack.clone().filter(|_| !has_not_begun);
    let mut stack = known.or_else(|| begin(row, facts, cluster, setting))?;
    let mut unmerged = Vec::new();
    let has_one_parent = stack.parents.len() == 1;
    for id in std::mem::take(&mut stack.parents) {
        let found = follow(&id, &mut stack.sessions, cluster);
        match &found {
            Found::Merged(branch) => stack.target.clone_from(branch),
            Found::Open(parent) | Found::Closed(parent) => stack.target = parent.trunk().into(),
            Found::Unknown(_) => {}
        }
        stack.parents.push(match &found {
            Found::Open(parent) | Found::Closed(parent) => parent.id.clone(),
            Found::Merged(_) | Found::Unknown(_) => id,
        });
        if !matches!(found, Found::Merged(_)) {
            unmerged.push(found);
        }
    }
    unmerged.sort_by_key(|found| !matches!(found, Found::Closed(_)));
    stack.place = match unmerged.first() {
        None | Some(Found::Merged(_)) => {
            stack.parents.clear();
            Place::Target
        }
        Some(Found::Closed(parent)) => Place::Closed(closed(parent, setting)),
        Some(Found::Unknown(id)) => Place::Waiting { reason: texts::unknown(id), is_brief: false },
        // The branch of one would lack the work of the others.
        Some(Found::Open(parent)) if !has_one_parent => {
            Place::Waiting { reason: texts::several(&name_of(parent, setting)), is_brief: false }
        }
        Some(Found::Open(parent)) => place_on(parent, row, cluster, setting),
    };
    if let Place::On(parent) = &stack.place {
        stack.last_parent = Some(parent.number);
    }
    Some(stack)
}

fn begin(row: &Contribution, facts: &Facts, cluster: &impl Cluster, setting: &Setting) -> Option<Stack> {
    let lineage = facts.lineage.as_ref()?;
    let base = &row.status.base;
    if let Ok(Some(parent)) = row.ready_blocker(facts, cluster, setting) {
        return Some(row.stack_on(&parent));
    }
    if row.status.pushed.is_empty() {
        match lineage.earlier_pull.as_ref().and_then(|id| cluster.contribution(id)) {
            Some(earlier) if let Some(stack) = continue_from(row, &earlier) => return Some(stack),
            None if !lineage.predecessors.is_empty() => {
                return Some(Stack::new(&row.id, lineage.predecessors.clone(), base));
            }
            _ => {}
        }
    }
    if !base.starts_with(setting.forge.rules.branch_prefix()) || row.notes.is_about_pull_request {
        return None;
    }
    let is_parent =
        |other: &Arc<Contribution>| other.is_open() && other.status.branch == *base && other.id != row.id;
    let parent = cluster.contributions().into_iter().find(is_parent)?;
    Some(row.stack_on(&parent))
}

/// The stack of a session's next pull request, if the `earlier` one has ended in a stack.
fn continue_from(row: &Contribution, earlier: &Contribution) -> Option<Stack> {
    let stack = earlier.notes.stack.as_ref()?;
    if earlier.status.state == ContributionState::Closed || matches!(earlier.arrival(), Arrival::Stranded(_))
    {
        return Some(stack.link());
    }
    let first_foundation = earlier.pushed_from().cloned();
    (earlier.status.base != stack.target).then(|| Stack { first_foundation, ..row.stack_on(earlier) })
}

/// Adds the sessions of all that it passes to `sessions`.
fn follow(id: &str, sessions: &mut Vec<String>, cluster: &impl Cluster) -> Found {
    let mut id = id.to_owned();
    for _ in 0..STEPS_MAX {
        let Some(row) = cluster.contribution(&id) else { break };
        let own = row.notes.stack.as_ref();
        for name in own.iter().flat_map(|stack| &stack.sessions).chain([&row.notes.report.session]) {
            if !name.is_empty() && !sessions.contains(name) {
                sessions.push(name.clone());
            }
        }
        let is_republished = row.orphaned_target().is_some() || matches!(row.arrival(), Arrival::Stranded(_));
        if is_republished || row.status.state == ContributionState::Closed {
            let is_later = |other: &Arc<Contribution>| {
                other.is_open() && other.session.is_some() && other.session == row.session
            };
            if let Some(later) = cluster.contributions().into_iter().find(is_later) {
                id.clone_from(&later.id);
                continue;
            }
        }
        let below = own.map_or(&[][..], |stack| &stack.parents);
        match row.status.state {
            _ if is_republished
                || matches!(row.arrival(), Arrival::Unknown(_))
                || row.has_unexplained_closure() =>
            {
                break;
            }
            ContributionState::Closed => return Found::Closed(row),
            ContributionState::Merged => {
                let is_base = |other: &Arc<Contribution>| other.status.branch == row.status.base;
                match below.iter().filter_map(|id| cluster.contribution(id)).find(is_base) {
                    Some(parent) => id.clone_from(&parent.id),
                    None if let Arrival::Carried(parent) = row.arrival() => {
                        return Found::Merged(parent.base.clone());
                    }
                    None => return Found::Merged(row.status.base.clone()),
                }
            }
            _ if row.has_changed_nothing() && below.len() < 2 => match below.first() {
                Some(parent) => id.clone_from(parent),
                None => return Found::Merged(row.trunk().into()),
            },
            _ => return Found::Open(row),
        }
    }
    Found::Unknown(id)
}

fn name_of(row: &Contribution, setting: &Setting) -> String {
    row.pull_request().map_or_else(|| row.notes.report.session.clone(), |id| setting.dialect().reference(id))
}

fn closed(parent: &Contribution, setting: &Setting) -> ClosedParent {
    let own = parent.notes.stack.as_ref();
    ClosedParent {
        id: parent.id.clone(),
        reference: name_of(parent, setting),
        session: parent.notes.report.session.clone(),
        parents: own.map(|stack| stack.parents.clone()).unwrap_or_default(),
        fork: own.and_then(|stack| stack.fork_of(&parent.status.pushed).cloned()),
    }
}

/// The ids of the row and of all below it, up to the limit on levels.
pub(crate) fn levels(row: &Contribution, cluster: &impl Cluster) -> Vec<String> {
    let parent_of = |row: &Contribution| cluster.contribution(row.notes.stack.as_ref()?.parents.first()?);
    let below = std::iter::successors(parent_of(row), |row| parent_of(row)).map(|row| row.id.clone());
    [row.id.clone()].into_iter().chain(below).take(LEVELS_MAX).collect()
}

fn place_on(parent: &Contribution, row: &Contribution, cluster: &impl Cluster, setting: &Setting) -> Place {
    let reference = name_of(parent, setting);
    let is_working = parent.status.state == ContributionState::Working;
    let obstacle = parent.notes.obstacle.as_ref().map(|obstacle| &obstacle.kind);
    let is_held_back = matches!(obstacle, Some(ObstacleKind::Refusal | ObstacleKind::Approval(_)));
    let session = cluster.facts(parent).session;
    // What was handed on may not have been pushed yet.
    let may_lack_work =
        is_working || is_held_back || session.as_ref().is_some_and(|it| parent.is_held_by_stack(it));
    if parent.status.number == 0 || (row.status.pushed.is_empty() && may_lack_work) {
        return Place::Waiting { reason: texts::unpublished(&reference, is_working), is_brief: is_working };
    }
    if levels(parent, cluster).len() >= LEVELS_MAX {
        return Place::Waiting { reason: texts::too_high(LEVELS_MAX), is_brief: false };
    }
    let head = &parent.notes.head;
    let health = match parent.status.state {
        ContributionState::Ready => Health::Ready,
        ContributionState::Working => Health::Changing,
        ContributionState::Stuck => Health::Stuck,
        _ if head.needs_target() || head.ci.has_failed() || parent.held_by_checks().is_some() => {
            Health::Failing
        }
        _ if parent.notes.stack.as_ref().is_some_and(|stack| stack.due_move().is_some()) => Health::Changing,
        _ => Health::Draft,
    };
    Place::On(Parent {
        reference,
        number: parent.status.number,
        branch: parent.status.branch.clone(),
        head: head.commit.clone(),
        health,
        is_guarded: session.is_none_or(|session| session.is_guarded),
    })
}

impl Contribution {
    /// For work that did not begin with the files of `parent`.
    pub(crate) fn stack_on(&self, parent: &Self) -> Stack {
        Stack::new(&format!("{} {}", self.id, parent.id), vec![parent.id.clone()], parent.trunk())
    }

    fn has_changed_nothing(&self) -> bool {
        self.status.pushed.is_empty()
            && self.notes.obstacle.as_ref().is_some_and(|obstacle| obstacle.reason == messages::NO_CHANGE)
    }

    /// Whether it was closed in a stack, perhaps by the forge.
    pub(crate) fn has_unexplained_closure(&self) -> bool {
        self.status.state == ContributionState::Closed
            && self.status.number > 0
            && self.notes.stack.as_ref().is_some_and(|stack| stack.closure.is_none())
    }

    pub(crate) fn explain_closure(&mut self, closure: Closure) {
        if !self.has_unexplained_closure() {
            return;
        }
        if closure != Closure::ByPerson {
            self.say(self.pull_request(), "orphaned".into(), texts::ORPHANED.into());
        }
        if let Some(stack) = &mut self.notes.stack {
            stack.closure = Some(closure);
        }
    }
}
