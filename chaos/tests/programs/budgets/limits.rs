//! Tests of providers' rate limits.

use std::collections::BTreeSet;
use std::time::Duration;

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::sessions::TIMEOUT;
use stratavore_chaos::survival::{either, is_long};
use stratavore_stub::Fault;

use super::{farm, run};

#[test]
fn sessions_throttled_together_do_not_retry_early_and_lose_no_turn() {
    let (farm, (real, light)) = (farm(Plan::default(), 2), either((1, 7_usize), (10, 90)));
    let names: Vec<_> = (0..real).map(|_| farm.chat(&[])).collect();
    // In groups, and polling rarely: ninety that start and poll concurrently would saturate a small machine.
    for started in (0..light).step_by(15) {
        farm.light((light - started).min(15), 1, &["-e", either("LOOK=0.3", "LOOK=5")]);
    }
    // The 90 s of the long test run are more than Claude Code would wait by itself.
    farm.stub.set_fault(Some(Fault::LimitFor(Duration::from_secs(either(15, 90)))));
    farm.put("go", "");
    names.iter().for_each(|name| farm.say(name, "say: in time"));
    if is_long() {
        farm.await_sessions(real + light, "throttled");
    }
    farm.await_sessions(light, "resting");
    for name in &names {
        assert_eq!(farm.await_turn(name, 1)["last_sentence"], "in time");
    }
    let (refused, served): (Vec<_>, Vec<_>) =
        farm.stub.requests().into_iter().partition(|request| request.input_tokens == 0);
    let distinct_refused: BTreeSet<_> = refused.iter().map(|request| &request.body).collect();
    assert!(!distinct_refused.is_empty());
    assert_eq!((refused.len(), served.len()), (distinct_refused.len(), real + light));
    farm.exact_bill("account");
}

#[test]
fn a_rate_limit_applies_to_its_account_on_every_host_but_not_to_the_rest_of_the_pool() {
    let farm = farm(Plan::default(), 2);
    let accounts = || run(&farm, "limits -o json").items("AccountList");
    run(&farm, "secrets remove ANTHROPIC_API_KEY").ok();
    farm.secret("ANTHROPIC_API_KEY__A", "made-up-a");
    farm.stub.set_fault(Some(Fault::LimitFor(Duration::from_secs(3000))));
    farm.put("go", "");
    farm.light(1, 1, &["--host", "host-0"]);
    eventually_true("the cluster to learn of the rate limit", TIMEOUT, || {
        accounts()[0]["limits"][0]["throttled_until"].is_string()
    });
    farm.stub.set_fault(None);
    farm.light(1, 1, &["--host", "host-1"]);
    farm.await_sessions(2, "throttled");
    assert!(farm.session("web-2")["until"].is_string());
    let shown = run(&farm, "limits").ok().stdout;
    assert!(
        ["ANTHROPIC_API_KEY__A:", "requests 0 %", "web-1", "web-2"].iter().all(|word| shown.contains(word)),
        "{shown}"
    );

    run(&farm, "secrets remove ANTHROPIC_API_KEY__A").ok();
    farm.secret("ANTHROPIC_API_KEY__B", "made-up-b");
    farm.light(1, 1, &["--host", "host-0"]);
    farm.await_sessions(1, "resting");
    let keys: Vec<_> =
        farm.stub.requests().iter().map(|request| request.headers["x-api-key"].clone()).collect();
    assert_eq!(keys, ["made-up-a", "made-up-b"]);
}
