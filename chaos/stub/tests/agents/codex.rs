//! Tests of the adapter with the real Codex. Messages such as `run: ls ;; say: Done` tell the model stub how to respond. Codex's
//! own sandbox is off, because not every machine that runs tests allows it.

use std::fs;

use stratavore_adapter::{Activity, Conversation, Home, Kind, Mode};

use crate::host::{Host, KEY};

const NO_SANDBOX: &str = "--sandbox=danger-full-access";

fn resume_at(laptop: &Host, conversation: &Conversation) {
    let resume = conversation.install(&laptop.variables(), &laptop.start.tree).unwrap();
    laptop.shell(&format!("echo back | {}", resume.replacen("codex", "codex exec --skip-git-repo-check", 1)));
}

#[test]
fn a_task_resumes_in_the_same_transcript_on_another_host() {
    let script = "run: echo one ;; say: All is well.";
    let mut host = Host::new(Mode::Task, &["codex", "-a", "never", "exec", NO_SANDBOX, script]);
    host.run().keys("and then\n").exits(0).shows("  | one\nAll is well.\n").shows("Heard: and then");
    let files = host.transcripts();
    let mut host = host.moved(Mode::Task, Some("run: touch here"));
    let before = fs::read(host.start.dir.join(&files[0])).unwrap();
    host.run()
        .close()
        .exits(0)
        .idle_after(3)
        .has_said("tool", "Shell: echo one")
        .has_same_token_counts_as_stub();
    assert!(host.path("tree/here").exists() && host.transcripts() == files);
    assert_eq!(host.last_request().body.matches(script).count(), 1);

    let laptop = host.another_host();
    let url = host.stub.url();
    laptop.write(
        "home/.codex/config.toml",
        format!("model_provider='own'\n[model_providers.own]\nname='own'\nbase_url='{url}/own'"),
    );
    let back = Conversation {
        kind: Kind::Codex,
        own_id: host.summary().own_id.unwrap(),
        files: vec![(files[0].clone(), before.clone())],
    };
    resume_at(&laptop, &back);
    assert_eq!(host.last_request().path, "/own/responses");

    // A session may resume with a shorter transcript than this host had, if the cluster did not receive the end.
    host.write(&format!("dir/{}", files[0]), before);
    host.start.message = Some("status: 400".into());
    host.run().exits(1).shows("-- The stub answers 400.");
    assert!(!host.last_request().body.contains("touch here"));
}

#[test]
fn a_chat_asks_for_permission_and_tracks_sub_agents_compact_and_clear() {
    let mut host = Host::new(
        Mode::Chat,
        &["codex", NO_SANDBOX, "-a", "untrusted", "run: touch a ;; run: touch b ;; ask: Blue?"],
    );
    host.run()
        .waits_for("touch a")
        .keys("no\n")
        .waits_for("touch b")
        .keys("yes\n")
        .idle_after(1)
        .shows("\nBlue?");
    assert!(!host.path("tree/a").exists() && host.path("tree/b").exists());
    let first = host.summary().own_id;
    let mut host = host.moved(Mode::Chat, Some("run: touch here ;; agent: say: Part done."));
    host.run()
        .waits_for("touch here")
        .keys("y\n")
        .shows("Sub-agent: Part done.")
        .idle_after(2)
        .keys("/compact\n")
        .idle_after(3);
    assert!(host.summary().own_id == first && host.path("tree/here").exists());
    host.keys("/clear\nafresh\n")
        .idle_after(4)
        .has_said("person", "run: touch here ;; agent: say: Part done.")
        .has_same_token_counts_as_stub();
    assert_ne!(host.summary().own_id, first);
    host.keys("status: 429 30\n")
        .until("a retry", |host| matches!(host.activity(), Activity::Throttled { .. }));
}

#[test]
fn the_activity_of_a_terminal_is_detected() {
    let mut host = Host::new(
        Mode::Terminal,
        &["codex", NO_SANDBOX, "run: echo log=$RUST_LOG ;; run: rm -rf a ;; wait: 600"],
    );
    host.run().waits_for("permission for Shell: rm -rf a").has_said("result", "log=");
    host.press("\r", |host| host.activity() == Activity::Working)
        .press("\x1b", |host| host.summary().turns == 1)
        .idle_after(1);
    let mut host = host.moved(Mode::Terminal, Some("run: touch here ;; status: 429 30"));
    assert!(host.run().is_throttled().path("tree/here").exists());
    let mut host = host.moved(Mode::Terminal, None);
    host.run().shows("429").until("the agent to be idle", |host| host.activity() == Activity::Idle);
    host.keys("\x1b[200~status: 400\x1b[201~")
        .press("\r", |host| host.activity() != Activity::Idle)
        .fails_with("The stub answers 400.");
    assert_eq!(host.transcripts().len(), 1);
}

#[test]
fn the_users_settings_apply_with_the_login_of_the_host() {
    let mut host = Host::new(Mode::Task, &["codex", "exec", "--json", "hello"]);
    let laptop = host.another_host();
    laptop.write("home/.codex/AGENTS.md", "Rhyme always.");
    laptop.write("home/.codex/instructions.md", "Be brief.");
    laptop.write(
        "home/.codex/config.toml",
        "model = 'mine' # for now\r\nmodel_instructions_file = 'instructions.md'\r\n[features]\r\ndaemon_auto_start = true\r\n",
    );
    Home::collect(Kind::Codex, &laptop.variables(), &laptop.start.tree)
        .unwrap()
        .install(&host.start.dir)
        .unwrap();
    host.env.remove("OPENAI_API_KEY");
    host.run().exits(1).shows("stratavore secrets set OPENAI_API_KEY");
    host.write("home/.codex/auth.json", format!(r#"{{"OPENAI_API_KEY": "{KEY}"}}"#));
    host.start.message = Some("again".into());
    host.run().exits(0).shows(r#"{"type":"turn.completed""#);
    let request = host.last_request();
    assert!(request.body.contains("Rhyme always.") && request.body.contains(r#""model":"mine""#));
    assert!(request.body.contains("Be brief."));
    assert_eq!(request.headers["authorization"], format!("Bearer {KEY}"));
}

#[test]
fn a_conversation_of_the_built_in_provider_goes_to_the_farm_and_back() {
    let mut host = Host::new(Mode::Chat, &["codex"]);
    let laptop = host.another_host();
    laptop.write("home/.codex/config.toml", format!("openai_base_url='{}/own'", host.stub.url()));
    laptop.write("home/.codex/auth.json", r#"{"OPENAI_API_KEY": "of-the-laptop"}"#);
    laptop.shell("codex exec --skip-git-repo-check 'on the laptop'; cp ~/.codex/sessions/*/*/*/* saved");
    let find = |what| Conversation::find(what, &laptop.variables(), &laptop.start.tree).unwrap();
    let mut found = find(Some("saved"));
    assert_eq!(found.own_id, find(None).own_id);
    let (file, bytes) = &mut found.files[0];
    host.write(&format!("dir/{file}"), &bytes);
    (host.start.own_id, host.start.message) = (Some(found.own_id.clone()), Some("on the farm".into()));
    host.run().close().exits(0).idle_after(2);
    assert_eq!(host.last_request().headers["authorization"], format!("Bearer {KEY}"));
    *bytes = fs::read(host.start.dir.join(file)).unwrap();
    laptop.shell(&format!("codex exec --skip-git-repo-check resume {} 'another way'", found.own_id));
    resume_at(&laptop, &found);
    assert!(
        ["Heard: on the laptop", "Heard: on the farm"].iter().all(|it| host.last_request().body.contains(it))
    );
    assert_eq!(host.last_request().path, "/own/responses");
}
