//! Random trees of tasks on Gitea, through reviews, rewrites, failures and merges (rule G12). The judge goes by the forge, and by what
//! each task was meant to change. `STRATAVORE_STACK_SEEDS=4,20` plays only those sequences.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde_json::Value;
use stratavore_chaos::eventually::eventually;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::sessions::TIMEOUT;
use stratavore_test_forge::Repo;

use super::changes::checked_farm;
use super::mention;

const SEQUENCES: u64 = 30;
/// The later sequences are signed.
const UNSIGNED: u64 = 15;
/// Sequences are played side by side, each lane into its own branch.
const TARGETS: [&str; 3] = ["main", "release", "next"];
const EVENTS: usize = 2;
const PAUSE: Duration = Duration::from_secs(1);

/// By path, the new content, or `None` for a deletion.
type Edits = BTreeMap<String, Option<String>>;
type Merge = fn(&Repo, &str, u64);

struct Task {
    name: String,
    parent: Option<usize>,
    edits: Edits,
    number: u64,
    is_open: bool,
    /// A person's commit, which its branch must keep.
    kept: Option<String>,
}

impl Task {
    fn branch(&self) -> String {
        format!("stratavore/{}", self.name)
    }

    fn path(&self, file: &str) -> String {
        format!("src/{}-{file}", self.name)
    }

    /// What it adds and then deletes is no change.
    fn add(&mut self, edits: Edits) {
        for (path, content) in edits {
            if content.is_none() && self.edits.contains_key(&path) {
                self.edits.remove(&path);
            } else {
                self.edits.insert(path, content);
            }
        }
    }
}

fn script(edits: &Edits) -> String {
    let step = |(path, content): (&String, &Option<String>)| match content {
        Some(content) => format!("echo {} >{path}", content.trim_end()),
        None => format!("rm {path}"),
    };
    Vec::from_iter(edits.iter().map(step)).join("; ")
}

struct Sequence<'a> {
    farm: &'a ForgeFarm,
    target: &'a str,
    seed: u64,
    draws: u64,
    tasks: Vec<Task>,
    /// What the target must have gained.
    merged: Edits,
    story: Vec<String>,
}

impl Sequence<'_> {
    fn draw(&mut self, count: usize) -> usize {
        self.draws += 1;
        BuildHasherDefault::<DefaultHasher>::default().hash_one((self.seed, self.draws)) as usize % count
    }

    /// Of all tasks but `asked`. Only a task's own conversation names its file `work`.
    fn model_requests(&self, asked: Option<usize>) -> usize {
        let tasks = self.tasks.iter().enumerate().filter(|(at, _)| Some(*at) != asked);
        let paths = Vec::from_iter(tasks.map(|(_, task)| task.path("work")));
        let requests = self.farm.stub.requests();
        requests.iter().filter(|request| paths.iter().any(|path| request.body.contains(path))).count()
    }

    fn open(&self) -> Vec<usize> {
        (0..self.tasks.len()).filter(|at| self.tasks[*at].is_open).collect()
    }

    fn base(&self, at: usize) -> String {
        self.tasks[at].parent.map_or_else(|| self.target.into(), |parent| self.tasks[parent].branch())
    }

    fn launch(&mut self, at: usize) {
        let parent = (at > 0).then(|| at - 1 - self.draw(at.min(2)));
        let name = format!("s{:02}t{at}", self.seed);
        let mut task = Task { name, parent, edits: Edits::new(), number: 0, is_open: true, kept: None };
        task.edits = ["work", "draft", "helper"].map(|file| (task.path(file), Some("first\n".into()))).into();
        if let Some(parent) = parent.filter(|parent| parent + 1 == at) {
            task.edits.insert(self.tasks[parent].path("helper"), None);
        }
        let place = match parent {
            Some(parent) => format!("--after={}", self.tasks[parent].name),
            None => format!("--branch={}", self.target),
        };
        let prompt = format!("run: {}", script(&task.edits));
        self.farm.cli(&["run", "-d", "--pr", "--project", "web", "--name", &task.name, &place, &prompt]).ok();
        self.story.push(format!("{at} on {parent:?}"));
        self.tasks.push(task);
    }

    /// Returns the number of the task's pull request, if that is ready and shows exactly the task's edits.
    fn judge(&self, at: usize, rows: &[Value]) -> Result<u64, String> {
        let (repo, task, base) = (&self.farm.repo, &self.tasks[at], self.base(at));
        let row = rows.iter().find(|row| row["session"] == task.name).ok_or("a row is missing")?;
        let number = row["number"].as_u64().filter(|_| row["state"] == "ready" && row["base"] == base);
        let pull = repo.pull(number.ok_or_else(|| row.to_string())?);
        let shown = repo.changes(&base, &pull.branch);
        let has = |commit: &String| repo.log(&format!("{}..{commit}", pull.branch)).is_empty();
        let is_right = pull.base == base
            && !pull.is_draft
            && shown == task.edits
            && (task.parent.is_none() || has(&base))
            && task.kept.iter().all(has)
            && (task.number == 0 || task.number == pull.number);
        if is_right { Ok(pull.number) } else { Err(format!("{shown:?} for {:?} in {pull:#?}", task.edits)) }
    }

    fn await_rows<T>(&self, what: &str, holds: impl Fn(&[Value]) -> Result<T, String>) -> T {
        eventually(&format!("sequence {} to {what} after {:?}", self.seed, self.story), TIMEOUT, || {
            std::thread::sleep(PAUSE);
            holds(&self.farm.line("pr -o json").items("PullList"))
        })
    }

    fn settle(&mut self) {
        let open = self.open();
        let numbers: Vec<u64> =
            self.await_rows("settle", |rows| open.iter().map(|at| self.judge(*at, rows)).collect());
        for (at, number) in open.into_iter().zip(numbers) {
            self.tasks[at].number = number;
        }
    }

    /// Waits until no child of the task is ready, neither in the cluster nor on the forge.
    fn await_held_children(&self, at: usize) {
        let children =
            Vec::from_iter(self.tasks.iter().filter(|task| task.is_open && task.parent == Some(at)));
        self.await_rows("hold the children", |rows| {
            let is_held = |child: &&Task| {
                rows.iter().any(|row| row["session"] == child.name && row["state"] != "ready")
                    && self.farm.repo.pull(child.number).is_draft
            };
            if children.iter().all(is_held) { Ok(()) } else { Err(format!("{rows:?}")) }
        });
    }

    fn correction(&mut self, at: usize) -> Edits {
        let task = &self.tasks[at];
        let mut edits = Edits::from([(task.path("work"), Some(format!("version-{}\n", self.draws)))]);
        edits.extend(task.edits.contains_key(&task.path("draft")).then(|| (task.path("draft"), None)));
        self.tasks[at].add(edits.clone());
        edits
    }

    /// A person commits what `script` does, and pushes it.
    fn push(&mut self, at: usize, script: &str) {
        let (target, branch) = (self.target, self.tasks[at].branch());
        self.tasks[at].kept = Some(self.farm.laptop(&format!(
            "cd {target}; git fetch -q; git checkout -q --detach origin/{branch}; {script}; git add -A; git commit -qm 'By hand'
            git push -qf origin HEAD:{branch}; git rev-parse HEAD"
        )).trim().into());
    }

    fn event(&mut self) {
        let (farm, open) = (self.farm, self.open());
        let has_child = |at: &usize| open.iter().any(|other| self.tasks[*other].parent == Some(*at));
        let parents = Vec::from_iter(open.iter().copied().filter(has_child));
        if parents.is_empty() {
            return;
        }
        let at = parents[self.draw(parents.len())];
        let kinds = [
            "review",
            "review",
            "push",
            "rewrite",
            "failure",
            "reopening",
            "new target",
            "merge",
            "merge down",
        ];
        let kind = kinds[self.draw(kinds.len())];
        self.story.push(format!("{kind} of {at}"));
        let asked = ["review", "failure"].contains(&kind).then_some(at);
        let (number, requests) = (self.tasks[at].number, self.model_requests(asked));
        match kind {
            "review" => {
                let words = format!("Correct {}-{}.", self.tasks[at].name, self.draws);
                let answer = format!("Done {}.", self.draws);
                mention(
                    farm,
                    number,
                    &words,
                    &format!("run: {} ;; say: {answer}", script(&self.correction(at))),
                );
                farm.await_comment(number, &answer);
            }
            "push" => {
                let edits = self.correction(at);
                self.push(at, &script(&edits));
            }
            "rewrite" => {
                let (edits, base) = (self.correction(at), self.base(at));
                self.push(
                    at,
                    &format!("git reset -q --soft $(git merge-base HEAD origin/{base}); {}", script(&edits)),
                );
            }
            "failure" => {
                let (path, name) = (self.tasks[at].path("broken"), self.tasks[at].name.clone());
                self.push(at, &format!("echo BAD >{path}"));
                self.await_held_children(at);
                self.await_rows("give up", |rows| {
                    let is_stuck = rows.iter().any(|row| row["session"] == name && row["state"] == "stuck");
                    if is_stuck { Ok(()) } else { Err(format!("{rows:?}")) }
                });
                self.push(at, &format!("rm {path}"));
            }
            "reopening" => {
                farm.repo.close("writer", number);
                self.await_held_children(at);
                farm.repo.reopen("writer", number);
            }
            "new target" => {
                let path = format!("src/other-{}-{}", self.seed, self.draws);
                farm.repo.commit("writer", self.target, "Move on", &[(&path, "other\n")]);
                self.merged.insert(path, Some("other\n".into()));
            }
            "merge" => self.merge(open[0]),
            _ => self.merge(open.into_iter().find(|child| self.tasks[*child].parent == Some(at)).unwrap()),
        }
        self.settle();
        assert_eq!(self.model_requests(asked), requests, "sequence {}: {:?}", self.seed, self.story);
    }

    fn merge(&mut self, at: usize) {
        let methods: [(&str, Merge); 3] =
            [("merge commit", Repo::merge), ("squash", Repo::squash), ("rebase", Repo::rebase)];
        // A branch that keeps a person's commit also keeps the old commits below that, which a rebase would apply again.
        let (method, merge) = methods[self.draw(if self.tasks[at].kept.is_some() { 2 } else { 3 })];
        let (repo, deletes) = (&self.farm.repo, self.draw(2) == 0);
        let Task { parent, number, ref edits, .. } = self.tasks[at];
        let edits = edits.clone();
        merge(repo, "writer", number);
        if deletes {
            repo.delete_branch("writer", &self.tasks[at].branch());
        }
        self.story.push(format!("{method} of {at}{}", if deletes { ", deleted" } else { "" }));
        self.tasks[at].is_open = false;
        for child in self.tasks.iter_mut().filter(|task| task.parent == Some(at)) {
            child.parent = parent;
        }
        match parent {
            Some(parent) => {
                self.tasks[parent].add(edits);
                self.tasks[parent].kept = repo.head(&self.tasks[parent].branch());
            }
            None => self.merged.extend(edits),
        }
    }

    fn play(mut self) {
        let (repo, began) = (&self.farm.repo, Instant::now());
        let start = repo.head(self.target).unwrap();
        for at in 0..3 + usize::from(self.draw(4) == 0) {
            self.launch(at);
        }
        self.settle();
        for _ in 0..EVENTS {
            self.event();
        }
        let requests = self.model_requests(None);
        while let Some(&bottom) = self.open().first() {
            self.merge(bottom);
            self.settle();
        }
        self.merged.retain(|_, content| content.is_some());
        let story = format!("sequence {}: {}", self.seed, self.story.join("; "));
        assert_eq!(repo.changes(&start, self.target), self.merged, "{story}");
        assert_eq!(self.model_requests(None), requests, "{story}");
        println!("{story} ({} s)", began.elapsed().as_secs());
    }
}

fn play_all(farm: &ForgeFarm, seeds: Vec<u64>) {
    let seeds = Mutex::new(seeds.into_iter());
    let next = || seeds.lock().unwrap().next();
    std::thread::scope(|scope| {
        for target in TARGETS {
            scope.spawn(move || {
                while let Some(seed) = next() {
                    let (tasks, merged, story) = Default::default();
                    Sequence { farm, target, seed, draws: 0, tasks, merged, story }.play();
                }
            });
        }
    });
}

#[test]
fn g12_thirty_sequences_leave_each_edit_in_the_target_once() {
    let seeds: Vec<u64> = match std::env::var("STRATAVORE_STACK_SEEDS") {
        Ok(list) => list.split(',').map(|seed| seed.parse().unwrap()).collect(),
        Err(_) => (0..SEQUENCES).collect(),
    };
    let farm = checked_farm();
    farm.stub.teach("BAD", "say: I cannot mend that.");
    let url = farm.repo.git_url_as("writer");
    for target in TARGETS {
        farm.laptop(&format!("git clone -q {url} {target}; git push -q origin HEAD:refs/heads/{target}"));
    }
    // The tasks start from the repository, and not from the laptop's files.
    farm.laptop("rm -rf .git .stratavore.yaml");
    let (unsigned, signed) = seeds.into_iter().partition(|seed| *seed < UNSIGNED);
    play_all(&farm, unsigned);
    farm.line(&format!("forge set web --signing-key {}", farm.repo.add_signing_key("bot").display()));
    play_all(&farm, signed);
}
