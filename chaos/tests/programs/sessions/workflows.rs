//! Tests of tasks that wait for each other, and of several attempts at one task.

use std::collections::BTreeMap;

use serde_json::Value;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::sessions::SessionFarm;

use super::LEASE;

const CLAUDE: &str = "claude --permission-mode manual --allowedTools=Bash";

/// Runs `launch` with a task file. The coding agent is the project's.
fn launch_file(farm: &SessionFarm, flags: &[&str], tasks: &str) -> Vec<Value> {
    let file = farm.path("tasks.yaml");
    std::fs::write(&file, tasks).unwrap();
    let line = [
        &["launch", "web", "-o", "json", "-f", file.to_str().unwrap()],
        flags,
        &["--"],
        &Vec::from_iter(CLAUDE.split(' ')),
    ]
    .concat();
    farm.cli(&line).ok().items("RunnerList")
}

#[track_caller]
fn ends(farm: &SessionFarm, name: &str, code: i32) -> Value {
    let exit = farm.cli(&["wait", name, "--propagate-exit", "--timeout", "5m"]);
    assert_eq!(exit.code, Some(code), "{exit}\n{}", farm.cli(&["logs", name]));
    farm.await_session(name, "closed", |session| session["closed"] == true)
}

/// How often each runner name was started.
fn starts(farm: &SessionFarm) -> BTreeMap<String, usize> {
    let runners = farm.cli(&["runners", "--all", "-o", "json"]).ok().items("RunnerList");
    let mut counts = BTreeMap::new();
    for event in farm.events().iter().filter(|event| event["type"] == "runner.started") {
        let runner = runners.iter().find(|runner| runner["id"] == event["runner"]).unwrap();
        *counts.entry(text(runner, "name")).or_default() += 1;
    }
    counts
}

#[test]
fn w2_tasks_get_the_merged_files_and_the_answers_once_through_the_death_of_the_leader() {
    let mut farm = SessionFarm::start(Plan::default().nodes(3).lease(LEASE), 2);
    farm.laptop("seq 9 >list; echo old >gone");
    farm.repository();
    let tasks = "
- {name: merge, after: [left, right, plan], task: 'say: Merged', check: 'test -x tool -a ! -e gone'}
- {name: plan, task: 'run: echo steps >PLAN; echo same >>list ;; say: Use quinces'}
- {name: left, after: plan, task: 'run: sed -i s/^1$/one/ list; echo more >>PLAN; git commit -qam left ;; say: Left is done'}
- {name: middle, after: plan, task: 'run: rm gone; touch tool; chmod +x tool'}
- {name: right, after: middle, task: 'run: sed -i s/^9$/nine/ list ;; say: Right is done'}
";
    let identity = ["-e", "GIT_AUTHOR_NAME=a", "-e", "GIT_COMMITTER_NAME=a", "-e", "EMAIL=a@example.invalid"];
    let launched =
        launch_file(&farm, &[&["--from", ".", "--isolation=process"], &identity[..]].concat(), tasks);
    assert_eq!(text(&launched[0], "reason"), "waits for left, right, plan");
    assert!(farm.cli(&["explain", "merge"]).ok().stdout.contains("waits for left, right"));
    farm.await_session("plan", "closed", |session| session["closed"] == true);
    let leader = farm.leader();
    farm.kill_node_at(leader);
    farm.await_another_leader(leader);

    let merge = ends(&farm, "merge", 0);
    assert!(
        merge["files_changed"] == 0
            && merge["checks"]["state"] == "passed"
            && merge["title"] == "say: Merged",
        "{merge}"
    );
    let request = farm.request_with("say: Merged");
    assert!(
        ["Use quinces", "Left is done", "Right is done"]
            .iter()
            .all(|answer| request.contains(&format!("> {answer}"))),
        "{request}"
    );
    assert!(!request.contains("conflict") && !request.contains("sed -i"), "{request}");
    assert_eq!(farm.cli(&["sessions", "diff", "merge"]).ok().stdout, "");
    farm.cli(&["pull", "merge"]).ok();
    let files = farm.laptop("git show stratavore/merge:list stratavore/merge:PLAN | tr '\\n' ' '");
    assert_eq!(files, "one 2 3 4 5 6 7 8 nine same steps more ");
    assert_eq!(Vec::from_iter(starts(&farm).into_values()), [1; 5]);
}

#[test]
fn a_conflict_goes_to_the_agent_also_without_git_and_in_a_sandbox() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.laptop("echo plain >colour");
    let tasks = "
- {name: red, task: 'run: echo red >colour'}
- {name: blue, task: 'run: echo blue >colour; echo sea >why'}
- {name: mixed, after: [red, blue], task: 'run: grep -q ^blue colour && test -e why && echo violet >colour'}
- {name: lazy, after: [red, blue], task: 'say: Looks fine', check-rounds: 1}
- {name: last, after: mixed, command: [grep, -q, violet, colour]}
";
    launch_file(&farm, &["--from", ".", "--isolation", "sandbox"], tasks);
    ends(&farm, "last", 0);
    assert!(farm.request_with("echo violet").contains("their changes conflict in colour"));
    ends(&farm, "lazy", 10);
    assert!(farm.request_with("round 1 of 1").contains("has left conflicts in colour"));
    let outside = farm.cli(&["launch", "web", "--after", "red", "--isolation=process", "--", "true"]);
    assert!(outside.code == Some(2) && outside.stderr.contains("red runs in a sandbox"), "{outside}");
}

#[test]
fn a_failure_skips_what_follows_and_its_resume_continues_that() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    let tasks = "
- {name: first, task: 'say: Not yet', check: 'test -e mended', check-rounds: 0}
- {name: second, after: first, command: [test, -e, mended]}
- {name: third, after: second, task: 'say: The end'}
";
    launch_file(&farm, &["--from", ".", "--isolation=process"], tasks);
    let skipped = farm.await_session("third", "skipped", |session| session["state"] == "failed");
    assert_eq!(
        skipped["detail"],
        "skipped: first has failed; `stratavore run --continue first 'go on'` continues the rest"
    );
    assert_eq!(farm.cli(&["wait", "third", "--propagate-exit"]).code, Some(1));
    farm.await_session("first", "closed", |session| session["closed"] == true);
    farm.cli(&["resume", "first", "-m", "run: touch mended"]).ok();
    assert_eq!(farm.session("third")["waits_for"], serde_json::json!(["second"]));
    assert_eq!(ends(&farm, "third", 0)["last_sentence"], "The end");

    farm.cli(&["sessions", "delete", "first", "--yes"]).ok();
    let late = farm.cli(&["launch", "web", "--after", "first", "--", "true"]);
    assert!(late.code == Some(3) && late.stderr.contains("no session or task \"first\""), "{late}");
}

#[test]
fn attempts_are_compared_and_only_the_chosen_one_is_handed_on() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    // What each attempt does depends on its name, which its branch has.
    let tasks = r#"
- name: part
  attempts: [claude:large, claude:small, ":broken"]
  check: test -e done
  check-rounds: 0
  task: 'run: case $(git branch --show-current) in *1) seq 5 >done; touch extra;; *2) echo two >done;; esac'
- {name: next, after: part, command: [grep, -q, two, done]}
- name: race
  attempts: 2
  choose: first
  command: [sh, -c, 'git branch --show-current | grep -q 2 || sleep 9999']
"#;
    farm.cli(&["new", "web"]).ok();
    farm.cli(&["quotas", "set", "web", "max-runners", "9"]).ok();
    launch_file(&farm, &["--from", ".", "--isolation=process"], tasks);
    ends(&farm, "next", 0);
    let attempts = farm.cli(&["sessions", "attempts", "part", "-o", "json"]).ok().items("AttemptList");
    let row = |attempt: &Value| {
        ["name", "model", "checks", "files_changed", "lines_added", "chosen"]
            .map(|field| attempt[field].to_string())
            .join(" ")
            .replace('"', "")
    };
    assert_eq!(
        Vec::from_iter(attempts.iter().map(row)),
        ["part-1 large passed 2 5 false", "part-2 small passed 1 1 true", "part-3 broken failed 0 0 false"]
    );
    assert!(attempts.iter().all(|attempt| attempt["tokens"].as_u64() > Some(0)), "{attempts:?}");
    let late = farm.cli(&["sessions", "choose", "part-1"]);
    assert!(late.code == Some(5) && late.stderr.contains("handed on to next"), "{late}");

    farm.await_session("race-1", "stopped", |session| session["live"] == false);
    assert_eq!(farm.session("race-2")["chosen"], true);
}

#[test]
fn a_schedule_launches_a_file_and_a_dry_run_or_a_cycle_launches_nothing() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.cli(&["new", "web"]).ok();
    let tasks = "- {name: b, after: a, command: [test, -e, made]}\n- {name: a, command: [touch, made], workspace: scratch}\n";
    let file = farm.path("tasks.yaml");
    let launch = |flags: &[&str], tasks: &str| {
        std::fs::write(&file, tasks).unwrap();
        farm.cli(&[&["launch", "web", "-f", file.to_str().unwrap()], flags].concat())
    };
    assert!(launch(&["--dry-run"], tasks).ok().stdout.contains("b would wait: after: it waits for a"));
    for flags in [&[][..], &["--at", "1s"]] {
        let cycle = launch(flags, &tasks.replace("name: a,", "name: a, after: b,"));
        assert!(cycle.code == Some(2) && cycle.stderr.contains("b after a after b"), "{cycle}");
    }
    assert_eq!(farm.cli(&["runners", "--all", "-o", "json"]).ok().items("RunnerList").len(), 0);
    launch(&["--at", "5s"], tasks).ok();
    farm.cli_until_ok(&["describe", "b"]);
    ends(&farm, "b", 0);
}

#[test]
fn what_yaml_would_change_in_a_task_file_is_named_and_an_empty_task_is_refused() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.cli(&["new", "web", "--", "claude"]).ok();
    let file = farm.path("tasks.yaml");
    let launch = |tasks: &str| {
        std::fs::write(&file, tasks).unwrap();
        farm.cli(&["launch", "web", "--dry-run", "-f", file.to_str().unwrap()])
    };
    for (tasks, code, words) in [
        (
            "- task: Fix issue #12 but keep the API",
            0,
            "line 1: YAML takes `#12 but keep the API` for a comment",
        ),
        ("- task: !urgent fix it", 0, "`!urgent` for a tag"),
        ("- task: &str is wrong here", 0, "for an anchor"),
        ("- {task: Fix a, b and c}", 0, "at the comma after `Fix a`"),
        ("- command: [cut, -f, 1,3]", 0, "at the comma after `1`"),
        ("- task: a\n  checks:\n    make lint\n    make test", 0, "line 3: YAML joins"),
        ("- task: a\n  checks:\n    - ! grep -q TODO file", 2, "line 3: YAML takes `!` for a tag"),
        ("- command: [test, ! , -e, core]", 2, "for a tag"),
        ("- task: #12 is broken", 2, "`#12 is broken` for a comment"),
        ("- task: a\n- task:\n  name: b", 2, "entry 2: the task is empty"),
        ("- Task: ' '", 2, "the task is empty"),
    ] {
        let ran = launch(tasks);
        assert!(ran.code == Some(code) && ran.stderr.contains(words), "{tasks}: {ran}");
    }
    let meant =
        launch("- task: 'Fix #12' # soon\n  name: a # short\n- task: One sentence\n    on two lines").ok();
    assert!(!meant.stderr.contains("YAML"), "{meant}");
}

#[test]
fn the_host_names_what_yaml_would_change_in_the_file_of_a_repository() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    let settings = "checks: ! test -e README\nworkspace:\n  setup: echo one\n    echo two\n";
    std::fs::write(farm.work().join(".stratavore.yaml"), settings).unwrap();
    farm.cli(&["launch", "web", "--from", ".", "--", "true"]).refused(2, &["line 1", "for a tag"]);
    // The host sees its own disk in place of the farm's directory.
    let copy = farm.disk(0).join("web.git");
    farm.laptop(&format!("git add .; git commit -qm settings; git clone -q --bare . {}", copy.display()));
    farm.cli(&["new", "web", "--repo", &format!("file://{}", farm.path("web.git").display())]).ok();
    launch_file(&farm, &["--isolation=process"], "- {name: a, task: hello}");
    ends(&farm, "a", 10);
    let logs = farm.cli(&["logs", "a"]).ok();
    assert!(logs.stdout.contains("for a tag") && logs.stdout.contains("line 3: YAML joins"), "{logs}");
}

#[test]
fn a_chain_of_a_thousand_tasks_is_one_request_and_takes_one_place() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    let link = |number: usize| {
        format!("- {{name: t{number}, after: t{}, command: [test, '{number}', -lt, '3']}}\n", number - 1)
    };
    let tasks = "- {name: t0, command: ['true']}\n".to_owned() + &String::from_iter((1..1000).map(link));
    assert_eq!(launch_file(&farm, &["--from", "."], &tasks).len(), 1000);
    let last = farm.await_session("t999", "skipped", |session| session["state"] == "failed");
    assert!(text(&last, "detail").starts_with("skipped: t3 has failed"), "{last}");
}
