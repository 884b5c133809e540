//! Seeded sequences of what people do to a tree of stacked pull requests, against the real programs and Gitea (rule G12).
//!
//! After each event, every pull request must show exactly its own edits, and the target must have those that were merged. Only a review
//! or a failure may cause a model request. `STRATAVORE_SEQUENCES=40..50` selects the seeds.

mod judge;
mod model;

use std::path::Path;
use std::time::{Duration, Instant};

use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::survival::either;
use stratavore_test_forge::{Kind, Repo};

use self::model::{Edit, Files, Task, edited, first_files, line_of, script};
use super::sequences::{Dice, seeds};

/// Before the remaining pull requests are merged.
const EVENTS: usize = 3;
const TASKS_MAX: usize = 4;
/// The seeds are dealt out to so many tests, each of which has one cluster.
const TESTS: u64 = 3;

#[derive(Debug, Clone, Copy)]
enum Method {
    Commit,
    Squash,
    Rebase,
}

#[derive(Debug, Clone, Copy)]
enum Closing {
    Reopened,
    Included,
    Dropped,
}

/// What happens to one pull request.
#[derive(Debug, Clone, Copy)]
enum Event {
    /// The model corrects a file, adds a line, and removes a file and a line.
    Review,
    Commit,
    /// A person replaces all of its commits, and leaves some of their edits out.
    Rewrite,
    /// A person's commit fails the check, and a later one mends that.
    Failure,
    TargetMoves,
    Close(Closing),
    /// Into the target, or into its parent.
    Merge {
        method: Method,
        deletes_branch: bool,
    },
}

/// It strikes while the pull requests follow an event.
#[derive(Debug, Clone, Copy)]
enum Fault {
    LeaderDies,
    HostRestarts,
    HostIsLost,
}

struct Sequence<'a> {
    farm: &'a mut ForgeFarm,
    repo: Repo,
    seed: u64,
    dice: Dice,
    is_signed: bool,
    tasks: Vec<Task>,
    /// What `main` must have.
    target: Files,
    done: Vec<String>,
}

impl<'a> Sequence<'a> {
    /// Each has a repository and a project of its own.
    fn begin(farm: &'a mut ForgeFarm, seed: u64, signing_key: &Path) -> Self {
        let (project, target) = (format!("s{seed}"), first_files(TASKS_MAX));
        let files = Vec::from_iter(target.iter().map(|(path, text)| (path.as_str(), text.as_str())));
        let repo = farm.forge.create_repo(&project, &files);
        farm.cli(&["new", &project, "--repo", &repo.git_url()]).ok();
        for (name, value) in farm.login().into_iter().filter(|(name, _)| name != "OPENAI_API_KEY") {
            farm.cli_with_input(&["secrets", "set", &name, "--project", &project], &value).ok();
        }
        // At shorter intervals each change is read three times, which keeps Gitea busy.
        let connect = ["forge", "connect", &project, "--poll", "3s", "--ci-wait", "1ms"];
        farm.cli_with_input(&connect, &farm.forge.token()).ok();
        // Evidence doubles the cost of a sequence.
        farm.line(&format!("projects set {project} --isolation sandbox --evidence={}", seed % 10 == 9));
        let is_signed = seed % 2 == 1;
        if is_signed {
            farm.line(&format!("forge set {project} --signing-key {}", signing_key.display()));
        }
        Self {
            farm,
            repo,
            seed,
            dice: Dice::new(seed),
            is_signed,
            tasks: Vec::new(),
            target,
            done: Vec::new(),
        }
    }

    fn story(&self) -> String {
        format!("seed {} ({})", self.seed, self.done.join(", "))
    }

    /// Differs for each event.
    fn mark(&self) -> String {
        format!("s{}-e{}x", self.seed, self.done.len())
    }

    fn open(&self) -> Vec<usize> {
        (0..self.tasks.len()).filter(|at| self.tasks[*at].is_open).collect()
    }

    fn children(&self, parent: usize) -> Vec<usize> {
        self.open().into_iter().filter(|at| self.tasks[*at].parent == Some(parent)).collect()
    }

    fn pick<T: Copy>(&mut self, among: &[T]) -> T {
        among[self.dice.draw(among.len() as u64) as usize]
    }

    fn launch_tree(&mut self) {
        for at in 0..self.pick(&[3, TASKS_MAX]) {
            let parent = (at > 0).then(|| (at - 1).saturating_sub(self.pick(&[0, 0, 1])));
            let name = format!("s{}-t{at}", self.seed);
            let mut edits = Vec::from(
                ["work", "scratch", "helper"].map(|file| Edit::write(&format!("{file}-{at}"), "draft")),
            );
            edits.extend(
                ["kept", "draft"].map(|word| Edit::AddLine { section: at, line: format!("{word}-{at}") }),
            );
            edits.extend(
                parent
                    .filter(|parent| parent + 1 == at)
                    .map(|parent| Edit::remove(&format!("helper-{parent}"))),
            );
            let (project, task) = (format!("s{}", self.seed), format!("{} # task-{name}.", script(&edits)));
            let after = parent.map(|parent| format!("--after={}", self.tasks[parent].name));
            let words = ["run", "-d", "--pr", "--project", &project, "--name", &name, &task];
            self.farm.cli(&Vec::from_iter(words.into_iter().chain(after.as_deref()))).ok();
            self.tasks.push(Task { name, is_open: true, parent, edits, ..Task::default() });
        }
        self.done.push(format!("parents {:?}", Vec::from_iter(self.tasks.iter().map(|task| task.parent))));
        for task in &mut self.tasks {
            let row = self.farm.await_pull(&task.name, "ready", "");
            let pull = self.repo.pull(row["number"].as_u64().unwrap());
            (task.number, task.branch) = (pull.number, pull.branch);
        }
    }

    fn draw_merge(&mut self) -> Event {
        let method = self.pick(&[Method::Commit, Method::Squash, Method::Rebase]);
        Event::Merge { method, deletes_branch: self.pick(&[false, true]) }
    }

    fn draw_event(&mut self, at: usize) -> Event {
        match (self.dice.draw(16), self.children(at).len()) {
            (0..=3, _) => Event::Review,
            (4..=6, _) | (9..=12, 0) => Event::Commit,
            (7 | 8, _) => Event::Rewrite,
            (9, _) => Event::Failure,
            (10..=12, 1) => {
                Event::Close(self.pick(&[Closing::Reopened, Closing::Included, Closing::Dropped]))
            }
            (10..=12, _) => Event::Close(self.pick(&[Closing::Reopened, Closing::Dropped])),
            (13, _) => Event::TargetMoves,
            _ => self.draw_merge(),
        }
    }

    fn review(&mut self, at: usize) {
        let mark = self.mark();
        let edits = [
            Edit::write(&format!("work-{at}"), &mark),
            Edit::AddLine { section: at, line: mark.clone() },
            Edit::remove(&format!("scratch-{at}")),
            Edit::RemoveLine { line: format!("draft-{at}") },
        ];
        let (wish, reply) = (format!("Correct {mark}"), format!("Corrected {mark}."));
        self.farm.stub.teach(&wish, &format!("{} ;; say: {reply}", script(&edits)));
        let task = &mut self.tasks[at];
        task.edits.extend(edits);
        self.repo.comment("writer", task.number, &format!("@bot {wish}"));
        self.await_rows(&[at], "the review's reply", |task, _| {
            self.repo.comments(task.number).iter().any(|comment| comment.body.contains(&reply))
        });
    }

    fn commit(&mut self, at: usize, file: &str, line: &str) {
        let message = format!("By hand: {line} in {file}");
        let task = &mut self.tasks[at];
        let content = line_of(file, line) + "\n";
        self.repo.commit("writer", &task.branch, &message, &[(&format!("src/{file}"), &content)]);
        task.edits.push(Edit::write(file, line));
        task.persons_commits.push(message);
    }

    fn rewrite(&mut self, at: usize) {
        let (mark, fork) = (self.mark(), self.fork_of(&self.tasks[at]));
        let edits = vec![
            Edit::write(&format!("work-{at}"), &mark),
            Edit::write(&format!("helper-{at}"), "draft"),
            Edit::AddLine { section: at, line: mark.clone() },
        ];
        let (files, message) = (edited(self.files(&fork), &edits), format!("By hand: start again in {mark}"));
        let files = Vec::from_iter(files.iter().map(|(path, text)| (path.as_str(), text.as_str())));
        let task = &mut self.tasks[at];
        self.repo.force_commit("writer", &task.branch, &fork, &message, &files);
        (task.edits, task.persons_commits) = (edits, vec![message]);
    }

    fn fail(&mut self, at: usize) {
        let file = format!("risky-{}", self.mark());
        self.commit(at, &file, "BAD");
        self.await_rows(&[at], "the failure", |_, row| row["state"] == "stuck");
        let mut above = self.children(at);
        for other in self.open() {
            above.extend(self.tasks[other].parent.filter(|parent| above.contains(parent)).map(|_| other));
        }
        self.await_rows(&above, "drafts above the failure", |task, row| {
            row["state"] == "draft" && self.repo.pull(task.number).is_draft
        });
        self.commit(at, &file, "mended");
    }

    /// The children of a task that has ended move down.
    fn end(&mut self, at: usize) {
        let (parent, tip) = (self.tasks[at].parent, self.repo.head("main"));
        for child in self.children(at) {
            self.tasks[child].parent = parent;
            self.tasks[child].needed_commit.clone_from(&tip);
        }
        self.tasks[at].is_open = false;
    }

    fn close(&mut self, at: usize, closing: Closing) {
        let (number, children) = (self.tasks[at].number, self.children(at));
        self.repo.close("writer", number);
        self.await_rows(&children, "the children of a closed one", |_, row| row["state"] == "stuck");
        let choice = match closing {
            Closing::Reopened => return self.repo.reopen("writer", number),
            Closing::Dropped => "drop its changes",
            Closing::Included => {
                let [closed, child] = self.tasks.get_disjoint_mut([at, children[0]]).unwrap();
                child.edits.splice(..0, closed.edits.drain(..));
                child.persons_commits.append(&mut closed.persons_commits);
                "include its changes"
            }
        };
        self.end(at);
        for child in children {
            self.farm.answer(&self.tasks[child].name, "closed without a merge", &[choice]);
        }
    }

    fn merge(&mut self, at: usize, method: Method, deletes_branch: bool) {
        let task = &mut self.tasks[at];
        match method {
            Method::Commit => self.repo.merge("writer", task.number),
            Method::Squash => self.repo.squash("writer", task.number),
            Method::Rebase => self.repo.rebase("writer", task.number),
        }
        if deletes_branch {
            self.repo.delete_branch("writer", &task.branch);
        }
        let (edits, commits) = (std::mem::take(&mut task.edits), std::mem::take(&mut task.persons_commits));
        match task.parent {
            None => self.target = edited(std::mem::take(&mut self.target), &edits),
            Some(parent) => {
                self.tasks[parent].edits.extend(edits);
                self.tasks[parent]
                    .persons_commits
                    .extend(commits.into_iter().filter(|_| !matches!(method, Method::Squash)));
            }
        }
        self.end(at);
    }

    fn move_target(&mut self) {
        let mark = self.mark();
        self.repo.commit(
            "writer",
            "main",
            "Move on",
            &[(&format!("src/{mark}"), &(line_of(&mark, "other") + "\n"))],
        );
        self.target = edited(std::mem::take(&mut self.target), &[Edit::write(&mark, "other")]);
    }

    fn strike(&mut self, fault: Fault) {
        let delay = Duration::from_millis(500 + self.dice.draw(3000));
        self.done.push(format!("{fault:?} after {delay:?}"));
        std::thread::sleep(delay);
        let host = self.farm.agents.len() - 1;
        match fault {
            Fault::LeaderDies => {
                self.farm.farm.kill_node();
                self.farm.farm.start_node();
            }
            Fault::HostRestarts => {
                self.farm.farm.kill_agent(host);
                self.farm.farm.boot(host);
            }
            Fault::HostIsLost => {
                self.farm.farm.destroy(host);
                self.farm.line(&format!("hosts remove host-{host} --force"));
                self.farm.farm.add_host();
            }
        }
    }

    fn act(&mut self, at: usize, event: Event) {
        let mut before = self.requests();
        self.done.push(format!("{event:?} of t{at}"));
        match event {
            Event::Review => self.review(at),
            Event::Commit => self.commit(at, &format!("note-{}", self.mark()), "note"),
            Event::Rewrite => self.rewrite(at),
            Event::Failure => self.fail(at),
            Event::TargetMoves => self.move_target(),
            Event::Close(closing) => self.close(at, closing),
            Event::Merge { method, deletes_branch } => self.merge(at, method, deletes_branch),
        }
        if !self.open().is_empty() && self.dice.draw(8) == 0 {
            let fault = self.pick(&[Fault::LeaderDies, Fault::HostRestarts, Fault::HostIsLost]);
            self.strike(fault);
        }
        self.judge();
        let mut after = self.requests();
        if matches!(event, Event::Review | Event::Failure) {
            assert!(after.remove(&Some(at)) > before.remove(&Some(at)), "no request in {}", self.story());
        }
        assert_eq!(after, before, "the model's requests by task in {}", self.story());
    }

    fn play(mut self) {
        let began = Instant::now();
        self.launch_tree();
        self.judge();
        for _ in 0..EVENTS {
            // What happens to a parent matters most, so those count twice.
            let mut choices = self.open();
            choices.extend(self.open().into_iter().filter(|at| !self.children(*at).is_empty()));
            let at = self.pick(&choices);
            let event = self.draw_event(at);
            self.act(at, event);
        }
        while let Some(at) = self.open().into_iter().find(|at| self.tasks[*at].parent.is_none()) {
            // Half of the merges are into a target that has moved.
            if self.pick(&[false, true]) {
                self.done.push("TargetMoves".into());
                self.move_target();
            }
            let merge = self.draw_merge();
            self.act(at, merge);
        }
        self.await_rows(&Vec::from_iter(0..self.tasks.len()), "all to end", |_, row| {
            row["state"] == "merged" || row["state"] == "closed"
        });
        assert_eq!(self.repo.pulls().len(), self.tasks.len(), "the pull requests in {}", self.story());
        self.farm.line(&format!("forge disconnect s{} --yes", self.seed));
        eprintln!("{} holds, after {:.0?}", self.story(), began.elapsed());
    }
}

fn play_share(share: u64) {
    let mut farm = super::farm(Kind::Gitea);
    let signing_key = farm.repo.add_signing_key("bot");
    farm.line("forge disconnect web");
    // Checks would get this key, so no check run could take their place.
    farm.line("secrets remove OPENAI_API_KEY");
    farm.stub.teach(":BAD", "say: I cannot mend that.");
    for seed in seeds(either(0..TESTS, 0..30)).filter(|seed| seed % TESTS == share) {
        Sequence::begin(&mut farm, seed, &signing_key).play();
    }
}

#[test]
fn g12_a_stack_stays_correct_in_the_first_third_of_the_sequences() {
    play_share(0);
}

#[test]
fn g12_a_stack_stays_correct_in_the_second_third_of_the_sequences() {
    play_share(1);
}

#[test]
fn g12_a_stack_stays_correct_in_the_last_third_of_the_sequences() {
    play_share(2);
}
