//! Tests the removal of a host. Its connections are closed at once on every node, every node refuses its certificate,
//! and its later reports have no effect.

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{Lease, Plan};
use stratavore_chaos::processes::is_alive;
use stratavore_chaos::survival;

/// Renewals are so rare that the agent cannot learn of its removal from one during the test.
const LEASE: Lease = Lease { ttl_ms: 300_000, renew_ms: 100_000, kill_grace_ms: 3_000, hold_ms: 360_000 };

#[test]
fn p18_a_removed_host_is_disconnected_refused_and_ignored() {
    survival::each_round(a_host_is_removed);
}

fn a_host_is_removed() {
    let mut farm = Plan::default().nodes(3).agents(2).lease(LEASE).start();
    farm.project("demo");
    let runner = farm.running("demo", &["--host", "host-0"], &["sleep", "100000"]);
    let pid = farm.pid_of(&runner);
    farm.cli(&["hosts", "remove", "host-0"]).refused(5, &["--force"]);
    // Through a node that is not its gateway: the removal has to reach the gateway.
    let through = (farm.gateway("host-0") + 1) % 3;
    farm.cli_through(through, &["hosts", "remove", "host-0", "--force"]).ok();
    let agent = farm.agents[0].process.as_mut().expect("a started agent");
    eventually_true("the agent to log its removal", SOON, || agent.log().contains("removed"));
    eventually_true("its runner to be killed", SOON, || !is_alive(pid));
    let ended = farm.await_runner(&runner, "failed");
    assert_eq!(ended["reason"], "lost_with_host", "{ended}");
    let events = farm.events().len();
    // A restarted agent is refused too.
    farm.agents[0].process.as_mut().expect("a started agent").kill9();
    farm.spawn_agent(0);
    let agent = farm.agents[0].process.as_mut().expect("a started agent");
    eventually_true("the agent to say that it was removed", SOON, || {
        agent.log().matches("removed").count() > 1 || agent.ended().is_some()
    });
    let since = farm.events().split_off(events);
    assert!(since.iter().all(|event| event["host"] != "host-0"), "{since:?}");
    let hosts = farm.cli(&["hosts", "-o", "json"]).ok().items("HostList");
    assert!(hosts.iter().all(|host| host["name"] != "host-0"), "{hosts:?}");
    assert_eq!(farm.runner(&runner)["reason"], "lost_with_host");
}
