//! The [`Commands`] of MySQL.

use std::path::Path;

use stratavore_settings::project::{Engine, Server};

use super::commands::{Attempt, Commands, DATA, SOCKET_DIR, Step, Words, ZONEINFO, words};

/// In the server's directory.
const ZONES: &str = "zones";
const ZONES_SQL: &str = "zones.sql";

pub(super) fn commands(server: &Server, dir: &str, home: &Path) -> Commands {
    let common = words([
        "mysqld",
        "--no-defaults",
        &format!("--datadir={dir}/{DATA}"),
        // conda-forge's builds default to three-byte UTF-8. A collation here would contradict a character set among the options.
        "--character-set-server=utf8mb4",
        "--loose-innodb-redo-log-capacity=16M",
        "--loose-innodb-flush-method=nosync",
        "--skip-innodb-doublewrite",
        "--skip-log-bin",
    ]);
    // The image loads the time zones with a temporary server, so that `--default-time-zone` can name one. This saves that start.
    let create = words([
        "--initialize-insecure",
        "--autocommit=1",
        "--default-time-zone=SYSTEM",
        &format!("--init-file={dir}/{ZONES_SQL}"),
    ]);
    let socket = format!("--socket={SOCKET_DIR}/mysql.sock");
    let serve = words([&socket, &format!("--port={}", server.port(Engine::Mysql)), "--loose-mysqlx=OFF"]);
    let client = |(user, password): (&str, &str), sql: &str| -> Words {
        let (user, password) = (format!("--user={user}"), format!("--password={password}"));
        words([
            "mysql",
            "--no-defaults",
            "--default-character-set=utf8mb4",
            &socket,
            &user,
            &password,
            "-e",
            sql,
        ])
    };
    let mut prepare =
        vec![Step::new("create its users and databases", client(("root", ""), &statements(server)))];
    // CI's health check logs in. Until a user's first login, MySQL 8 refuses drivers that use neither TLS nor its public key.
    for (user, password) in logins(server) {
        prepare.push(Step::new(format!("log in as {user}"), client((user, password), "DO 1")));
    }
    Commands {
        files: vec![(ZONES_SQL, "USE mysql;\n".into())],
        variables: vec![("TZDIR", format!("{dir}/{ZONES}"))],
        before_creating: time_zone_steps(home),
        create: vec![Attempt { words: [&common[..], &server.options, &create].concat(), notes: Vec::new() }],
        serve: [common, serve].concat(),
        probe: Some(words(["mysqladmin", "--no-defaults", &socket, "ping"])),
        prepare,
    }
}

/// MySQL reads only the part of a zone's file that today's "slim" files leave empty, and would take each zone for UTC.
fn time_zone_steps(home: &Path) -> Vec<Step> {
    let source = home.join(ZONEINFO).join("tzdata.zi");
    vec![
        Step::new(
            "compile the time zones",
            words(["zic", "-b", "fat", "-d", ZONES, &source.to_string_lossy()]),
        ),
        Step {
            appends_to: Some(ZONES_SQL),
            ..Step::new("convert the time zones", words(["mysql_tzinfo_to_sql", ZONES]))
        },
    ]
}

/// Each user with the password, beginning with `root`.
fn logins(server: &Server) -> Vec<(&str, &str)> {
    let password = server.password.as_deref().unwrap_or_default();
    let root_password = server.root_password.as_deref();
    match server.user.as_deref() {
        None | Some("root") => vec![("root", root_password.unwrap_or(password))],
        Some(user) => vec![("root", root_password.unwrap_or_default()), (user, password)],
    }
}

fn statements(server: &Server) -> String {
    let text = |value: &str| format!("'{}'", value.replace('\\', "\\\\").replace('\'', "''"));
    // The project's mode could change what a backslash means.
    let mut all = vec!["SET sql_mode = '', autocommit = 1, sql_log_bin = 0;".to_owned()];
    for (user, password) in logins(server) {
        if user == "root" {
            all.push(format!("ALTER USER 'root'@'localhost' IDENTIFIED BY {};", text(password)));
        }
        all.push(format!("CREATE USER {}@'%' IDENTIFIED BY {};", text(user), text(password)));
        all.push(format!("GRANT ALL ON *.* TO {}@'%' WITH GRANT OPTION;", text(user)));
    }
    for name in &server.databases {
        all.push(format!("CREATE DATABASE IF NOT EXISTS `{}`;", name.replace('`', "``")));
    }
    all.join("\n")
}
