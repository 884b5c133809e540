//! Decides what a merge has delivered (rule G9). A pull request into a branch that was itself merged earlier has delivered nothing.

use serde::{Deserialize, Serialize};
use stratavore_forge::{PullRequest, Thread, ThreadId, Time};
use stratavore_model::SessionRecord;
use stratavore_model::forge::LeftOut;

use crate::contribution::{Contribution, ObstacleKind};
use crate::facts::{Activity, Session, Setting};
use crate::messages;

/// Teams merge these branches again and again, so even their first merge does not end them.
const LASTING_BRANCHES: [&str; 10] =
    ["dev", "devel", "develop", "development", "main", "master", "next", "staging", "testing", "trunk"];

/// What the leader knows about the merge of a pull request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Delivery {
    pub(crate) arrival: Arrival,
    /// Set if it was merged into another branch than the project's.
    pub(crate) merged_at: Option<Time>,
    /// The last examination has found work that could not be pushed.
    pub(crate) was_held_back: bool,
    /// A turn has finished too late for the merge.
    pub(crate) has_missed_turn: bool,
}

/// Whether merged work has reached a branch that is still in use.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Arrival {
    #[default]
    Arrived,
    /// It was merged at this time, into another branch than the project's. The forge has yet to be asked about that branch.
    Unknown(Time),
    /// That branch was merged before, without the work.
    Stranded(Parent),
    /// That branch was merged afterwards, with the work, and has ended.
    Carried(Parent),
}

/// The pull request that has merged the target branch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parent {
    pub number: u64,
    /// The branch that it was merged into, and that the work must reach.
    pub base: String,
    pub head: String,
}

/// What the forge says about the branch that a pull request was merged into.
#[derive(Debug)]
pub(crate) struct TargetBranch {
    pub(crate) name: String,
    /// When the task began, unless the branch is one of the cluster's own.
    pub(crate) chosen_at: Option<Time>,
    /// `None` if it is deleted.
    pub(crate) tip: Option<String>,
    pub(crate) is_protected: bool,
    /// The pull requests from it.
    pub(crate) threads: Vec<Thread>,
}

impl TargetBranch {
    /// For work that was merged into it at this time.
    pub(crate) fn arrival(&self, merged_at: Time) -> Arrival {
        // A protected branch goes on after a merge, and an open pull request takes the work along.
        if self.is_protected || self.threads.iter().any(Thread::is_open) {
            return Arrival::Arrived;
        }
        let merged = self.threads.iter().filter_map(|thread| {
            Some((
                thread.closed_at?,
                thread.id.number,
                thread.pull_request.as_ref().filter(|request| request.is_merged)?,
            ))
        });
        // Whoever starts work on a branch that was merged before still uses that branch.
        let is_lasting = self.chosen_at.is_some_and(|chosen_at| {
            LASTING_BRANCHES.contains(&self.name.as_str()) || merged.clone().any(|(at, ..)| at < chosen_at)
        });
        let Some((closed_at, number, request)) = merged.max_by_key(|(at, number, _)| (*at, *number)) else {
            return Arrival::Arrived;
        };
        if is_lasting && self.tip.is_some() {
            return Arrival::Arrived;
        }
        // Forges count whole seconds, so the tip decides where there is one.
        let is_included = closed_at > merged_at
            || self.tip.as_ref().map_or(closed_at == merged_at, |tip| *tip == request.head);
        let parent = Parent { number, base: request.base.clone(), head: request.head.clone() };
        if is_included { Arrival::Carried(parent) } else { Arrival::Stranded(parent) }
    }
}

impl Contribution {
    /// Call it before the merge ends the obstacle.
    pub(crate) fn saw_merge(&mut self, head: &str, at: Time, setting: &Setting) {
        if self.notes.merged_head.is_some() {
            return;
        }
        self.notes.merged_head = Some(head.into());
        let kind = self.notes.obstacle.as_ref().map(|obstacle| &obstacle.kind);
        let is_final =
            [&setting.base_branch, &setting.forge.login.default_branch].contains(&&self.status.base);
        let delivery = Delivery {
            arrival: if is_final { Arrival::Arrived } else { Arrival::Unknown(at) },
            merged_at: (!is_final).then_some(at),
            was_held_back: matches!(kind, Some(ObstacleKind::Refusal | ObstacleKind::Approval(_)))
                || (self.notes.needs_run && self.notes.head.commit == self.status.pushed),
            has_missed_turn: false,
        };
        self.notes.delivery = (delivery != Delivery::default()).then_some(delivery);
    }

    /// Call it once, when the session has come to rest after the merge.
    pub(crate) fn note_missed_work(&mut self, session: Option<&Session>) -> Option<LeftOut> {
        if let Some(session) = session.filter(|session| self.has_published_all_work(session)) {
            self.notes.examined = session.revision();
        }
        let left_out = session.and_then(|session| self.left_out(session));
        self.status.detail = left_out.map_or(messages::MERGED, LeftOut::detail).into();
        if let Some(crate::stack::Place::On(parent)) = self.notes.stack.as_ref().map(crate::Stack::place)
            && self.status.base == parent.branch
            && left_out.is_none()
        {
            self.status.detail = format!("{} into {}", messages::MERGED, parent.reference);
        }
        if left_out == Some(LeftOut::Turn) {
            self.notes.delivery.get_or_insert_default().has_missed_turn = true;
            let text = "The merge does not include the session's last turn, which is published in a new pull request.";
            self.say(self.pull_request(), "missed".into(), text.into());
        }
        left_out
    }

    /// Whoever merges has decided against an unfinished run of the cluster's, such as a repair for CI, but not against a person's.
    fn left_out(&self, session: &Session) -> Option<LeftOut> {
        let is_edited = self.is_edited(session);
        let is_new = !session.is_last_run_woken && !self.has_examined(session);
        let is_finished = session.activity == Activity::Done && !session.is_planning;
        let are_files_known = session.files.is_some() && session.activity != Activity::Unstored;

        if is_finished && (is_edited || self.was_pushed_late()) {
            Some(LeftOut::Turn)
        } else if session.is_live && !session.is_last_run_woken {
            Some(LeftOut::Chat)
        } else if self.notes.has_unpushed_turn
            || self.was_pushed_late()
            || (is_new && (is_edited || !are_files_known))
        {
            Some(LeftOut::Files)
        } else {
            is_new.then_some(LeftOut::Reply)
        }
    }

    /// Whether its files differ from those that were looked at last.
    pub(crate) fn is_edited(&self, session: &Session) -> bool {
        let both = self.notes.examined.files.as_ref().zip(session.files.as_ref());
        both.is_some_and(|(old, new)| old.tree != new.tree)
    }

    #[must_use]
    pub fn has_missed_turn(&self) -> bool {
        self.notes.delivery.as_ref().is_some_and(|delivery| delivery.has_missed_turn)
    }

    fn was_pushed_late(&self) -> bool {
        let merged = self.notes.merged_head.as_ref();
        merged.is_some_and(|head| *head != self.status.pushed && self.notes.own_commits.contains(head))
    }

    /// Whether `thread` has merged the branch that this was merged into, and may thus have taken its work along.
    pub(crate) fn may_be_carried_by(&self, thread: &Thread) -> bool {
        let Some(Delivery { arrival: Arrival::Arrived, merged_at: Some(merged_at), .. }) =
            self.notes.delivery
        else {
            return false;
        };
        let merges_base = |request: &PullRequest| {
            request.is_merged && !request.is_from_fork && request.branch == self.status.base
        };
        thread.pull_request.as_ref().is_some_and(merges_base) && thread.closed_at >= Some(merged_at)
    }

    pub(crate) fn doubt_arrival(&mut self) {
        if let Some(Delivery { arrival, merged_at: Some(merged_at), .. }) = &mut self.notes.delivery {
            *arrival = Arrival::Unknown(*merged_at);
        }
    }

    #[must_use]
    pub fn arrival(&self) -> &Arrival {
        self.notes.delivery.as_ref().map_or(&Arrival::Arrived, |delivery| &delivery.arrival)
    }

    pub(crate) fn settle_arrival(&mut self, arrival: Arrival, has_session: bool, setting: &Setting) {
        if !matches!(self.arrival(), Arrival::Unknown(_)) {
            return;
        }
        if let Arrival::Stranded(Parent { number, .. }) = &arrival {
            let parent = setting.dialect().reference(ThreadId::pull_request(*number));
            let next = match has_session {
                true => "It is published again in a new pull request.",
                false => {
                    "Its session no longer exists, so open a new pull request from the base branch of this one."
                }
            };
            let text = format!(
                "This work has not arrived, because {parent} had merged its base branch before. {next}"
            );
            self.say(self.pull_request(), "stranded".into(), text);
        }
        self.notes.delivery.get_or_insert_default().arrival = arrival;
    }

    /// The commit of its target branch that its work was on top of.
    #[must_use]
    pub fn last_base(&self) -> Option<&String> {
        self.notes.examined.files.as_ref()?.base.as_ref()
    }

    /// For one that is merged: whether its session has work that the merge has left out.
    #[must_use]
    pub fn lacks_work_of(&self, session: &SessionRecord) -> bool {
        self.lacks(session.head(), session.summary.turns)
    }

    fn lacks(&self, tree: Option<&str>, turns: u32) -> bool {
        let notes = &self.notes;
        let is_edited = match notes.examined.files.as_ref().zip(tree) {
            Some((examined, tree)) => examined.tree != tree,
            None => notes.examined.run.as_ref().is_none_or(|run| run.turns != turns),
        };
        self.was_pushed_late()
            || is_edited
            || notes.delivery.as_ref().is_some_and(|delivery| delivery.was_held_back)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Files;
    use crate::revision::RunProgress;

    /// Its head is `h`.
    fn thread(number: u64, closed_at: Option<Time>, is_merged: bool) -> Thread {
        let request =
            PullRequest { head: "h".into(), base: "main".into(), is_merged, ..PullRequest::default() };
        Thread {
            id: ThreadId::pull_request(number),
            closed_at,
            pull_request: Some(request),
            ..Thread::default()
        }
    }

    #[test]
    fn g9_work_is_stranded_only_on_a_branch_that_has_ended_before_its_merge() {
        let merged = |number, at| thread(number, Some(at), true);
        let parent = |number| Parent { number, base: "main".into(), head: "h".into() };
        let (stranded, carried) = (|n| Arrival::Stranded(parent(n)), |n| Arrival::Carried(parent(n)));
        // The task began at 5, and was merged at 10. The target, its pull requests, its tip, and the answer.
        let cases = [
            ("feature", vec![], Some("t"), Arrival::Arrived),
            ("feature", vec![merged(1, 9)], Some("t"), stranded(1)),
            ("feature", vec![merged(1, 9)], None, stranded(1)),
            ("feature", vec![merged(1, 10)], Some("t"), stranded(1)),
            ("feature", vec![merged(1, 10)], Some("h"), carried(1)),
            ("feature", vec![merged(1, 10)], None, carried(1)),
            ("feature", vec![merged(1, 11)], Some("t"), carried(1)),
            ("protected", vec![merged(1, 9)], Some("t"), Arrival::Arrived),
            ("feature", vec![thread(1, Some(9), false)], Some("t"), Arrival::Arrived),
            ("feature", vec![merged(1, 9), thread(3, None, false)], Some("t"), Arrival::Arrived),
            ("feature", vec![merged(1, 9), merged(3, 11)], None, carried(3)),
            ("feature", vec![merged(3, 9), merged(1, 8)], Some("t"), stranded(3)),
            ("develop", vec![merged(1, 9)], Some("t"), Arrival::Arrived),
            ("develop", vec![merged(1, 11)], Some("t"), Arrival::Arrived),
            ("develop", vec![merged(1, 11)], None, carried(1)),
            ("weekly", vec![merged(1, 4)], Some("t"), Arrival::Arrived),
            ("weekly", vec![merged(1, 4), merged(3, 9)], Some("t"), Arrival::Arrived),
            ("stratavore/own", vec![merged(1, 4)], Some("t"), stranded(1)),
        ];
        for (name, threads, tip, expected) in cases {
            let branch = TargetBranch {
                name: name.into(),
                chosen_at: (name != "stratavore/own").then_some(5),
                tip: tip.map(String::from),
                is_protected: name == "protected",
                threads,
            };
            assert_eq!(branch.arrival(10), expected, "{branch:?}");
        }
    }

    #[test]
    fn g9_a_merge_leaves_out_late_pushes_later_edits_and_what_was_held_back() {
        // The merged head, the examined tree, the session's tree and turns, whether a push was held back, and the answer.
        for (head, examined, tree, turns, was_held_back, expected) in [
            ("c2", Some("t"), Some("t"), 1, false, false),
            ("persons", Some("t"), Some("t"), 1, false, false),
            ("c1", Some("t"), Some("t"), 1, false, true),
            ("c2", Some("t"), Some("edited"), 1, false, true),
            ("c2", Some("t"), Some("t"), 1, true, true),
            ("c2", None, Some("t"), 1, false, false),
            ("c2", None, None, 2, false, true),
        ] {
            let mut row = Contribution::default();
            row.status.pushed = "c2".into();
            row.notes.own_commits = vec!["c1".into(), "c2".into()];
            row.notes.merged_head = Some(head.into());
            row.notes.delivery = Some(Delivery { was_held_back, ..Delivery::default() });
            row.notes.examined.run = Some(RunProgress { runner: None, turns: 1, is_live: false });
            row.notes.examined.files = examined.map(|tree| Files { tree: tree.into(), base: None });
            assert_eq!(row.lacks(tree, turns), expected, "{head} {examined:?} {tree:?}");
        }
    }
}
