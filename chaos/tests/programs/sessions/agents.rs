//! Tests that each program's activity shows in the cluster, and that its conversation can be moved.

use stratavore_chaos::eventually::{eventually, eventually_true};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::sessions::{CLAUDE, KEY, SessionFarm, TIMEOUT};

fn assert_resumes_on_another_host(flags: &[&str], command: &[&str]) {
    let farm = SessionFarm::with_real_agents(Plan::default(), 2);
    farm.repository();
    farm.running("web", &[&["--from", ".", "--host", "host-0"], flags].concat(), command);
    farm.await_session("web-1", "idle", |session| session["state"] == "idle");
    farm.turn("web-1", "run: echo medlar >fruit");
    farm.cli(&["move", "web-1", "--to", "host-1"]).ok();
    farm.await_session("web-1", "idle", |session| session["state"] == "idle");
    let session = farm.turn("web-1", "and then");
    assert!(farm.request_with("and then").contains("medlar"));
    // A clean move has nothing to tell the model. The stub would repeat a notice, and so end with the bare message.
    assert_eq!(farm.said("web-1", "transcript", "person"), ["run: echo medlar >fruit", "and then"]);
    assert_eq!(
        (&session["last_sentence"], farm.beside("web-1", "cat fruit").as_str()),
        (&"Heard: and then".into(), "medlar\n")
    );
}

#[test]
fn codex_resumes_elsewhere() {
    // The model is told what a move of a sandbox leaves behind.
    let flags = ["--chat", "--isolation=process"];
    assert_resumes_on_another_host(&flags, &["codex", "--sandbox", "danger-full-access"]);
}

#[test]
fn opencode_resumes_elsewhere() {
    assert_resumes_on_another_host(&["--isolation=process"], &["opencode", "acp"]);
}

#[test]
fn what_claude_waits_for_is_shown_and_a_typed_line_answers() {
    let farm = SessionFarm::real_when_long(Plan::default(), 1);
    farm.repository();
    farm.running("web", &["--from", ".", "--chat"], &["claude"]);
    farm.say("web-1", "run: touch asked-for");
    let waiting = farm.await_session("web-1", "waiting", |session| session["state"] == "waiting");
    assert!(waiting["detail"].as_str().unwrap().contains("touch asked-for"), "{waiting}");
    assert!(farm.cli(&["runners"]).ok().stdout.contains("waiting: "));
    assert_eq!(farm.metric(0, "stratavore_sessions{state=\"waiting\"}"), Ok(1.0));
    let done = farm.turn("web-1", "y");
    let counted: u64 = farm.stub.requests().iter().map(|request| request.output_tokens).sum();
    assert_eq!((&done["files_changed"], &done["tokens"]["output"]), (&1.into(), &counted.into()));
    farm.say("web-1", "status: 429 55");
    farm.await_session("web-1", "throttled until a time", |session| {
        session["state"] == "throttled" && session["until"].is_string()
    });
    let events = farm.events();
    assert!(
        ["created", "asked", "turn_ended"]
            .iter()
            .all(|kind| events.iter().any(|event| event["type"] == format!("session.{kind}")))
    );
}

#[test]
fn sub_agents_compaction_a_cleared_conversation_and_a_torn_line_survive_a_move() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 2);
    farm.repository();
    let name = farm.chat(&["--host", "host-0"]);
    let stored = || farm.cli(&["sessions", "export", &name, "-o", "json"]).ok().stdout;
    let first = farm.turn(&name, "agent: look for gooseberries");
    eventually_true("the sub-agent's transcript", TIMEOUT, || stored().contains("/subagents/"));
    farm.say(&name, "/compact");
    eventually_true("the compaction", TIMEOUT, || stored().contains("compact_boundary"));
    farm.say(&name, "/clear");
    farm.say(&name, "after the clearing");
    let cleared = farm.await_session(&name, "in a new conversation", |session| {
        session["last_sentence"] == "Heard: after the clearing" && session["state"] == "idle"
    });
    assert!(cleared["id"] == first["id"] && cleared["own_id"] != first["own_id"]);
    farm.beside(&name, "for file in ../agent/projects/*/*.jsonl; do printf '{\"type\":\"us' >>$file; done");
    farm.cli(&["kill", "--force", &name]).ok();
    farm.cli(&["resume", &name, "--host", "host-1", "-m", "on the other host"]).ok();
    let request = farm.request_with("on the other host");
    assert!(request.contains("after the clearing") && !request.contains("gooseberries"));
    farm.beside(&name, "ls ../agent/projects/*/*/subagents/*.jsonl");
    let lines = farm.cli(&["sessions", "export", &name]).ok().json_lines();
    assert!(lines.len() > 3, "all exported lines must be complete JSON");
    let found = eventually("the search", TIMEOUT, || {
        farm.cli(&["sessions", "--search", "GOOSEBERRIES look", "-o", "json"])
            .ok()
            .items("SessionList")
            .pop()
            .ok_or("nothing")
    });
    assert_eq!(found["id"], first["id"]);
}

#[test]
fn a_secret_reaches_the_program_and_nothing_that_is_stored_or_shown() {
    let farm = SessionFarm::real_when_long(Plan::default(), 1);
    farm.repository();
    farm.secret("GIT_TOKEN", "made-up-git-token\n");
    let name = farm.chat(&[]);
    let session = farm.turn(&name, "run: echo $GIT_TOKEN | tee leaked");
    farm.request_with("made-up-git-token");
    assert!(
        farm.stub.requests().iter().all(|request| request.headers.values().any(|value| value.contains(KEY)))
    );
    assert!(session["checkpoint"]["left_out"].to_string().contains("leaked"), "{session}");
    farm.cli(&["sessions", "export", &name, "../out"]).ok();
    let mut shown = farm.laptop("find ../out ../logs -type f ! -path '*/.git/*' -exec cat {} +; cat ../disk-0/host-0/sessions/*/stays/*");
    for command in [
        &["cluster", "export"][..],
        &["secrets"],
        &["events", "--since", "0", "--no-follow"],
        &["audit", "list"],
        &["describe", &name],
        &["logs", &name],
    ] {
        shown += &farm.cli(command).ok().stdout;
    }
    shown.extend(farm.processes().into_iter().flat_map(|process| process.arguments));
    let as_numbers = format!("{:?}", b"made-up").replace([' ', '[', ']'], "");
    assert!(shown.contains("[secret]") && !shown.contains(&as_numbers));
    assert_eq!(shown.lines().find(|line| line.contains("made-up")), None);
}

#[test]
fn claudes_screen_in_an_attach_is_cell_by_cell_that_of_claude_run_directly() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    // Nothing on the screen may depend on time or chance.
    let state = serde_json::json!({"hasCompletedOnboarding": true, "customApiKeyResponses": {"approved": [KEY[KEY.len() - 20..]]},
        "projects": {farm.work().to_string_lossy(): {"hasTrustDialogAccepted": true}}});
    let settings =
        r#"{"showTurnDuration": false, "disableAgentView": true, "promptSuggestionEnabled": false}"#;
    farm.laptop(&format!("mkdir ~/.claude ../disk-0/work; echo '{state}' >~/.claude.json; echo '{settings}' >~/.claude/settings.json"));
    farm.project("web");
    let command = [&CLAUDE[..], &["--name", "same", "say: **bold** `code` *slanted* 漢字 é and a line that is long enough to be wrapped in a narrow window"]].concat();
    let direct = farm.terminal_of(
        farm.command(&stratavore_stub::programs().join("claude"))
            .envs(farm.login())
            .env("COLORTERM", "truecolor")
            .args(&command[1..]),
        30,
        100,
    );
    farm.running("web", &["--isolation=process"], &command);
    farm.await_turn("web-1", 1);
    let attached = farm.terminal(&["attach", "web-1"], 30, 100);
    let same = |what| {
        eventually(what, TIMEOUT / 8, || {
            attached.grid().difference(&direct.grid()).map_or(Ok(()), |difference| {
                Err(format!(
                    "{difference}\n{}\n{}",
                    attached.grid().lines().join("\n"),
                    direct.grid().lines().join("\n")
                ))
            })
        })
    };
    attached.shows("bold code slanted");
    same("the screen that an attach draws");
    for terminal in [&direct, &attached] {
        terminal.resize(24, 60);
        terminal.type_bytes("typed ü".as_bytes());
        terminal.shows("typed ü");
    }
    same("the screen after a resize and keys");
}

#[test]
fn a_personal_hook_runs_on_the_farm_and_a_blocked_prompt_fails_the_task() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.repository();
    let hook = serde_json::json!({"type": "command", "command": "sh ~/.claude/hooks/note.sh"});
    let settings = serde_json::json!({"hooks": {"UserPromptSubmit": [{"hooks": [hook]}]}});
    let script = "if grep -q forbidden; then echo not that >&2; exit 2; fi; echo quince";
    farm.laptop(&format!("mkdir -p ~/.claude/hooks; cd ~/.claude; echo '{settings}' >settings.json; echo '{script}' >hooks/note.sh"));
    for (name, prompt, code) in [("web-1", "allowed", 0), ("web-2", "forbidden", 1)] {
        drop(farm.launch(
            "web",
            &["--from", ".", "--name", name, "--isolation=process"],
            &["claude", "-p", prompt],
        ));
        let ended = farm.await_session(name, "its end", |session| {
            session["state"] == "resting" || session["state"] == "failed"
        });
        assert_eq!(farm.cli(&["wait", name, "--propagate-exit"]).code, Some(code), "{ended}");
    }
    assert!(farm.request_with("allowed").contains("quince") && farm.stub.requests().len() == 1);
    assert!(farm.cli(&["logs", "web-2"]).ok().stdout.contains("did not get it: not that"));
}

#[test]
fn a_conversation_stays_whole_after_claude_code_has_moved_its_transcript_to_a_worktree() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.repository();
    farm.running(
        "web",
        &["--from", ".", "--chat", "--isolation=process"],
        &["claude", "--tools", "EnterWorktree", "--allowedTools", "EnterWorktree"],
    );
    farm.await_session("web-1", "idle", |session| session["state"] == "idle");
    for message in ["say: apricot", r#"tool: EnterWorktree {"name": "own"}"#, "say: bergamot"] {
        farm.turn("web-1", message);
    }
    assert!(farm.beside("web-1", "ls ../agent/projects/*worktrees-own").contains(".jsonl"));
    farm.rest("web-1");
    farm.cli(&["resume", "web-1"]).ok();
    farm.await_session("web-1", "idle", |session| session["state"] == "idle");
    assert_eq!(farm.turn("web-1", "and then")["turns"], 4);
    let request = farm.request_with("and then");
    assert!(request.contains("apricot") && request.contains("bergamot"));
}
