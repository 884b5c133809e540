use super::*;

#[test]
fn a_service_runs_in_the_sandbox_only_if_it_is_the_same_there() {
    const DOCKER: &str = "services: compose.yml";
    for (service, expected) in [
        ("image: 'postgres:16-alpine'", r#"services: postgres: "16" checks"#),
        ("image: docker.io/library/redis@sha256:00", "services: redis: latest checks"),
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
        let port = match service {
            _ if service.contains("mysql") => 3306,
            _ if service.contains("redis") || service.contains("valkey") => 6379,
            _ => 5432,
        };
        let compose = format!("services: {{db: {{{service}, ports: [{port}]}}}}");
        assert_shows(&of(&[PACKAGE, ("compose.yml", &compose)]), &[expected]);
    }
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
