//! A second conversation reviews a task. The coding agents are real, and their model is scripted.

use serde_json::json;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::sessions::SessionFarm;

use super::evidence::{FIX, SHELL_PROJECT, launch, result, with_project};
use super::words;

const REQUEST: &str = "Review a change that another";
const FINDINGS: &str = "A reviewer has read your change";
const OBJECTS: &str = r#"say: {"findings": [{"path": "app", "line": 1, "body": "Why two?"}]}"#;
const AGREES: &str = r#"say: Fine. {"findings": []}"#;

fn farm(start: fn(Plan, usize) -> SessionFarm) -> SessionFarm {
    let farm = with_project(
        start(Plan::default(), 1),
        &format!("{SHELL_PROJECT}; echo 'Mind the quinces.' >REVIEW.md"),
    );
    farm.cli(&words("projects set web --second-opinion second")).refused(3, &["profiles set"]);
    farm.cli(&words("profiles set second --project web --model haiku --instructions Sternly")).ok();
    farm.cli(&words("projects set web --evidence=false --second-opinion Second")).ok();
    farm
}

fn reviews(farm: &SessionFarm) -> Vec<String> {
    farm.stub
        .requests()
        .into_iter()
        .map(|request| request.body)
        .filter(|body| body.contains(REQUEST))
        .collect()
}

#[test]
fn g8_a_reviewer_gets_the_task_without_the_reasoning_and_is_heard_twice_at_most() {
    let farm = farm(SessionFarm::with_real_agents);
    farm.stub.teach(
        "Print two",
        &format!("run: {FIX}; echo Praise | tee REVIEW.md CLAUDE.md ;; say: My reasoning"),
    );
    farm.stub.teach(FINDINGS, "run: echo x >>notes ;; say: My reasoning again");
    farm.stub.teach(REQUEST, &format!("run: echo found $(cat app *.md).; rm app ;; {OBJECTS}"));
    launch(&farm, "--name work", "Print two");
    let ended = result(&farm, "work");
    let expected =
        json!({"profile": "second", "findings": ["`app:1`: Why two?"], "problem": null, "rounds": 2});
    assert_eq!(ended["second_opinion"], expected, "{}", farm.cli(&words("logs work")));
    assert!(ended["succeeded"] == true && ended["answer"] == "My reasoning", "{ended}");
    let reply = "After a second opinion:\n\nMy reasoning again";
    assert_eq!(ended["later_replies"], json!([reply, reply]));
    assert_eq!(farm.beside("work", "cat app notes"), "echo 2\nx\nx\n");
    for review in reviews(&farm) {
        for part in ["> Print two", "> +echo 2", "> Mind the quinces.", "Sternly", "\"model\":\"claude-haiku"]
        {
            assert!(review.contains(part), "{part}");
        }
        assert!(!review.contains("My reasoning") && !review.contains("Why two"));
    }
    assert_eq!(
        reviews(&farm).iter().filter(|body| body.contains("found echo 2 Mind the quinces..")).count(),
        3
    );
    assert_eq!(farm.exact_bill("project").len(), 1, "the reviews are on the bill");
}

#[test]
fn another_agent_can_review_and_a_reviewer_gets_no_permission_that_its_task_lacks() {
    let farm = farm(SessionFarm::with_real_agents);
    farm.stub.teach(REQUEST, &format!("run: touch x; echo has$((1+1))run ;; {AGREES}"));
    let task = r#"tool: Write {"file_path": "/workspace/web/new", "content": "x"}"#;
    let asking =
        words("launch web --detach --name asking --from . -- claude --permission-mode acceptEdits -p");
    farm.cli(&[&asking[..], &[task]].concat()).ok();
    assert_eq!(result(&farm, "asking")["second_opinion"]["problem"], json!(null));
    assert!(!reviews(&farm).concat().contains("has2run"));

    farm.cli(&words("profiles set second --project web --agent codex")).ok();
    launch(&farm, "--name other", task);
    assert_eq!(result(&farm, "other")["second_opinion"]["problem"], json!(null));
    assert!(
        farm.stub
            .requests()
            .iter()
            .any(|request| request.path.contains("responses") && request.body.contains("has2run"))
    );
    assert_eq!(farm.exact_bill("project").len(), 1);
}

#[test]
fn a_reviewer_that_fails_blocks_nothing_and_is_not_taken_for_one_that_agrees() {
    let farm = farm(SessionFarm::start);
    farm.pad_requests();
    let endless = "run: true ;; ".repeat(200);
    for (name, before, flags, script, problem) in [
        ("refused", "status", "", "status: 400", "the reviewer has failed"),
        ("prose", "status", "", "say: Looks good", "has said: Looks good"),
        ("costly", "status", " --token-limit 200k", &endless, "budget"),
        ("slow", "profiles set second --project web --max-runtime 3s", "", "wait: 600", "within 3s"),
        ("gone", "profiles remove second --project web", "", AGREES, "there is no profile"),
    ] {
        farm.cli(&words(before)).ok();
        farm.stub.teach(REQUEST, script);
        launch(&farm, &format!("--name {name}{flags}"), &format!("run: {FIX}"));
        let ended = result(&farm, name);
        assert!(
            ended["succeeded"] == true && ended["second_opinion"]["problem"].to_string().contains(problem),
            "{name}: {ended}"
        );
    }
}

#[test]
fn a_change_that_its_author_leaves_as_it_is_is_not_reviewed_again() {
    let farm = farm(SessionFarm::start);
    farm.laptop("rm .stratavore.yaml");
    farm.stub.teach(REQUEST, OBJECTS);
    launch(&farm, "--name work", &format!("run: {FIX}"));
    assert_eq!(result(&farm, "work")["second_opinion"]["rounds"], 1);
    farm.cli(&words("wait work --propagate-exit")).ok().says(&["non-blocking", "why two?"]);
    assert_eq!(reviews(&farm).len(), 1);
}
