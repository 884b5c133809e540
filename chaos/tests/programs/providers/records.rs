//! The record of a model: its prices, its context window, and what happens without one.

use serde_json::json;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::sessions::SessionFarm;
use stratavore_stub::Fault;

use super::{KEY, farm, with_key, words};

fn set_provider(farm: &SessionFarm, api: &str, options: &str) -> stratavore_chaos::ran::Ran {
    with_key(farm, None, &format!("providers set {api} --url {} {options}", farm.stub.url()), KEY)
}

#[test]
fn two_prices_and_an_alias_keep_the_cache_prices() {
    let farm = farm();
    for (options, said) in [
        ("--model claude-sonnet-4-6 --price 3,15", "cache_read: 0.30, cache_write: 3.75"),
        ("--model team-claude --same-as claude-sonnet-4-6 --context-window 90000", "context_window: 90000"),
        ("--model own --price 1,2", "no cache price is known"),
        ("--model own --price 0.000003,0.000015", "look like prices per token"),
        ("--model claude-sonnet-9", "estimated from claude-sonnet-"),
    ] {
        set_provider(&farm, "anthropic", options).ok().says(&[said]);
    }
    set_provider(&farm, "anthropic", "--model a --same-as nothing").exits(2).says(&["refers to"]);
    let shown = farm.cli(&["prices"]).ok().stdout;
    assert!(
        shown.contains(r#""team-claude": {same_as: "claude-sonnet-4-6", context_window: 90000}"#),
        "{shown}"
    );
    std::fs::write(farm.work().join("prices"), &shown).unwrap();
    assert_eq!(farm.cli(&words("prices set prices")).ok().stdout, shown);
}

#[test]
fn a_new_version_is_estimated_until_a_public_list_is_imported() {
    let farm = farm();
    set_provider(&farm, "anthropic", "--model claude-opus-9").ok();
    farm.stub
        .set_fault(Some(Fault::Replace("\"usage\":{", "\"usage\":{\"cache_read_input_tokens\":1000000,")));
    let report = farm.cli(&["run", "--name", "a", "say: Done."]).ok().stdout;
    assert!(
        ["about $0.", "estimated from an earlier model", "25%"].iter().all(|part| report.contains(part)),
        "{report}"
    );
    let cost = farm.cli(&words("run --continue a -o json")).json()["cost"].take();
    assert!(
        cost["unpriced_tokens"] == cost["tokens"] && cost["margin_micro_usd"].as_u64() > Some(50_000),
        "{cost}"
    );
    farm.cli(&words("tokens --by user")).ok().says(&["at an estimate"]);

    set_provider(&farm, "openai", "--model gpt-4o --price 1,1").ok();
    let entry = |provider, input: f64| json!({"litellm_provider": provider, "mode": "chat", "input_cost_per_token": input, "output_cost_per_token": 1e-5});
    let list = json!({"claude-opus-9": entry("anthropic", 3e-6), "gpt-4o": entry("openai", 2e-6), "gpt-5.2": entry("openai", 2e-6)});
    let import = |text: &str, flags: &str| {
        std::fs::write(farm.work().join("list.json"), text).unwrap();
        farm.cli(&words(&format!("prices import list.json {flags}")))
    };
    let list = list.to_string();
    let before = farm.cli(&["prices"]).ok().stdout;
    for (text, cause) in [
        (list[..list.len() - 9].to_owned(), "cut off"),
        (list.replace("3e-6", "-3e-6"), "not a price"),
        (list.replace("3e-6", "3"), "other units"),
        (list.replace("e-6", "e-9"), "other units"),
        (" ".repeat(33 << 20), "larger than"),
    ] {
        import(&text, "--yes").exits(2).says(&[cause]);
    }
    let changes = import(&list, "--dry-run").ok().says(&["your own prices stay"]).stdout;
    assert!(changes.contains("claude-opus-9") && changes.contains("input: 1.75 -> 2.00"), "{changes}");
    import(&list, "").exits(5).says(&["consent"]);
    assert_eq!(farm.cli(&["prices"]).ok().stdout, before);
    import(&list, "--yes").ok();
    let prices = farm.cli(&words("prices -o json")).json()["micro_usd_per_million_tokens"].take();
    assert_eq!(
        ["claude-opus-9", "gpt-4o"].map(|model| prices[model]["input"].as_u64()),
        [Some(3_000_000), Some(1_000_000)]
    );
    assert_eq!(farm.cli(&words("run --continue a -o json")).json()["cost"], cost, "a past bill has changed");
}

/// The stub counts a token for every four bytes, and refuses a request that is too long.
#[test]
fn each_agent_compacts_before_the_servers_context_window_is_full() {
    let farm = farm();
    farm.stub.accept_only_model("small");
    farm.stub.set_context_window(65_536);
    for (api, agent, variable) in [
        ("anthropic", "claude", "CLAUDE_CODE_MAX_CONTEXT_TOKENS=65536"),
        ("openai", "codex", "model_context_window=65536"),
    ] {
        set_provider(&farm, api, "--model small").ok().says(&["65536 tokens"]);
        let look =
            "run: cat /proc/*/cmdline /proc/*/environ | tr '\\0' '\\n' | grep -a '=6553[6]' ;; say: Done.";
        farm.cli(&["run", "--agent", agent, look]).ok();
        eventually(variable, SOON, || {
            farm.stub
                .requests()
                .iter()
                .any(|request| request.body.contains(variable))
                .then_some(())
                .ok_or("no request has it")
        });
    }
    let before = farm.stub.requests().len();
    let long = vec!["run: seq 2000"; 30].join(" ;; ");
    farm.cli(&["run", "--agent", "codex", &long]).ok();
    let requests = farm.stub.requests().split_off(before);
    assert!(requests.iter().all(|request| request.input_tokens > 0), "a request was too long");
    assert!(
        requests.windows(2).any(|pair| pair[1].input_tokens < pair[0].input_tokens),
        "nothing was compacted"
    );
}
