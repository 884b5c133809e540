//! Tests that the scripted agent can stand in for Claude Code: both play the same story, and must leave the same impression.

use std::fs;

use stratavore_adapter::{ChatCommand, Mode};

use crate::host::{Host, SESSION};

/// Puts the scripted agent ahead of the real program in the host's `PATH`.
fn install(host: Host, is_scripted: bool) -> Host {
    if is_scripted {
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_stratavore-scripted"), host.path("bin/claude"))
            .unwrap();
    }
    host
}

/// A chat with a permission, a refusal, a question, a failure and an interrupt, whose host dies while it is throttled. Returns
/// what the adapter has concluded.
fn chat(is_scripted: bool) -> Vec<String> {
    let mut host = install(Host::new(Mode::Chat, &["claude", "--permission-mode", "manual"]), is_scripted);
    let script = "say: Looking. ;; run: echo one | tee a ;; run: touch b ;; ask: Blue? ;; say: It is there. All is well.";
    host.run().idle_after(0).keys(&format!("{script}\n")).waits_for("tee a").keys("yes\n");
    host.waits_for("touch b").keys("not that\n").waits_for("Blue?").keys("2\n").idle_after(1);
    assert_eq!(["a", "b"].map(|name| host.start.tree.join(name).exists()), [true, false]);
    assert!(host.last_request().body.contains(r#"\"Blue?\"=\"No\""#));
    let mut seen = vec![host.summary().last_sentence];
    host.keys("status: 402\n").fails_with("402").keys("run: touch c\n").waits_for("touch c");
    host.keys(&ChatCommand::Cancel.encode()).idle_after(3).keys("status: 429 30\n").is_throttled();
    host.until("a turn in progress", |host| host.summary().in_turn);

    let mut host = install(host.moved(Mode::Task, Some("go on")), is_scripted);
    host.run().exits(0).has_said("result", "one").has_same_token_counts_as_stub();
    assert_eq!(host.last_request().body.matches(script).count(), 1);
    let summary = host.summary();
    seen.push(format!("{:?}", (summary.own_id, summary.title, summary.turns, summary.in_turn)));
    // Notes and results are in each program's own words.
    let said = host.said.iter().filter(|it| ["person", "agent", "tool"].contains(&it.role.as_str()));
    seen.extend(said.map(|it| format!("{}: {}", it.role, it.text)));
    seen
}

#[test]
fn the_adapter_concludes_the_same_from_the_scripted_agent_as_from_claude_code() {
    assert_eq!(chat(true), chat(false));
}

#[test]
fn both_programs_wait_for_a_hook_and_leave_out_its_call_if_they_are_interrupted() {
    let hook =
        r#"{"type": "command", "command": "touch held; until [ -e go ]; do sleep 0.1; done; rm go held"}"#;
    let settings = format!(r#"{{"hooks": {{"PreToolUse": [{{"matcher": "Bash", "hooks": [{hook}]}}]}}}}"#);
    let command = ["claude", "--permission-mode", "manual", "--allowedTools=Bash", "--settings", &settings];
    for is_scripted in [true, false] {
        let mut host = install(Host::new(Mode::Chat, &command), is_scripted);
        let has = |host: &Host, name: &str| host.start.tree.join(name).exists();
        host.run().idle_after(0).keys("run: touch a ;; run: touch b\n");
        host.until("the first hook", |host| has(host, "held"));
        assert!(!has(&host, "a"), "scripted: {is_scripted}");
        fs::write(host.start.tree.join("go"), "").unwrap();
        host.until("the second hook", |host| has(host, "a") && has(host, "held"));
        host.keys(&ChatCommand::Cancel.encode()).idle_after(1);
        assert!(!has(&host, "b"), "scripted: {is_scripted}");
        assert_eq!(host.unfinished_calls(), ["Bash: touch b"], "scripted: {is_scripted}");
    }
}

#[test]
fn both_programs_resume_behind_a_gap_in_the_transcript() {
    for is_scripted in [true, false] {
        let mut host = install(Host::new(Mode::Chat, &["claude"]), is_scripted);
        host.run().keys("apricot\nbanana\ncherry\n").close().exits(0);
        let file = host.start.dir.join(&host.transcripts()[0]);
        let text = fs::read_to_string(&file).unwrap();
        // Claude Code bridges a gap of a few seconds, so what lies before this one is made old.
        let (mut kept, mut is_before) = (String::new(), true);
        for mut line in text.lines().map(|line| line.parse::<serde_json::Value>().unwrap()) {
            if line["message"].to_string().contains("banana") {
                is_before = false;
                continue;
            }
            if is_before && line["timestamp"].is_string() {
                line["timestamp"] = "2020-01-01T00:00:00.000Z".into();
            }
            kept += &format!("{line}\n");
        }
        fs::write(file, kept).unwrap();
        host.shell(&format!("CLAUDE_CONFIG_DIR=$PWD/../dir claude --resume {SESSION} -p damson </dev/null"));
        let request = host.last_request().body;
        let known = ["Heard: apricot", "Heard: cherry", "damson"].map(|words| request.contains(words));
        let bridges_any_gap = host.has_claude_since([2, 1, 361]);
        assert_eq!(known, [bridges_any_gap, true, true], "scripted: {is_scripted}");
    }
}
