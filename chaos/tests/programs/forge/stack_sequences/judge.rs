//! Compares the forge with the model, once the pull requests have come to rest.

use std::collections::BTreeMap;

use serde_json::Value;
use stratavore_chaos::eventually::eventually;
use stratavore_chaos::sessions::TIMEOUT;

use super::Sequence;
use super::model::{Files, Task, edited};

impl Sequence<'_> {
    pub(super) fn files(&self, revision: &str) -> Files {
        let read = |path: String| (path.clone(), self.repo.file(revision, &path).unwrap());
        self.repo.files(revision).into_iter().map(read).collect()
    }

    pub(super) fn base_of(&self, task: &Task) -> &str {
        task.parent.map_or("main", |parent| &self.tasks[parent].branch)
    }

    /// The commit with which the forge compares the task's branch.
    pub(super) fn fork_of(&self, task: &Task) -> String {
        let below = self.repo.log(self.base_of(task));
        let mut own = self.repo.log(&task.branch).into_iter();
        own.find(|commit| below.contains(commit)).expect("a common commit").id
    }

    /// Waits until `holds` for the cluster's row of each of these tasks.
    pub(super) fn await_rows(&self, tasks: &[usize], what: &str, holds: impl Fn(&Task, &Value) -> bool) {
        eventually(&format!("{what} in {}", self.story()), TIMEOUT, || {
            let mut rows = self.farm.pulls();
            rows.retain(|row| self.tasks.iter().any(|task| row["session"] == task.name.as_str()));
            let is_met =
                |task: &Task| rows.iter().any(|row| row["session"] == task.name.as_str() && holds(task, row));
            if tasks.iter().all(|at| is_met(&self.tasks[*at])) {
                return Ok(());
            }
            let line = |row: &Value| {
                ["session", "state", "base", "detail"].map(|key| row[key].to_string()).join(" ")
            };
            Err(format!("{:#?}", Vec::from_iter(rows.iter().map(line))))
        });
    }

    /// It does not look at files, so that a wrong one is never waited out.
    fn settle(&self) {
        self.await_rows(&self.open(), "all to be ready", |task, row| {
            let needed = task.parent.map(|_| self.base_of(task)).or(task.needed_commit.as_deref());
            row["state"] == "ready"
                && row["base"] == self.base_of(task)
                && self.repo.head(&task.branch).is_some_and(|head| row["pushed"] == head)
                && needed.is_none_or(|needed| self.repo.log(&format!("{}..{needed}", task.branch)).is_empty())
        });
    }

    fn judge_pull(&self, task: &Task) {
        let context = format!("{} in {}", task.name, self.story());
        let pull = self.repo.pull(task.number);
        assert!(pull.is_open && !pull.is_draft && pull.base == self.base_of(task), "{context}: {pull:#?}");
        assert_eq!(
            self.files(&task.branch),
            edited(self.files(&self.fork_of(task)), &task.edits),
            "{context}"
        );

        let commits = self.repo.log(&format!("{}..{}", pull.base, task.branch));
        let mut of_person = Vec::from_iter(
            commits.iter().filter(|commit| commit.message.starts_with("By hand")).map(|commit| {
                assert!(commit.author.starts_with("writer "), "{context}: {commit:?}");
                commit.message.clone()
            }),
        );
        let mut expected = task.persons_commits.clone();
        of_person.sort();
        expected.sort();
        assert_eq!(of_person, expected, "{context}: {commits:#?}");

        if self.is_signed
            && let Some(newest) = commits.first().filter(|commit| commit.author.starts_with("bot "))
        {
            let path = format!("/git/commits/{}?stat=false&files=false", newest.id);
            let found = self.repo.api("writer", "GET", &path, Value::Null);
            // A person who squashes or rebases a child into it makes commits with the bot as their author.
            let is_persons = found["commit"]["committer"]["name"] == "writer";
            assert!(is_persons || found["commit"]["verification"]["verified"] == true, "{context}: {found}");
        }
    }

    pub(super) fn judge(&self) {
        self.settle();
        self.open().into_iter().for_each(|at| self.judge_pull(&self.tasks[at]));
        assert_eq!(self.files("main"), self.target, "the target in {}", self.story());
    }

    /// How often each task's model has been asked something. A conversation begins with the task's prompt.
    pub(super) fn requests(&self) -> BTreeMap<Option<usize>, usize> {
        let mut counts = BTreeMap::new();
        for request in self.farm.stub.requests() {
            // A task is told about those below it, which have lower positions.
            let mut positions = (0..self.tasks.len()).rev();
            let task =
                positions.find(|at| request.body.contains(&format!("# task-{}.", self.tasks[*at].name)));
            *counts.entry(task).or_default() += 1;
        }
        counts
    }
}
