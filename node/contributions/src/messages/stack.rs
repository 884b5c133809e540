//! How a pull request's place in a stack is put into words (rule G12).

use stratavore_model::forge::ContributionState;

use super::for_forge::{mention, sentence};
use super::paragraphs;
use crate::contribution::Contribution;
use crate::facts::{Session, Setting};
use crate::stack::{Health, Place};

pub(crate) const INCLUDE: &str = "include its changes";
pub(crate) const DROP: &str = "drop its changes";
pub(crate) const MOVES: &str = "it is moving to its new base";
pub(crate) const BASE_IS_GONE: &str = "the branch that it builds on was deleted";
pub(crate) const ORPHANED: &str = "The forge closed this when the branch below it was merged and deleted. The work is published again in a new pull request.";
pub(crate) const OUTDATED_COMMITS: &str = "**Merge this by squashing or with a merge commit.** The branch could not be rewritten, so it still has \
    outdated commits of the pull request below it. Its files are right, but a rebase merge would apply those commits again.";
const MIXED_DIFF: &str = "**Its diff may show more than its own change for now.** The bot cannot move it until its task has run again, for example to resolve a conflict.";
pub(crate) const NOT_THE_BOTS: &str =
    "nothing was done, because only issues and the bot's own pull requests can come after others";
pub(crate) const STACKED_ALREADY: &str =
    "nothing was done, because this builds on another pull request already";
pub(crate) const NO_STACKS: &str =
    "nothing was done, because stacks need a finalized cluster without hosts of an earlier release";
pub(crate) const HOW_TO_GO_ON: &str =
    "Reopen that, or choose in `stratavore inbox` whether this one includes or drops its changes.";

pub(crate) fn closed(parent: &str) -> String {
    format!("it builds on {parent}, which was closed without a merge")
}

pub(crate) fn unknown(id: &str) -> String {
    format!("it waits to see what has become of the pull request below it ({id})")
}

pub(crate) fn several(parent: &str) -> String {
    format!("it builds on several pull requests, and is published once all are merged; {parent} is not")
}

pub(crate) fn unpublished(parent: &str, is_working: bool) -> String {
    let why = if is_working { "is still working" } else { "has unpublished work" };
    format!("it builds on {parent}, which {why}")
}

pub(crate) fn too_high(levels: usize) -> String {
    format!("a stack has at most {levels} pull requests, so it waits until one below it is merged")
}

pub(crate) fn not_moved(base: &str) -> String {
    format!("its change could not be moved on top of {base} in three attempts; its logs say why")
}

pub(crate) fn awaits_pull_request(blocker: &str, setting: &Setting) -> String {
    format!(
        "this begins on top of the pull request for {blocker}, once that is ready; {} begins without it",
        mention(setting, " retry")
    )
}

pub(crate) fn awaits_closing(blockers: &str, setting: &Setting) -> String {
    format!(
        "this is blocked by {blockers}, and begins once nothing open blocks it; {} begins now",
        mention(setting, " retry")
    )
}

pub(crate) fn circle(named: &str) -> String {
    format!("nothing was done, because {named} is this work, or comes after it")
}

pub(crate) fn no_parent(named: &str) -> String {
    format!("nothing was done, because this work has begun, and the bot has no open pull request for {named}")
}

pub(crate) fn other_target(named: &str) -> String {
    format!("nothing was done, because {named} goes into another branch")
}

pub(crate) fn missing(named: &str) -> String {
    format!("nothing was done, because the repository has no {named}")
}

/// Why work that has no session yet must not begin in its stack.
pub(crate) fn before_start(place: &Place) -> Option<String> {
    match place {
        Place::Waiting { reason, .. } => Some(reason.clone()),
        Place::Closed(parent) => Some(closed(&parent.reference)),
        Place::Target | Place::On(_) => None,
    }
}

/// The state and the reason of work that the stack keeps from being published.
pub(crate) fn hold(contribution: &Contribution, session: &Session) -> (ContributionState, String) {
    use ContributionState::{Draft, Resting, Working};
    let waiting = if contribution.status.number > 0 { Draft } else { Resting };
    match contribution.notes.stack.as_ref().map(crate::stack::Stack::place) {
        Some(Place::Waiting { reason, is_brief }) => {
            (if *is_brief { Working } else { waiting }, reason.clone())
        }
        Some(Place::Closed(parent)) => (waiting, closed(&parent.reference)),
        Some(Place::On(parent)) if session.is_live && contribution.lacks_guard(session) => {
            let (parent, name) = (&parent.reference, &session.name);
            let why = format!(
                "{parent} has read text from the forge, so this follows it only without personal secrets"
            );
            (waiting, format!("{why}; stop the session with `stratavore kill {name}`"))
        }
        _ => (Working, MOVES.into()),
    }
}

/// For the detail of its state. Empty outside a stack.
pub(crate) fn line(contribution: &Contribution) -> String {
    let Some(stack) = &contribution.notes.stack else { return String::new() };
    let Place::On(parent) = stack.place() else { return MOVES.into() };
    let remark = match parent.health {
        Health::Ready if stack.has_head_of(parent) => "",
        Health::Ready => ", and lacks its newest commit",
        Health::Draft => ", which is not ready",
        Health::Changing => ", which is changing",
        Health::Failing => ", which fails",
        Health::Stuck => ", which needs a person",
    };
    format!("builds on {}{remark}", parent.reference)
}

/// For the description. An edit can start CI, so the parent's state is left out (rule G11).
pub(crate) fn section(contribution: &Contribution) -> String {
    let notes = &contribution.notes;
    let order = match notes.stack.as_ref().filter(|_| contribution.is_open()).map(crate::stack::Stack::place)
    {
        Some(Place::On(parent)) => format!(
            "**Builds on {}; merge that first.** After a change below, this is a draft until it has followed and is checked again.",
            parent.reference
        ),
        Some(Place::Target) if notes.stack.as_ref().is_some_and(|stack| !stack.former_bases().is_empty()) => {
            format!(
                "**This is moving onto {}.** It is a draft until it is checked there.",
                stratavore_forge::text::inert_line(contribution.trunk())
            )
        }
        Some(Place::Closed(parent)) => sentence(&closed(&parent.reference)),
        _ => String::new(),
    };
    let moved = notes.report.moved.as_ref().filter(|moved| moved.commit == notes.head.commit).map(|moved| {
        let how = if moved.is_diff_same {
            "Its own diff is the same as before"
        } else {
            "**Its own diff has changed**"
        };
        format!("The last push moved this onto a newer base. {how}.")
    });
    let mixed = contribution.shows_other_changes().then_some(MIXED_DIFF);
    paragraphs([order, mixed.unwrap_or_default().into(), moved.unwrap_or_default()])
}
