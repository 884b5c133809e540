//! Tests that today's programs open the data of every release by being started on it, and that they refuse a host that is too old.
//! `survive_upgrade::unfinalized` has the cases that need the previous release's programs.

use std::path::Path;

use serde_json::{Value, json};
use stratavore_certs::Credentials;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::release::programs::{CURRENT_CLUSTER_VERSION, PREVIOUS_CLUSTER_VERSION};
use stratavore_chaos::release::stored::{needs_migration, recorded_export, version_of};
use stratavore_chaos::release::{self, life};
use stratavore_chaos::{api, wire};
use stratavore_proto::release::CURRENT;
use stratavore_proto::v1::{self, node_message::Message};
use stratavore_proto::{AGENT_PROTOCOL_MAX, AGENT_PROTOCOL_MIN};

use super::sessions::open_as_just_recorded;
use super::stored::{AGES_LATER_S, YEARS_LATER_S, are_kept, is_kept, open, shown};

fn export(farm: &LocalFarm) -> Value {
    farm.cli_until_ok(&["cluster", "export"]).json()
}

/// Checks the cluster version that nobody has finalized, and that all nodes have the same state hash.
#[track_caller]
pub(crate) fn assert_opened(farm: &LocalFarm, record: &Path) {
    let expected = if needs_migration(record) { CURRENT_CLUSTER_VERSION } else { PREVIOUS_CLUSTER_VERSION };
    assert_eq!(version_of(&export(farm)), expected, "{}", record.display());
    assert_nodes_agree(farm);
}

#[track_caller]
fn assert_nodes_agree(farm: &LocalFarm) {
    farm.await_equal_states(&Vec::from_iter(0..farm.nodes.len()));
    let events = farm.events();
    let differs = events.iter().find(|event| event["type"] == "node.quarantined");
    assert!(differs.is_none(), "{differs:?}");
}

/// Compares the whole state with the record's export. Call this as soon as the nodes serve: after a lease, they miss the hosts.
#[track_caller]
fn assert_state_kept(farm: &LocalFarm, record: &Path) {
    let now = export(farm);
    let mut expected = recorded_export(record);
    apply_start(&mut expected, &now);
    apply_due_schedule(&mut expected, &now);
    if needs_migration(record) {
        apply_migration(&mut expected, &now);
    }
    is_kept(&expected, &now, &record.display().to_string());
    // The rows of the state only count the events.
    are_kept(&shown(farm, "events.json"), &farm.events(), "an event");
    farm.cli(&["audit", "verify"]).ok();
}

/// Gives `expected` the values that `now` has at these JSON pointers.
fn adopt(expected: &mut Value, now: &Value, pointers: &[&str]) {
    for pointer in pointers {
        if let Some(value) = expected.pointer_mut(pointer) {
            *value = now.pointer(pointer).cloned().unwrap_or_default();
        }
    }
}

fn rows<'a>(export: &'a mut Value, table: &str) -> impl Iterator<Item = &'a mut Value> {
    export["tables"].get_mut(table).and_then(Value::as_array_mut).into_iter().flatten()
}

/// What any start with a quorum changes. The log, the clock and the events advance, and nodes announce their release. The leader
/// finds no forge and no webhook, and removes the rows of deleted sessions.
fn apply_start(expected: &mut Value, now: &Value) {
    adopt(
        expected,
        now,
        &["/applied_index", "/digest", "/tables/clock/0/now", "/tables/channels/0/progress"],
    );
    adopt(expected, now, &["/tables/forges/0/failing_since", "/tables/forges/0/problem"]);
    for field in ["bytes", "count", "last", "newest", "chain/head"] {
        adopt(expected, now, &[&format!("/tables/event_segments/0/{field}")]);
    }
    if let Some(Value::Array(sessions)) = expected["tables"].get_mut("sessions") {
        let remaining = now["tables"]["sessions"].as_array().unwrap();
        sessions.retain(|session| {
            session["deleted"] == false || remaining.iter().any(|now| now["id"] == session["id"])
        });
    }
    for (node, now) in rows(expected, "nodes").zip(now["tables"]["nodes"].as_array().unwrap()) {
        if node["removed"] == false && now["version"] == CURRENT {
            node["version"] = CURRENT.into();
            node["max_version"] = CURRENT_CLUSTER_VERSION.into();
        }
    }
}

/// After years the recorded schedule is due. The leader launches its runner a second after the start, which can be before the export.
fn apply_due_schedule(expected: &mut Value, now: &Value) {
    let tables = &now["tables"];
    let due_at = expected["tables"]["schedules"][0]["next_at"].as_u64();
    let is_due = due_at.is_some() && due_at <= tables["clock"][0]["now"].as_u64();
    let Some(launched) = tables["schedules"][0]["runners"].get(0).filter(|_| is_due) else { return };
    adopt(expected, now, &["/tables/schedules/0/next_at", "/tables/schedules/0/runners"]);
    let runners = tables["runners"].as_array().unwrap();
    let at = runners.iter().position(|runner| runner["id"] == *launched).unwrap();
    expected["tables"]["runners"].as_array_mut().unwrap().insert(at, runners[at].clone());
    let mut projects = tables["projects"].as_array().unwrap().iter();
    let project = projects.position(|project| project["name"] == runners[at]["project"]).unwrap();
    for field in ["names_given", "served_at"] {
        adopt(expected, now, &[&format!("/tables/projects/{project}/{field}")]);
    }
}

fn apply_migration(expected: &mut Value, now: &Value) {
    let recorded_version = version_of(expected);
    expected["cluster_version"] = CURRENT_CLUSTER_VERSION.into();
    for node in rows(expected, "nodes").filter(|node| node["removed"] == false) {
        node["max_version"] = CURRENT_CLUSTER_VERSION.into();
    }
    expected["tables"]["cluster"][0]["version"] = CURRENT_CLUSTER_VERSION.into();
    // Version 5 kept a CA whose key a removed node knows. The leader soon replaces it, which revokes the unused tokens.
    let former_ca = &now["tables"]["cluster"][0]["former_cas"][0]["ca_cert_der"];
    if recorded_version == 5 && *former_ca == expected["tables"]["cluster"][0]["ca_cert_der"] {
        adopt(expected, now, &["/tables/cluster/0/ca_cert_der"]);
        for token in rows(expected, "tokens").filter(|token| token["state"] == "Unused") {
            token["state"] = json!({"Revoked": {}});
        }
    }
}

#[test]
fn the_state_of_every_release_opens_whole_and_only_the_newest_waits_for_finalize() {
    for release in release::all() {
        eprintln!("opening {}", release.display());
        let mut stored = open_as_just_recorded(&release);
        stored.start_nodes("");
        let farm = &stored.farm;
        assert_state_kept(farm, &release);
        assert_opened(farm, &release);
        farm.cli_until_ok(&["cluster", "finalize"]);
        assert_eq!(version_of(&export(farm)), CURRENT_CLUSTER_VERSION);
        assert_nodes_agree(farm);
    }
}

#[test]
fn two_of_three_nodes_open_the_state_and_the_third_follows_later() {
    for (release, late) in release::all().into_iter().zip((0..3).cycle()) {
        eprintln!("opening {} without node {late}", release.display());
        let mut stored = open_as_just_recorded(&release);
        life::configure(&stored.farm, "");
        stored.start_only(&Vec::from_iter((0..3).filter(|at| *at != late)));
        assert_state_kept(&stored.farm, &release);
        stored.farm.project("later");

        stored.start_only(&[late]);
        let farm = &stored.farm;
        farm.await_voters(3);
        assert_opened(farm, &release);
        let projects = farm.cli_through(late, &["projects", "-o", "json"]).ok().items("ProjectList");
        assert!(projects.iter().any(|project| project["name"] == "later"), "{projects:?}");
    }
}

#[test]
fn a_node_that_waits_for_a_majority_tells_its_callers_so() {
    let release = release::all().into_iter().rfind(|release| needs_migration(release)).unwrap();
    let mut stored = open_as_just_recorded(&release);
    life::configure(&stored.farm, "");
    stored.spawn_node(0);
    eventually("the node to say why it waits", SOON, || {
        let said = stored.farm.cli_through(0, &["projects", "--timeout", "1s"]).stderr;
        if said.contains("until a majority of the nodes runs") { Ok(()) } else { Err(said) }
    });
    stored.start_only(&[1]);
    eventually("the node to serve", SOON, || {
        let listed = stored.farm.cli_through(0, &["projects"]);
        if listed.stdout.contains(life::LIKE_COMMANDS[0]) { Ok(()) } else { Err(listed.stderr) }
    });
}

#[test]
fn the_state_of_every_release_opens_after_its_certificates_have_expired() {
    for release in release::all() {
        for later_s in [YEARS_LATER_S, AGES_LATER_S] {
            eprintln!("opening {} after {later_s} s", release.display());
            let mut stored = open(&release, later_s);
            stored.start_nodes("");
            assert_state_kept(&stored.farm, &release);
            assert_opened(&stored.farm, &release);
        }
    }
}

#[test]
fn the_state_of_every_single_node_opens_whole() {
    let records = [
        release::automation_records(),
        release::team_records(),
        release::unattended_records(),
        release::changes_records(),
    ];
    for record in records.concat() {
        eprintln!("opening {}", record.display());
        let mut stored = open_as_just_recorded(&record);
        stored.start_nodes("");
        assert_state_kept(&stored.farm, &record);
        assert_opened(&stored.farm, &record);
    }
}

#[test]
fn a_host_older_than_the_previous_release_is_refused_with_its_upgrade_step() {
    let mut farm = Plan::default().agents(0).start();
    let data = farm.path("host");
    farm.join_agent("old", &data);
    let credentials = Credentials::load(&data.join("pki"), "host").unwrap();
    let host = || farm.cli(&["hosts", "--all", "-o", "json"]).ok().items("HostList").remove(0);
    let answer_to = |version: &str, connection| {
        let hello = v1::Hello {
            host_id: text(&host(), "id"),
            cluster_id: text(&export(&farm), "cluster_id"),
            boot_id: "6f2a4f8e-9d1b-4c57-8a35-0c1d2e3f4a5b".into(),
            instance: vec![7; 16].into(),
            connection,
            protocol_min: AGENT_PROTOCOL_MIN,
            protocol_max: AGENT_PROTOCOL_MAX,
            facts: Some(v1::HostFacts { fence: "cgroup".into(), ..Default::default() }),
            version: version.into(),
            ..Default::default()
        };
        api::runtime().block_on(wire::hello(farm.ports().quic, &credentials, hello)).unwrap()
    };

    let welcome = answer_to("0.6.0", 1);
    assert!(matches!(welcome, Message::Welcome(_)), "{welcome:?}");
    let answer = answer_to("0.5.0", 2);
    let Message::Refused(refused) = answer else { panic!("{answer:?}") };
    assert_eq!(refused.code, "old_release");
    assert!(refused.message.contains("restart stratavore-agent"), "{refused:?}");
}
