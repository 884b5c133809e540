//! `providers set` with bad input, and the offer of `run`.

use stratavore_chaos::farm::Plan;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_stub::Stub;

use super::{KEY, farm, with_key, words};

#[test]
fn each_mistake_names_its_cause_and_stores_nothing() {
    let farm = farm();
    for (api, paths) in [
        ("anthropic", ["", "/v1"]),
        ("openai", ["", "/v1"]),
        ("gemini", ["", "/v1beta"]),
        ("bedrock", ["", "/"]),
    ] {
        let server = Stub::start().unwrap();
        server.accept_only_key(KEY);
        server.accept_only_model("own");
        server.accept_only_paths_under("/llm");
        let url = format!("{}/llm", server.url());
        let set = |url: &str, model: &str, key: &str| {
            with_key(&farm, None, &format!("providers set {api} --url {url} --model {model}"), key)
        };
        for (url, model, key, cause) in [
            (url.as_str(), "own", "wrong", "refuses the key"),
            (&url, "own", "KEY = k", "has spaces"),
            (&url, "own", "", "--no-key"),
            (&url, "other", KEY, "model's name"),
            (&server.url(), "own", KEY, "or the path"),
            ("http://127.0.0.1:1", "own", KEY, "connection refused"),
            ("localhost:8080", "own", KEY, "http://"),
        ] {
            set(url, model, key).refused(2, &[cause]);
        }
        assert!(farm.cli(&words("providers -o json")).items("ProviderList").is_empty());
        for path in paths {
            let ran =
                set(&format!("{url}{path}"), "own", KEY).ok().says(&["from host host-0", "has no price"]);
            assert!(!ran.stderr.contains("usage"), "{ran}");
        }
        server.omit_usage();
        set(&url, "own", KEY).ok().says(&["reports no token usage"]);
        assert!(farm.cli(&words("secrets -o json")).items("SecretList").is_empty());
        farm.cli(&["providers", "remove", api]).ok();
    }
}

#[test]
fn a_task_names_a_small_context_window_an_unknown_model_and_missing_usage() {
    let farm = farm();
    farm.stub.accept_only_model("own");
    for api in ["gemini", "anthropic", "openai"] {
        with_key(
            &farm,
            None,
            &format!("providers set {api} --url {} --model own --price 0,0", farm.stub.url()),
            KEY,
        )
        .ok();
    }
    let report = |name: &str, flags: &str| {
        farm.cli(&words(&format!("run -d --name {name} {flags} hello"))).ok();
        farm.await_session(name, "finished", |session| !session["result"].is_null());
        farm.cli(&["run", "--continue", name]).stdout
    };
    farm.stub.omit_usage();
    let shown = report("uncounted", "--agent claude");
    assert!(shown.contains("token counts were not available"), "{shown}");
    farm.stub.set_context_window(3000);
    let mut unexplained = Vec::new();
    for agent in ["claude", "codex", "opencode", "gemini"] {
        for (case, flags, causes) in [
            ("a", "--model mistyped", &["mistyped"][..]),
            ("b", "", &["context window", "context length", "too long", "maximum number of tokens"]),
        ] {
            let shown = report(&format!("{agent}-{case}"), &format!("--agent {agent} {flags}"));
            unexplained.extend((!causes.iter().any(|cause| shown.contains(cause))).then_some(shown));
        }
    }
    assert!(unexplained.is_empty(), "{}", unexplained.join("\n"));
    farm.stub.accept_only_key("a newer key");
    let shown = report("revoked", "--agent gemini");
    assert!(shown.contains("refuses the key"), "{shown}");
}

#[test]
fn run_offers_the_endpoint_in_the_agents_own_settings() {
    let farm = farm();
    farm.secret("ANTHROPIC_API_KEY", "key-for-anthropic");
    let url = farm.stub.url();
    let settings = serde_json::json!({"env": {"ANTHROPIC_BASE_URL": url, "ANTHROPIC_AUTH_TOKEN": KEY, "ANTHROPIC_MODEL": "own"}});
    farm.laptop(&format!("mkdir ~/.claude ~/.codex; echo '{settings}' >~/.claude/settings.json"));
    farm.laptop(&format!(
        r#"printf 'model_provider="a"\n[model_providers.a]\nbase_url="{url}/v1"' >~/.codex/config.toml"#
    ));
    farm.cli(&words("run --agent codex hello")).says(&[
        "config.toml",
        &format!("providers set openai --url {url}/v1"),
        "no task was started",
    ]);
    farm.cli(&words("run hello")).says(&["settings.json", "--model own --bearer", "no task was started"]);
    let mut terminal = farm.terminal(&["run", "hello"], 60, 300);
    terminal.shows("as your provider for all projects? [Y/n]");
    terminal.type_bytes(b"\r");
    terminal.shows("Heard: hello");
    assert!(terminal.wait().success());
    assert!(farm.stub.requests().iter().filter_map(|request| request.key()).all(|key| key == KEY));
}

#[test]
fn the_test_request_waits_for_a_host_whose_node_has_died() {
    let mut farm = SessionFarm::start(Plan::default().nodes(3), 1);
    let gateway = farm.gateway("host-0");
    farm.kill_node_at(gateway);
    let line = format!("providers set anthropic --url {} --model own", farm.stub.url());
    with_key(&farm, None, &line, KEY).ok().says(&["from host host-0"]);
}
