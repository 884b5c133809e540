//! Starts and continues the same task through every interface, and compares what comes of it.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use stratavore_chaos::eventually::eventually;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::rest::Rest;
use stratavore_chaos::sessions::{CLAUDE, SessionFarm, TIMEOUT};

use super::peer::Peer;
use crate::roles::words;

/// Each task makes files with names of their own, so that none is told of an overlap with another.
const PROMPT: &str = "run: mktemp begun-XXXXXX ;; say: I am <NAME>.";
const MESSAGE: &str = "run: mktemp made-XXXXXX ;; say: It is made.";

/// Only a program on the person's machine can upload their settings for the coding agent.
const HOME: &str = "session.home";
/// `launch` and `LaunchRunners` keep the permission prompts unless they are asked otherwise.
const UNATTENDED: &str = "unattended";
/// `launch` gives every runner a terminal to attach to.
const TTY: &str = "tty";
/// MCP asks for a chat, which the host runs as a task because the repository has checks.
const AS_CHAT: [&str; 8] = [
    "command",
    "hold_ms",
    "session.chat",
    "session.has_default_hold",
    "session.message",
    "session.mode",
    "session.prompt",
    "session.task_if_checked",
];

#[derive(Debug, Clone, Copy)]
enum Start {
    Top,
    /// `StartTask`, exactly as the web UI sends it, apart from the name.
    Page,
    Run,
    Launch,
    Schedule,
    LaunchRunners,
    Mcp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Continue {
    /// `ContinueTask`, exactly as the web UI sends it.
    Page,
    Run,
    Resume,
    Mcp,
    /// The editor server starts no tasks. It continues one as a chat, which has no result while it is open.
    Editor,
}

struct Way {
    name: &'static str,
    start: Start,
    next: Continue,
    /// The settings in which it may differ from the web UI's task. All others must be equal.
    differs: Vec<&'static str>,
}

/// `top` comes first, since its form cannot name a task. The second is the one with which the others are compared.
fn ways() -> Vec<Way> {
    let way =
        |name, start, next, differs: &[&'static str]| Way { name, start, next, differs: differs.into() };
    vec![
        way("web-1", Start::Top, Continue::Resume, &[HOME]),
        way("by-page", Start::Page, Continue::Page, &[]),
        way("by-run", Start::Run, Continue::Run, &[HOME]),
        way("by-launch", Start::Launch, Continue::Resume, &[HOME, UNATTENDED, TTY]),
        way("by-schedule", Start::Schedule, Continue::Run, &[HOME, UNATTENDED, TTY]),
        way("by-runners", Start::LaunchRunners, Continue::Page, &[UNATTENDED]),
        way("by-mcp", Start::Mcp, Continue::Mcp, &[&[HOME][..], &AS_CHAT].concat()),
        way("by-editor", Start::Page, Continue::Editor, &[]),
    ]
}

/// A farm whose project `web` has a check that passes once [`MESSAGE`] is handled.
struct Scene {
    farm: SessionFarm,
    api: Rest,
}

impl Scene {
    fn new() -> Self {
        stratavore_needs::require_programs(&["bwrap"]);
        let farm = SessionFarm::start(Plan::default(), 1);
        farm.laptop("echo 'checks: {commands: [ls made-*], rounds: 0}' >.stratavore.yaml");
        farm.repository();
        // Only the host has the files, so that `run` uploads none.
        let directory = farm.disk(0).join("work");
        farm.laptop(&format!("cp -a . {}; rm -rf .git .stratavore.yaml README", directory.display()));
        farm.cli(&[&words("new web --max-runners 20 --")[..], &CLAUDE].concat()).ok();
        let api = Rest::certified(&farm, &farm.admin_context(), true);
        Self { farm, api }
    }

    fn mcp(&self, tool: &str, arguments: Value) {
        Peer::mcp(&mut self.farm.cli_command(&["mcp", "--project", "web"])).tool(tool, arguments);
    }

    fn start(&self, name: &str, start: Start, prompt: &str) {
        let prompt = prompt.replace("NAME", name);
        let cli = |line: &str| {
            self.farm.cli(&[&words(line)[..], &[prompt.as_str(), "--name", name]].concat()).ok();
        };
        match start {
            Start::Top => {
                let top = self.farm.terminal(&["top"], 24, 120);
                top.shows("Press n");
                let typed = format!("{prompt}\t");
                for (keys, shown) in
                    [("n", "‹ web ›"), (typed.as_str(), "Enter starts it"), ("\r", "> web-1")]
                {
                    top.type_bytes(keys.as_bytes());
                    top.shows(shown);
                }
            }
            Start::Page => {
                self.api
                    .post("rpc/StartTask", &json!({"project": "web", "prompt": prompt, "name": name}))
                    .ok();
            }
            Start::Run => cli("run -d --project web"),
            Start::Launch => cli("launch web -d --task"),
            Start::Schedule => cli("launch web --at 1s --task"),
            Start::LaunchRunners => {
                self.api
                    .post("runners", &json!({"project": "web", "name": name, "choices": {"task": prompt}}))
                    .ok();
            }
            Start::Mcp => self.mcp("start_session", json!({"prompt": prompt, "name": name})),
        }
    }

    fn go_on(&self, name: &str, next: Continue) {
        match next {
            Continue::Page => {
                self.api.post("rpc/ContinueTask", &json!({"task": name, "message": MESSAGE})).ok();
            }
            Continue::Run => drop(self.farm.cli(&["run", "-d", "--continue", name, MESSAGE]).ok()),
            Continue::Resume => drop(self.farm.cli(&["resume", name, "-d", "-m", MESSAGE]).ok()),
            Continue::Mcp => {
                self.mcp("ask_session", json!({"session": name, "message": MESSAGE, "wait_seconds": 0}));
            }
            Continue::Editor => {
                let id = text(&self.session(name), "id");
                let mut editor = Peer::of(&mut self.farm.cli_command(&["acp", "web"]));
                editor.ok("initialize", json!({"protocolVersion": 1}));
                editor
                    .ok("session/load", json!({"sessionId": id, "cwd": self.farm.work(), "mcpServers": []}));
                editor.ok(
                    "session/prompt",
                    json!({"sessionId": id, "prompt": [{"type": "text", "text": MESSAGE}]}),
                );
            }
        }
    }

    /// Null while it does not exist.
    fn session(&self, name: &str) -> Value {
        self.api.get(&format!("sessions/{name}")).json["session"].take()
    }

    /// Waits for the result of a run other than that of `earlier`.
    #[track_caller]
    fn ended(&self, name: &str, earlier: &Value) -> Value {
        eventually(&format!("the result of {name}"), TIMEOUT, || {
            let session = self.session(name);
            let is_over = session["runner"] != earlier["runner"]
                && session["live"] == false
                && session["summary"]["closed"] == true
                && session["result"].is_object();
            if is_over { Ok(session) } else { Err(session.to_string()) }
        })
    }

    /// What the model was told in the newest request of a task, without the results of tools.
    fn prompts(&self, name: &str) -> Vec<String> {
        let body: Value = serde_json::from_str(&self.farm.request_with(&format!("<{name}>"))).unwrap();
        let mut prompts = Vec::new();
        for message in body["messages"].as_array().unwrap().iter().filter(|it| it["role"] == "user") {
            for block in message["content"].as_array().unwrap().iter().filter(|it| it["type"] == "text") {
                prompts.push(text(block, "text").replace(name, "NAME"));
            }
        }
        prompts
    }
}

/// `part` of `session` without what identifies that session.
fn anonymous(session: &Value, part: &Value) -> Value {
    let json = part.to_string().replace(&text(session, "id"), "ID").replace(&text(session, "name"), "NAME");
    serde_json::from_str(&json).unwrap()
}

fn settings(session: &Value) -> Value {
    anonymous(session, &session["spec"])
}

fn status(session: &Value) -> Value {
    let status = json!({
        "request": session["request"],
        "stage": session["stage"],
        "reason": session["status_reason"],
        "next": session["next"],
        "outcome": session["result"]["outcome"],
        "has_evidence": session["result"]["report"]["assessment"].is_object(),
    });
    anonymous(session, &status)
}

/// The fields of a spec, and of its `session`, that are not equal.
fn differences(one: &Value, other: &Value) -> BTreeSet<String> {
    let mut fields = BTreeSet::new();
    for (prefix, one, other) in [("", one, other), ("session.", &one["session"], &other["session"])] {
        for key in one.as_object().unwrap().keys().chain(other.as_object().unwrap().keys()) {
            if key != "session" && one[key] != other[key] {
                fields.insert(format!("{prefix}{key}"));
            }
        }
    }
    fields
}

#[track_caller]
fn assert_same_task(scene: &Scene, way: &Way, session: &Value, expected: &Value) {
    let name = way.name;
    let (own, usual) = (settings(session), settings(expected));
    let mut unexpected = differences(&own, &usual);
    unexpected.retain(|field| !way.differs.contains(&field.as_str()));
    assert!(unexpected.is_empty(), "{name} differs in {unexpected:?}:\n{own}\n{usual}");
    assert_eq!(scene.prompts(name), scene.prompts(&text(expected, "name")), "{name}");
    assert_eq!(status(session), status(expected), "{name}");
}

#[test]
fn every_interface_starts_and_continues_the_same_task() {
    let (scene, ways) = (Scene::new(), ways());
    for way in &ways {
        scene.start(way.name, way.start, PROMPT);
    }
    let first_runs = Vec::from_iter(ways.iter().map(|way| scene.ended(way.name, &Value::Null)));
    let expected = &first_runs[1];
    assert_eq!(expected["spec"]["isolation"], "ISOLATION_SANDBOX");
    assert_eq!(expected["spec"]["unattended"], true);
    assert_eq!(status(expected)["outcome"], "checks_failed", "{expected}");
    assert!(scene.prompts("by-page").concat().contains(PROMPT));
    for (way, session) in ways.iter().zip(&first_runs) {
        assert_same_task(&scene, way, session, expected);
    }

    for way in &ways {
        scene.go_on(way.name, way.next);
    }
    let expected = &scene.ended("by-page", expected);
    assert_eq!(expected["spec"]["isolation"], "ISOLATION_SANDBOX");
    assert_eq!(
        (&status(expected)["outcome"], &status(expected)["has_evidence"]),
        (&json!("succeeded"), &json!(true))
    );
    assert!(scene.prompts("by-page").concat().contains(MESSAGE));
    assert_eq!(status(expected)["request"], PROMPT);
    for (way, earlier) in ways.iter().zip(&first_runs) {
        if way.next == Continue::Editor {
            let mut changed = differences(&settings(&scene.session(way.name)), &settings(expected));
            changed.remove(HOME);
            assert_eq!(Vec::from_iter(changed), ["session.chat"]);
            assert_eq!(scene.prompts(way.name), scene.prompts("by-page"));
        } else {
            assert_same_task(&scene, way, &scene.ended(way.name, earlier), expected);
        }
    }
}

#[test]
fn without_a_message_the_cli_and_the_page_tell_the_model_the_same() {
    let scene = Scene::new();
    // The reason for a failed request is nothing that the model could act on.
    let cases = [("checks", PROMPT, true), ("provider", "say: I am <NAME>. ;; status: 400", false)];
    for (case, prompt, is_told_why) in cases {
        let [by_cli, by_page] = ["cli", "page"].map(|interface| format!("{case}-{interface}"));
        for name in [&by_cli, &by_page] {
            scene.start(name, Start::Page, prompt);
        }
        let earlier = [&by_cli, &by_page].map(|name| scene.ended(name, &Value::Null));
        scene.farm.cli(&["resume", &by_cli, "-d", "--task"]).ok();
        scene.api.post("rpc/ContinueTask", &json!({"task": by_page})).ok();
        let (of_cli, of_page) = (scene.ended(&by_cli, &earlier[0]), scene.ended(&by_page, &earlier[1]));

        let prompts = scene.prompts(&by_page);
        assert_eq!(scene.prompts(&by_cli), prompts, "{case}");
        assert_eq!(status(&of_cli), status(&of_page), "{case}");
        let told = prompts.concat();
        assert!(told.contains("Continue the task."), "{told}");
        assert_eq!(told.contains("It has not succeeded"), is_told_why, "{told}");
    }
}

#[test]
fn every_interface_queues_a_message_for_a_task_that_has_yet_to_start() {
    let scene = Scene::new();
    scene.farm.cli(&words("hosts cordon host-0")).ok();
    let ways = [("by-page", Continue::Page), ("by-run", Continue::Run), ("by-mcp", Continue::Mcp)];
    for (name, next) in ways {
        scene.start(name, Start::Page, PROMPT);
        scene.go_on(name, next);
        assert_eq!(scene.session(name)["waiting_messages"], 1, "{name}");
    }
    scene.farm.cli(&words("hosts uncordon host-0")).ok();
    for (name, _) in ways {
        let session = scene.ended(name, &Value::Null);
        assert_eq!(status(&session)["outcome"], "succeeded", "{session}");
        assert_eq!(scene.prompts(name), scene.prompts("by-page"), "{name}");
    }
}
