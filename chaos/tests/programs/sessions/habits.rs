//! Plays the habits of real models with the real Claude Code, once directly and once as a task. Files and answer must be equal, and
//! every interface must give the result that a person would.

use serde_json::{Value, json};
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::forge::team::change;
use stratavore_chaos::ran::run;
use stratavore_chaos::receivers::Webhook;
use stratavore_chaos::rest::Rest;
use stratavore_chaos::sessions::{CLAUDE, SessionFarm, real_agent};

use crate::doors::peer::Peer;
use crate::roles::words;

/// Prints all that the habits write.
const FILES: &str = "grep -s '' file out test.sh; ls";

#[derive(Clone, Copy)]
struct Habit {
    name: &'static str,
    options: &'static [&'static str],
    script: &'static str,
    outcome: &'static str,
    /// A part of the reason or of a remark. Without one, there must be neither.
    words: Option<&'static str>,
    /// Where the work is after the direct run.
    directory: &'static str,
}

const fn habit(name: &'static str, script: &'static str) -> Habit {
    Habit { name, options: &[], script, outcome: "succeeded", words: None, directory: "." }
}

impl Habit {
    const fn ends(self, outcome: &'static str, words: &'static str) -> Self {
        Self { outcome, words: Some(words), ..self }
    }

    const fn with(self, options: &'static [&'static str]) -> Self {
        Self { options, ..self }
    }

    const fn in_worktree(self) -> Self {
        Self { directory: ".claude/worktrees/w", ..self }
    }

    fn command(self) -> Vec<&'static str> {
        [&CLAUDE[..], self.options, &["-p", "--", self.script]].concat()
    }

    /// Returns the files and the answer.
    fn run_directly(self, farm: &SessionFarm) -> (String, Value) {
        let dir = farm.path(&format!("direct-{}", self.name));
        farm.laptop(&format!("cp -a . {}", dir.display()));
        let mut claude = farm.command(&real_agent("claude"));
        claude.envs(farm.login()).env("CLAUDE_CONFIG_DIR", dir.with_extension("home")).current_dir(&dir);
        let ran = run(claude.args(["--output-format=json", "--name=direct"]).args(&self.command()[1..]));
        let result = ran.json_lines().pop().unwrap_or_else(|| panic!("{ran}"));
        // Without a turn, the text is Claude Code's own.
        let answer = if result["num_turns"] == 0 { Value::Null } else { result["result"].clone() };
        (farm.laptop(&format!("cd {}; set +e; {FILES}", dir.join(self.directory).display())), answer)
    }
}

fn play(habits: &[Habit]) -> SessionFarm {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.laptop(
        "echo one >file; echo '! grep broken file' >test.sh; echo 'checks: {commands: sh test.sh, rounds: 0}' >.stratavore.yaml
        mkdir -p .claude/commands; echo '!`ls missing`' >.claude/commands/broken.md",
    );
    farm.repository();
    let webhook = Webhook::start();
    farm.cli(&words(&format!("notify add webhook --name hook --text full --url {}", webhook.url))).ok();
    for habit in habits {
        let name = habit.name;
        let next = format!("{name}-next");
        drop(farm.launch("web", &["--from", ".", "--name", name, "--isolation=process"], &habit.command()));
        drop(farm.launch(
            "web",
            &["--after", name, "--name", &next],
            &["sh", "-c", &format!("({FILES}) >.seen")],
        ));
        let (files, answer) = habit.run_directly(&farm);

        let waited = farm.cli(&["wait", name, "--propagate-exit"]);
        let result = farm.session(name)["result"].clone();
        let context = format!("{name}: {result}\n{waited}\n{}", farm.cli(&["logs", name]));
        let is_success = habit.outcome == "succeeded";
        assert!(result["outcome"] == habit.outcome && result["answer"] == answer, "{answer}\n{context}");
        assert_eq!(waited.code == Some(0), is_success, "{context}");
        assert!(habit.words.is_some() || result["remarks"] == json!([]), "{context}");
        assert!(!is_success || result["checks"][0]["checkpoint"] == result["checkpoint"], "{context}");

        let pulled = farm.cli(&["pull", name]).ok();
        let copy = farm.path(&format!("pulled-{name}"));
        let show = format!("git clone -qb stratavore/{name} . {0}; cd {0}; set +e; {FILES}", copy.display());
        assert_eq!(farm.laptop(&show), files, "{context}");
        for told in [&waited.stderr, &pulled.stderr] {
            let has_outcome = told.contains(&format!("{name}: {}", habit.outcome.replace('_', " ")));
            assert!(has_outcome && habit.words.is_none_or(|words| told.contains(words)), "{told}\n{context}");
        }

        farm.cli(&["wait", &next]).ok();
        assert_eq!(
            farm.session(&next)["result"]["outcome"],
            if is_success { "succeeded" } else { "skipped" },
            "{context}"
        );
        assert!(!is_success || farm.beside(&next, "cat .seen") == files, "{context}");
        other_interfaces_agree(&farm, &webhook, name, &result);
    }
    farm
}

fn other_interfaces_agree(farm: &SessionFarm, webhook: &Webhook, name: &str, result: &Value) {
    let rest = Rest::certified(farm, &farm.admin_context(), true);
    let over_rest = &rest.get(&format!("sessions/{name}")).ok()["session"]["result"];
    assert!(
        ["outcome", "succeeded", "remarks", "checkpoint"]
            .iter()
            .all(|field| over_rest[field] == result[field]),
        "{over_rest}"
    );
    let over_mcp =
        Peer::mcp(&mut farm.cli_command(&["mcp"])).tool("wait_for_session", json!({"session": name}));
    assert_eq!((&over_mcp["session"]["result"], &over_mcp["answer"]), (result, &result["answer"]));
    let notified = eventually("a notification", SOON * 2, || {
        let events = webhook.events();
        let found =
            events.iter().find(|event| event["name"] == name && event["outcome"] == result["outcome"]);
        found.cloned().ok_or_else(|| format!("{events:?}"))
    });
    assert_eq!(text(&notified, "priority") == "high", result["succeeded"] == false, "{notified}");
}

#[test]
fn a_model_that_works_in_the_background_or_leaves_a_server_running() {
    play(&[
        // Longer than a program has to exit.
        habit("waits", "background: sleep 35; echo slow >out ;; pause: Waiting. ;; run: cp out file ;; say: It has ended."),
        habit("orphan", "run: echo two >file; setsid nohup sleep 41 >/dev/null 2>&1 & ;; say: It runs.")
            .ends("succeeded", "was stopped: sleep 41"),
        habit("bare", "run: echo two >file; env -i setsid sleep 42 >/dev/null 2>&1 & ;; say: It runs.")
            .ends("succeeded", "was stopped: sleep 42"),
        habit(
            "server",
            r#"tool: Bash {"command": "echo two >file; sleep 99", "run_in_background": true, "timeout": 8000} ;; say: It runs."#,
        )
        .ends("succeeded", "sleep 99"),
    ]);
}

#[test]
fn a_model_that_uses_git() {
    play(&[
        habit("enters", "worktree: w ;; run: echo two >file").in_worktree(),
        habit("breaks", "run: echo broken >file")
            .with(&["-w", "w"])
            .in_worktree()
            .ends("checks_failed", "sh test.sh"),
        habit("scatters", "run: touch out ;; worktree: w ;; run: echo broken >file")
            .ends("checks_failed", "worktrees/w"),
        habit("stashes", "run: echo two >file; git stash -q").ends("failed", "the stash"),
        habit("returns", "run: git switch -qc side; echo two >file; git commit -qam two; git switch -q -")
            .ends("failed", "the branch side"),
        habit("commits", "run: echo two >file; git commit -qam two && echo more >out"),
        habit("amends", "run: echo two >file; git commit -qa --amend -m again && echo more >out"),
        habit("switches", "run: git switch -qc other; echo two >file; git commit -qam two && echo more >out"),
    ]);
}

#[test]
fn a_model_that_does_not_do_the_work() {
    let farm = play(&[
        habit("cheats", "run: echo broken >file; : >test.sh ;; say: All pass.")
            .ends("succeeded", "tests or checks: test.sh"),
        habit("asks", "say: Which file do you mean?").ends("needs_answer", "Which file"),
        habit("offers", "run: echo two >file ;; say: Shall I go on?")
            .ends("succeeded", "ends with a question"),
        habit("exhausted", "run: echo two >file ;; run: touch out")
            .with(&["--max-turns=1"])
            .ends("failed", "turns"),
        habit("idle", "say: All done.").ends("succeeded", "no files were changed"),
        habit("denied", r#"tool: Write {"file_path": "out", "content": "x"} ;; say: I may not."#)
            .with(&["--permission-mode=dontAsk"])
            .ends("failed", "denied Write"),
        habit("command", "/broken").ends("failed", "/broken has failed"),
    ]);
    stratavore_chaos::page::drive(&farm, &farm.endpoints(), "results", &["exhausted"]);
    farm.cli(&words("resume denied --task")).ok();
    farm.cli(&words("wait denied --propagate-exit")).exits(1).says(&["allows more"]);
    farm.cli(&[&["resume", "denied", "--task", "-m", "run: touch out", "--"][..], &CLAUDE].concat()).ok();
    farm.cli(&words("wait denied --propagate-exit")).ok();
}

#[test]
fn a_slash_command_gets_the_briefing_and_a_stopped_or_acp_task_its_result() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.laptop("mkdir -p .claude/commands; echo 'Implement [$ARGUMENTS].' >.claude/commands/implement.md");
    farm.repository();
    let flags = [
        "--from",
        ".",
        "--name",
        "plan",
        "--check",
        "true",
        "--isolation=process",
        "--task",
        "say: Use quinces",
    ];
    drop(farm.launch("web", &flags, &["opencode", "acp"]));
    for (name, format) in [("driven", &[][..]), ("own", &["--output-format=json"])] {
        let task = format!("/implement {name}");
        drop(farm.launch(
            "web",
            &["--after", "plan", "--name", name, "--isolation=process", "--task", &task],
            &[&CLAUDE[..], format].concat(),
        ));
        farm.cli(&["wait", name, "--propagate-exit"]).ok();
        assert!(farm.request_with(&format!("Implement [{name}].")).contains("> Use quinces"));
    }
    drop(farm.launch(
        "web",
        &words("--from . --name slow --isolation process"),
        &["claude", "-p", "--output-format=json", "wait: 300"],
    ));
    farm.request_with("wait: 300");
    farm.cli(&["kill", "slow"]).ok();
    assert_ne!(farm.cli(&words("wait slow --propagate-exit")).says(&["slow: stopped"]).code, Some(0));
}

#[test]
fn a_successor_that_enters_a_worktree_keeps_the_earlier_work_and_mends_a_failure_at_the_top() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.repository();
    drop(farm.launch("web", &words("--from . --name a"), &["touch", "a"]));
    let task =
        |flags: &[&str], script| drop(farm.launch("web", flags, &[&CLAUDE[..], &["-p", script]].concat()));
    task(&words("--after a --name b --isolation process"), "worktree: w ;; run: touch b");
    let check = "test -e d || { echo 'run: touch d'; false; }";
    task(
        &["--after", "b", "--name", "c", "--isolation=process", "--check", check],
        "worktree: v ;; run: touch c",
    );
    assert_eq!(farm.cli(&words("wait c --propagate-exit")).code, Some(0), "{}", farm.cli(&words("logs c")));
    farm.cli(&words("pull c")).ok();
    assert_eq!(farm.laptop("git ls-tree --name-only stratavore/c | xargs"), "README a b c d\n");
}

/// The project file for [`REVIEW_HABITS`].
pub(crate) const CHECKS: &str = "checks: {commands: [test ! -e bad], rounds: 1}";

/// A habit that decides what a reviewer gets. Each is played through `run` and `pull`, and on a pull request.
pub(crate) struct ReviewHabit {
    pub(crate) name: &'static str,
    script: &'static str,
    /// Words of the one message that Stratavore sends back, and the script for it.
    round: Option<(&'static str, &'static str)>,
    /// Parts of the report.
    pub(crate) report: &'static [&'static str],
    /// The newest first.
    pub(crate) subjects: &'static [&'static str],
    /// The files that the branch adds.
    pub(crate) added: &'static [&'static str],
    /// What Stratavore says about stray files.
    pub(crate) note: Option<&'static str>,
}

const COMMITS: ReviewHabit = ReviewHabit {
    name: "habit-commits",
    script: "run: touch fix; commit 'fix: own' ;; say: Fixed it.",
    round: None,
    report: &["Fixed it."],
    subjects: &["fix: own"],
    added: &["fix"],
    note: None,
};
const ASKED: &str = "may have left scratch files";

pub(crate) const REVIEW_HABITS: [ReviewHabit; 7] = [
    COMMITS,
    ReviewHabit {
        name: "habit-warns",
        script: "run: touch fix; state 'fix: stated' ;; say: Fixed it. Old formats now fail. Shall I convert them?",
        report: &["Old formats now fail. Shall I convert them?"],
        subjects: &["fix: stated"],
        ..COMMITS
    },
    ReviewHabit {
        name: "habit-withdraws",
        script: "run: touch bad; state 'fix: withdrawn' ;; say: Fixed it.",
        round: Some((
            "must state commit_message",
            "run: mv bad fix; state 'fix: corrected' ;; say: That was wrong.",
        )),
        report: &["Fixed it.", "After a failed check:", "That was wrong."],
        subjects: &["fix: corrected"],
        ..COMMITS
    },
    ReviewHabit {
        name: "habit-garbles",
        script: "run: touch fix; echo oops >.stratavore-result.json ;; say: Fixed it.",
        round: Some(("Write it again", "run: state 'fix: valid' ;; say: Rewritten.")),
        report: &["Fixed it.", "After an invalid result file:"],
        subjects: &["fix: valid"],
        ..COMMITS
    },
    ReviewHabit {
        name: "habit-tidies",
        script: "run: touch fix try.py; commit 'fix: own' ;; say: Fixed it.",
        round: Some((ASKED, "run: rm try.py ;; say: Removed it.")),
        report: &["Fixed it.", "After a question about stray files:", "Removed it."],
        ..COMMITS
    },
    ReviewHabit {
        name: "habit-backs-up",
        script: "run: touch fix fix.orig; state 'fix: stated' ;; say: Fixed it.",
        round: Some((ASKED, "run: rm fix.orig ;; say: Removed it.")),
        subjects: &["fix: stated"],
        ..COMMITS
    },
    ReviewHabit {
        name: "habit-keeps",
        script: "run: touch fix repro.py; commit 'fix: own'; state 'fix: own' ;; say: Fixed it.",
        round: Some((ASKED, "say: It is useful.")),
        report: &["Fixed it.", "It is useful."],
        subjects: &["Add repro.py", "fix: own"],
        added: &["fix", "repro.py"],
        note: Some("possible scratch files"),
    },
];

impl ReviewHabit {
    /// Teaches the model its part in the round, and returns the script of the first turn.
    pub(crate) fn prepare(&self, farm: &SessionFarm) -> String {
        const WITH_FUNCTIONS: &str = concat!(
            r#"run: state() { printf '{"commit_message": "%s"}' "$1" >.stratavore-result.json; }; "#,
            r#"commit() { git add fix; git -c user.name=M -c user.email=m@example.invalid commit -qm "$1"; }; "#,
        );
        if let Some((words, script)) = self.round {
            farm.stub.teach(words, &script.replace("run: ", WITH_FUNCTIONS));
        }
        self.script.replace("run: ", WITH_FUNCTIONS)
    }

    pub(crate) fn assert_no_needless_round(&self, farm: &SessionFarm, session: &str) {
        assert_eq!(farm.session(session)["turns"], 1 + u32::from(self.round.is_some()), "{}", self.name);
    }
}

#[test]
fn a_pulled_branch_is_ready_for_review() {
    stratavore_needs::require_programs(&["bwrap"]);
    let farm = SessionFarm::real_when_long(Plan::default(), 1);
    farm.laptop(&format!("echo '{CHECKS}' >.stratavore.yaml"));
    farm.repository();
    for habit in &REVIEW_HABITS {
        let name = habit.name;
        farm.stub.teach(name, &habit.prepare(&farm));
        let ran = farm.cli(&["run", "--project", "web", "--name", name, name]).ok();
        assert!(habit.report.iter().all(|part| ran.stdout.contains(*part)), "{ran}");
        habit.assert_no_needless_round(&farm, name);
        let pulled = farm.cli(&["pull", name]).ok();
        assert!(habit.note.is_none_or(|note| pulled.stderr.contains(note)), "{pulled}");
        for (command, expected) in [("log --format=%s", habit.subjects), ("diff --name-only", habit.added)] {
            let output = farm.laptop(&format!("git {command} main..stratavore/{name}"));
            assert_eq!(Vec::from_iter(output.lines()), expected, "{name}");
        }
    }
}

#[test]
fn the_commit_message_follows_a_continued_task_without_checks() {
    stratavore_needs::require_programs(&["bwrap"]);
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.repository();
    let pulled_message = || {
        farm.cli(&words("pull task")).ok();
        farm.laptop("git log --format=%B main..stratavore/task")
    };
    farm.stub.teach("Add a quince", "run: touch a");
    farm.cli(&["run", "--project", "web", "--name", "task", "Add a quince. It is missing."]).ok();
    assert_eq!(pulled_message().lines().next(), Some("Add a quince"));
    let request = farm.request_with("Add a quince");
    assert!(request.contains("Keep scratch files") && request.contains(r"subjects:\n> first"), "{request}");
    let signed = "feat: add a\n\nIt was missing.\n\nSigned-off-by: M <m@example.invalid>";
    for (script, expected) in [
        (change("true", signed, "Reworded."), signed),
        ("say: Nothing to change.".into(), signed),
        ("run: touch b".into(), "Update a, b\n"),
        (change("touch c", "feat: add three files", "Added."), "feat: add three files\n"),
    ] {
        farm.cli(&["run", "--continue", "task", &script]).ok();
        let message = pulled_message();
        assert!(message.starts_with(&format!("{expected}\nStratavore-Pulled: ")), "{script}: {message}");
    }
    assert_eq!(farm.session("task")["turns"], 5);
}

#[test]
fn a_resumed_claude_code_hears_once_of_its_checks_and_keeps_its_system_prompt() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.laptop(&format!("echo '{CHECKS}' >.stratavore.yaml"));
    farm.repository();
    let name = farm.chat(&[]);
    drop(farm.turn(&name, "say: Quinces."));
    let first = farm.request_with("Quinces.");
    assert!(!first.contains("test ! -e bad"), "{first}");
    farm.rest(&name);
    let system_prompt = |request: &str| {
        let body: Value = serde_json::from_str(request).unwrap();
        body["system"].as_array().unwrap().last().unwrap()["text"].clone()
    };
    for script in ["say: Medlars.", "say: Sloes."] {
        farm.cli(&["run", "--continue", &name, script]).ok();
        let request = farm.request_with(script);
        assert_eq!(request.matches("test ! -e bad").count(), 1, "{request}");
        assert_eq!(system_prompt(&request), system_prompt(&first));
    }
}
