//! Random trees of tasks whose pull requests build on each other (rule G12), with reviews, rewrites, merges and closures. The judge goes
//! by the forge, and by what each task was meant to change.

mod host;
mod repository;

use std::collections::BTreeMap;
use std::sync::Arc;

use stratavore_contributions::{Activity, Answer, Contribution, Session};
use stratavore_forge::{EventKind, PullRequest};
use stratavore_model::forge::{ContributionState, ContributionStatus};
use uuid::Uuid;

pub(super) use self::repository::Repository;
use self::repository::{Edits, Files, SECRET, Task, edited, tip};
use super::world::{Conversation, World};

/// Enough for a change to climb the highest stack, also through lost answers.
const CALM_S: u64 = 3000;
const EVENTS: usize = 6;

/// A part that is taken out, which the judge must notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutant {
    /// The host merges plainly.
    NoReplay,
    /// The forge ignores a new base.
    NoRetarget,
    /// The leader takes a failing parent for a ready one.
    NoReadiness,
}

/// Plays one seed, and returns how often each kind of thing happened.
///
/// # Errors
/// Says what the maintainer would complain about.
pub fn play(seed: u64) -> Result<BTreeMap<&'static str, u64>, String> {
    play_with(seed, None)
}

/// # Errors
/// As [`play`].
pub fn play_with(seed: u64, mutant: Option<Mutant>) -> Result<BTreeMap<&'static str, u64>, String> {
    World::run(seed, async move |world| Team::begin(world, mutant).work().await).verdict()
}

fn name(at: usize) -> String {
    format!("task-{at}")
}

fn pull_id(at: usize) -> String {
    format!("web/{at}")
}

fn edit(path: &str, at: usize, content: Option<String>) -> (String, Option<String>) {
    (format!("{path}-{at}"), content)
}

struct Team {
    world: World,
    /// What main must have, after the merges so far.
    merged: Files,
    /// By task, a person's commit that its branch must keep.
    kept: BTreeMap<usize, String>,
    count: usize,
}

impl Team {
    fn begin(world: World, mutant: Option<Mutant>) -> Self {
        let mut repository = Repository::default();
        repository.mutant = mutant;
        let root = repository.commit(&[], Files::new(), true);
        world.set_branch("main", vec![root]);
        world.state().stacks = Some(repository);
        let count = world.state().random.between(3, 7) as usize;
        if world.chance(500, "faults in a stack") {
            world.state().faults = 20;
        }
        let team = Self { world, merged: Files::new(), kept: BTreeMap::new(), count };
        let is_signed = team.world.chance(500, "signed stack");
        for at in 0..count {
            team.launch(at, is_signed);
        }
        team
    }

    fn with<T>(&self, action: impl FnOnce(&mut Repository) -> T) -> T {
        action(self.world.state().stacks.as_mut().expect("stacks"))
    }

    fn tip(&self, branch: &str) -> String {
        tip(&self.world.state().branches, branch).unwrap_or_default()
    }

    fn complain(&self, what: &str) {
        let mut state = self.world.state();
        let rows =
            Vec::from_iter(state.cluster.contributions.values().map(|row| format!("{:?}", row.status)));
        state.complaints.push(format!("{what}\n{}", rows.join("\n")));
    }

    /// The task has done its work on its parent's files.
    fn launch(&self, at: usize, is_signed: bool) {
        let parent = (at > 0).then(|| at - 1 - self.world.state().random.index(at.min(2)));
        let mut edits = Edits::from_iter(
            ["work", "draft", "helper", "shared"].map(|path| edit(path, at, Some(name(at)))),
        );
        let edits_parent = parent.filter(|parent| *parent + 1 == at);
        edits.extend(edits_parent.map(|parent| edit("helper", parent, None)));
        let shared = edits_parent.filter(|_| self.world.chance(400, "shared file"));
        edits.extend(shared.map(|parent| edit("shared", parent, Some(name(at)))));
        let is_held_back = at == 0 && self.world.chance(250, "held-back parent");
        let main = self.tip("main");
        self.with(|repository| {
            let mut start = parent.map_or(main, |parent| repository.tasks[parent].head.clone());
            if is_signed && parent.is_some() {
                // The forge gets other commits than the successor.
                start = repository.commit(
                    &[&repository.merge_base(&start, "s000000")],
                    repository.files(&start),
                    false,
                );
            }
            let mut files = edited(repository.files(&start), &edits);
            files.extend(is_held_back.then(|| (SECRET.into(), name(at))));
            let head = repository.commit(&[&start], files, false);
            let (handed, may_conflict) = (parent.map(|_| start), shared.is_some());
            repository.tasks.push(Task {
                parent,
                head,
                handed,
                intended: edits,
                may_conflict,
                ..Task::default()
            });
        });
        let facts = Session {
            name: name(at),
            person: "admin".into(),
            activity: Activity::Done,
            is_sandboxed: true,
            has_model: true,
            can_be_committed_at_rest: true,
            can_be_checked: true,
            ..Session::default()
        };
        self.world.state().conversations.push(Conversation { facts, ..Conversation::default() });
        host::report(&mut self.world.state(), at, "main");
        self.add_row(at, pull_id(at), "main");
    }

    fn add_row(&self, at: usize, id: String, base: &str) {
        let status = ContributionStatus {
            branch: format!("stratavore/{}", name(at)),
            base: base.into(),
            ..Default::default()
        };
        let session = Some(Uuid::from_u128(at as u128));
        let row = Contribution { id: id.clone(), revision: 1, session, status, ..Contribution::default() };
        self.world.state().cluster.contributions.insert(id, Arc::new(row));
    }

    /// Also does what the node does for a pull request that the forge has closed with its base.
    async fn wait(&self, seconds: u64) {
        for _ in 0..seconds.div_ceil(20) {
            self.world.wait(20).await;
            let rows = self.world.state().cluster.contributions.clone();
            for row in rows.values().filter(|row| !rows.contains_key(&format!("{}+", row.id))) {
                if let Some((target, session)) = row.orphaned_target().zip(row.session) {
                    let at = session.as_u128() as usize;
                    self.with(|repository| repository.tasks[at].earlier_pull = Some(row.id.clone()));
                    self.add_row(at, format!("{}+", row.id), target);
                }
            }
        }
    }

    fn row(&self, at: usize) -> Arc<Contribution> {
        let rows = &self.world.state().cluster.contributions;
        rows.values().rfind(|row| row.session == Some(Uuid::from_u128(at as u128))).expect("a row").clone()
    }

    /// By task, the open pull requests with their numbers.
    fn open(&self) -> BTreeMap<usize, (u64, PullRequest)> {
        let on_forge = |at| {
            let number = self.row(at).status.number;
            let thread = self.world.state().threads.get(&number)?.0.clone();
            Some((at, (number, thread.pull_request.clone().filter(|_| thread.is_open())?)))
        };
        (0..self.count).filter_map(on_forge).collect()
    }

    fn answer(&self, at: usize, choice: Option<usize>) {
        let id = self.row(at).id.clone();
        let question = format!("question-{}", self.world.next_id());
        let is_asked = self.world.state().cluster.inbox.get_mut(&id).map(|(asked, answer)| {
            let choice = choice.map(|at| asked.choices[at].clone()).unwrap_or_default();
            *answer = Some(Answer { question, person: "admin".into(), choice, text: "wish".into() });
        });
        if is_asked.is_none() {
            self.complain(&format!("{} waits for a person, and asks nobody", name(at)));
        }
    }

    fn review(&self, at: usize, number: u64, edits: Edits) {
        self.with(|repository| {
            repository.tasks[at].intended.extend(edits.clone());
            repository.tasks[at].pending.extend(edits);
        });
        self.world.act("writer", number, EventKind::Comment("@bot wish".into()));
    }

    fn judge(&self) {
        let open = self.open();
        let ready = |at: &usize| self.row(*at).status.state == ContributionState::Ready;
        for at in (0..self.count).filter(|at| self.row(*at).status.state.is_open() && !ready(at)) {
            if self.row(at).status.detail.is_empty()
                || self.row(at).status.state == ContributionState::Working
            {
                self.complain(&format!("{} waits without a cause", name(at)));
            }
        }
        for (at, (number, pull)) in &open {
            let parent =
                open.iter().find(|(_, (_, other))| other.branch == pull.base).map(|(parent, _)| parent);
            if parent.is_none() && pull.base != "main" {
                return self.complain(&format!("#{number} goes into a branch that has ended"));
            }
            if parent.is_some_and(|parent| !ready(parent)) {
                if ready(at) || !pull.is_draft {
                    self.complain(&format!("#{number} is ready above a pull request that is not"));
                }
                continue;
            }
            let base = self.tip(&pull.base);
            let (shows_own, has_base, has_kept, fails) = self.with(|repository| {
                let fork = repository.merge_base(&pull.head, &base);
                let expected = edited(repository.files(&fork), &repository.tasks[*at].intended);
                let has_kept = self.kept.get(at).is_none_or(|commit| repository.contains(&pull.head, commit));
                (
                    repository.files(&pull.head) == expected,
                    fork == base,
                    has_kept,
                    repository.fails(&pull.head, &fork),
                )
            });
            if !shows_own
                || !has_kept
                || (parent.is_some() && !has_base)
                || ready(at) == fails
                || pull.is_draft != fails
            {
                self.complain(&format!(
                    "#{number}: only its own edits {shows_own}, a person's commit {has_kept}, its parent's head {has_base}, fails {fails}"
                ));
            }
        }
    }

    async fn settle(&self) {
        self.wait(CALM_S).await;
        self.judge();
    }

    /// A person pushes to the branch, or replaces its commits.
    fn push(&mut self, at: usize, pull: &PullRequest, rewrites: bool) {
        let (base, content) = (self.tip(&pull.base), format!("version {}", self.world.next_id()));
        let edits = Edits::from([edit("work", at, Some(content)), edit("draft", at, None)]);
        let commit = self.with(|repository| {
            let parent = if rewrites { repository.merge_base(&pull.head, &base) } else { pull.head.clone() };
            repository.tasks[at].intended.extend(edits.clone());
            repository.commit(&[&parent], edited(repository.files(&pull.head), &edits), true)
        });
        self.kept.insert(at, commit.clone());
        self.world.set_branch(&pull.branch, vec![commit]);
    }

    fn merge(&mut self, at: usize, number: u64, pull: &PullRequest) {
        let (base, open) = (self.tip(&pull.base), self.open());
        let keeps_commits = self.world.chance(350, "merge commit");
        let parent = open.iter().find(|(_, (_, other))| other.branch == pull.base).map(|(parent, _)| *parent);
        let (commit, edits) = self.with(|repository| {
            let files =
                repository.merge_files(&repository.merge_base(&pull.head, &base), &pull.head, &base).0;
            let parents = if keeps_commits { vec![&*base, &*pull.head] } else { vec![&*base] };
            (repository.commit(&parents, files, true), repository.tasks[at].intended.clone())
        });
        match parent {
            Some(parent) => self.with(|repository| {
                repository.tasks[parent].intended.extend(edits);
                repository.tasks[parent].may_conflict |= repository.tasks[at].may_conflict;
            }),
            None => self.merged = edited(self.merged.clone(), &edits),
        }
        self.world.set_branch(&pull.base, vec![commit]);
        self.world.change(number, |thread| {
            thread.closed_at = Some(self.world.time());
            thread.pull_request = Some(PullRequest { is_merged: true, ..pull.clone() });
        });
        if !self.world.chance(600, "deleted branch") {
            return;
        }
        self.world.state().branches.remove(&pull.branch);
        let closes = self.world.chance(300, "closed with its base");
        for (number, child) in open.values().filter(|(_, child)| child.base == pull.branch) {
            self.world.change(*number, |thread| {
                if closes {
                    thread.closed_at = Some(self.world.time());
                } else {
                    thread.pull_request = Some(PullRequest { base: "main".into(), ..child.clone() });
                }
            });
        }
    }

    async fn close(&self, at: usize, number: u64, child: usize) {
        self.world.change(number, |thread| thread.closed_at = Some(self.world.time()));
        self.wait(CALM_S).await;
        if self.row(child).status.state != ContributionState::Stuck {
            self.complain("a pull request is not stuck although its parent was closed");
        }
        if self.world.chance(300, "reopened parent") {
            return self.world.change(number, |thread| thread.closed_at = None);
        }
        let includes = self.world.chance(500, "included parent");
        self.with(|repository| {
            let mut edits = if includes { repository.tasks[at].intended.clone() } else { Edits::new() };
            edits.append(&mut repository.tasks[child].intended);
            repository.tasks[child].intended = edits;
            repository.tasks[child].may_conflict |= repository.tasks[at].may_conflict;
        });
        self.answer(child, Some(usize::from(!includes)));
    }

    /// Call it at rest.
    async fn disturb(&mut self) {
        let open = self.open();
        let Some((at, (number, pull))) =
            self.world.state().random.pick(&Vec::from_iter(open.clone())).cloned()
        else {
            return;
        };
        let children = Vec::from_iter(
            open.iter().filter(|(_, (_, other))| other.base == pull.branch).map(|(at, _)| *at),
        );
        let content = Some(format!("version {}", self.world.next_id()));
        let correction = Edits::from([
            edit("work", at, content.clone()),
            edit("shared", at, content),
            edit("draft", at, None),
        ]);
        if self.world.chance(200, "failing parent") {
            self.review(at, number, [edit("broken", at, Some(String::new()))].into());
            self.settle().await;
            self.review(at, number, [edit("broken", at, None)].into());
        } else if self.world.chance(250, "person's push in a stack") {
            self.push(at, &pull, self.world.chance(500, "rewritten parent"));
        } else if children.len() == 1 && self.world.chance(300, "closed parent") {
            self.close(at, number, children[0]).await;
        } else if pull.base != "main" && self.world.chance(200, "merge into the parent") {
            self.merge(at, number, &pull);
        } else if pull.base == "main" && self.world.chance(400, "merge beside a review") {
            self.merge(at, number, &pull);
            if let Some((child, (number, _))) =
                self.open().into_iter().find(|(child, _)| children.contains(child))
            {
                self.review(child, number, [edit("draft", child, None)].into());
            }
        } else {
            let backup = self.world.state().cluster.clone();
            self.review(at, number, correction);
            if self.world.chance(200, "restore in a stack") {
                self.settle().await;
                self.world.restore(backup);
            }
        }
        self.world.wait_up_to(120_000).await;
        if self.world.chance(400, "new leader in a stack") {
            self.world.elect(20);
        }
    }

    async fn work(mut self) {
        self.settle().await;
        if self.with(|repository| repository.files(&repository.tasks[0].head).contains_key(SECRET)) {
            self.with(|repository| repository.tasks[0].pending.insert(SECRET.into(), None));
            self.answer(0, None);
            self.settle().await;
        }
        if self.open().len() != self.count {
            self.complain("not every task has a pull request");
        }
        for _ in 0..EVENTS {
            self.disturb().await;
            self.settle().await;
        }
        while let Some((at, (number, pull))) =
            self.open().into_iter().find(|(_, (_, pull))| pull.base == "main")
        {
            self.merge(at, number, &pull);
            self.settle().await;
        }
        let main = self.tip("main");
        let files = self.with(|repository| repository.files(&main));
        if files != self.merged || (0..self.count).any(|at| self.row(at).status.state.is_open()) {
            self.complain(&format!("main has {files:?}, and should have {:?}", self.merged));
        }
    }
}
