//! Tests a leader that is frozen for 20 s while the other nodes elect a new one. After it resumes, it must commit
//! nothing from its old term, and its delayed lease renewals must not move any deadline. Each replaceable runner keeps
//! running as a single instance.

use std::time::{Duration, Instant};

use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{Flood, Plan, text};
use stratavore_chaos::survival;

/// The freeze in the short and the long form of the test. Both exceed the default lease.
const FROZEN_FOR: [Duration; 2] = [Duration::from_secs(20), Duration::from_secs(50)];

/// The output rate in the short and the long form of the test.
const LINES_PER_SECOND: [u32; 2] = [200, 1_000];

/// Returns the events' ids. Events are in log order, so an event that a client has seen never changes position.
fn ids(events: &[serde_json::Value]) -> Vec<String> {
    events.iter().map(|event| text(event, "id")).collect()
}

#[test]
fn p7_a_thawed_leader_commits_nothing_and_grants_nothing_of_its_old_term() {
    let mut farm = Plan::default().nodes(3).agents(2).start();
    farm.project("demo");
    let lines_per_second = survival::either(LINES_PER_SECOND[0], LINES_PER_SECOND[1]);
    let floods: Vec<Flood> = ["keep", "stop"]
        .iter()
        .map(|policy| Flood::start(&farm, "demo", &["--on-disconnect", policy], lines_per_second))
        .collect();
    floods.iter().for_each(Flood::go);
    let before: Vec<_> = floods.iter().map(|flood| farm.runner(&flood.runner)).collect();
    farm.survives(|farm| {
        let old = farm.leader();
        let term = |at: usize| {
            let nodes = farm.node_statuses().expect("cluster status");
            nodes.iter().find(|(position, _)| *position == at).and_then(|(_, node)| node["term"].as_u64())
        };
        let old_term = term(old).expect("a term");
        farm.freeze_node(old);
        let frozen = Instant::now();
        let new = farm.await_another_leader(old);
        assert!(term(new) > Some(old_term), "a new leader has a new term");
        let accepted = farm.launch("demo", &[], &["true"]);
        farm.await_runner(&text(&accepted, "id"), "terminated");
        let seen = ids(&farm.events());
        survival::lasts(frozen, survival::either(FROZEN_FOR[0], FROZEN_FOR[1]));
        farm.thaw_node(old);
        farm.await_voters(3);
        // It answers before it has heard of the new term, and until then calls itself the leader of its own.
        eventually("one leader, of a new term", SOON, || {
            let nodes = farm.node_statuses()?;
            let leaders: Vec<_> = nodes.iter().filter(|(_, node)| node["role"] == "leader").collect();
            match leaders[..] {
                [(_, leader)] if leader["term"].as_u64() > Some(old_term) => Ok(()),
                _ => Err(format!("{nodes:?}")),
            }
        });
        for at in 0..3 {
            let ran = farm.cli_through(at, &["events", "--since", "0", "--no-follow", "-o", "json"]).ok();
            let now = ids(&ran.json_lines());
            assert_eq!(seen[..], now[..seen.len()], "node {at} has a different event history");
        }
    });
    for (flood, before) in floods.iter().zip(&before) {
        let after = farm.await_runner(&flood.runner, "running");
        assert_eq!((&after["pid"], &after["epoch"]), (&before["pid"], &before["epoch"]));
        flood.end(&farm);
    }
}
