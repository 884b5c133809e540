//! Tests that hosts without runners renew their leases less often (rule P5 in docs/internals/protocol.md), yet still accept work
//! and are noticed when they die.

use serde_json::Value;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{Lease, LocalFarm, Plan};

/// An idle host renews every 6 s, any other twenty times as often.
const LEASE: Lease = Lease { ttl_ms: 9_000, renew_ms: 300, kill_grace_ms: 500, hold_ms: 60_000 };

fn farm(nodes: usize) -> LocalFarm {
    let plan = Plan::default().nodes(nodes).agents(2).lease(LEASE);
    let farm = plan.configured("daemon:\n  idle_renewals_per_second: 0\n").start();
    farm.project("demo");
    farm
}

/// Waits until `name` is ready, and the milliseconds left of its lease satisfy `wanted`.
fn await_lease(farm: &LocalFarm, name: &str, what: &str, wanted: impl Fn(u64) -> bool) -> Value {
    eventually(what, SOON, || {
        let hosts = farm.cli_until_ok(&["hosts", "-o", "json"]).items("HostList");
        let host = hosts.into_iter().find(|host| host["name"] == name).unwrap();
        let satisfied = host["state"] == "ready" && host["lease_ms_left"].as_u64().is_some_and(&wanted);
        if satisfied { Ok(host) } else { Err(host) }
    })
}

fn await_pause(farm: &LocalFarm, name: &str) -> Value {
    await_lease(farm, name, "ten renewal periods without a renewal", |left| {
        left < LEASE.ttl_ms - 10 * LEASE.renew_ms
    })
}

#[test]
fn p5_an_idle_host_renews_less_often_accepts_work_and_becomes_unreachable_when_it_dies() {
    let mut farm = farm(1);
    let host = await_pause(&farm, "host-0");
    let first = farm.running("demo", &["--host", "host-0", "--on-disconnect", "stop"], &["sleep", "1000"]);

    // The next runner goes to the empty host, which is dead but not yet known to be.
    await_lease(&farm, "host-1", "a renewal", |left| left > LEASE.ttl_ms * 2 / 3);
    farm.kill_agent(1);
    let second = farm.launch("demo", &[], &["sleep", "1000"]);
    farm.await_host("host-1", "unreachable");
    assert_eq!(farm.runner(&first)["restarts"], 0);
    if host["fence"] == "weak" {
        return eprintln!("not tested: what is placed on a host without a fence is never replaced");
    }
    assert_eq!(farm.await_runner(second["id"].as_str().unwrap(), "running")["host"], "host-0");
}

#[test]
fn p17_an_idle_host_leaves_a_dead_gateway_and_starts_the_waiting_runner() {
    let mut farm = farm(3);
    await_pause(&farm, "host-0");
    let gateway = farm.gateway("host-0");
    farm.kill_node_at(gateway);
    farm.running("demo", &["--host", "host-0"], &["sleep", "1000"]);
    assert_ne!(farm.gateway("host-0"), gateway);
}
