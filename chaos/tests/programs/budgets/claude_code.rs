//! Compares the proxy with the real Claude Code: its own figure of the cost, and what it does when it runs directly.

use serde_json::Value;
use stratavore_chaos::eventually::eventually;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::receivers::TlsProxy;
use stratavore_chaos::services::Authority;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_chaos::spending::sum;
use stratavore_stub::Fault;

use super::{farm_with_real_agents, run, set_budget};

/// A plain command that is given its key goes past the proxy.
const DIRECTLY: [&str; 2] = ["-e", "ANTHROPIC_API_KEY=typed"];

/// Starts a program behind `timeout`, so that it is no session.
fn start(farm: &SessionFarm, flags: &[&str], command: &[&str]) -> String {
    let flags = [&["--workdir", "/", "--no-tty"], flags].concat();
    let command = [&["sh", "-c", "timeout 1h \"$@\" </dev/null || true", "-"], command].concat();
    text(&farm.launch("web", &flags, &command), "id")
}

fn output_of(farm: &SessionFarm, command: &[&str]) -> String {
    let id = start(farm, &[], command);
    farm.await_runner(&id, "terminated");
    farm.cli(&["logs", &id]).ok().stdout
}

#[test]
fn the_bill_equals_the_cost_that_claude_code_reports_and_a_budget_binds_any_command() {
    const CACHE: &str = r#""usage":{"cache_read_input_tokens":20000,"cache_creation_input_tokens":4000,"cache_creation":{"ephemeral_1h_input_tokens":1000,"ephemeral_5m_input_tokens":3000},"#;
    const ADVISOR: &str = r#""usage":{"iterations":[{"type":"advisor_message","model":"claude-opus-5-5","input_tokens":150000,"output_tokens":5000,"cache_read_input_tokens":0,"cache_creation_input_tokens":0}],"#;
    let (farm, mut billed) = (farm_with_real_agents(Plan::default(), 1), 0);
    for (model, usage) in [
        ("sonnet", CACHE),
        ("haiku", r#""usage":{"cache_read_input_tokens":120000,"#),
        ("fable", r#""usage":{"inference_geo":"us","server_tool_use":{"web_search_requests":3},"#),
        ("opus", r#""usage":{"speed":"fast","#),
        ("default", ADVISOR),
        ("default", CACHE),
    ] {
        farm.stub.set_fault(Some(Fault::Replace("\"usage\":{", usage)));
        let output = output_of(&farm, &["claude", "-p", "hi", "--model", model, "--output-format", "json"]);
        let result = output.lines().find_map(|line| serde_json::from_str::<Value>(line).ok());
        let reported = (result.and_then(|result| result["total_cost_usd"].as_f64()).expect(&output) * 1e6)
            .round() as u64;
        billed = eventually(&format!("{model} to cost {reported}"), TIMEOUT, || {
            let bill = run(&farm, "tokens --by project,person -o json").items("UsageList");
            let now = sum(&bill, "micro_usd");
            if (now - billed).abs_diff(reported) <= 1 {
                Ok(now)
            } else {
                Err(format!("{billed} before: {bill:?}"))
            }
        });
    }
    farm.stub.set_fault(None);
    let (before, provider) = (farm.stub.requests().len(), "model_provider=\"stub\"");
    let table = r#"exec codex exec --ephemeral --skip-git-repo-check -c "$0" -c "model_providers.stub={name='stub',base_url='$OPENAI_BASE_URL',env_key='OPENAI_API_KEY'}" hi"#;
    let output = output_of(&farm, &["sh", "-c", table, provider]);
    assert!(farm.stub.requests().len() > before, "{output}");
    let bill = eventually("Codex to be billed", TIMEOUT, || {
        let bill = run(&farm, "tokens --by project,person,model -o json").items("UsageList");
        if bill.iter().any(|line| text(line, "model").starts_with("gpt")) {
            Ok(bill)
        } else {
            Err(format!("{bill:?}"))
        }
    });
    let unpriced: Vec<_> =
        bill.iter().filter(|line| line["unpriced_tokens"] != 0).map(|line| text(line, "model")).collect();
    assert!(
        unpriced.is_empty(),
        "deploy/prices.yaml lacks defaults or aliases of these agents: {unpriced:?}"
    );
    assert!(bill.iter().all(|line| line["project"] == "web" && line["person"] == "admin"), "{bill:?}");

    let before = farm.stub.requests().len();
    set_budget(&farm, 0, "--usd --action stop --scope user:admin");
    assert!(output_of(&farm, &["claude", "-p", "hi"]).contains("budget of $0.00 (user:admin)"));
    assert_eq!(farm.stub.requests().len(), before);
}

#[test]
fn no_proxy_a_private_certificate_a_fallback_model_and_fast_mode_work_as_without_the_proxy() {
    let farm = farm_with_real_agents(Plan::default(), 1);
    let (url, port) = (farm.stub.url(), farm.stub.url().rsplit(':').next().unwrap().to_owned());
    let (proxy, no_proxy) = (format!("HTTP_PROXY={url}"), format!("NO_PROXY=a.invalid 127.0.0.1:{port}"));
    let authority = Authority::create();
    let gateway = TlsProxy::implicit(&authority, &url);
    let (private_url, private_ca) = (
        format!("ANTHROPIC_BASE_URL=https://127.0.0.1:{}", gateway.port),
        format!("NODE_EXTRA_CA_CERTS={}", authority.path("ca.crt").display()),
    );
    let is_anything: fn(&Value) -> bool = |body| body["model"].is_string();
    for (flags, arguments, is_wanted) in [
        (&["-e", &proxy, "-e", &no_proxy][..], &["hi"][..], is_anything),
        (&["-e", &private_url, "-e", &private_ca], &["hi"], is_anything),
        (&[], &["status: 529 1", "--model", "sonnet", "--fallback-model", "haiku"], |body| {
            text(body, "model").contains("haiku")
        }),
        (&[], &["status: 429 600", "--model", "opus", "--settings", r#"{"fastMode":true}"#], |body| {
            body["speed"].is_null()
        }),
    ] {
        for way in [&DIRECTLY[..], &[]] {
            let before = farm.stub.requests().len();
            let id = start(&farm, &[flags, way].concat(), &[&["claude", "-p"], arguments].concat());
            eventually(&format!("the request of {arguments:?} with {way:?}"), TIMEOUT, || {
                let requests = farm.stub.requests().split_off(before);
                let mut bodies =
                    requests.iter().filter_map(|request| serde_json::from_str::<Value>(&request.body).ok());
                if bodies.any(|body| is_wanted(&body)) { Ok(()) } else { Err(requests.len()) }
            });
            // It might have ended by itself.
            drop(farm.cli(&["kill", &id]));
            farm.await_runner(&id, "terminated");
        }
    }
}
