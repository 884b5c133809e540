//! Tests of the adapters with the real coding agents, which chaos/tools/agents.sh installs. A stub stands in for the model provider.

#![allow(clippy::unwrap_used, reason = "the lint's exemption for tests misses their builders")]

mod acp;
mod claude;
mod codex;
mod host;
mod plain;
mod scripted;

/// `stratavore_adapter::run` needs a process of its own, so the tests start this binary again.
#[test]
#[ignore = "not a test: the process inside of a runner"]
fn runner() {
    let Ok(start) = std::env::var("TEST_START") else { return };
    let code = stratavore_adapter::run(&serde_json::from_str(&start).unwrap()).unwrap_or_else(|error| {
        eprintln!("error: {error}");
        126
    });
    std::process::exit(code.into());
}
