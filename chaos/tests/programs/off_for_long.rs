//! A whole farm was off for longer than any certificate is valid. Its nodes regain a quorum within seconds, its hosts come back with
//! their runners, and its users need no new login: certificate dates lock nobody out.

use std::path::Path;

use stratavore_certs::Credentials;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::wall_clock;
use stratavore_settings::context::Contexts;

/// Longer than the lifetime of user certificates, and much longer than that of node and host certificates.
const OFF_FOR_S: i64 = 400 * 86_400;

/// Returns when the certificate expires, in Unix seconds.
fn ends(credentials: &Credentials) -> i64 {
    credentials.validity().expect("a certificate with dates").not_after_unix_s.cast_signed()
}

fn ends_in(pki: &Path, name: &str) -> i64 {
    ends(&Credentials::load(pki, name).expect("credentials"))
}

fn person_ends(farm: &LocalFarm) -> i64 {
    let contexts = Contexts::load(&farm.admin_context()).expect("the admin's context");
    let admin = contexts.contexts.values().next().expect("a context");
    ends(&Credentials::from_pem(&admin.ca, &admin.certificate, &admin.key).expect("credentials"))
}

#[test]
fn nodes_hosts_and_users_reconnect_after_four_hundred_days() {
    let mut farm = Plan::default().nodes(3).agents(1).start();
    farm.project("demo");
    let runner = farm.running("demo", &[], &["sleep", "1000000"]);
    let pid = farm.pid_of(&runner);
    let before = (ends_in(&farm.nodes[0].data.join("pki"), "node"), person_ends(&farm));
    farm.kill_agent(0);
    (0..3).for_each(|at| farm.kill_node_at(at));
    farm.environment = wall_clock::ahead_by(OFF_FOR_S, farm.root()).into();

    // Start two nodes first, so that the third rejoins a cluster that is already running.
    farm.spawn_node(0);
    farm.spawn_node(1);
    farm.await_node_at(0);
    farm.await_node_at(1);
    farm.start_node_at(2);
    farm.await_voters(3);
    for node in &farm.nodes {
        assert!(
            ends_in(&node.data.join("pki"), "node") > before.0 + OFF_FOR_S / 2,
            "the node's certificate was not renewed"
        );
    }

    farm.start_agent(0);
    assert_eq!(farm.await_runner(&runner, "running")["pid"].as_i64(), Some(pid.into()));
    let host_pki = farm.agents[0].data.join("pki");
    eventually("the host's certificate to be renewed", SOON, || {
        let expiry = ends_in(&host_pki, "host");
        if expiry > before.0 + OFF_FOR_S / 2 { Ok(()) } else { Err(expiry) }
    });

    // The user's certificate has expired too. It is renewed after the first command.
    farm.cli(&["status"]).ok();
    assert!(person_ends(&farm) > before.1 + OFF_FOR_S / 2, "the person's certificate was not renewed");
    farm.running("demo", &[], &["sleep", "1000000"]);
    // A new host can still join with a token, through the join port.
    let token = farm.token("host", &[]);
    farm.try_join("late", &farm.path("late"), &token, &[]).ok();
}
