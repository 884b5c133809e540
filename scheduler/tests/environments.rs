//! Tests where sessions go that start from a repository and can use an environment.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../../model/tests/lab/mod.rs"]
mod lab;

use lab::Lab;
use stratavore_model::command::RecordPrograms;
use stratavore_model::constraints::Constraints;
use stratavore_model::session::GIT_MISSING_FEATURE;
use stratavore_model::session::start::environment_feature;
use stratavore_model::{Command, HostId, Isolation, Need, RunnerId};
use stratavore_scheduler::{View, explain, plan, plan_speculatively};

const FEATURES: [&str; 4] = ["pidns", "sessions", "isolation:sandbox", "repositories"];

/// Returns a host without the environment, and one with it.
fn cluster(slots: u32, features: &[&str]) -> (Lab, [HostId; 2]) {
    let mut lab = Lab::new();
    lab.create_project("web", 100).unwrap();
    lab.set_repository("web", Some("/srv/web.git"), None).unwrap();
    let hosts = ["cold", "warm"].map(|name| lab.add_connected_host(name, slots));
    hosts.iter().for_each(|host| lab.connect_with_features(*host, features));
    let (host, features) = (hosts[1], vec![environment_feature("web", "", "")]);
    lab.as_host(host, Command::RecordPrograms(RecordPrograms { host, features })).unwrap();
    (lab, hosts)
}

fn launch(lab: &mut Lab, count: usize, constraints: Option<Constraints>) -> RunnerId {
    let mut launch = lab.launch_command("web", count);
    (launch.spec.isolation, launch.spec.constraints) = (Isolation::Sandbox, constraints.map(Into::into));
    let first = launch.ids[0];
    lab.apply_as_admin(Command::Launch(launch)).unwrap();
    first
}

/// Places all runners by one plan, and checks that `explain` names the same host for each.
fn place(lab: &mut Lab) -> Vec<HostId> {
    let planned = plan(&View::of(&lab.state), lab.now).assign;
    for (runner, host) in planned.iter().copied() {
        let best = explain(&View::of(&lab.state), runner, lab.now).unwrap().hosts.remove(0);
        assert_eq!(best.host, host);
        assert_eq!(best.reasons.iter().any(|reason| reason == "has its environment"), best.name == "warm");
        lab.assign(runner, host).unwrap();
    }
    planned.into_iter().map(|(_, host)| host).collect()
}

#[test]
fn a_host_with_the_environment_is_ahead_by_a_few_sessions() {
    for (slots, lead) in [(4, 1), (32, 4), (1000, 4)] {
        let (mut lab, [cold, warm]) = cluster(slots, &FEATURES);
        launch(&mut lab, lead + 4, None);
        assert_eq!(place(&mut lab), [vec![warm; lead], vec![cold, warm, cold, warm]].concat());
    }
}

#[test]
fn preferences_and_spreading_count_for_more() {
    let (mut lab, [cold, warm]) = cluster(32, &FEATURES);
    launch(&mut lab, 2, Some(Constraints { spread: "host".into(), ..Default::default() }));
    assert_eq!(place(&mut lab), [warm, cold]);
    launch(
        &mut lab,
        1,
        Some(Constraints { prefer: vec!["host:cold".parse().unwrap()], ..Default::default() }),
    );
    assert_eq!(place(&mut lab), [cold]);
}

#[test]
fn a_session_waits_for_a_host_that_fetches_repositories() {
    let (mut lab, [cold, warm]) = cluster(4, &FEATURES[..3]);
    let runner = launch(&mut lab, 1, None);
    assert!(place(&mut lab).is_empty() && lab.assign(runner, warm).is_err());
    let advice = explain(&View::of(&lab.state), runner, lab.now).unwrap().advice;
    assert!(advice.contains("update its stratavore-agent"), "{advice}");
    lab.connect_with_features(cold, &FEATURES);
    assert_eq!(place(&mut lab), [cold]);
}

#[test]
fn even_the_first_session_of_a_cluster_avoids_a_host_without_git() {
    for bare in 0..2 {
        let (mut lab, hosts) = cluster(4, &FEATURES);
        lab.connect_with_features(hosts[bare], &[&FEATURES[..], &[GIT_MISSING_FEATURE]].concat());
        let spec = lab.launch_command("web", 1).spec;
        let feature = "sessions".to_owned();
        let need = Need { feature: Some(&feature), ..Need::of_spec(&spec, None) };
        assert_eq!(plan_speculatively(&View::of(&lab.state), &need, 1, lab.now), [hosts[1 - bare]]);
    }
}
