use super::*;

#[test]
fn a_service_runs_in_the_sandbox_only_if_it_is_the_same_there() {
    const DOCKER: &str = "services: compose.yml";
    for (service, expected) in [
        ("image: 'postgres:16'", r#"services: postgres: "16" checks"#),
        ("image: docker.io/library/redis@sha256:00", "redis: latest checks"),
        (
            "image: 'valkey/valkey:8.1', command: valkey-server --requirepass x",
            r#"options: ["--requirepass", x]"#,
        ),
        (
            "image: 'postgres:${PG:-15}', environment: [POSTGRES_USER=app, 'POSTGRES_PASSWORD=a$$b', 'POSTGRES_DB=${DB-shop}']",
            r#"version: "15" user: app password: a$b database: shop"#,
        ),
        (
            "image: postgres, environment: {POSTGRES_PASSWORD: a, POSTGRES_HOST_AUTH_METHOD: trust}",
            "postgres: latest",
        ),
        ("image: 'pgvector/pgvector:0.8.0-pg17'", r#"version: "17" extensions: [vector]"#),
        ("image: 'postgis/postgis:16-3.4'", r#"version: "16" extensions: [postgis]"#),
        (
            "image: 'mysql:8.0', environment: {MYSQL_ROOT_PASSWORD: r, MYSQL_USER: u, MYSQL_PASSWORD: 123, MYSQL_DATABASE: d}",
            r#"version: "8.0" user: u password: "123" root_password: r database: d"#,
        ),
        ("image: mysql, environment: {MYSQL_ROOT_PASSWORD: r}", "mysql: password: r checks"),
        ("image: 'mariadb:11'", DOCKER),
        ("image: registry.example/postgres", DOCKER),
        ("image: redis/redis-stack", DOCKER),
        ("image: postgres, volumes: ['./init:/docker-entrypoint-initdb.d']", DOCKER),
        ("image: postgres, environment: {POSTGRES_PASSWORD: '${PASSWORD}'}", DOCKER),
        ("image: redis, command: redis-server /etc/redis.conf", DOCKER),
        ("image: redis, command: [sh, -c, redis-server]", DOCKER),
    ] {
        assert_shows(&of_service(service), &[expected]);
    }
}

fn of_service(service: &str) -> Proposal {
    let port = match service {
        _ if service.contains("mysql") => 3306,
        _ if service.contains("redis") || service.contains("valkey") => 6379,
        _ => 5432,
    };
    of(&[PACKAGE, ("compose.yml", &format!("services: {{db: {{{service}, ports: [{port}]}}}}"))])
}

#[test]
fn the_documented_variables_of_an_image_are_translated() {
    for (image, variables, expected) in [
        ("postgres", "POSTGRES_INITDB_ARGS: \"-k --locale='C'\"", r#"init_options: ["-k", "--locale=C"]"#),
        ("postgres", "TZ: Europe/Berlin", "time_zone: Europe/Berlin"),
        ("postgres", "TZ: UTC, LANG: en_US.utf8, PGPORT: 5432", "postgres: latest"),
        ("postgres", "LANG: C.UTF-8, LC_TIME: C", r#"init_options: ["--locale=C.UTF-8", "--lc-time=C"]"#),
        ("postgres", "LANG: C.UTF-8, LC_TIME: POSIX, LC_ALL: C", r#"init_options: ["--locale=C"]"#),
        ("postgres", "POSTGRES_PASSWORD: a, POSTGRES_HOST_AUTH_METHOD: md5", "password: a"),
        ("bitnami/postgresql", "POSTGRESQL_USERNAME: u, POSTGRESQL_DATABASE: d", "user: u database: d"),
        (
            "mysql",
            "TZ: '${TZ:-Asia/Tokyo}', MYSQL_ALLOW_EMPTY_PASSWORD: 1, MYSQL_ROOT_HOST: '%'",
            "time_zone: Asia/Tokyo",
        ),
        ("postgres:16-alpine", "", r#"init_options: ["--lc-collate=C"]"#),
        ("postgis/postgis:16-3.4-alpine", "POSTGRES_INITDB_ARGS: -k", r#"["-k", "--lc-collate=C"]"#),
        (
            "postgres:alpine3.20",
            "POSTGRES_INITDB_ARGS: --locale-provider=icu",
            r#"["--locale-provider=icu"]"#,
        ),
        ("redis:7-alpine", "", "!init_options"),
    ] {
        let proposal = of_service(&format!("image: '{image}', environment: {{{variables}}}"));
        assert_shows(&proposal, &[expected, "!the variable", "!compose.yml"]);
    }
    for (service, expected) in [
        ("image: mysql, command: --default-time-zone=Asia/Tokyo", r#"["--default-time-zone=Asia/Tokyo"]"#),
        ("image: mysql, command: --default-time-zone Asia/Tokyo", "Asia/Tokyo]"),
        ("image: postgres, command: -c TimeZone=Asia/Tokyo", "TimeZone=Asia/Tokyo]"),
        ("image: mysql, command: --default-time-zone=UTC --init-file /a.sql", "services: compose.yml"),
    ] {
        assert_shows(&of_service(service), &[expected]);
    }
}

#[test]
fn all_else_of_a_service_is_named_without_the_values_of_variables() {
    const MODULES: &str = "the image's modules, so commands such as JSON.SET and FT.SEARCH are unknown";
    for (service, expected) in [
        (
            "image: 'postgres:16', restart: always, healthcheck: {test: a}, environment: {MYSQL_USER: a}",
            &[][..],
        ),
        ("image: 'redis:7.4'", &[]),
        ("image: 'valkey/valkey:9'", &[]),
        ("image: 'redis:8'", &[MODULES]),
        ("image: 'redis:alpine'", &["the image variant alpine", MODULES]),
        ("image: 'postgres:16-alpine'", &["the image variant alpine, apart from its sorting"]),
        ("image: 'postgres:18beta1-trixie'", &["the image variant 18beta1", "the image variant trixie"]),
        ("image: 'mysql:lts@sha256:00'", &["the image variant lts", "the image's digest"]),
        ("image: 'postgis/postgis:16-3.4'", &["version 3.4 of the extension postgis"]),
        ("image: 'pgvector/pgvector:0.8.0-pg17'", &["version 0.8.0 of the extension vector"]),
        (
            "image: cimg/mysql",
            &["the defaults of the image cimg/mysql, where they differ from the official image's"],
        ),
        ("image: postgres, environment: [PGDATA=/hunter2, TZ]", &["the variable PGDATA", "the variable TZ"]),
        (
            "image: postgres, environment: {POSTGRES_PASSWORD_FILE: /a}",
            &["the variable POSTGRES_PASSWORD_FILE"],
        ),
        (
            "image: postgres, environment: {POSTGRESQL_PASSWORD: hunter2}",
            &["the variable POSTGRESQL_PASSWORD"],
        ),
        (
            "image: postgres, environment: {POSTGRES_INITDB_ARGS: -X /a}",
            &["the variable POSTGRES_INITDB_ARGS"],
        ),
        (
            "image: postgres, environment: {POSTGRES_HOST_AUTH_METHOD: ident}",
            &["the variable POSTGRES_HOST_AUTH_METHOD"],
        ),
        ("image: mysql, environment: {MYSQL_PASSWORD: hunter2}", &["the variable MYSQL_PASSWORD"]),
        (
            "image: mysql, environment: {MYSQL_ROOT_HOST: a, TZ: ':/a'}",
            &["the variable MYSQL_ROOT_HOST", "the variable TZ"],
        ),
        ("image: 'redis:7', environment: {REDIS_PASSWORD: hunter2}", &["the variable REDIS_PASSWORD"]),
        ("image: mysql, volumes: ['a:/b', {type: tmpfs, target: /c}]", &["the mount a:/b", "the mount /c"]),
        ("image: mysql, shm_size: 1g, \"a\\nb\": 1", &["the key a...", "the key shm_size"]),
    ] {
        let proposal = of_service(service);
        let (&engine, server) = proposal.servers().next().expect(service);
        let mut parts =
            proposal.unapplied(engine, server).map(|found| found.parts.clone()).unwrap_or_default();
        let mut expected = expected.to_vec();
        parts.sort();
        expected.sort_unstable();
        assert_eq!(parts, expected, "{service}");
        for part in expected {
            assert_shows(
                &proposal,
                &["# Not applied from the service db:", &format!("# - {part}"), "!hunter2"],
            );
        }
    }
}

#[test]
fn docker_applies_everything_until_it_is_left_out() {
    let compose =
        "services: {db: {image: postgres, ports: [5432, 8008]}, mail: {image: mailpit, ports: [1025]}}";
    let mut proposal = of(&[PACKAGE, ("compose.yml", compose)]);
    assert_shows(&proposal, &["services: compose.yml", "!Not applied"]);
    proposal.leave_out_containers("no host offers Docker");
    assert_shows(&proposal, &["# - the port 8008 postgres: latest"]);
}

#[test]
fn what_a_service_of_ci_loses_is_printed_and_written() {
    let in_job = |service: &str| job(&format!("services: {{db: {{{service}}}}}, steps: [{{run: pytest}}]"));
    let second = "  other: {services: {db: 'postgres:15'}, steps: [{run: pytest other}]}";
    let gitlab =
        "test: {script: pytest, variables: {TZ: Asia/Tokyo}, services: [{name: postgres, entrypoint: [a]}]}";
    for (file, ci, expected) in [
        (
            WORKFLOW,
            in_job("image: postgres, volumes: ['a:/b']"),
            "the key volumes of the service db: is not translated",
        ),
        (
            WORKFLOW,
            in_job("image: postgres, options: --health-retries 5 --tmpfs=/a"),
            "the option --tmpfs of the service db",
        ),
        (
            WORKFLOW,
            workflow(&["docker run -d --shm-size 1g postgres", "pytest"]),
            "the option --shm-size of the service",
        ),
        (
            WORKFLOW,
            workflow(&["docker run -d -e TZ postgres", "pytest"]),
            "the variable TZ of the service postgres",
        ),
        (WORKFLOW, in_job("image: 'postgres:16'") + second, "the service db of another job takes its place"),
        (
            WORKFLOW,
            job("steps: [{uses: a/setup-postgres@v1, with: {user: a, ssl: true}}, {run: pytest}]"),
            "the key ssl of",
        ),
        (".gitlab-ci.yml", gitlab.into(), "the key entrypoint of the service postgres"),
    ] {
        let proposal = of(&[PROJECT, PYTEST, (file, &ci)]);
        assert!(proposal.render("").contains(expected), "{}", proposal.render(""));
        assert!(
            matches!(Vec::from_iter(&proposal.notes)[..], [note] if note.contains(expected)),
            "{:?}",
            proposal.notes
        );
    }
    assert_shows(&of(&[PROJECT, PYTEST, (".gitlab-ci.yml", gitlab)]), &["time_zone: Asia/Tokyo"]);
}

#[test]
fn compose_variables_come_from_the_env_file() {
    for (reference, line, expected) in [
        ("${PW}", "PW=abc", "password: abc"),
        ("$PW", "export PW='abc' # comment", "password: abc"),
        ("${PW:?must be set}", "PW=\"abc\"", "password: abc"),
        ("x${PW:-other}", "\u{feff}PW=abc # comment\r", "password: xabc"),
        ("${PW:-other}", "PW=", "password: other"),
        ("a$$PW", "PW=abc", "password: a$PW"),
        ("${PW:+other}", "PW=abc", "services: compose.yml"),
        ("${PW}", "PW=${OTHER}", "services: compose.yml"),
        ("${PW}", "# PW=abc", "services: compose.yml"),
    ] {
        let compose = format!(
            "services: {{db: {{image: postgres, ports: [5432], environment: ['POSTGRES_PASSWORD={reference}']}}}}"
        );
        assert_shows(&of(&[PACKAGE, ("compose.yml", &compose), (".env", line)]), &[expected]);
    }
}

#[test]
fn the_published_port_is_kept() {
    for ports in [
        "'5433:5432'",
        "'127.0.0.1:5433:5432/tcp'",
        "{published: 5433, target: 5432}",
        "'${PORT:-5433}:5432'",
    ] {
        let compose = format!("services: {{db: {{image: postgres, ports: [{ports}]}}}}");
        assert_shows(&of(&[PACKAGE, ("compose.yml", &compose)]), &["postgres: port: 5433"]);
    }
}

#[test]
fn without_docker_only_the_tests_that_need_a_container_are_lost() {
    let ci = job("services: {db: postgres}, steps: [{run: alembic upgrade head}, {run: pytest db}]")
        + "  search: {services: {es: 'elasticsearch:8'}, steps: [{run: ruff check}, {run: pytest search}]}";
    let mut proposal = of(&[PROJECT, PYTEST, (WORKFLOW, &ci)]);
    assert_shows(&proposal, &["services: compose.stratavore.yaml", "- pytest search", "!not_run"]);
    assert!(!proposal.leave_out_containers("no host offers Docker"));
    assert_is_read_back(&proposal);
    let entry = "- suite: ci.yml, job search reason: needs the service es, and no host offers Docker";
    assert_shows(
        &proposal,
        &["postgres: latest refresh: alembic", "- pytest db - ruff check", entry, "!- pytest search"],
    );
}

#[test]
fn a_refused_connection_names_the_missing_server() {
    for (output, provided, expected) in [
        ("Error: connect ECONNREFUSED 127.0.0.1:5432", &[][..], Some("postgres")),
        (
            "connection to server on socket \"/run/postgresql/.s.PGSQL.5432\" failed: No such file",
            &[],
            Some("postgres"),
        ),
        ("Error 111 connecting to localhost:6379. Connection refused.", &[5432], Some("redis")),
        ("(2002, \"Can't connect to local MySQL server through socket\")", &[], Some("mysql")),
        ("Error: connect ECONNREFUSED 127.0.0.1:5432", &[5432], None),
        ("Error: connect ECONNREFUSED 127.0.0.1:54321", &[], None),
        ("expected 5432 to equal 1", &[], None),
    ] {
        assert_eq!(unreachable_in(output, provided).map(|(name, _)| name), expected, "{output}");
    }
}

#[test]
fn a_job_with_a_database_is_tried_without_its_container() {
    let services = "services: {db: postgres, mail: {image: axllent/mailpit, ports: ['1025:1025']}}";
    let ci = job(&format!("{services}, steps: [{{run: ruff check}}, {{run: pytest}}]"));
    let mut proposal = of(&[PROJECT, PYTEST, (WORKFLOW, &ci)]);
    assert!(proposal.leave_out_containers("no host offers Docker"));
    assert_shows(&proposal, &["postgres: latest", "- pytest", "!not_run"]);
    let next = proposal.without(&["pytest".into()]).unwrap();
    assert_shows(&next, &["reason: needs the service mail, and no host offers Docker", "!- pytest"]);
}
