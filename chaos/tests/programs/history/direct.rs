//! Tests publishing to RabbitMQ without Postgres (rule P28 in docs/internals/protocol.md). The leader then reads the event log
//! directly and keeps its position in a replicated cursor, with the same delivery guarantees.

use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::services::{Consumer, Rabbitmq};

use super::checks::{consumer_has_everything, launches};

struct Direct {
    farm: LocalFarm,
    rabbitmq: Rabbitmq,
    consumer: Consumer,
}

fn start(plan: Plan) -> Direct {
    let rabbitmq = Rabbitmq::start();
    let consumer = Consumer::start(&rabbitmq, "everything", "#");
    let farm = plan.configured(&rabbitmq.configuration()).start();
    farm.project("demo");
    Direct { farm, rabbitmq, consumer }
}

/// Waits until the replicated cursor points at the newest event.
#[track_caller]
fn cursor_is_at_the_end(farm: &LocalFarm) {
    eventually("the cursor to be at the newest event", SOON, || {
        let newest = farm.events().last().map(|event| event["id"].to_string()).unwrap_or_default();
        let state = farm.cli(&["cluster", "export"]).ok().json();
        let upto = state["tables"]["history"][0]["relay"]["upto"].to_string();
        if upto == newest { Ok(()) } else { Err(format!("{upto} of {newest}")) }
    });
}

#[test]
fn p28_without_postgres_every_message_arrives_despite_leader_and_broker_failures() {
    let mut stage = start(Plan::default().nodes(3));
    launches(&stage.farm, 3);
    consumer_has_everything(&stage.farm, &stage.consumer);
    let leader = stage.farm.leader();
    stage.farm.kill_node_at(leader);
    stage.farm.await_another_leader(leader);
    launches(&stage.farm, 3);
    stage.rabbitmq.kill9();
    launches(&stage.farm, 3);
    stage.farm.start_node_at(leader);
    let leader = stage.farm.leader();
    stage.farm.freeze_node(leader);
    stage.farm.await_another_leader(leader);
    stage.rabbitmq.run();
    stage.farm.thaw_node(leader);
    launches(&stage.farm, 3);
    consumer_has_everything(&stage.farm, &stage.consumer);
    assert!(stage.farm.cli(&["status"]).ok().stdout.contains("history embedded"));
}

#[test]
fn p28_without_postgres_publishing_resumes_from_the_cursor_after_a_restart() {
    let mut stage = start(Plan::default());
    launches(&stage.farm, 5);
    consumer_has_everything(&stage.farm, &stage.consumer);
    cursor_is_at_the_end(&stage.farm);
    let before = stage.consumer.seen().len();
    assert_eq!(before, stage.farm.events().len());
    stage.farm.kill_node();
    stage.farm.start_node();
    launches(&stage.farm, 2);
    consumer_has_everything(&stage.farm, &stage.consumer);
    assert_eq!(
        stage.consumer.seen().len(),
        stage.farm.events().len(),
        "confirmed messages were published again"
    );
    // An idle cluster writes nothing: saving the cursor must not trigger another cursor update.
    cursor_is_at_the_end(&stage.farm);
    let index = || stage.farm.cli(&["cluster", "export"]).ok().json()["applied_index"].as_u64();
    let at = index();
    std::thread::sleep(std::time::Duration::from_secs(12));
    assert_eq!(index(), at);
}

#[test]
fn p28_without_postgres_a_node_may_die_between_any_two_steps() {
    let mut stage = start(Plan::default());
    launches(&stage.farm, 1);
    for step in ["Published", "Confirmed", "Marked"] {
        stage.farm.stop_node_at(0);
        stage.farm.nodes[0].dies_at_step = Some(format!("{step}:1"));
        // Messages that were unpublished when the node stopped may kill it before it serves.
        stage.farm.spawn_node(0);
        eventually_true(&format!("the node to die at {step}"), SOON, || {
            drop(stage.farm.cli(&["launch", "demo", "--detach", "--timeout", "2s", "--", "true"]));
            !stage.farm.nodes[0].is_running()
        });
        stage.farm.nodes[0].dies_at_step = None;
        stage.farm.start_node();
        launches(&stage.farm, 1);
        consumer_has_everything(&stage.farm, &stage.consumer);
    }
}

#[test]
fn runner_heartbeats_are_published_when_enabled_and_are_not_logged_as_events() {
    let rabbitmq = Rabbitmq::start();
    let beats = Consumer::start(&rabbitmq, "beats", "runner.heartbeat.*");
    let configuration = format!(
        "{}    heartbeats: true\ndaemon:\n  heartbeat_interval_seconds: 1\n",
        rabbitmq.configuration()
    );
    let farm = Plan::default().configured(&configuration).start();
    farm.project("demo");
    let runner = farm.running("demo", &[], &["sleep", "1000"]);
    eventually_true("some heartbeats", SOON, || beats.seen().len() >= 3);
    for beat in beats.seen() {
        assert_eq!((beat.key, beat.persistent), (format!("runner.heartbeat.{runner}"), false));
        assert!(beat.body.contains("\"state\":\"running\""), "{}", beat.body);
    }
    assert!(farm.events().iter().all(|event| event["type"] != "runner.heartbeat"));
}

#[test]
fn health_says_when_the_leader_lacks_a_setting_that_another_node_has() {
    let rabbitmq = Rabbitmq::start();
    // Of two nodes only the first votes, so it stays the leader.
    let mut farm = Plan::default().agents(0).start();
    std::fs::write(farm.configuration(), rabbitmq.configuration()).unwrap();
    let other = farm.add_node();
    eventually("health to report the difference", SOON, || {
        let ran = farm.cli_through(other, &["health", "messaging"]);
        if ran.code == Some(1) && ran.stdout.contains("the leader does not") { Ok(()) } else { Err(ran) }
    });
}
