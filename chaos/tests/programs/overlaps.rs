//! Sessions whose unmerged changes conflict.

use serde_json::{Value, json};
use stratavore_chaos::eventually::{eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};

/// A cluster whose host takes a checkpoint every second.
fn farm() -> SessionFarm {
    let mut farm = SessionFarm::start(Plan::default(), 0);
    farm.environment.push(("STRATAVORE_AGENT__CHECKPOINT_SECONDS".into(), "1".into()));
    farm.add_host();
    farm.repository();
    farm
}

fn launch_edit(farm: &LocalFarm, script: &str) {
    drop(farm.launch("web", &["--from", "."], &["sh", "-c", &format!("sleep 2; {script}; sleep 1000")]));
}

#[track_caller]
fn await_overlaps(farm: &LocalFarm, expected: &Value) {
    eventually(&format!("the overlaps {expected}"), TIMEOUT, || {
        let ran = farm.cli(&["sessions", "overlaps", "-o", "json"]).ok();
        let found: Value = ran
            .items("OverlapList")
            .iter()
            .map(|it| json!([it["session"], it["with"], it["files"]]))
            .collect();
        (found == *expected).then_some(()).ok_or_else(|| ran.to_string())
    });
}

/// The plain commands `web-1` and `web-2` conflict in `README`.
pub(crate) fn two_that_overlap() -> SessionFarm {
    let farm = farm();
    launch_edit(&farm, "echo one >README; echo same >both");
    launch_edit(&farm, "echo two >README; echo same >both");
    await_overlaps(&farm, &json!([["web-1", "web-2", ["README"]]]));
    farm
}

#[test]
fn conflicting_edits_are_named_until_they_are_undone_or_a_session_ends() {
    let farm = two_that_overlap();
    farm.await_session("web-1", "overlapping", |session| session["overlaps"][0]["with"] == "web-2");
    assert!(farm.cli(&["sessions", "show", "web-1"]).ok().stdout.contains("with web-2 in README"));
    assert!(farm.cli(&["sessions"]).ok().stdout.contains("overlaps"));
    assert!(farm.cli(&["sessions", "overlaps", "web"]).ok().stdout.contains("README"));
    farm.cli(&["sessions", "overlaps", "wbe"]).refused(3, &["wbe"]);

    farm.beside("web-2", "git checkout -q README");
    await_overlaps(&farm, &json!([]));
    assert_eq!(farm.events().iter().filter(|event| event["type"] == "session.overlapped").count(), 2);
    farm.beside("web-2", "echo other >both");
    await_overlaps(&farm, &json!([["web-1", "web-2", ["both"]]]));
    farm.rest("web-2");
    await_overlaps(&farm, &json!([]));

    let copy = farm.nodes[0].data.join("repositories/web");
    assert!(copy.exists());
    farm.cli(&["sessions", "delete", "web-2", "-y"]).ok();
    eventually_true("the node to drop the deleted session's files", TIMEOUT, || !copy.exists());
}

#[test]
fn a_fork_conflicts_only_over_later_changes_and_the_agents_are_told() {
    let farm = farm();
    let parent = farm.chat(&[]);
    let changed = farm.cli(&["projects", "set", "web", "--tell-overlaps", "-o", "json"]).ok();
    assert_eq!(changed.items("ProjectList")[0]["tells_overlaps"], true);
    farm.beside(&parent, "echo inherited >README");
    farm.turn(&parent, "hello");
    farm.cli(&["fork", &parent, "--detach"]).ok();
    farm.await_session("web-2", "idle", |session| session["state"] == "idle");
    farm.beside(&parent, "echo parent >new");
    farm.turn(&parent, "go on");
    farm.beside("web-2", "echo further >README; echo fork >new");
    farm.say("web-2", "go on");
    await_overlaps(&farm, &json!([["web-1", "web-2", ["new"]]]));
    farm.request_with("session web-2 in new");
}

#[test]
fn a_conflict_with_the_base_is_named_and_so_is_a_base_that_cannot_be_read() {
    let farm = farm();
    launch_edit(&farm, "echo session >README");
    farm.laptop("echo base >README; git commit -qam second");
    let url = format!("file://{}", farm.work().display());
    farm.cli(&["projects", "set", "web", "--repo", &url, "--branch", "absent"]).ok();
    eventually_true("a note", TIMEOUT, || {
        farm.cli(&["sessions", "overlaps"]).ok().stderr.contains("cannot read the base branch")
    });
    assert!(!farm.cli(&["status"]).stdout.contains("overlaps"));
    farm.cli(&["projects", "set", "web", "--branch", ""]).ok();
    await_overlaps(&farm, &json!([["web-1", null, ["README"]]]));
}

#[test]
fn attempts_overlap_with_other_sessions_but_not_with_each_other() {
    let farm = farm();
    let script = "mktemp -u >README; sleep 1000";
    farm.cli(&["launch", "web", "--from", ".", "--name", "try", "--attempts", "2", "--", "sh", "-c", script])
        .ok();
    launch_edit(&farm, "echo other >README");
    await_overlaps(&farm, &json!([["try-1", "web-1", ["README"]], ["try-2", "web-1", ["README"]]]));
}

#[test]
fn a_successor_overlaps_with_a_resumed_predecessor_only_over_what_that_has_changed_since() {
    let farm = farm();
    let tasks = "
- {name: a, command: [touch, a]}
- {name: b, command: [sh, -c, 'if test -e b; then echo b >late; sleep 1000; fi; echo b | tee b >README']}
- {name: c, after: [a, b], command: [sh, -c, 'echo c >README; echo c >late; sleep 1000']}";
    let file = farm.path("tasks.yaml");
    std::fs::write(&file, tasks).unwrap();
    farm.cli(&["launch", "web", "--from", ".", "-f", file.to_str().unwrap()]).ok();
    farm.await_session("c", "running", |session| session["state"] == "running");
    farm.cli(&["restart", "b"]).ok();
    await_overlaps(&farm, &json!([["b", "c", ["late"]]]));
}

#[test]
fn finished_work_counts_but_not_against_what_may_have_merged_it() {
    let farm = farm();
    let finish = |name: &str| {
        let script = format!("echo {name} >README");
        farm.cli(&["launch", "web", "-d", "--from", ".", "--name", name, "--", "sh", "-c", &script]).ok();
        farm.cli(&["wait", name]).ok();
    };
    finish("one");
    finish("two");
    await_overlaps(&farm, &json!([["one", "two", ["README"]]]));

    farm.cli(&["pull", "one"]).ok();
    farm.laptop("git merge -q stratavore/one");
    finish("three");
    finish("four");
    await_overlaps(&farm, &json!([["four", "three", ["README"]], ["one", "two", ["README"]]]));
    farm.cli(&["sessions", "delete", "one", "-y"]).ok();
    await_overlaps(&farm, &json!([["four", "three", ["README"]]]));
}
