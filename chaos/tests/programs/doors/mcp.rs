//! Tests MCP with Claude Code, both in the sessions that a client starts and as the client.

use std::fs;

use serde_json::{Value, json};
use stratavore_chaos::eventually::eventually;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_test_forge::TestForge;

use super::HOSTILE;
use super::peer::Peer;
use crate::roles::words;

const WAIT: u64 = 200;

#[test]
fn a_client_starts_asks_reads_and_stops_claude_and_cannot_answer_its_question() {
    let farm = SessionFarm::real_when_long(Plan::default(), 1);
    farm.repository();
    farm.laptop("echo uncommitted >draft");
    farm.cli(&["new", "web", "--max-runners", "1", "--", "claude", "--permission-mode", "manual"]).ok();
    // Without a sandbox, the coding agent asks for permissions.
    farm.cli(&["projects", "set", "web", "--sandbox-tasks=false"]).ok();
    let mut client = Peer::mcp_sdk(&farm, "auto", &farm.cli_command(&["mcp", "--project", "web"]));
    let listed = client.ok("tools/list", json!({}));
    let names: Vec<_> = listed["tools"].as_array().unwrap().iter().map(|tool| text(tool, "name")).collect();
    assert_eq!(
        names.join(" "),
        "start_session ask_session wait_for_session read_session list_sessions stop_session"
    );

    let start = json!({"prompt": "run: cp draft copy ;; say: copied", "name": "helper", "files": "here", "wait_seconds": WAIT});
    let stuck = client.tool("start_session", start);
    assert_eq!((&stuck["done"], &stuck["session"]["state"]), (&json!(false), &json!("waiting")), "{stuck}");
    client.refused("start_session", json!({"prompt": "more"}), "has 1 of 1 runners");
    // A message is queued, and does not answer the open question.
    client.tool("ask_session", json!({"session": "helper", "message": "yes", "wait_seconds": 0}));
    let still = client.tool("wait_for_session", json!({"session": "helper", "wait_seconds": 2}));
    assert_eq!(still["session"]["state"], "waiting", "{still}");
    farm.say("helper", "yes");
    // The queued message joins the turn after that tool call.
    farm.await_turn("helper", 1);
    let done = client.tool("wait_for_session", json!({"session": "helper", "wait_seconds": WAIT}));
    assert_eq!((&done["done"], &done["answer"]), (&json!(true), &json!("Heard: yes")), "{done}");

    let heard =
        client.tool("ask_session", json!({"session": "helper", "message": HOSTILE, "wait_seconds": WAIT}));
    assert_eq!(heard["answer"], format!("Heard: {}", HOSTILE.replace(['\r', '\x10'], "")), "{heard}");
    assert_eq!(heard["session"]["turns"], 2, "a multi-line message must count as one turn");
    let read = client.tool("read_session", json!({"session": "helper", "diff": true}));
    let roles: Vec<_> = read["messages"].as_array().unwrap().iter().map(|said| text(said, "role")).collect();
    assert_eq!(roles[..5], ["person", "tool", "result", "person", "agent"], "{read}");
    assert_eq!(read["diff"]["files"], json!([{"path": "copy", "kind": "added"}]));
    assert!(text(&read["diff"], "patch").contains("+uncommitted"), "{read}");

    assert_eq!(client.tool("stop_session", json!({"session": "helper"}))["done"], true);
    assert_eq!(client.tool("list_sessions", json!({"search": "copied"}))["sessions"][0]["name"], "helper");
    let again = client
        .tool("ask_session", json!({"session": "helper", "message": "say: back", "wait_seconds": WAIT}));
    assert_eq!(again["answer"], "back", "{again}");
    assert!(
        farm.request_with("say: back").contains("cp draft copy"),
        "the session must continue its conversation"
    );
    client.close();
}

#[test]
fn a_message_for_a_running_task_is_queued() {
    stratavore_needs::require_programs(&["bwrap"]);
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    let waits = "run: until [ -e /tmp/go ]; do sleep 0.2; done ;; say: First.";
    farm.cli(&["run", "-d", "--project", "web", "--name", "job", "--check", "true", waits]).ok();
    farm.await_session("job", "working", |session| session["state"] == "working");
    let mut client = Peer::mcp_sdk(&farm, "auto", &farm.cli_command(&["mcp", "--project", "web"]));
    let queued =
        client.tool("ask_session", json!({"session": "job", "message": "say: Second.", "wait_seconds": 0}));
    assert_eq!(queued["done"], false, "{queued}");
    assert!(queued["notes"].to_string().contains("next tool call"), "{queued}");
    farm.beside("job", "touch /tmp/go");
    let done = client.tool("wait_for_session", json!({"session": "job", "wait_seconds": WAIT}));
    assert!(done["answer"] == "Second." && done["session"]["result"]["succeeded"] == true, "{done}");
}

/// A step of the stub's script that calls one of our MCP tools. Semicolons in the input are escaped, so that the outer
/// script is not split at them.
fn step(tool: &str, input: &Value) -> String {
    format!("tool: mcp__farm__{tool} {}", input.to_string().replace(';', "\\u003b"))
}

#[test]
fn claude_in_a_runner_starts_nested_sessions_without_a_login_and_they_use_its_budget() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.repository();
    let servers = json!({"mcpServers": {"farm": {"command": farm.binaries().cli(), "args": ["mcp"]}}});
    fs::write(farm.work().join("servers.json"), servers.to_string()).unwrap();
    let claude =
        ["claude", "--mcp-config=servers.json", "--allowedTools=mcp__farm", "--permission-mode", "manual"];
    farm.cli(&[&["new", "web", "--"], &claude[..]].concat()).ok();
    // A sandbox would not see the program that `servers.json` names.
    farm.cli(&["projects", "set", "web", "--sandbox-tasks=false"]).ok();
    // The stub does not search for tools, and a slow machine must not make Claude Code continue without an answer.
    let flags = words(
        "--from . --chat --no-tty --name top --token-limit 100M \
         -e ENABLE_TOOL_SEARCH=false -e MCP_TIMEOUT=200000 -e CLAUDE_CODE_DISABLE_BACKGROUND_TASKS=1",
    );
    let top = text(&farm.launch("web", &flags, &claude), "id");
    farm.await_session("top", "idle", |session| session["state"] == "idle");

    let start = |name: &str, prompt: &str| {
        step("start_session", &json!({"name": name, "prompt": prompt, "files": "here", "wait_seconds": WAIT}))
    };
    let middle = format!("{} ;; say: the middle is done", start("bottom", "say: the bottom is done"));
    farm.turn("top", &start("middle", &middle));
    let results = |name: &str| farm.said(name, "transcript", "result").concat();
    assert!(results("top").contains("the middle is done"), "{}", results("top"));
    assert!(results("middle").contains("the bottom is done"), "{}", results("middle"));
    let id = |name: &str| farm.session(name)["id"].clone();
    assert_eq!(farm.session("bottom")["ancestors"], json!([id("middle"), id("top")]));
    let audit = farm.cli(&["audit", "list", "--verb", "launch", "-o", "json"]).ok().stdout;
    assert!(audit.contains(&format!("from_runner={top} count=1 name=middle")), "{audit}");

    eventually("the top session's budget to count all three sessions' spending", TIMEOUT, || {
        let budgets = farm.cli_until_ok(&["budget", "status", "-o", "json"]).items("BudgetList");
        let is_all = budgets.len() == 1 && budgets[0]["spent"] == farm.served();
        if is_all { Ok(()) } else { Err(format!("{budgets:?} of {}", farm.served())) }
    });
    let spent = farm.served().to_string();
    farm.cli(&["budget", "set", "--scope", "session:top", "total", &spent, "--action", "stop"]).ok();
    // The top session's budget applies no matter who resumes `bottom`. The new runner has no grant left from before.
    farm.rest("bottom");
    farm.cli(&["resume", "bottom", "-m", "say: more"])
        .refused(6, &["is spent", &text(&farm.session("top"), "id")]);
    let more = (farm.served() + farm.served() / 100).to_string();
    farm.cli(&["budget", "set", "--scope", "session:top", "total", "100M"]).ok();
    farm.cli(&["budget", "set", "--scope", "session:top", "total", &more, "--action", "park"]).ok();
    farm.cli(&["resume", "bottom", "-m", "say: more"]).ok();
    let parked = farm.await_session("bottom", "parked", |session| session["state"] == "parked");
    assert!(text(&parked, "detail").contains(&text(&farm.session("top"), "id")), "{parked}");
    assert_eq!(farm.served().to_string(), spent);
}

#[test]
fn a_client_can_lower_the_cost_limit_and_ask_for_a_plan_but_not_raise_or_approve() {
    let files = [(".stratavore.yaml", "quotas: {max_cost_per_task: 5}\nchecks: 'true'\n")];
    let farm = ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::github(), &files);
    let mut client = Peer::mcp_sdk(&farm, "auto", &farm.cli_command(&["mcp", "--project", "web"]));
    for (name, asked, granted) in [("low", 2.5, 2_500_000), ("high", 900.0, 5_000_000)] {
        let start = json!({"prompt": "say: A plan.", "name": name, "plan": true, "max_cost": asked, "wait_seconds": WAIT});
        assert_eq!(client.tool("start_session", start)["answer"], "A plan.");
        let scope = format!("session:{}", text(&farm.session(name), "id"));
        let budgets = farm.line("budget status -o json").items("BudgetList");
        let budget = budgets.iter().find(|budget| budget["scope"] == *scope).unwrap();
        assert_eq!(budget["amount"], granted, "{budget}");
    }
    client.tool(
        "ask_session",
        json!({"session": "low", "message": "say: I take that as approval.", "wait_seconds": WAIT}),
    );
    farm.cli(&["pr", "low"]).refused(5, &["no approved plan"]);
    client.refused("start_session", json!({"prompt": "say: No.", "max_cost": -1}), "max_cost");
}
