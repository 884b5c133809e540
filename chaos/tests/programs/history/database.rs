//! Tests Postgres setups that administrators use: a connection pooler, private certificates, locks, schemas and roles.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::time::Instant;

use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::services::{Authority, Consumer, PASSWORD, Pgbouncer, Postgres, Rabbitmq};

use super::checks::{Stage, agrees_in_sql, config_check, health_says, reconfigure, set_quota};

fn start() -> (Postgres, LocalFarm) {
    let postgres = Postgres::start();
    let farm = Plan::default().agents(0).configured(&postgres.configuration()).start();
    farm.project("demo");
    agrees_in_sql(&farm, &postgres);
    (postgres, farm)
}

#[test]
fn everything_works_through_pgbouncer_in_transaction_mode() {
    let (postgres, rabbitmq) = (Postgres::start(), Rabbitmq::start());
    let pooler = Pgbouncer::before(&postgres);
    let consumer = Consumer::start(&rabbitmq, "everything", "#");
    let farm =
        Plan::default().configured(&pooler.configuration).configured(&rabbitmq.configuration()).start();
    let mut stage = Stage { farm, postgres, rabbitmq, consumer };
    stage.farm.project("demo");
    stage.launches(2);
    stage.agrees();
    stage.farm.kill_node();
    stage.farm.start_node();
    stage.launches(2);
    stage.agrees();
    for command in [["test", "database"], ["audit", "list"], ["audit", "verify"]].repeat(3) {
        stage.farm.cli(&command).ok();
    }
    assert!(!stage.postgres.log().contains("prepared statement"), "{}", stage.postgres.log());
    eventually_true("no lock to stay in a pooled session", SOON, || {
        stage.postgres.number("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'") == 0
    });
    config_check(&pooler.configuration.replace(PASSWORD, "wrong")).exits(2).says(&["pooler", "password"]);
}

#[test]
fn certificates_are_checked_according_to_the_tls_mode_and_x509_v1_is_reported() {
    let (mut postgres, ours, other) = (Postgres::start(), Authority::create(), Authority::create());
    let base = postgres.configuration();
    let check = |mode: &str, ca: &str| config_check(&format!("{base}    tls: {mode}\n{ca}"));
    // The resolver takes this for 127.0.0.1, and the node for the name of another machine.
    let elsewhere = base.replace("127.0.0.1", "'127.1'");
    config_check(&elsewhere).exits(2).says(&["no tls with postgres", "database.postgresql.tls: off"]);
    config_check(&format!("{elsewhere}    tls: off\n")).ok();
    postgres.offer_tls(&ours, "v3.crt");
    check("require", "").ok();
    for mode in ["require", "verify"] {
        check(mode, &ours.configuration()).ok();
        check(mode, &other.configuration()).exits(2).says(&["unknown ca"]);
        check(mode, "    ca_file: /nowhere\n").exits(2).says(&["ca_file cannot be used"]);
    }
    postgres.offer_tls(&ours, "v1.crt");
    check("require", "").exits(2).says(&["x.509 v1", "-extfile"]);
    let farm = Plan::default().agents(0).configured(&base).start();
    agrees_in_sql(&farm, &postgres);
    health_says(&farm, "database", "X.509 v1").ok();
    assert_eq!(log(&farm).matches("going on without TLS").count(), 1);
    postgres.demand_tls();
    eventually_true("the error to mention the certificate", SOON, || {
        check("auto", "").stderr.contains("X.509 v1")
    });
}

fn log(farm: &LocalFarm) -> String {
    farm.nodes[0].process.as_ref().expect("a node").log()
}

/// This test uses a fake server, because a real one cannot be stopped exactly after the login.
#[test]
fn a_server_that_stops_answering_after_the_login_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let farm = Plan::default()
        .agents(0)
        .configured(&format!("database:\n  postgresql: {{host: 127.0.0.1, port: {port}, tls: \"off\"}}\n"))
        .start();
    let (mut client, _) = listener.accept().unwrap();
    client.read_exact(&mut [0; 8]).unwrap();
    // AuthenticationOk, ReadyForQuery.
    client.write_all(b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I").unwrap();
    eventually_true("the projector to give up", SOON, || log(&farm).contains("it does not answer"));
}

#[test]
fn monthly_partitions_are_created_in_advance_despite_a_reader_and_again_after_a_detach() {
    let (postgres, mut farm) = start();
    let months = || {
        eventually("partitions for this month and the next", SOON, || {
            let names = postgres
                .sql("SELECT inhrelid::regclass FROM pg_inherits WHERE inhparent = 'events'::regclass");
            if names.len() >= 2 { Ok(names) } else { Err(names.join(" ")) }
        })
    };
    let detach = |month: &String| drop(postgres.sql(&format!("ALTER TABLE events DETACH PARTITION {month}")));
    months().iter().for_each(detach);
    let reader = postgres.hold("events", "ACCESS SHARE");
    set_quota(&farm, 1);
    eventually_true("the event to be written", SOON, || postgres.number("SELECT count(*) FROM events") == 1);
    let next = months().into_iter().max().unwrap();
    postgres.release(reader);

    postgres.sql(&format!(
        "DROP TABLE {next}; ALTER TABLE events OWNER TO postgres; GRANT ALL ON events TO stratavore"
    ));
    reconfigure(&mut farm, &postgres.configuration());
    farm.cli(&["test", "database"]).exits(1).says(&["role \"postgres\" owns", "owner to"]);
    eventually_true("an alarm before the partitions run out", SOON, || {
        farm.cli(&["status", "-o", "json"]).stdout.contains("will stop")
    });
    set_quota(&farm, 2);
    eventually_true("events to still be written to this month's partition", SOON, || {
        postgres.number("SELECT count(*) FROM events WHERE type = 'quota.set'") == 2
    });
}

#[test]
fn a_new_schema_a_lock_and_failing_writes_hide_no_event() {
    let (postgres, mut farm) = start();
    postgres.sql("CREATE SCHEMA stratavore AUTHORIZATION stratavore");
    reconfigure(&mut farm, &postgres.configuration());
    set_quota(&farm, 1);
    agrees_in_sql(&farm, &postgres);
    assert_eq!(postgres.number("SELECT count(*) FROM pg_tables WHERE schemaname = 'stratavore'"), 0);

    let lock = postgres.hold("events", "SHARE");
    set_quota(&farm, 77);
    assert!(farm.cli(&["audit", "list"]).ok().stdout.contains("max_runners=77"));
    assert_eq!(farm.cli(&["history", "-o", "json"]).ok().json_lines(), farm.events());
    postgres.release(lock);
    agrees_in_sql(&farm, &postgres);

    postgres.sql("ALTER TABLE projects ADD CONSTRAINT small CHECK (max_runners < 99)");
    let began = Instant::now();
    set_quota(&farm, 99);
    eventually_true("seven attempts", SOON, || postgres.log().matches("violates check").count() >= 7);
    assert!(began.elapsed().as_secs() >= 6, "the delay between retries did not grow");
    assert_eq!(log(&farm).matches("violates check").count(), 1);
    postgres.sql("ALTER TABLE projects DROP CONSTRAINT small");
    agrees_in_sql(&farm, &postgres);
}

#[test]
fn p27_of_two_clusters_that_begin_together_one_gets_the_database() {
    let (postgres, first) = start();
    drop(first);
    postgres.sql("TRUNCATE projection_cursor, events");
    // Both can see that it is empty, and neither can write yet.
    let held = postgres.hold("projection_cursor", "SHARE");
    let farms = [(); 2].map(|()| Plan::default().agents(0).configured(&postgres.configuration()).start());
    eventually_true("both to wait", SOON, || {
        postgres.number("SELECT count(*) FROM pg_locks WHERE NOT granted") == 2
    });
    postgres.release(held);
    eventually_true("one cluster to find the database taken", SOON, || {
        farms.iter().any(|farm| log(farm).contains("holds the history of cluster"))
    });
    assert_eq!(postgres.number("SELECT count(*) FROM projection_cursor"), 1);
}
