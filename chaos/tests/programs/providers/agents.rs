//! Each real coding agent starts from an empty home, with only the commands of the guide.

use serde_json::Value;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::sessions::SessionFarm;

use super::{KEY, farm, with_key, words};

fn finish(farm: &SessionFarm, flags: &str, task: &str) -> Value {
    farm.cli(&[&["run", "-d", task], &words(flags)[..]].concat()).ok();
    farm.await_session("task", "finished", |session| !session["result"].is_null() && session["live"] == false)
}

/// Without `--model`, the provider's model must be used. With it, the provider has another.
fn fixes_a_check_and_continues(api: &str, model: &str, flags: &str) {
    let mut farm = farm();
    farm.stub.accept_only_key(KEY);
    farm.stub.accept_only_paths_under("");
    let default = if flags.contains("--model") { "unused" } else { model };
    with_key(
        &farm,
        None,
        &format!("providers set {api} --url {} --model {default} --price 1,2", farm.stub.url()),
        KEY,
    )
    .ok();
    let tests = farm.stub.requests().len();
    farm.laptop("echo 'checks: test ! -e bug || { echo found a b$()ug; false; }' >>.stratavore.yaml");
    farm.stub.teach("found a bug", "run: rm bug ;; say: It is fixed.");
    let session = finish(
        &farm,
        &format!("--name task --max-cost 50 {flags}"),
        "run: touch bug made; env | grep -c of-the-provide[r] >keys; true ;; say: Done.",
    );
    assert_eq!(session["result"]["outcome"], "succeeded", "{session}");

    let later = if flags.contains("--model") { model } else { "later" };
    with_key(
        &farm,
        None,
        &format!("providers set {api} --url {} --model later --no-test", farm.stub.url()),
        KEY,
    )
    .ok();
    // The conversation must not depend on the first host's disk.
    farm.add_host();
    farm.cli(&words("hosts cordon host-0")).ok();
    let session = finish(&farm, "--continue task", "run: touch second ;; say: Continued.");
    assert_eq!(
        (&session["result"]["outcome"], &session["host"]),
        (&"succeeded".into(), &"host-1".into()),
        "{session}"
    );
    assert!(farm.request_with("touch second").contains("It is fixed."), "{}", farm.cli(&["logs", "task"]));
    farm.cli(&words("pull task")).ok();
    assert_eq!(
        farm.laptop("git show stratavore/task:keys stratavore/task:made stratavore/task:second"),
        "0\n"
    );

    let requests = farm.stub.requests().split_off(tests);
    for request in requests.iter().filter(|request| request.body.contains("touch")) {
        let model = if request.body.contains("touch second") { later } else { model };
        assert_eq!((request.key(), request.model().as_deref()), (Some(KEY), Some(model)), "{}", request.path);
    }
    let served: u64 = requests.iter().map(|request| request.input_tokens + request.output_tokens).sum();
    eventually(&format!("a bill of {served} tokens"), SOON, || {
        let cost = farm.cli(&words("run --continue task -o json")).json()["cost"].take();
        (cost["tokens"] == served && cost["estimated_tokens"] == 0)
            .then_some(())
            .ok_or_else(|| cost.to_string())
    });
}

#[test]
fn claude_code() {
    fixes_a_check_and_continues("anthropic", "own", "");
}

#[test]
fn claude_code_on_bedrock() {
    fixes_a_check_and_continues("bedrock", "us.anthropic.claude-haiku-4-5-20251001-v1:0", "");
}

#[test]
fn codex() {
    fixes_a_check_and_continues("openai", "own", "");
}

#[test]
fn gemini_cli() {
    fixes_a_check_and_continues("gemini", "own", "");
}

#[test]
fn gemini_cli_with_another_model() {
    fixes_a_check_and_continues("gemini", "other", "--agent gemini --model other");
}

#[test]
fn opencode_with_anthropics_api() {
    fixes_a_check_and_continues("anthropic", "own", "--agent opencode");
}

#[test]
fn opencode_with_openais_api() {
    fixes_a_check_and_continues("openai", "maker/other", "--agent opencode --model maker/other");
}

#[test]
fn opencode_with_geminis_api() {
    fixes_a_check_and_continues("gemini", "own", "--agent opencode");
}

#[test]
fn opencode_without_a_model_sends_nothing_to_its_hosted_service() {
    let session = finish(&farm(), "--name task --agent opencode", "hello");
    assert!(session["result"]["reason"].to_string().contains("Choose one with --model"), "{session}");
}

#[test]
fn every_agent_plans_first_and_is_told_about_commits_and_previews() {
    for (agent, api) in
        [("claude", "anthropic"), ("codex", "openai"), ("gemini", "gemini"), ("opencode", "openai")]
    {
        let farm = farm();
        with_key(&farm, None, &format!("providers set {api} --url {} --model own", farm.stub.url()), KEY)
            .ok();
        farm.laptop("echo 'preview: {command: serve-the-shop, port: 8000}' >>.stratavore.yaml");
        farm.stub.teach("I approve your last plan", "run: touch made ;; say: It is made.");
        let planned = finish(&farm, &format!("--name task --plan --agent {agent}"), "say: One step.");
        let id = planned["result"]["plan"].as_str().unwrap_or_else(|| panic!("{agent}: {planned}"));
        farm.cli(&["run", "--continue", "task", "--approve", id]).ok();
        let request = farm.request_with("touch made");
        for part in ["wants a plan first", "One step.", "commit_message", "serve-the-shop"] {
            assert!(request.contains(part), "{agent}: {part}");
        }
    }
}
