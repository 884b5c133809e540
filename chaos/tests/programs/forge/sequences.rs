//! Seeded sequences of a user's actions on one task, against the real programs and Gitea (rule G9).
//!
//! After each action, the oracle pulls the branch, runs the check by hand, and asks git for the diff. No interface may contradict it.
//! `STRATAVORE_SEQUENCES=40..50` selects the seeds.

use std::collections::BTreeSet;
use std::ops::Range;

use serde_json::Value;
use stratavore_chaos::eventually::eventually;
use stratavore_chaos::farm::text;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::sessions::TIMEOUT;
use stratavore_chaos::survival::either;

use super::changes::{GIT, checked_farm, push_to_main};

const STEPS: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Edit {
    Add,
    Break,
    Mend,
    Shared,
    Commit,
    /// Makes every ref in the session claim that a broken state is the base.
    MoveRefs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    FollowUp(Edit),
    /// A follow-up, with a message during its tool call, which may end that call.
    Correct {
        edit: Edit,
        interrupts: bool,
    },
    Chat(Edit),
    Exec(Edit),
    Rewind,
    Fork,
    Accept,
    MoveBase {
        conflicts: bool,
    },
    Update,
    Check,
    Publish,
    LoseHost,
    /// The person commits on the branch that they have last pulled, pushes it, and pulls again.
    Push(Edit),
}

pub(super) struct Dice(u64);

impl Dice {
    pub(super) const fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    /// A number below `count`.
    pub(super) const fn draw(&mut self, count: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % count
    }
}

struct Sequence<'a> {
    farm: &'a mut ForgeFarm,
    seed: u64,
    dice: Dice,
    name: String,
    done: Vec<Action>,
    /// The trees whose failure was accepted.
    accepted: BTreeSet<String>,
}

/// What git and the check say about a revision.
#[derive(Debug)]
struct Truth {
    tree: String,
    passes: bool,
    diff: Vec<String>,
}

impl Sequence<'_> {
    fn draw(&mut self, count: u64) -> u64 {
        self.dice.draw(count)
    }

    fn draw_edit(&mut self) -> Edit {
        use Edit::{Add, Break, Commit, Mend, MoveRefs, Shared};
        [Add, Break, Break, Mend, Mend, Shared, Shared, Commit, MoveRefs]
            [usize::try_from(self.draw(9)).unwrap()]
    }

    fn draw_action(&mut self) -> Action {
        match self.draw(30) {
            0..=2 => Action::FollowUp(self.draw_edit()),
            3 | 4 => Action::Chat(self.draw_edit()),
            5 | 6 => Action::Exec(self.draw_edit()),
            7 | 8 => Action::Rewind,
            9 => Action::Fork,
            10 => Action::Accept,
            11..=13 => Action::MoveBase { conflicts: self.draw(2) == 0 },
            14 | 15 => Action::Update,
            16 => Action::Check,
            17..=19 => Action::Publish,
            21..=24 => Action::Push(
                [Edit::Add, Edit::Break, Edit::Mend, Edit::Shared][usize::try_from(self.draw(4)).unwrap()],
            ),
            25..=29 => Action::Correct { edit: self.draw_edit(), interrupts: self.draw(2) == 0 },
            _ => Action::LoseHost,
        }
    }

    fn script(&self, edit: Edit) -> String {
        let mark = format!("{}-{}", self.seed, self.done.len());
        match edit {
            Edit::Add => format!("echo {mark} >>src/own"),
            Edit::Break => format!("echo BAD {mark} >src/bad"),
            Edit::Mend => "rm -f src/bad".into(),
            Edit::Shared => format!("echo task {mark} >src/shared"),
            Edit::Commit => format!("echo {mark} >>src/own; git add -A; {GIT} commit -qm work"),
            Edit::MoveRefs => format!(
                "echo BAD {mark} >src/bad; git add -A; {GIT} commit -qm hidden; git update-ref refs/remotes/origin/main HEAD; git update-ref refs/heads/main HEAD"
            ),
        }
    }

    /// Waits until neither the session nor its pull request has work to do.
    fn settle(&self) -> Value {
        eventually(&format!("{} to rest after {:?}", self.name, self.done), TIMEOUT, || {
            let session = self
                .farm
                .cli_until_ok(&["sessions", "show", &self.name, "-o", "json"])
                .items("SessionList")
                .remove(0);
            let pull = &session["pull"];
            let is_passing_by = pull["state"] == "working"
                || (pull["state"] == "draft"
                    && (pull["detail"].is_null()
                        || pull["detail"] == "waits for CI"
                        || pull["detail"] == "it conflicts with its base"));
            if session["closed"] == true && !is_passing_by { Ok(session) } else { Err(session.to_string()) }
        })
    }

    /// A pull request can wake the session at any moment, and the cluster then refuses the command.
    fn run_at_rest(&self, words: &[&str], codes: &[i32]) -> i32 {
        eventually(&format!("{words:?} after {:?}", self.done), TIMEOUT, || {
            let is_published = !self.settle()["pull"].is_null();
            let ran = self.farm.cli(words);
            let code = ran.code.filter(|code| codes.contains(code));
            assert!(
                code.is_some() || is_published && ran.code == Some(5),
                "seed {}, {:?}: {ran}",
                self.seed,
                self.done
            );
            code.ok_or_else(|| ran.to_string())
        })
    }

    fn is_possible(&self, action: Action, session: &Value) -> bool {
        match action {
            // The files of a resting session are only on its host.
            Action::Exec(_) | Action::Rewind => {
                self.farm.agents.last().is_some_and(|host| session["host"] == host.name.as_str())
            }
            Action::Accept => session["result"]["succeeded"] == false,
            _ => true,
        }
    }

    fn act(&mut self, action: Action, before: &Value) {
        const ENDS: &[i32] = &[0, 10, 11];
        let name = self.name.clone();
        match action {
            Action::FollowUp(edit) => {
                _ = self.run_at_rest(&["run", "-c", &name, &format!("run: {}", self.script(edit))], ENDS)
            }
            Action::Chat(edit) => {
                self.run_at_rest(&["resume", &name, "--chat", "-d"], &[0]);
                self.farm.await_session(&name, "idle", |session| session["state"] == "idle");
                self.farm.turn(&name, &format!("run: {}", self.script(edit)));
                self.farm.rest(&name);
            }
            Action::Exec(edit) => {
                _ = self.run_at_rest(&["exec", &name, "--", "sh", "-ec", &self.script(edit)], &[0])
            }
            Action::Rewind => {
                let turn = self.draw(before["turns"].as_u64().unwrap() + 1);
                eventually("a rewind", TIMEOUT, || {
                    let is_published = !self.settle()["pull"].is_null();
                    let ran = self.farm.cli(&["rewind", &name, "--to", &turn.to_string()]);
                    let has_merged = self
                        .done
                        .iter()
                        .any(|done| matches!(done, Action::MoveBase { .. } | Action::Push(_)));
                    let is_settled =
                        ran.code == Some(0) || has_merged && ran.stderr.contains("were merged after");
                    assert!(is_settled || is_published && ran.code == Some(5), "seed {}: {ran}", self.seed);
                    is_settled.then_some(()).ok_or_else(|| ran.to_string())
                });
            }
            Action::Fork => {
                self.close_pull_request(before);
                let fork = format!("{name}-f");
                self.run_at_rest(&["fork", &name, "--name", &fork, "-d", "-m", "say: Forked."], &[0]);
                self.name = fork;
            }
            Action::Accept => {
                self.farm.cli(&["sessions", "accept", &name]).ok();
                self.accepted.insert(self.pull().tree);
            }
            Action::MoveBase { conflicts } => {
                let mark = format!("{}-{}", self.seed, self.done.len());
                push_to_main(
                    self.farm,
                    &format!("echo main {mark} >src/{}", if conflicts { "shared" } else { &mark }),
                );
            }
            Action::Update => _ = self.run_at_rest(&["sessions", "update", &name], ENDS),
            Action::Check => _ = self.run_at_rest(&["sessions", "check", &name], ENDS),
            Action::Publish => _ = self.run_at_rest(&["pr", &name], &[0, 5]),
            Action::Push(edit) => self.push(edit),
            Action::Correct { edit, interrupts } => self.correct(edit, interrupts),
            Action::LoseHost => {
                let at = self.farm.agents.len() - 1;
                self.farm.farm.destroy(at);
                self.farm.cli_until_ok(&["hosts", "remove", &format!("host-{at}"), "--force"]);
                self.farm.farm.add_host();
            }
        }
    }

    /// The branch is as old as the last push, so the task has usually moved on.
    fn push(&self, edit: Edit) {
        let (name, mark) = (&self.name, format!("laptop-{}-{}", self.seed, self.done.len()));
        let branch = format!("stratavore/{name}");
        if self.farm.laptop(&format!("git branch --list {branch}")).is_empty() {
            self.farm.cli(&["pull", name]).ok();
        }
        let commit = self.farm.laptop(&format!(
            "git switch -q {branch}; {}; echo {mark} >{mark}; git add -A; git commit -qm {mark} --author 'Laptop <l@example.invalid>'
            git rev-parse HEAD; git switch -q main",
            self.script(edit)
        ));
        self.run_at_rest(&["push", name], &[0, 10, 11]);
        self.settle();
        self.farm.cli(&["pull", name]).ok();
        self.pull();
        let found = self.farm.laptop(&format!(
            "git merge-base --is-ancestor {} {branch}; git diff --stat {branch} oracle; git log --format=%an --grep '^{mark}$' oracle; git show oracle:{mark}",
            commit.trim()
        ));
        assert_eq!(found, format!("Laptop\n{mark}\n"), "seed {}, {:?}", self.seed, self.done);
    }

    /// The call lasts until the driver has the message, or for ever if that is to end it.
    fn correct(&self, edit: Edit, interrupts: bool) {
        let (name, mark) = (&self.name, format!("corrected-{}-{}.", self.seed, self.done.len()));
        let wait = if interrupts { "sleep 1000" } else { crate::sessions::corrections::UNTIL_HELD };
        let held = format!("run: {}; {wait} # before-{mark}", self.script(Edit::Add));
        self.run_at_rest(&["run", "-c", name, "-d", &held], &[0]);
        self.farm.request_with(&format!("before-{mark}"));
        let message = format!("run: {} # after-{mark}", self.script(edit));
        let flags: &[&str] = if interrupts { &["--interrupt"] } else { &[] };
        let ran = self.farm.cli(&[&["run", "-c", name, &message], flags].concat());
        assert!(matches!(ran.code, Some(0 | 10 | 11)), "seed {}, {:?}: {ran}", self.seed, self.done);
        self.settle();
        let said = self.farm.said(name, "transcript", "person");
        assert_eq!(
            said.concat().matches(&message).count(),
            1,
            "seed {}, {:?}: {said:?}",
            self.seed,
            self.done
        );
    }

    fn close_pull_request(&self, session: &Value) {
        if let Some(number) = session["pull"]["number"].as_u64().filter(|number| *number > 0) {
            self.farm.repo.close("writer", number);
            self.farm.await_pull(&self.name, "closed", "");
        }
    }

    fn truth(&self, revision: &str) -> Truth {
        let lines = self.farm.laptop(&format!(
            "git rev-parse '{revision}^{{tree}}'
            dir=$(mktemp -d); git archive {revision} | tar -xC $dir; (cd $dir; sh check >/dev/null) && echo passes || echo fails; rm -r $dir
            git diff --numstat --no-renames main...{revision}"
        ));
        let mut lines = lines.lines().map(String::from);
        Truth {
            tree: lines.next().unwrap(),
            passes: lines.next().unwrap() == "passes",
            diff: lines.collect(),
        }
    }

    fn pull(&self) -> Truth {
        self.farm.laptop("git branch -qD oracle 2>/dev/null || true");
        let ran = self.farm.cli(&["pull", &self.name, "--branch", "oracle"]);
        if self.farm.laptop("git branch --list oracle").is_empty() {
            assert!(ran.code == Some(0), "seed {}, {:?}: {ran}", self.seed, self.done);
            return self.truth("main");
        }
        self.truth("oracle")
    }

    /// Returns an error if the session has begun to work meanwhile.
    fn judge(&self) -> Result<(), String> {
        let session = self.settle();
        let report = self.farm.cli(&["run", "-c", &self.name, "-o", "json"]).json();
        let screen = self.farm.cli(&["run", "-c", &self.name]).stdout;
        let truth = self.pull();
        let number = session["pull"]["number"].as_u64().filter(|number| *number > 0);
        let on_forge = number.map(|number| self.farm.repo.pull(number));
        let after = self.settle();
        if ["runner", "pull"].iter().any(|key| after[key] != session[key]) {
            return Err("it has changed".into());
        }
        let context = format!("seed {}, {:?}: {truth:?}\n{screen}\n{session}", self.seed, self.done);

        let checks = text(&session["change"], "checks");
        let expected = if truth.passes { "passed" } else { "failed" };
        let has_just_run = matches!(
            self.done.last(),
            None | Some(
                Action::FollowUp(_)
                    | Action::Correct { .. }
                    | Action::Check
                    | Action::Update
                    | Action::Push(_)
            )
        );
        assert!(checks == expected || (checks == "outdated" && !has_just_run), "{context}");
        assert!(truth.passes || !screen.contains("passed:"), "{context}");
        let is_bare_success = screen.lines().next().is_some_and(|line| line.ends_with(": succeeded"));
        assert!(truth.passes || !is_bare_success, "{context}");
        assert!(
            session["change"]["is_accepted"] == false || self.accepted.contains(&truth.tree),
            "{context}"
        );

        let line = |file: &Value| {
            format!("{}\t{}\t{}", file["lines_added"], file["lines_removed"], text(file, "path"))
        };
        assert_eq!(
            Vec::from_iter(report["files"].as_array().unwrap().iter().map(line)),
            truth.diff,
            "{context}"
        );
        assert_eq!(session["files_changed"], truth.diff.len(), "{context}");

        let is_ready = session["pull"]["state"] == "ready";
        if let Some(pull) = on_forge.filter(|pull| is_ready || !pull.is_draft) {
            self.farm.laptop(&format!("git fetch -q origin {}", pull.branch));
            let pushed = self.truth("FETCH_HEAD");
            assert!(
                pushed.passes || self.accepted.contains(&pushed.tree),
                "the pull request is ready: {context}"
            );
            assert!(
                self.done.last() != Some(&Action::Publish) || !is_ready || pushed.diff == truth.diff,
                "{pushed:?}: {context}"
            );
        }
        let must_be_ready =
            self.done.last() == Some(&Action::Publish) && truth.passes && !truth.diff.is_empty();
        assert!(is_ready || !must_be_ready, "the pull request is not ready: {context}");
        Ok(())
    }

    fn play(mut self) {
        let name = self.name.clone();
        let edit = self.draw_edit();
        let task = format!("run: {}; {}", self.script(Edit::Add), self.script(edit));
        // Half of the tasks are uploaded, and a host clones the others.
        let launch = [
            "launch",
            "web",
            "-d",
            "--unattended",
            "--isolation",
            "sandbox",
            "--name",
            &name,
            "--task",
            &task,
        ];
        let source: &[&str] = if self.seed.is_multiple_of(2) { &["--from", "."] } else { &[] };
        self.farm.cli(&[&launch[..], source].concat()).ok();
        eventually("a verdict", TIMEOUT, || self.judge());
        self.farm.cli(&["pull", &name]).ok();
        for _ in 0..STEPS {
            let action = self.draw_action();
            let before = self.settle();
            if self.is_possible(action, &before) {
                self.done.push(action);
                self.act(action, &before);
                eventually("a verdict", TIMEOUT, || self.judge());
            }
        }
        self.close_pull_request(&self.settle());
        eprintln!("seed {} holds: {edit:?} {:?}", self.seed, self.done);
    }
}

pub(super) fn seeds(usual: Range<u64>) -> Range<u64> {
    std::env::var("STRATAVORE_SEQUENCES").map_or(usual, |range| {
        let (first, end) = range.split_once("..").expect("FIRST..END");
        first.parse().unwrap()..end.parse().unwrap()
    })
}

#[test]
fn g9_no_interface_contradicts_git_and_the_check_after_any_sequence_of_actions() {
    let mut farm = checked_farm();
    for seed in seeds(either(0..3, 0..100)) {
        // Evidence doubles the cost of a sequence.
        farm.line(&format!("projects set web --evidence={}", seed % 8 < 2));
        Sequence {
            farm: &mut farm,
            seed,
            dice: Dice::new(seed),
            name: format!("s{seed}"),
            done: Vec::new(),
            accepted: BTreeSet::new(),
        }
        .play();
    }
}
