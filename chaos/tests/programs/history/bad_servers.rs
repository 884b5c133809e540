//! Tests misconfigured Postgres and RabbitMQ servers. The cluster must keep running and report each problem precisely,
//! without revealing the password.

use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::ports::Ports;
use stratavore_chaos::ran::run;
use stratavore_chaos::services::rabbitmq::CLOSED;
use stratavore_chaos::services::{PASSWORD, Postgres, Rabbitmq, Vhost};

/// Checks that a cluster with this configuration works, and reports `message` in its log, `health`, `test` and
/// `--config-check`.
#[track_caller]
fn says(sections: &str, component: &str, message: &str) {
    let farm = Plan::default().configured(sections).start();
    farm.project("demo");
    let runner = farm.launch("demo", &[], &["true"]);
    farm.await_runner(&text(&runner, "id"), "terminated");
    eventually(&format!("the log to say {message:?}"), SOON, || {
        let log = log(&farm);
        if log.contains(message) { Ok(()) } else { Err(log) }
    });
    let health = farm.cli(&["health", component]);
    assert!(health.code == Some(1) && health.stdout.contains(message), "{health}");
    let test = farm.cli(&["test", component]);
    assert!(test.code == Some(1) && test.stderr.contains(message), "{test}");
    let mut check = farm.command(&farm.binaries().node());
    let check = run(check.arg("--config-check").arg("--config").arg(farm.configuration()));
    assert!(check.code == Some(2) && check.stderr.contains(message), "{check}");
    for output in [log(&farm), health.stdout, test.stderr, check.stderr] {
        assert!(!output.contains(PASSWORD) && !output.contains("not-the-password"), "{output}");
    }
}

fn log(farm: &LocalFarm) -> String {
    farm.nodes[0].process.as_ref().map(|process| process.log()).unwrap_or_default()
}

#[test]
fn each_postgres_problem_is_reported() {
    let mut postgres = Postgres::start();
    let right = postgres.configuration();
    let wrong = right.replace(PASSWORD, "not-the-password");
    says(&wrong, "database", "Postgres refuses the password of user");
    says(&right.replace("stratavore_state", "nowhere"), "database", "there is no database nowhere");
    says(
        &right.replace("127.0.0.1", &format!("postgres://u:{PASSWORD}@127.0.0.1/x")),
        "database",
        "more than a host name",
    );
    postgres.sql("CREATE DATABASE latin OWNER stratavore ENCODING 'LATIN1' TEMPLATE template0");
    says(&right.replace("stratavore_state", "latin"), "database", "has the encoding LATIN1");
    let tls_required = format!("{right}    tls: require\n");
    says(&tls_required, "database", "no TLS with Postgres");
    postgres.sql("REVOKE CREATE ON SCHEMA public FROM public, pg_database_owner");
    says(&right, "database", "lacks a privilege in database stratavore_state");
    postgres.sql("GRANT CREATE ON SCHEMA public TO pg_database_owner");
    postgres.demand_tls();
    says(&right, "database", "database.postgresql.tls: require if the server demands encryption");
    postgres.stop();
    says(&right, "database", "no Postgres server at 127.0.0.1");
}

#[test]
fn p27_a_replica_is_distinguished_from_the_primary() {
    let postgres = Postgres::start();
    let replica = postgres.replica();
    says(&replica.configuration(), "database", "is a read-only replica");
}

/// The table in which the product records its migrations.
const NOTED: &str = "CREATE TABLE _sqlx_migrations (version bigint PRIMARY KEY, description text NOT NULL, \
     installed_on timestamptz NOT NULL DEFAULT now(), success boolean NOT NULL, checksum bytea NOT NULL, \
     execution_time bigint NOT NULL)";

/// Creates the schema of a program that knew only the first migration.
fn first_schema(postgres: &Postgres) {
    let first = include_str!("../../../../migrations/0001_history.sql");
    postgres.sql(&format!(
        "SET ROLE stratavore; {first} {NOTED}; INSERT INTO _sqlx_migrations (version, description, success, checksum, \
         execution_time) VALUES (1, 'history', true, sha384(convert_to($file${first}$file$, 'UTF8')), 0)"
    ));
}

/// SQL that makes the first index creation exceed the timeout for ordinary statements.
const SLOW_INDEX: &str = "CREATE FUNCTION slow() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN \
    PERFORM pg_sleep(32) WHERE to_regclass('events_audited') IS NULL; END $$; \
    CREATE EVENT TRIGGER slow ON ddl_command_start WHEN TAG IN ('CREATE INDEX') EXECUTE FUNCTION slow()";

#[test]
fn an_older_schema_is_brought_up_to_date_however_long_it_takes_and_a_newer_one_is_left_alone() {
    let postgres = Postgres::start();
    first_schema(&postgres);
    postgres.sql(SLOW_INDEX);
    let plan = Plan::default().configured(&postgres.configuration());
    let farm = plan.start();
    super::checks::agrees_in_sql(&farm, &postgres);
    assert!(farm.cli(&["test", "database"]).ok().stdout.contains("schema version 4"));
    drop(farm);
    postgres.sql(
        "INSERT INTO _sqlx_migrations (version, description, success, checksum, execution_time) \
         VALUES (99, 'later', true, '', 0)",
    );
    says(&postgres.configuration(), "database", "schema version 99");
}

#[test]
fn each_rabbitmq_problem_is_reported() {
    let postgres = Postgres::start();
    let rabbitmq = Rabbitmq::with_closed_vhost();
    let database = postgres.configuration();
    let with_empty_db = |messaging: &str| {
        // Each call of `says` starts a new cluster, and a database can hold the history of only one cluster.
        postgres.sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public AUTHORIZATION stratavore");
        format!("{database}{messaging}")
    };
    let right = rabbitmq.configuration();
    let wrong = with_empty_db(&right.replace(PASSWORD, "not-the-password"));
    says(&wrong, "messaging", "or the password");
    says(
        &right.replace("127.0.0.1", &format!("amqp://u:{PASSWORD}@127.0.0.1")),
        "messaging",
        "more than a host name",
    );
    let elsewhere = Vhost { name: "nowhere".to_owned(), ..rabbitmq.clone() };
    says(&with_empty_db(&elsewhere.configuration()), "messaging", "into vhost nowhere");
    says(
        &with_empty_db(&format!("{right}    tls: true\n")),
        "messaging",
        "correct messaging.rabbitmq.host, .port and .tls",
    );
    let closed = Vhost { name: CLOSED.to_owned(), ..rabbitmq.clone() };
    says(&with_empty_db(&closed.configuration()), "messaging", "lacks a permission");
    let ports = Ports::free();
    let no_broker = Vhost { port: ports.grpc, ..rabbitmq.clone() };
    says(&with_empty_db(&no_broker.configuration()), "messaging", "no RabbitMQ broker at 127.0.0.1");
}
