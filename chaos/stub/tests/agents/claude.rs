//! Tests of the adapter with the real Claude Code. Messages such as `run: ls ;; say: Done` tell the model stub how to respond.

use std::fs;

use stratavore_adapter::{Activity, Conversation, Home, Kind, MEMORY_FOLDER, Mode};

use crate::host::{FORK, Host, KEY, SESSION};

#[test]
fn a_task_resumes_in_the_same_transcript_on_other_hosts() {
    let script = "say: Looking. ;; run: echo one | tee file ;; say: It is there. All is well.";
    let mut host = Host::new(Mode::Task, &["claude", "-p", script, "--allowedTools", "Bash", "Edit"]);
    host.start.model = Some("claude-sonnet-4-6[1m]".into());
    host.run().close().exits(0).shows("Looking.\n* Bash: echo one | tee file\n  | one\nIt is there.");
    let (summary, files) = (host.summary(), host.transcripts());
    assert_eq!((summary.own_id.as_deref(), summary.turns, summary.in_turn), (Some(SESSION), 1, false));
    assert_eq!((&*summary.title, &*summary.last_sentence), (script, "All is well."));
    assert_eq!(summary.model, host.start.model);

    let moves = if std::env::var_os("STRATAVORE_LONG").is_some() { 20 } else { 1 };
    for _ in 0..moves {
        host = host.moved(Mode::Task, None);
        assert!(!host.run().exits(0).output().contains('>'));
        (host.start.session, host.start.message) = (FORK.into(), Some("run: touch here".into()));
        assert!(host.run().exits(0).path("tree/here").exists());
    }
    assert_eq!((host.transcripts(), host.summary().turns), (files, 1 + moves));
    assert_eq!(host.last_request().body.matches(script).count(), 1);
    host.has_said("person", script).has_said("result", "one").has_same_token_counts_as_stub();
}

#[test]
fn typed_lines_are_messages_and_answers() {
    let mut host = Host::new(Mode::Chat, &["claude"]);
    host.run().idle_after(0).keys("run: touch a ;; run: touch b ;; ask: Blue?\nyes\n");
    host.waits_for("touch a")
        .keys("not that\n")
        .waits_for("touch b")
        .keys("y\r")
        .waits_for("Blue?")
        .keys("2\n");
    host.idle_after(2).shows("> No\n").has_said("agent", "Heard: yes");
    assert!(host.last_request().body.contains("not that"));
    host.keys("status: 402\n").fails_with("402").keys("run: touch c\n").waits_for("touch c");
    host.keys("always\n")
        .idle_after(4)
        .keys("run: mkfifo d ;; status: 429 30\n")
        .close()
        .shows("Refused")
        .is_throttled();
    assert_eq!(
        ["a", "b", "c", "d", ".claude"].map(|name| host.start.tree.join(name).exists()),
        [false, true, true, false, false]
    );
}

#[test]
fn sub_agents_and_the_compact_and_clear_commands_are_tracked() {
    let mut host = Host::new(Mode::Task, &["claude", "-p", "agent: wait: 1"]);
    host.run().exits(0).has_said("note", "Sub-agent: Done.").has_same_token_counts_as_stub();
    assert!(
        Kind::Claude
            .files_to_checkpoint(&host.start.dir)
            .iter()
            .any(|it| it.to_str().unwrap().ends_with(".meta.json"))
    );
    let turns = host.summary().turns;
    let mut host = host.moved(Mode::Chat, Some("/compact"));
    host.run().keys("/clear\n").close().exits(0).has_said("note", "The conversation was compacted.");
    let cleared = host.summary().own_id;
    assert_ne!(cleared.as_deref(), Some(SESSION));
    assert_eq!(Kind::Claude.status(&host.start.dir).own_id, cleared);

    let mut host = host.moved(Mode::Task, Some("afresh"));
    host.run().exits(0).has_same_token_counts_as_stub();
    assert_eq!(
        (host.summary().own_id, host.summary().turns, host.transcripts().len()),
        (cleared, turns + 1, 3)
    );
    assert!(!host.last_request().body.contains("agent: wait"));
}

#[test]
fn the_activity_of_a_terminal_is_detected() {
    let mut host = Host::new(Mode::Terminal, &["claude", "--permission-mode", "manual", "run: touch a"]);
    host.run()
        .waits_for("permission for Bash: touch a")
        .press("\x1b", |host| host.summary().turns == 1)
        .idle_after(1);
    let mut host = host.moved(Mode::Terminal, Some("wait: 2 ;; status: 429 30"));
    host.run().until("the agent to be working", |host| host.activity() == Activity::Working).is_throttled();
    host.until("a turn in progress", |host| host.summary().in_turn);
    let mut host = host.moved(Mode::Terminal, Some("status: 402"));
    host.run().fails_with("402").has_said("person", "run: touch a");
    assert_eq!(host.transcripts().len(), 1);
}

#[test]
fn an_empty_session_starts_again() {
    let mut host = Host::new(Mode::Terminal, &["claude"]);
    host.run().idle_after(0);
    let mut host = host.moved(Mode::Task, Some("hello"));
    host.start.own_id = Some(SESSION.into());
    let folder = host.start.tree.to_str().unwrap().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    host.write(
        &format!("dir/projects/{folder}/{SESSION}.jsonl"),
        "{\"type\":\"custom-title\",\"customTitle\":\"otter\"}\n",
    );
    host.run().exits(0).has_said("agent", "Heard: hello");
}

#[test]
fn the_users_settings_and_arguments_apply_on_the_host() {
    let settings = r#"--settings={"env": {"B": "b"}}"#;
    let mut host = Host::new(
        Mode::Task,
        &["claude", settings, "--output-format", "json", "-p", "run: touch a ;; run: ./show"],
    );
    let laptop = host.another_host();
    laptop.write("home/.claude/CLAUDE.md", "Rhyme always.");
    laptop
        .write("home/.claude/skills/knit/SKILL.md", "---\nname: knit\ndescription: Knits socks.\n---\nKnit.");
    let personal = r#"{"permissions": {"defaultMode": "acceptEdits", "allow": ["Bash(./show)"]}, /* mine */
        "env": {"A": "a", "ANTHROPIC_API_KEY": "of-the-laptop"},}"#;
    laptop.write("home/.claude/settings.json", personal);
    Home::collect(Kind::Claude, &laptop.variables(), &laptop.start.tree)
        .unwrap()
        .install(&host.start.dir)
        .unwrap();
    host.write("tree/.claude/settings.json", r#"{"permissions": {"defaultMode": "dontAsk"}}"#);
    host.write("tree/show", "echo $A$B");
    host.write(&format!("dir/{MEMORY_FOLDER}/MEMORY.md"), "The cat is grey.");
    host.run().exits(0).shows(r#""result":"Done.""#).has_said("result", "ab");
    let request = host.last_request();
    assert_eq!(
        ["Rhyme always.", "Knits socks.", "The cat is grey."].map(|it| request.body.contains(it)),
        [true; 3]
    );
    assert!(host.path("tree/a").exists() && request.headers["x-api-key"] == KEY);
}

#[test]
fn without_a_key_the_login_of_the_host_is_used() {
    let mut host = Host::new(Mode::Task, &["claude", "-p", "hello"]);
    host.env.remove("ANTHROPIC_API_KEY");
    host.run().exits(1).shows("stratavore secrets set ANTHROPIC_API_KEY").fails_with("Not logged in");
    let login = serde_json::json!({"claudeAiOauth": {"accessToken": KEY, "expiresAt": 1u64 << 42, "scopes": ["user:inference"]}});
    host.write("home/.claude/.credentials.json", login.to_string());
    host.start.message = Some("again".into());
    host.run();
    // Only a person may let a conversation from another endpoint go on with a subscription.
    if host.has_claude_since([2, 1, 361]) {
        host.waits_for("Send this session to Anthropic?");
        assert!(host.stub.requests().iter().all(|request| !request.body.contains("again")));
        host.keys("2\n");
    }
    assert!(!host.exits(0).output().contains("secrets set"));
    assert_eq!(host.last_request().headers["authorization"], format!("Bearer {KEY}"));
    host.moved(Mode::Task, None);
}

#[test]
fn a_conversation_with_a_truncated_line_moves_to_the_farm_and_back() {
    let mut host = Host::new(Mode::Task, &["claude", "-p"]);
    let laptop = host.another_host();
    laptop
        .shell("claude -p 'on the laptop'; printf '{\"type\":\"us' >> $(echo ~/.claude/projects/*/*.jsonl)");
    let mut found = Conversation::find(None, &laptop.variables(), &laptop.start.tree).unwrap();
    let (file, bytes) = &mut found.files[0];
    host.write(&format!("dir/{file}"), &bytes);
    (host.start.own_id, host.start.message) = (Some(found.own_id.clone()), Some("on the farm".into()));
    host.run().exits(0).idle_after(2);
    *bytes = fs::read(host.start.dir.join(file)).unwrap();
    let resume = found.install(&laptop.variables(), &laptop.start.tree).unwrap();
    laptop.shell(&resume.replacen("claude", "claude -p back", 1));
    assert!(
        ["Heard: on the laptop", "Heard: on the farm"].iter().all(|it| host.last_request().body.contains(it))
    );
}

#[test]
fn plan_mode_survives_a_move_until_the_command_line_changes() {
    let mut host = Host::new(Mode::Terminal, &["claude", "--permission-mode", "acceptEdits"]);
    host.run()
        .idle_after(0)
        .keys("/plan think first")
        .press("\r", |host| host.summary().turns == 1)
        .idle_after(1);
    let mut host = host.moved(Mode::Task, Some("run: touch a"));
    host.run().close().until("the turn's end", |host| host.summary().turns == 2);
    assert!(!host.path("tree/a").exists());
    let mut host = host.moved(Mode::Task, Some("run: touch a"));

    host.start.command =
        ["claude", "--permission-mode", "manual", "--allowedTools=Bash"].map(Into::into).into();
    assert!(host.run().close().exits(0).path("tree/a").exists());
}

#[test]
fn a_worktree_is_entered_again_where_the_tree_has_another_path() {
    let mut host =
        Host::new(Mode::Task, &["claude", "-p", "run: touch first", "-w", "x", "--allowedTools=Bash"]);
    let repository =
        "git init -q; git -c user.name=a -c user.email=a@example.com commit -q --allow-empty -m a";
    host.shell(repository);
    assert!(host.run().close().exits(0).path("tree/.claude/worktrees/x").exists(), "{}", host.output());
    let mut host = host.moved(Mode::Task, Some("run: touch here"));
    host.shell(&format!("{repository}; git worktree add -q .claude/worktrees/x -b worktree-x"));
    assert!(host.run().close().exits(0).path("tree/.claude/worktrees/x/here").exists(), "{}", host.output());
}

#[test]
fn a_dialog_at_the_start_is_waiting_unless_the_laptop_has_answered_it() {
    let servers = r#"{"mcpServers": {"ours": {"command": "true"}}}"#;
    let mut host = Host::new(Mode::Terminal, &["claude", "hello"]);
    host.write("tree/.mcp.json", servers);
    host.run().waits_for("a dialog at its start");

    let (mut host, laptop) = (host.another_host(), host);
    host.write("tree/.mcp.json", servers);
    laptop.write("tree/.claude/settings.local.json", r#"{"enabledMcpjsonServers": ["ours"]}"#);
    let project = stratavore_adapter::Project { dir: laptop.start.tree.clone(), uploaded: None };
    let home = Home::collect_for(Kind::Claude, &laptop.variables(), &project.dir, Some(&project));
    home.unwrap().install(&host.start.dir).unwrap();
    host.run().idle_after(1);
}

#[test]
fn the_tools_of_a_guard_that_the_host_lacks_ask_for_permission() {
    let mut host = Host::new(Mode::Chat, &["claude", "--allowedTools=Bash", "run: touch a"]);
    let guard = r#"{"hooks": {"PreToolUse": [{"matcher": "Bash", "hooks": [{"type": "command", "command": "/opt/absent/guard"}]}]}}"#;
    host.write("dir/settings.json", guard);
    host.run().shows("needs /opt/absent/guard").waits_for("touch a");
}
