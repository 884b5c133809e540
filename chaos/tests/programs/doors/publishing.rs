//! What the interfaces have in common when a task gets a pull request.

use serde_json::{Value, json};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::rest::Rest;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_test_forge::TestForge;

use super::peer::Peer;

fn farm() -> ForgeFarm {
    ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::github(), &[("README", "first\n")])
}

fn launch(choices: Value) -> Value {
    json!({"project": "web", "spec": {"command": ["true"]}, "choices": choices})
}

#[test]
fn the_node_publishes_uncommitted_work_only_with_consent() {
    let farm = farm();
    let api = Rest::certified(&farm, &farm.admin_context(), true);
    farm.laptop("git init -q; git commit -q --allow-empty -m first");
    for (name, before) in [("clean", "true"), ("sent", "echo key >.env")] {
        farm.laptop(before);
        farm.line(&format!("launch web --from . -d --name {name} -- touch {name}"));
        farm.line(&format!("wait {name}"));
    }
    farm.line("hosts cordon host-0");
    // An upload stays in the store until its session has started.
    farm.line("launch web --from . -d --name queued -- true");
    farm.laptop("rm .env");
    farm.line("launch web --from . -d --name tidy -- true");
    farm.line("launch web --after clean --after queued -d --name waiting -- true");
    let session = |name: &str| api.get(&format!("sessions/{name}")).ok()["session"].take();
    let upload = |name: &str| session(name)["spec"]["session"]["origin"].take();
    let from = |origin: Value| launch(json!({"pull_request": true, "origin": origin}));
    let after = |name: &str| launch(json!({"pull_request": true, "after": [name]}));
    let mut in_directory = launch(json!({"pull_request": true}));
    in_directory["spec"]["workdir"] = "/srv/web".into();
    let mut first = launch(json!({"origin": upload("queued")}));
    first["name"] = "first".into();
    let task = json!({"prompt": "say: Hello.", "pull_request": true, "upload": {"origin": upload("queued")}});

    for clean in [from(upload("tidy")), after("clean"), launch(json!({"pull_request": true}))] {
        api.post("runners", &clean).ok();
    }
    // The path, the request, the launch within it, and what the refusal names.
    let cases = [
        ("runners", from(upload("queued")), "", ".env"),
        ("runners", from(json!({"scope": session("sent")["id"], "offset": 1})), "", ".env"),
        ("runners", after("sent"), "", ".env"),
        ("runners", after("waiting"), "", ".env"),
        ("runners", in_directory.clone(), "", "/srv/web"),
        ("projects/web/tasks", task, "", ".env"),
        ("tasks", json!({"launches": [first, after("first")]}), "/launches/1", ".env"),
        ("schedules", json!({"launch": in_directory, "cron": "@yearly"}), "/launch", "/srv/web"),
        ("sessions/waiting/publish", json!({}), "", ".env"),
        ("sessions/sent/publish", json!({}), "", ".env"),
    ];
    let pulls = farm.pulls().len();
    for (path, request, _, named) in &cases {
        let message = api.post(path, request).refused(400, "bad_argument");
        assert!(message.contains("uncommitted") && message.contains(named), "{path} {request}: {message}");
    }
    assert_eq!(farm.pulls().len(), pulls);
    for (path, mut request, launch, _) in cases {
        request.pointer_mut(launch).unwrap()["include_uncommitted"] = true.into();
        api.post(path, &request).ok();
    }
    // Its own pull request has had the consent.
    api.post("runners", &after("sent")).ok();
}

#[test]
fn mcp_consents_to_uncommitted_work_and_an_issue_stays_its_tasks_request() {
    stratavore_needs::require_programs(&["bwrap"]);
    let farm = farm();
    farm.laptop(&format!("git clone -q {} .; echo draft >notes.txt", farm.repo.git_url_as("writer")));
    let mut mcp = Peer::mcp(&mut farm.cli_command(&["mcp", "--project", "web"]));
    let mut start =
        json!({"prompt": "run: touch new", "name": "here", "files": "here", "pull_request": true});
    for words in ["notes.txt", "`include_uncommitted`"] {
        mcp.refused("start_session", start.clone(), words);
    }
    start["include_uncommitted"] = true.into();
    mcp.tool("start_session", start);
    farm.await_ready("here");

    let (_, name) = farm.assign("Add a greeting", "run: touch greeting");
    farm.await_ready(&name);
    farm.cli(&["run", "-c", &name, "run: touch more"]).ok();
    let session = farm.session(&name);
    assert!(text(&session, "request").starts_with("Issue #") && session["prompt"].is_null(), "{session}");
    let shown = farm.line(&format!("sessions show {name}")).stdout;
    let row =
        |label: &str| shown.lines().find_map(|line| line.strip_prefix(label)).unwrap().trim().to_owned();
    assert!(row("request ").contains("Add a greeting"), "{shown}");
    assert_eq!(row("target "), "main");
    assert_eq!(row("base "), format!("commit {:.10}", text(&session["change"], "base")));
    assert_eq!(row("head "), format!("tree {:.10}", text(&session["change"], "tree")));
}
