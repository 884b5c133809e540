//! Tests `stratavore run`, and what it says before anything starts.

use std::path::Path;

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::ran::{Ran, run};
use stratavore_chaos::sessions::{KEY, SessionFarm, TIMEOUT, real_agent};
use stratavore_test_forge::TestForge;
use stratavore_test_forge::conformance::PNG_BASE64;

use super::{Farm, words};

const WAITS: &str = "run: until [ -e /tmp/go ]; do sleep 0.2; done";

fn with_check(start: fn(Plan, usize) -> SessionFarm) -> Option<Farm> {
    let farm = Farm::start_with(start, 1, &[])?;
    farm.laptop(
        "printf 'project: {name: web}\nchecks: {commands: test ! -e bad, rounds: 1}' >.stratavore.yaml",
    );
    Some(farm)
}

/// Runs a line of shell in which `sv` is the command line.
fn shell(farm: &LocalFarm, line: &str) -> Ran {
    let script = format!(r#"context=$1; sv() {{ "$0" --context "$context" "$@"; }}; {line}"#);
    run(farm
        .command(Path::new("sh"))
        .args(["-c", &script])
        .arg(farm.binaries().cli())
        .arg(farm.admin_context()))
}

#[track_caller]
fn assert_screen(ran: Ran, code: i32, parts: &[&str]) {
    let ran = ran.exits(code);
    assert!(parts.iter().all(|part| ran.stdout.contains(part)), "{parts:?}: {ran}");
}

#[test]
fn the_last_screen_and_the_exit_code_are_the_result() {
    let Some(farm) = with_check(SessionFarm::real_when_long) else { return };
    let good = [
        "web-1: succeeded",
        "  | I did it.",
        "README  +1 -0",
        "passed: test ! -e bad",
        "from scratch? yes",
        "cost      $0.",
        "pull web-1",
    ];
    let cases: [(&str, i32, &[&str]); 4] = [
        ("run: echo more >>README ;; say: I did it.", 0, &good),
        ("run: touch bad", 10, &["web-2: checks failed", "bad  +0 -0 (added)", "--continue web-2"]),
        ("say: Which file?", 12, &["needs answer", "changed   nothing", "--continue web-3 ANSWER"]),
        ("status: 400", 1, &["web-4: failed", "logs web-4"]),
    ];
    for (task, code, parts) in cases {
        assert_screen(farm.cli(&["run", task]), code, parts);
    }
    assert_screen(farm.cli(&words("run -c web-1")), 0, &good);
    assert_screen(
        farm.cli(&["run", "-c", "web-2", "run: mv bad good ;; say: Mended."]),
        0,
        &["| Mended.", "good  +0"],
    );
    let report = farm.cli(&words("run -c web-1 -o json")).ok().json();
    assert!(
        report["answer"] == "I did it."
            && report["files"][0]["path"] == "README"
            && report["cost"]["is_complete"] == true,
        "{report}"
    );
    assert_eq!(farm.runner(&text(&report["session"], "runner"))["isolation"], "sandbox");
    farm.cli(&words("send web-1 hello --key enter")).refused(5, &["run --continue web-1"]);
    farm.terminal(&words("wait web-1"), 40, 120).shows("| I did it.");
}

#[test]
fn a_correction_follows_the_answer_wherever_that_goes() {
    let Some(farm) = with_check(SessionFarm::start) else { return };
    farm.stub.teach("People read your reply", "run: mv bad good ;; say: It is a medlar.");
    let parts = ["It is a quince.", "After a failed check:", "It is a medlar."];
    assert_screen(farm.cli(&["run", "run: touch bad ;; say: It is a quince."]), 0, &parts);
    for line in ["run -c web-1", "run -c web-1 -o json", "sessions show web-1"] {
        assert_screen(farm.cli(&words(line)), 0, &parts);
    }
    assert_eq!(farm.session("web-1")["result"]["answer"], parts[0]);
    farm.cli(&words("launch web --after web-1 --isolation sandbox -d --name next --task hello")).ok();
    farm.cli(&words("wait next")).ok();
    let briefing = farm.said("next", "transcript", "person").concat();
    assert!(parts.iter().all(|part| briefing.contains(part)), "{briefing}");
}

#[test]
fn ctrl_c_leaves_the_task_running_and_a_message_reaches_it_or_a_chat() {
    let Some(farm) = with_check(SessionFarm::real_when_long) else { return };
    let mut terminal = farm.terminal(&["run", WAITS], 40, 200);
    terminal.shows("/tmp/go");
    terminal.type_bytes(b"\x03");
    terminal.shows("web-1 keeps running");
    assert_eq!(terminal.wait().code(), Some(130));
    farm.cli(&words("pull web-1")).ok().says(&["web-1 is still working", "began: .stratavore.yaml."]);
    assert_eq!(farm.cli(&["run", "-d", "-c", "web-1", "run: touch second"]).ok().stdout, "web-1\n");
    farm.cli(&words("run -c web-1 --timeout 3s")).exits(8).says(&["keeps running"]);
    farm.beside("web-1", "touch /tmp/go");
    assert_screen(farm.cli(&words("run -c web-1")), 0, &["second  +0"]);
    farm.laptop("git branch taken; git switch -q taken");
    farm.cli(&words("pull web-1 --branch taken"))
        .refused(1, &["checked out", "--branch taken.new", "git merge"]);
    farm.laptop("rm .stratavore.yaml");
    farm.cli(&words("pull web-1 --branch taken")).ok().says(&["its files have moved forward"]);
    farm.laptop("test -e second");

    farm.cli(&words("launch web --from . --chat -d --name talk -- claude")).ok();
    assert_screen(farm.cli(&["run", "-c", "talk", "two\nlines"]), 0, &["Heard: two", "no checks were run"]);
    assert_eq!(farm.said("talk", "transcript", "person"), ["two\nlines"]);
    farm.rest("talk");
    assert_screen(farm.cli(&["run", "-c", "talk", "say: Again."]), 0, &["talk: succeeded", "| Again."]);
}

#[test]
fn detaching_says_what_holds_the_task() {
    let Some(farm) = with_check(SessionFarm::start) else { return };
    farm.cli(&["run", "-d", "say: Done"]).ok().says(&["web-1 is queued or running"]);
    farm.cli(&words("wait web-1")).ok();
    farm.cli(&words("run -d -c web-1")).ok().says(&["web-1 has ended"]);
    farm.cli(&words("hosts cordon host-0")).ok();
    farm.cli(&["run", "-d", "say: Done"]).ok().says(&["web-2: it waits for a host"]);
    farm.cli(&words("budget set daily 0")).ok();
    farm.cli(&["run", "-d", "say: Done"]).ok().says(&["web-3: ", "does not cover", "next: "]);
}

#[test]
fn a_check_leaves_a_stopped_task_stopped() {
    let Some(farm) = with_check(SessionFarm::start) else { return };
    farm.cli(&["run", "-d", "run: touch half; sleep 600"]).ok();
    farm.await_session("web-1", "working", |session| session["state"] == "working");
    eventually_true("the turn", TIMEOUT, || farm.beside("web-1", "ls").contains("half"));
    farm.rest("web-1");
    assert_screen(farm.cli(&words("sessions check web-1")), 1, &["web-1: stopped", "passed: test ! -e bad"]);
    farm.beside("web-1", "touch bad");
    assert_screen(farm.cli(&words("sessions check web-1")), 10, &["web-1: stopped", "test ! -e bad"]);
    let session = farm.session("web-1");
    assert!(session["state"] == "resting" && session["status_reason"]["kind"] == "stopped", "{session}");
}

#[test]
fn a_message_to_a_colleagues_live_chat_says_who_pays() {
    let Some(farm) = with_check(SessionFarm::start) else { return };
    farm.cli(&words("launch web --from . --chat -d --name talk -- claude")).ok();
    let line = words("run -c talk hello");
    let colleague = crate::roles::person(&farm, "colleague", "--as developer --project web");
    for (ran, is_told) in [(farm.cli(&line), false), (run(&mut farm.cli_command_as(&colleague, &line)), true)]
    {
        let ran = ran.ok();
        assert_eq!(
            [&ran.stdout, &ran.stderr].map(|text| text.contains("is billed to")),
            [is_told; 2],
            "{ran}"
        );
    }
}

#[test]
fn a_question_is_answered_at_the_terminal_and_an_outage_is_waited_out() {
    let Some(mut farm) = with_check(SessionFarm::start) else { return };
    farm.web_server(80);
    let mut terminal =
        farm.terminal(&["run", &format!("run: curl -sf http://asked.test/ >got ;; {WAITS}")], 60, 200);
    terminal.shows("Your answer:");
    terminal.type_bytes(b"y\r");
    terminal.shows("/tmp/go");
    farm.farm.kill_node();
    terminal.shows("the cluster is not responding");
    farm.farm.start_node();
    eventually_true("the host to be back", TIMEOUT, || {
        farm.cli(&words("exec web-1 -- touch /tmp/go")).code == Some(0)
    });
    terminal.shows("got  +1 -0");
    assert!(terminal.wait().success());
}

#[test]
fn stdin_and_images_reach_claude_code_and_so_does_a_message_for_its_own_screen() {
    let Some(farm) = with_check(SessionFarm::with_real_agents) else { return };
    farm.laptop(&format!("mkdir below; echo {PNG_BASE64} | base64 -d >below/SHOT"));
    shell(&farm, r"cd below; (printf 'früh\r\nspät\n'; seq 15000) | iconv -f UTF-8 -t UTF-16 | sv run -i SHOT look here -").ok();
    let request = farm.request_with("look here");
    assert!(
        [r"look here\n\nfrüh\nspät", "15000", "/workspace/web/below", &PNG_BASE64[..11]]
            .iter()
            .all(|part| request.contains(part))
    );
    for (line, cause) in [
        ("sv run", "the task is missing"),
        ("echo | sv run", "the task is missing"),
        ("yes | sv run", "100 kib"),
        ("sv run <below/SHOT", "not text"),
        ("sv run -i README look", "neither png nor jpeg"),
        ("sv run -i /dev/zero look", "3.75 mb"),
        ("cd /usr; sv run look", "not in a git repository"),
        ("sv launch web 'fix the bug'", "run 'fix the bug'"),
        ("sv 'fix the bug'", "run 'fix the bug'"),
        ("sv run -c 'fix the bug'", "--continue session 'fix the bug'"),
        ("sv diff web-1", "sessions diff"),
    ] {
        shell(&farm, line).refused(2, &[cause]);
    }
    farm.cli(&words("launch web --from . -d --name screen -- claude")).ok();
    assert_screen(farm.cli(&words("run -c screen hello there")), 0, &["Heard: hello there"]);
}

#[test]
fn the_best_attempt_is_reported_and_published() {
    let farm = ForgeFarm::start(
        SessionFarm::start(Plan::default(), 1),
        TestForge::github(),
        &[("README", "first\n")],
    );
    let ran = farm.cli(&[
        "run",
        "--project",
        "web",
        "--name",
        "more",
        "--attempts",
        "2",
        "--pr",
        "run: echo more >>README",
    ]);
    assert_screen(ran, 0, &["succeeded", "in all 2 attempts", "/pull/1", "sessions attempts more"]);
    assert_screen(farm.cli(&words("run -c more")), 0, &["in all 2 attempts"]);
}

#[test]
fn uncommitted_work_is_published_only_with_consent() {
    let farm = ForgeFarm::start(
        SessionFarm::start(Plan::default(), 1),
        TestForge::github(),
        &[("README", "first\n")],
    );
    farm.laptop("git init -q; echo key >.env");
    farm.cli(&words("profiles set publish --pr")).ok();
    for option in ["--pr", "--profile publish"] {
        let mut terminal = farm.terminal(&words(&format!("run --project web {option} hello")), 40, 200);
        terminal.shows("your uncommitted work: .env");
        terminal.shows("[y/N]");
        terminal.type_bytes(b"\r");
        assert_eq!(terminal.wait().code(), Some(5));
        assert!(farm.cli(&words("sessions -o json")).items("SessionList").is_empty());
    }
    for launch in ["launch web --from . --task hello -d", "run --project web hello -d"] {
        assert!(!farm.cli(&words(launch)).ok().stderr.contains("uncommitted"));
        let refused = farm.cli(&words(&format!("{launch} --pr")));
        refused.refused(5, &["your uncommitted work: .env", "--include-uncommitted"]);
        farm.cli(&words(&format!("{launch} --pr --include-uncommitted")))
            .ok()
            .says(&["your uncommitted work: .env"]);
    }
}

#[test]
fn a_later_pr_names_what_was_uncommitted_when_the_work_began() {
    let farm = ForgeFarm::start(
        SessionFarm::start(Plan::default(), 1),
        TestForge::github(),
        &[("README", "first\n")],
    );
    farm.laptop("git init -q; git commit -q --allow-empty -m first");
    let cases = [
        ("clean", "true", "web --from .", None),
        ("fetched", "echo key >.env", "web", None),
        ("sent", "true", "web --from .", Some(".env")),
        ("successor", "true", "web --after sent", Some(".env")),
        ("many", "touch $(seq 9)", "web --from .", Some(".env, 1, 2, 3, 4, 5, 6, 7 and 2 more")),
    ];
    for (name, before, source, _) in cases {
        farm.laptop(before);
        farm.cli(&words(&format!("launch {source} -d --name {name} -- touch {name}"))).ok();
        farm.cli(&["wait", name]).ok();
    }
    let follower = "launch web --after sent --pr -d -- true";
    farm.cli(&words(follower)).refused(5, &["what was uncommitted when sent began", ".env"]);
    for (name, _, _, named) in cases {
        if named.is_some() {
            let mut terminal = farm.terminal(&["pr", name], 40, 200);
            terminal.shows("[y/N]");
            terminal.type_bytes(b"\r");
            assert_eq!(terminal.wait().code(), Some(5));
            farm.cli(&["pr", "-d", name]).refused(5, &[".env", "--include-uncommitted"]);
            assert!(farm.session(name)["pull"].is_null());
        }
        let option = named.map(|_| "--include-uncommitted");
        let ran = farm.cli(&Vec::from_iter(["pr", "-d", name].into_iter().chain(option))).ok();
        let warning = ran.stderr.lines().find(|line| line.contains("uncommitted"));
        assert_eq!(warning.and_then(|line| line.rsplit(": ").next()), named, "{ran}");
    }
}

#[test]
fn attempts_at_a_pull_request_count_once_among_the_outcomes_also_if_all_fail() {
    let farm = ForgeFarm::start(
        SessionFarm::start(Plan::default(), 1),
        TestForge::github(),
        &[("README", "first\n")],
    );
    let mut spent = 0;
    for (task, begun, opened) in [("run: touch bad", 1, 0), ("run: touch good", 2, 1)] {
        let line = ["run", "--project", "web", "--pr", "--attempts", "2", "--check", "test ! -e bad", task];
        let ran = farm.cli(&line);
        let counted = farm.cli(&words("outcomes -o json")).items("OutcomeList").remove(0);
        let tokens = counted["tokens"].as_u64().unwrap();
        assert!(
            counted["begun"] == begun && counted["opened"] == opened && tokens > spent,
            "{counted}\n{ran}"
        );
        spent = tokens;
    }
}

#[test]
fn a_continued_task_names_the_checks_that_it_does_not_have() {
    let Some(farm) = with_check(SessionFarm::start) else { return };
    farm.cli(&words("run --check ls hello")).ok();
    for (change, named) in [
        ("true", None),
        ("echo 'checks: [test ! -e bad, ls, make lint]' >.stratavore.yaml", Some("`make lint`")),
        ("git init -q ../other; cp .stratavore.yaml ../other; cd ../other", None),
    ] {
        let ran = shell(&farm, &format!("{change}; sv run -c web-1 again")).ok();
        let warning = ran.stderr.lines().find(|line| line.contains("keeps the checks"));
        assert_eq!(warning.and_then(|line| line.rsplit(": ").next()), named, "{ran}");
    }
}

#[test]
fn worktrees_and_clones_share_a_project_and_a_namesake_does_not_get_it() {
    let Some(farm) = Farm::start(1) else { return };
    let run_in = |prepare: &str| {
        let new = r#"new() { git init -q "$1"; cd "$1"; git commit -qm "$1" --allow-empty; git remote add origin "$2"; }"#;
        shell(&farm, &format!("set -e; {new}; mkdir -p ../all; cd ../all; {prepare}; sv run -d hello"))
    };
    for (prepare, name) in [
        (
            "new api https://git.test/team/api.git; git remote add starter https://git.test/kit/starter",
            "api-1",
        ),
        ("git -C api worktree add -q ../side; cd side", "api-2"),
        ("git clone -q api copy; cd copy", "api-3"),
        ("new second git@git.test:team/api", "api-4"),
        ("new alias/api work:team/api.git", "api-5"),
        (
            "new shop https://git.test/team/shop; git remote add starter https://git.test/kit/starter",
            "shop-1",
        ),
        ("new tool https://git.test/team/tool; git worktree add -q ../fix; cd ../fix", "tool-1"),
        ("new misnamed/api https://git.test/team/shop", "shop-2"),
        ("git clone -q copy again/api; cd again/api", "api-6"),
        ("git clone -q file://$PWD/second/.git third; cd third", "api-7"),
    ] {
        let ran = run_in(prepare).ok();
        assert_eq!(ran.stdout.trim(), name, "{prepare}");
        let is_guessed = ["api-3", "api-4", "shop-2", "api-7"].contains(&name);
        assert_eq!(ran.stderr.contains("this is a clone of the project"), is_guessed, "{prepare}");
    }
    run_in("new client/api https://git.test/client/api")
        .refused(2, &["belongs to another repository", "--project"]);
}

#[test]
fn what_would_fail_in_the_night_is_named_before_anything_starts() {
    let mut farm = SessionFarm::start(Plan::default(), 0);
    farm.repository();
    let refuses = |farm: &SessionFarm, flags: &str, parts: &[&str]| {
        farm.cli(&words(&format!("run --project web hello{flags}"))).exits(5).says(parts);
    };
    refuses(&farm, "", &["no host is ready", "hosts add"]);
    farm.add_host();
    refuses(&farm, " --attempts claude,codex", &["no host has codex", "hosts setup --install codex"]);
    farm.project("web");
    farm.cli(&words("projects set web --allow @docker")).ok();
    farm.cli(&words("secrets remove ANTHROPIC_API_KEY")).ok();
    refuses(
        &farm,
        "",
        &[
            "the docker engine",
            "agent.sandbox_docker",
            "claude code has no login",
            "secrets set anthropic_api_key",
        ],
    );
    assert!(farm.cli(&words("sessions -o json")).items("SessionList").is_empty());
    farm.cli(&words("projects set web --disallow @docker")).ok();
    assert!(farm.cli(&["doctor"]).stdout.contains("Claude Code has no login"));
    farm.cli(&words("launch web --from . -d --task hello")).ok().says(&["warning: claude code has no login"]);

    let terminal = farm.terminal(&words("run --project web -d hello"), 40, 200);
    terminal.shows("(not shown)");
    terminal.type_bytes(b"sk-ant-oat01-made-up\r");
    terminal.shows("is queued or running");
    assert!(farm.cli(&["secrets"]).stdout.contains("CLAUDE_CODE_OAUTH_TOKEN"));
}

#[test]
fn at_a_terminal_it_starts_the_local_cluster_and_takes_the_key_of_the_shell() {
    let mut farm = SessionFarm::around(LocalFarm::empty());
    let path =
        format!("{}:{}", real_agent("claude").parent().unwrap().display(), std::env::var("PATH").unwrap());
    let variables =
        [("PATH", path.clone()), ("ANTHROPIC_API_KEY", KEY.into()), ("ANTHROPIC_BASE_URL", farm.stub.url())];
    farm.environment.extend(variables.map(|(name, value)| (name.into(), value.into())));
    farm.laptop("git init -q; echo first >README");
    farm.bare(&["run", "hello"]).refused(3, &["up` to start a cluster"]);
    let mut terminal = farm.terminal_of(&farm.bare_command(&["run", "hello"]), 60, 200);
    for question in ["Start one on this machine? [Y/n]", "Store ANTHROPIC_BASE_URL and ANTHROPIC_API_KEY"] {
        terminal.shows(question);
        terminal.type_bytes(b"\r");
    }
    terminal.shows("no tests were found");
    terminal.shows("| Heard: hello");
    terminal.shows("no checks have run");
    assert!(terminal.wait().success());
    let mut terminal = farm.terminal_of(&farm.bare_command(&["run", "--name", "slow", WAITS]), 60, 200);
    terminal.shows("/tmp/go");
    terminal.type_bytes(b"\x03");
    terminal.wait();
    farm.bare(&["down"]).ok().says(&["in the middle of their work: slow;"]);

    farm.laptop("mkdir ../broken; ln -s /bin/false ../broken/bwrap");
    let mut command = farm.bare_command(&["run", "hello"]);
    command.env("PATH", format!("{}:{path}", farm.path("broken").display()));
    let mut terminal = farm.terminal_of(&command, 60, 400);
    terminal.shows("[Y/n]");
    terminal.type_bytes(b"y\r");
    terminal.shows("error: no host has a sandbox");
    assert_eq!(terminal.wait().code(), Some(5));
    farm.bare(&["down"]).ok();
}

#[test]
fn projects_named_like_the_new_commands_keep_their_lines() {
    let farm = LocalFarm::start();
    for name in ["run", "init"] {
        farm.cli(&[name, "--count", "2"]).refused(2, &["--count"]);
        farm.project(name);
        for rest in ["", " -d -- echo hello", " --count 1"] {
            let launched = farm.cli(&words(&format!("-o json {name}{rest}"))).ok().items("RunnerList");
            assert_eq!(launched[0]["project"], name);
        }
        farm.cli(&[name, "."]).refused(2, &["not in a git repository"]);
    }
}

#[test]
fn a_report_that_no_last_screen_has_shown_is_printed_before_the_next() {
    let Some(farm) = with_check(SessionFarm::start) else { return };
    let check = "test ! -e first || test -e second || sleep 600";
    farm.cli(&["run", "-d", "--check", check, "run: touch first ;; say: Mind the quince."]).ok();
    farm.await_session("web-1", "checked", |session| session["turns"] == 1);
    farm.cli(&words("kill web-1")).ok();
    farm.await_session("web-1", "closed", |session| session["closed"] == true);
    farm.cli(&["run", "-c", "web-1", "run: touch second ;; say: A medlar."]).ok().says(&["mind the quince"]);
    let again = farm.cli(&["run", "-c", "web-1", "say: Nothing else."]).ok();
    assert!(!again.stderr.contains("medlar") && !again.stderr.contains("quince"), "{again}");
}
