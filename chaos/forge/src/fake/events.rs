//! Finds the events of a repository, by comparing it with how it was before a write.
//!
//! It does not matter who has written. Only a workflow's own `GITHUB_TOKEN` starts nothing, while personal tokens and those of Apps do:
//! <https://docs.github.com/en/actions/how-tos/write-workflows/choose-when-workflows-run/trigger-a-workflow>
//!
//! The events, their activities and the files that each reads are from
//! <https://docs.github.com/en/actions/reference/workflows-and-actions/events-that-trigger-workflows>

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{Repository, merged};
use crate::script::Variables;
use crate::{items, text};

#[derive(Default)]
pub(super) struct Snapshot {
    heads: BTreeMap<String, String>,
    pulls: BTreeMap<u64, Value>,
}

pub(super) struct Event {
    pub(super) name: &'static str,
    pub(super) activity: &'static str,
    /// The commit that shows the run, and its branch.
    pub(super) head: String,
    pub(super) branch: String,
    /// What a filter of branches is compared with.
    pub(super) target: String,
    /// The commit or tree that has the workflows, and that their jobs check out.
    pub(super) files: String,
    pub(super) variables: Variables,
}

impl Event {
    fn on_branch(name: &'static str, activity: &'static str, branch: &str, head: &str) -> Self {
        let variables = [
            ("github.event_name", name.to_owned()),
            ("github.event.action", activity.into()),
            ("github.ref", format!("refs/heads/{branch}")),
            ("github.ref_name", branch.into()),
            ("github.sha", head.into()),
        ];
        Self {
            name,
            activity,
            head: head.into(),
            branch: branch.into(),
            target: branch.into(),
            files: head.into(),
            variables: variables.map(|(name, value)| (name.to_owned(), value)).into(),
        }
    }

    fn on_pull(name: &'static str, activity: &'static str, pull: &Value, files: &str) -> Self {
        let branch = text(&pull["head"]["ref"]);
        let mut event = Self::on_branch(name, activity, branch, text(&pull["head"]["sha"]));
        let more = [
            ("github.ref", format!("refs/pull/{}/merge", pull["number"])),
            ("github.ref_name", format!("{}/merge", pull["number"])),
            ("github.head_ref", branch.into()),
            ("github.event.pull_request.number", pull["number"].to_string()),
            ("github.event.pull_request.draft", pull["draft"].to_string()),
        ];
        event.variables.extend(more.map(|(name, value)| (name.to_owned(), value)));
        Self { target: text(&pull["base"]["ref"]).into(), files: files.into(), ..event }
    }
}

/// Those of `pull_request`.
fn activities(old: Option<&Value>, new: &Value) -> Vec<&'static str> {
    let Some(old) = old else { return vec!["opened"] };
    let has_changed = |pointer: &str| old.pointer(pointer) != new.pointer(pointer);
    let added = |field: &str, from: &Value, to: &Value| {
        items(&to[field]).iter().filter(|item| !items(&from[field]).contains(item)).count()
    };
    let counts = [
        ("synchronize", usize::from(has_changed("/head/sha"))),
        ("edited", usize::from(has_changed("/title") || has_changed("/body"))),
        (if new["state"] == "open" { "reopened" } else { "closed" }, usize::from(has_changed("/state"))),
        (
            if new["draft"] == true { "converted_to_draft" } else { "ready_for_review" },
            usize::from(has_changed("/draft")),
        ),
        ("labeled", added("labels", old, new)),
        ("unlabeled", added("labels", new, old)),
        ("assigned", added("assignees", old, new)),
        ("review_requested", added("requested_reviewers", old, new)),
    ];
    counts.into_iter().flat_map(|(activity, count)| std::iter::repeat_n(activity, count)).collect()
}

impl Repository {
    pub(super) fn snapshot(&self) -> Snapshot {
        let pulls = self.issues.iter().filter_map(|(number, issue)| {
            let more = json!({"comments": issue.comments, "reviews": issue.pull.as_ref()?.reviews.len()});
            Some((*number, merged(self.pull_in_list(issue)?, more)))
        });
        Snapshot { heads: self.heads.clone(), pulls: pulls.collect() }
    }

    pub(super) fn events_between(&self, old: &Snapshot, new: &Snapshot) -> Vec<Event> {
        let pushed = new.heads.iter().filter(|(branch, head)| old.heads.get(*branch) != Some(*head));
        let mut events =
            Vec::from_iter(pushed.map(|(branch, head)| Event::on_branch("push", "", branch, head)));
        for (number, pull) in new.pulls.iter().filter(|(number, pull)| old.pulls.get(*number) != Some(*pull))
        {
            let (before, main) = (old.pulls.get(number), &new.heads["main"]);
            // While it has a conflict, there is no merge, and only `pull_request_target` starts anything.
            let ends = ["base", "head"].map(|end| text(&pull[end]["sha"]));
            let merge = self.git.attempt(&["merge-tree", "--write-tree", ends[0], ends[1]]).ok();
            let on_merge =
                |name, activity| merge.as_ref().map(|tree| Event::on_pull(name, activity, pull, tree.trim()));
            for activity in activities(before, pull) {
                events.extend(on_merge("pull_request", activity));
                events.push(Event::on_pull("pull_request_target", activity, pull, main));
            }
            let Some(before) = before else { continue };
            if before["reviews"] != pull["reviews"] {
                events.extend(on_merge("pull_request_review", "submitted"));
            }
            if before["comments"] != pull["comments"] {
                let activity = match items(&pull["comments"]).len().cmp(&items(&before["comments"]).len()) {
                    std::cmp::Ordering::Greater => "created",
                    std::cmp::Ordering::Equal => "edited",
                    std::cmp::Ordering::Less => "deleted",
                };
                events.push(Event::on_branch("issue_comment", activity, "main", main));
            }
        }
        events
    }
}
