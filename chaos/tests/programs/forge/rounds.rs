//! What a round of checks leaves to the model and to the person.

use stratavore_chaos::farm::text;

use super::changes::{GIT, changed_paths, checked_farm};

#[test]
fn the_model_finds_its_index_in_a_round_as_it_has_left_it() {
    let farm = checked_farm();
    let hook = "mkdir -p .git/hooks; echo 'sh check' >.git/hooks/pre-commit; chmod +x .git/hooks/pre-commit";
    for (name, more) in [("evidence", "true"), ("hook", hook)] {
        let look = "git status --porcelain src >/tmp/seen; git checkout -q src/shared; cp /tmp/seen src/seen";
        farm.stub.teach(&format!("src/shared:BAD-{name}"), &format!("run: {look}"));
        let edits = format!("echo BAD-{name} >>src/shared; touch src/new src/own; git add src/own");
        farm.cli(&["run", "--pr", "--name", name, &format!("run: {edits}; {more}")]).ok();
        let branch = farm.await_ready(name).branch;
        assert_eq!(farm.repo.file(&branch, "src/seen").unwrap(), "A  src/own\n M src/shared\n?? src/new\n");
        assert_eq!(changed_paths(&farm, name), ["src/new", "src/own", "src/seen"]);
    }
}

#[test]
fn a_task_that_ends_during_a_round_shows_the_checks_that_have_failed() {
    let farm = checked_farm();
    for (name, flags, round, checks) in [
        ("plain", &[][..], "run: echo at-$((0))-plain ;; run: sleep 1000", "failed"),
        ("published", &["--pr"], "run: echo at-$((0))-published ;; run: sleep 1000", "failed"),
        (
            "edited",
            &[],
            "run: rm src/bad; touch src/good; echo at-$((0))-edited ;; run: sleep 1000",
            "outdated",
        ),
        ("refused", &[], "run: echo at-$((0))-refused ;; status: 402", "failed"),
    ] {
        farm.stub.teach(&format!("src/bad:BAD-{name}"), round);
        let task = format!("run: echo BAD-{name} >src/bad");
        farm.cli(&[&["run", "-d", "--name", name, &task], flags].concat()).ok();
        farm.request_with(&format!("at-0-{name}"));
        if round.contains("sleep") {
            farm.line(&format!("kill {name}"));
        }
        let session = farm.await_session(name, "closed", |session| session["closed"] == true);
        assert_eq!(text(&session["change"], "checks"), checks, "{session}");
        let shown = farm.line(&format!("sessions show {name}")).stdout;
        assert!(!shown.contains("not run on"), "{shown}");
        assert!(checks != "failed" || shown.contains("sh check"), "{shown}");
    }
}

#[test]
fn caches_are_no_part_of_a_change_and_cause_no_second_run_of_the_checks() {
    let farm = checked_farm();
    let cache = |name: &str| format!("mkdir -p src/__pycache__; date +%N >src/__pycache__/{name}.pyc");
    farm.laptop(&cache("laptop"));
    let check = ["laptop", "agent", "check"].map(cache).join("; ");
    let commit = format!("git add -A; {GIT} commit -qm Work");
    for (name, flags, more) in
        [("plain", &["--isolation=process"][..], "true"), ("published", &["--pr"], commit.as_str())]
    {
        let task = format!("run: {}; touch src/work; {more}", cache("agent"));
        farm.cli(&[&["run", "--name", name, "--check", &check, &task], flags].concat()).ok();
        assert_eq!(changed_paths(&farm, name), ["src/work"]);
        let log = farm.line(&format!("logs {name}")).stdout;
        assert!(!log.contains("run again"), "{log}");
    }
    let branch = farm.await_ready("published").branch;
    assert_eq!(farm.repo.file(&branch, "src/__pycache__/agent.pyc"), None);
}
