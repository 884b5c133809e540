//! Tests the database servers of `workspace.services` with conda-forge's real builds, from a channel that nginx serves.

use std::process::Command;

use stratavore_chaos::farm::Plan;
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_needs as needs;

use super::languages::{Channel, write};
use super::{Farm, words};

const POSTGRES: &str = "workspace:
  services:
    postgres: {version: 16, user: app, password: \"it's\", database: shop}
  env: {PGHOST: localhost, PGUSER: app, PGPASSWORD: \"it's\", PGDATABASE: shop}
  refresh: psql -qc 'create table item (n int)'
";
const COUNT: &str = "psql -Atc 'select count(*) from item'";

fn start() -> Option<(Farm, Channel)> {
    start_with(SessionFarm::start, "servers")
}

fn start_with(start: fn(Plan, usize) -> SessionFarm, channel: &str) -> Option<(Farm, Channel)> {
    let files = needs::require(needs::tool("the channel of AREA=sandbox", format!("{channel}/installed")));
    let farm = Farm::start_with(start, 1, &[])?;
    let channel = Channel::start(&farm, files.parent());
    Some((farm, channel))
}

#[test]
fn every_session_and_every_run_of_the_checks_gets_its_own_empty_database() {
    let Some((farm, _channel)) = start_with(SessionFarm::with_real_agents, "servers") else { return };
    write(&farm, &format!("{POSTGRES}checks: test $({COUNT}) = 0 && psql -c 'insert into item values (1)'"));
    for (name, level) in ["a", "b"].into_iter().zip(farm.levels()) {
        let notes = farm.started(name, &format!("web --from . {level}"));
        assert!(
            !notes.contains("cannot") && !notes.contains("could not"),
            "{notes}\n{}",
            farm.cli(&["logs", name])
        );
        assert_eq!(
            farm.beside(name, &format!("psql -qc 'insert into item values (1)'; {COUNT}; git status -s")),
            "1\n?? .stratavore.yaml\n",
            "{notes}"
        );
    }
    farm.beside("a", "! PGPASSWORD=wrong psql -c ''");
    for evidence in [true, false] {
        farm.cli(&words(&format!("projects set web --evidence={evidence}"))).ok();
        farm.cli(&["run", "--project", "web", "run: psql -c 'insert into item values (1)' && touch new"])
            .ok();
    }
    assert!(farm.request_with("PostgreSQL on localhost:5432, user app").contains("database shop"));
}

#[test]
fn all_servers_are_installed_on_a_host_without_micromamba() {
    let Some((farm, _channel)) = start() else { return };
    let micromamba = needs::require(needs::program("micromamba"));
    let host = farm.agent_pid(0).to_string();
    run(Command::new("nsenter").args(["-t", &host, "-m", "mount", "--bind", "/dev/null"]).arg(micromamba))
        .ok();
    let file = "workspace:
  registries: [{type: pypi, url: 'http://listed.test/simple'}]
  services:
    postgres: {version: 16, extensions: [vector, pg_trgm]}
    mysql: {version: 5.7, user: app, password: a'b, root_password: root, database: shop-test}
    redis: {version: 7, password: pw}
    valkey: {port: 6380}
checks:
  - psql -h localhost -U postgres -c 'create extension vector'
  - mysql --ssl-mode=DISABLED -h 127.0.0.1 -u app \"-pa'b\" shop-test -e 'select 1' && mysql --ssl-mode=DISABLED -h 127.0.0.1 -u root -proot -e 'select 1'
  - redis-cli -a pw ping | grep PONG && redis-cli ping | grep NOAUTH
  - valkey-cli -p 6380 ping | grep PONG
  - test -z \"$(command -v micromamba)\"
";
    write(&farm, file);
    farm.cli(&words("projects set web --evidence=false")).ok();
    let ran = farm.cli(&words("init --project web --yes")).ok();
    assert_eq!(ran.stderr.matches("\npassed: ").count(), 5, "{ran}");
    ran.says(&["using postgresql 16", "conda-forge has no mysql 5.7, so mysql 8.0"]);
}

/// Starts a session with each case's services, and compares what its script prints and whether the start has the note. `!` negates.
fn assert_cases(channel: &str, cases: &[(&str, &str, &str, &str)]) {
    let Some((farm, _channel)) = start_with(SessionFarm::start, channel) else { return };
    for (number, (services, script, printed, note)) in cases.iter().enumerate() {
        write(&farm, &format!("workspace: {{services: {{{services}}}}}"));
        let name = format!("case{number}");
        let notes = farm.started(&name, "web --from . --isolation sandbox");
        let logs = farm.cli(&["logs", &name]);
        assert!(!notes.contains("could not") && !notes.contains("has stopped"), "{services}: {logs}");
        assert_eq!(
            notes.contains(note.trim_start_matches('!')),
            !note.starts_with('!'),
            "{services}: {notes}"
        );
        let output = farm.beside(&name, &format!("{CLIENTS}\n{script}"));
        assert_eq!(Vec::from_iter(output.split_whitespace()).join(" "), *printed, "{services}");
        farm.cli(&["kill", &name]).ok();
    }
}

const CLIENTS: &str = r#"my() { mysql --default-character-set=utf8mb4 -h 127.0.0.1 -u root -N shop -e "$1"; }
pg() { psql -h localhost -U postgres -Atq -d "${2:-postgres}" -c "$1"; }"#;
const EMOJI: &str =
    r#"my "create table t (a text); insert into t values ('😀'); select a, collation(a) from t""#;
const COLLATION: &str = "my 'select @@collation_database'";
const CONVERSION: &str =
    r#"my "select convert_tz('2024-07-01 00:00', 'UTC', 'Europe/Berlin'), from_unixtime(0)""#;
const SORTING: &str = r#"pg "select 'a' < 'B', upper('é')""#;

#[test]
fn the_options_of_mysql_reach_its_data_its_databases_and_its_users() {
    assert_cases(
        "servers",
        &[
            ("mysql: {version: '8.0', database: shop}", EMOJI, "😀 utf8mb4_0900_ai_ci", "!time zone"),
            ("mysql: {database: shop, options: --collation-server=utf8mb4_bin}", EMOJI, "😀 utf8mb4_bin", ""),
            (
                "mysql: {database: shop, options: --character-set-server=utf8}",
                COLLATION,
                "utf8mb3_general_ci",
                "",
            ),
            (
                "mysql: {database: shop, user: app, options: --default-authentication-plugin=mysql_native_password}",
                r#"my "select user, plugin from mysql.user where host = '%' order by user""#,
                "app mysql_native_password root mysql_native_password",
                "",
            ),
            (
                "mysql: {database: Shop, time_zone: Nowhere, options: --lower-case-table-names=1}",
                "my 'create table Item (n int); select count(*) from ITEM; show tables'",
                "0 item",
                "knows no time zone Nowhere",
            ),
            (
                r"mysql: {database: shop, user: app, password: 'a\b''é', options: ['--sql-mode=ANSI,NO_BACKSLASH_ESCAPES', --autocommit=0]}",
                r#"mysql -h 127.0.0.1 -u app "-pa\b'é" -N shop -e 'select 1'"#,
                "1",
                "",
            ),
            (
                "mysql: {database: shop, time_zone: Asia/Tokyo}",
                CONVERSION,
                "2024-07-01 02:00:00 1970-01-01 09:00:00",
                "!time zone",
            ),
            (
                "mysql: {database: shop, options: --default-time-zone=Asia/Kolkata}",
                CONVERSION,
                "2024-07-01 02:00:00 1970-01-01 05:30:00",
                "",
            ),
        ],
    );
}

#[test]
fn postgres_is_created_with_the_options_of_initdb_and_the_time_zone() {
    assert_cases(
        "servers",
        &[
            ("postgres: {init_options: --lc-collate=C}", SORTING, "f|É", "!code point"),
            (
                "postgres: {init_options: [--locale, C]}",
                "pg 'show server_encoding'",
                "SQL_ASCII",
                "!code point",
            ),
            ("postgres: {init_options: --locale=xx_XX.UTF-8}", SORTING, "f|É", "no locale xx_XX.UTF-8"),
            (
                "postgres: {time_zone: Europe/Berlin, init_options: --data-checksums}, redis: 7",
                "pg 'show timezone'; pg 'show data_checksums'",
                "Europe/Berlin on",
                "!JSON.SET",
            ),
            (
                "postgres: {password: pw}",
                "PGPASSWORD=wrong pg '' || PGPASSWORD=pw pg 'select left(rolpassword, 5) from pg_authid where rolcanlogin'",
                "SCRAM",
                "",
            ),
            (
                "postgres: {password: pw, init_options: --auth=md5}",
                "PGPASSWORD=pw pg 'select left(rolpassword, 3) from pg_authid where rolcanlogin'",
                "md5",
                "",
            ),
        ],
    );
}

#[test]
fn postgis_has_its_template_and_redis_8_names_the_modules_that_it_lacks() {
    let extensions = "pg 'create database copy template template_postgis'; \
        for name in shop copy; do pg 'select extname from pg_extension order by oid' $name; done";
    let all = ["plpgsql postgis postgis_topology fuzzystrmatch postgis_tiger_geocoder"; 2].join(" ");
    assert_cases(
        "more-servers",
        &[
            ("postgres: {database: shop, extensions: postgis}", extensions, &all, ""),
            ("redis: 8", "redis-cli json.set a . 1 | grep -c 'unknown command'", "1", "such as JSON.SET"),
            ("mysql: {version: '8.4', database: shop}", EMOJI, "😀 utf8mb4_0900_ai_ci", ""),
        ],
    );
}

#[test]
fn a_server_that_fails_is_named_with_its_log_and_is_no_failed_test() {
    let Some((farm, _channel)) = start() else { return };
    let test = "import subprocess, unittest\nclass T(unittest.TestCase):\n  def test_it(self): subprocess.run('redis-cli shutdown; redis-cli ping', shell=True, check=True)\n";
    std::fs::write(farm.work().join("test_a.py"), test).unwrap();
    for (services, parts) in [
        (
            "postgres: {extensions: [timescaledb]}",
            &["could not load the extension timescaledb", "is not available"][..],
        ),
        ("postgres: {extensions: [postgis]}", &["postgresql cannot be installed", "postgis"]),
        ("redis: 7, valkey: 9", &["valkey cannot listen on port 6379", "address already in use"]),
        (
            "postgres: {options: [-c, nonsense=1]}",
            &["postgresql has stopped", "unrecognized configuration parameter"],
        ),
        ("redis: 7", &["redis has stopped", "user requested shutdown"]),
    ] {
        write(&farm, &format!("workspace: {{services: {{{services}}}}}\nchecks: python3 -B -m unittest"));
        let ran =
            farm.cli(&words("init --project web --yes --no-repair --record-failures")).exits(1).says(parts);
        assert!(!ran.stderr.contains("already fail"), "{ran}");
    }
    let ran = farm.cli(&["run", "--project", "web", "run: touch new"]).exits(10);
    assert!(ran.stdout.contains("Redis has stopped") && !ran.stdout.contains("regression"), "{ran}");
}

#[test]
fn without_a_private_network_nothing_reaches_the_usual_port() {
    let Some(farm) = Farm::start(1) else { return };
    let seen = farm.web_server(5432);
    let reach = "curl -s localhost:5432";
    write(&farm, &format!("workspace: {{services: {{postgres: 16}}, refresh: {reach}}}\nchecks: {reach}"));
    farm.cli(&words("launch web -d --name plain --from . --isolation process -- true")).ok();
    let ran = farm.cli(&words("wait plain"));
    assert!(
        ran.to_string().contains("checks failed: `workspace.services` is not started without a sandbox"),
        "{ran}"
    );
    assert!(seen.lock().is_empty());
}

const APPLICATION: &str = r#"mkdir -p .github/workflows; echo __pycache__ >.gitignore; echo 'create table item (n int)' >schema.sql
printf 'import subprocess, unittest\nclass T(unittest.TestCase):\n  def test_it(self): subprocess.run("psql $URL -c \\"select n from item\\" && redis-cli ping", shell=True, check=True)\n' >test_a.py
cat >.github/workflows/ci.yml <<'END'
on: pull_request
jobs:
  test:
    runs-on: ubuntu-latest
    services:
      db: {image: 'postgres:16-alpine', ports: ['5433:5432'], env: {POSTGRES_PASSWORD: pw, POSTGRES_DB: shop, PGDATA: /data}}
      cache: {image: 'redis:7'}
    env: {URL: 'postgres://postgres:pw@localhost:5433/shop'}
    steps:
      - run: psql $URL -f schema.sql
      - run: python3 -m unittest
END
git add .; git commit -qm application"#;

#[test]
fn init_takes_the_servers_from_ci_and_a_broken_schema_fails_a_task() {
    let Some((farm, _channel)) = start() else { return };
    farm.laptop(APPLICATION);
    farm.cli(&words("init --project web --yes")).ok().says(&[
        "tests: 1 passed",
        "postgresql 16",
        "redis 7",
        "replaces the service db",
        "the variable pgdata",
    ]);
    farm.laptop("grep '# - the variable PGDATA' .stratavore.yaml && grep lc-collate=C .stratavore.yaml");
    assert_eq!(farm.laptop("git status -s; git add .; git commit -qm ready"), "?? .stratavore.yaml\n");
    let ran = farm.cli(&["run", "--project", "web", "run: sed -i 's/(n /(m /' schema.sql"]).exits(10);
    assert!(ran.stdout.contains("1 regression"), "{ran}");
}
