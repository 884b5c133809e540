//! Tests that no event is lost when Postgres or RabbitMQ is killed, stopped or restarted during launches.

use std::time::{Duration, Instant};

use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::http;
use stratavore_chaos::survival::either;

use super::checks::{PATIENT, Stage};

const CONFIRMED: &str = "stratavore_outbox_published_total{result=\"confirmed\"}";

#[test]
fn every_event_reaches_postgres_once_and_the_consumer_in_order() {
    let stage = Stage::start(Plan::default());
    stage.farm.project("demo");
    stage.launches(5);
    stage.agrees();
    let seen = stage.consumer.seen();
    let started =
        seen.iter().find(|message| message.key == "runner.started.demo").expect("a runner.started message");
    for (name, value) in
        [("cloudEvents:specversion", "1.0"), ("cloudEvents:type", "dev.stratavore.runner.started.v1")]
    {
        assert_eq!(started.attributes[name], value);
    }
    for name in ["specversion", "id", "source", "type", "subject", "time"] {
        assert_eq!(
            started.attributes[&format!("cloudEvents_{name}")],
            started.attributes[&format!("cloudEvents:{name}")]
        );
    }
    assert_eq!(started.attributes["cloudEvents:id"], started.id);
    assert!(started.attributes["cloudEvents:source"].starts_with("/stratavore/"));
}

/// Counts the transactions that have written events but not yet their outbox messages.
const IN_THE_MIDDLE: &str = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'stratavored' \
     AND wait_event_type = 'Lock' AND query LIKE 'INSERT INTO outbox%'";

#[test]
fn p27_a_postgres_killed_in_the_middle_of_a_batch_loses_and_doubles_nothing() {
    let mut stage = Stage::start(Plan::default());
    stage.farm.project("demo");
    for _ in 0..3 {
        stage.agrees();
        let mut held = stage.postgres.hold("outbox", "ACCESS EXCLUSIVE");
        stage.launches(3);
        eventually_true("a batch to be half written", SOON, || stage.postgres.number(IN_THE_MIDDLE) > 0);
        stage.postgres.kill9();
        held.wait();
        // The server stays down until the launches have ended, so anything that waited for it would wait forever.
        stage.launches(3);
        stage.postgres.run();
    }
    stage.agrees();
}

#[test]
fn a_postgres_that_is_stopped_for_long_gets_everything_when_it_is_back() {
    let mut stage = Stage::start(Plan::default());
    stage.farm.project("demo");
    stage.launches(1);
    stage.postgres.stop();
    let since = Instant::now();
    let length = either(Duration::from_secs(8), Duration::from_secs(180));
    while since.elapsed() < length {
        stage.launches(1);
    }
    stage.postgres.run();
    stage.agrees();
}

#[test]
fn a_stopped_broker_gets_every_message_later() {
    let mut stage = Stage::start(Plan::default());
    stage.farm.project("demo");
    stage.launches(3);
    stage.agrees();
    stage.rabbitmq.stop();
    stage.launches(3);
    stage.rabbitmq.run();
    stage.agrees();
}

#[test]
fn with_both_servers_down_the_cluster_works_and_all_events_arrive_later() {
    let mut stage = Stage::start(Plan::default().nodes(3));
    stage.farm.project("demo");
    stage.launches(2);
    stage.rabbitmq.kill9();
    stage.postgres.kill9();
    stage.launches(10);
    let leader = stage.farm.leader();
    stage.farm.kill_node_at(leader);
    stage.farm.await_another_leader(leader);
    stage.launches(3);
    stage.postgres.run();
    stage.rabbitmq.run();
    stage.farm.start_node_at(leader);
    stage.launches(2);
    stage.agrees();
}

#[test]
fn a_leader_thawed_after_another_one_projected_writes_nothing_twice() {
    let stage = Stage::start(Plan::default().nodes(3));
    stage.farm.project("demo");
    stage.launches(3);
    let leader = stage.farm.leader();
    stage.farm.freeze_node(leader);
    stage.farm.await_another_leader(leader);
    stage.launches(5);
    stage.farm.thaw_node(leader);
    stage.launches(3);
    stage.agrees();
}

/// Counts a node's two connections to Postgres. The relay, which publishes messages to RabbitMQ, connects last.
const CONNECTIONS: &str = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'stratavored'";

/// SQL that delays marking messages as delivered for longer than the poll interval of the other node's publisher.
const MARK_SLOWLY: &str = "CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql \
     AS 'BEGIN PERFORM pg_sleep(3); RETURN NULL; END'; \
     CREATE TRIGGER slow AFTER UPDATE ON outbox FOR EACH STATEMENT EXECUTE FUNCTION wait()";

#[test]
fn p28_two_concurrent_relays_cause_only_duplicates() {
    let mut stage = Stage::start(Plan::default().lease(PATIENT));
    stage.farm.project("demo");
    stage.launches(2);
    stage.agrees();
    let mut twin = stage.farm.twin();
    eventually_true("the twin to relay", SOON, || stage.postgres.number(CONNECTIONS) == 2);
    stage.farm.start_node();
    stage.postgres.sql(MARK_SLOWLY);
    eventually("the twin to send messages too", SOON, || {
        stage.launches(1);
        let (_, text) = http::get(twin.metrics, "/metrics").map_err(|error| error.to_string())?;
        let sent = text.lines().find_map(|line| line.strip_prefix(CONFIRMED)?.trim().parse::<f64>().ok());
        if sent > Some(0.0) { Ok(()) } else { Err(format!("it has sent {sent:?}")) }
    });
    twin.process.kill9();
    stage.postgres.sql("DROP TRIGGER slow ON outbox");
    stage.launches(1);
    stage.agrees();
}
