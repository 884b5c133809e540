//! Tests of the adapter for the Agent Client Protocol (ACP), with the real OpenCode and with a script that cannot load earlier
//! conversations. Messages such as `run: ls ;; say: Done` tell the model stub how to respond.

use std::fs;

use stratavore_adapter::Mode;

use crate::host::Host;

#[test]
fn opencode_resumes_on_another_host_from_the_middle_of_a_turn() {
    let mut host = Host::new(Mode::Chat, &["opencode", "acp"]);
    host.env.insert("OPENCODE_PERMISSION".into(), r#"{"bash": "ask"}"#.into());
    host.shell(
        "git init -q; git -c user.name=a -c user.email=a@example.com commit -q --allow-empty -m first",
    );
    host.run().keys("run: echo one ;; agent: say: Part done. ;; say: All is well.\n");
    host.waits_for("echo one")
        .keys("yes\n")
        .idle_after(1)
        .has_said("result", "one")
        .has_same_token_counts_as_stub();
    host.keys("status: 429 30\n").is_throttled().until("a copy of the message", |host| {
        let text = fs::read_to_string(host.start.dir.join(&host.transcripts()[0])).unwrap();
        text.matches("status: 429 30").count() == 2
    });
    let before = host.summary();
    assert_eq!(
        (before.model.as_deref(), &*before.last_sentence, before.in_turn),
        (Some("stub/stub"), "All is well.", true)
    );

    let mut host = host.moved(Mode::Chat, Some("run: touch here"));
    host.run().idle_after(2).has_said("agent", "All is well.").has_same_token_counts_as_stub();
    assert!(host.path("tree/here").exists() && host.summary().own_id == before.own_id);
    let body = host.last_request().body;
    assert_eq!(["run: echo one", "status: 429 30"].map(|it| body.matches(it).count()), [1, 1]);
    host.keys("status: 402\n").fails_with("402").close().exits(1);
}

const AGENT_WITHOUT_LOAD: &str = r#"#!/bin/sh
echo 'a banner'
while read -r line; do
  case $line in
    *initialize*) echo '{"id":"initialize","result":{"protocolVersion":1}}' ;;
    *session/new*) echo '{"id":"session/new","result":{"sessionId":"s'$$'"}}' ;;
    *crash*) exit 3 ;;
    *session/prompt*) echo '{"id":7,"method":"fs/read_text_file"}' ;;
    *-32601*) echo '{"id":"session/prompt","result":{"usage":{"totalTokens":5,"inputTokens":3,"outputTokens":2}}}' ;;
  esac
done
"#;

#[test]
fn an_agent_that_cannot_load_a_conversation_starts_a_new_one_and_says_so() {
    let mut host = Host::new(Mode::Chat, &["forgetful", "--acp"]);
    host.write("bin/forgetful", AGENT_WITHOUT_LOAD);
    // The message is larger than a pipe's buffer.
    host.run().keys(&"long ".repeat(20_000)).close().exits(0).shows("a banner");
    host.shell("printf '{\"torn' >> ../dir/acp/conversation.jsonl");
    host.run().keys("two\ncrash\n").exits(3).shows("begins anew").fails_with("ended early");
    assert_eq!((host.summary().turns, host.summary().input_tokens), (2, 6));
    assert!(host.said.iter().any(|said| said.text.contains("begins anew")));
}
