//! The commands that create, start and prepare each kind of server, with the defaults of its official Docker image.

use stratavore_settings::project::{Engine, Server};

/// Where conda-forge's clients look for a socket.
const SOCKET_DIR: &str = "/tmp";
/// Files in a server's directory.
pub(super) const INPUT_FILE: &str = "input";
pub(super) const DATA: &str = "data";
/// Docker's image sorts text as `en_US.UTF-8`. Few hosts have every locale, and not every build has ICU.
const LOCALES: [(&[&str], Sorting); 4] = [
    (&["--locale=en_US.UTF-8"], Sorting::AsImage),
    (&["--locale=C.UTF-8", "--locale-provider=icu", "--icu-locale=en-US"], Sorting::AsImage),
    (&["--locale=C.UTF-8"], Sorting::ByCodePoint),
    (&["--locale=C"], Sorting::ByCodePoint),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sorting {
    AsImage,
    ByCodePoint,
}

/// A program of the server's installation, and its arguments. It runs in the server's directory.
pub(super) type Words = Vec<String>;

/// All that it takes to run one server.
#[derive(Debug, Default)]
pub(super) struct Commands {
    /// The content of [`INPUT_FILE`].
    pub(super) input: String,
    pub(super) variables: Vec<(&'static str, String)>,
    /// The ways to create the data, of which the first that works is used.
    pub(super) create: Vec<(Words, Sorting)>,
    pub(super) serve: Words,
    /// Succeeds once the server takes queries. Without it, an open port is enough.
    pub(super) probe: Option<Words>,
    /// Each with what it does, as in "create the database app".
    pub(super) prepare: Vec<(String, Words)>,
}

fn words<'a>(all: impl IntoIterator<Item = &'a str>) -> Words {
    all.into_iter().map(String::from).collect()
}

/// The programs that go on a session's `PATH`, the main client first.
pub(super) fn clients(engine: Engine) -> impl Iterator<Item = &'static str> {
    let names = match engine {
        Engine::Postgres => {
            "psql createdb createuser dropdb dropuser pg_dump pg_dumpall pg_isready pg_restore"
        }
        Engine::Mysql => "mysql mysqladmin mysqldump",
        Engine::Redis => "redis-cli",
        Engine::Valkey => "valkey-cli",
    };
    names.split(' ')
}

/// `dir` is the absolute path of the server's directory.
pub(super) fn of(engine: Engine, server: &Server, dir: &str) -> Commands {
    let mut commands = match engine {
        Engine::Postgres => postgres(server),
        Engine::Mysql => mysql(server, dir),
        Engine::Redis | Engine::Valkey => redis(engine, server),
    };
    commands.serve.extend(server.options.iter().cloned());
    commands
}

fn postgres(server: &Server) -> Commands {
    let user = server.user(Engine::Postgres).unwrap_or_default();
    let port = server.port(Engine::Postgres).to_string();
    let login = match server.password {
        Some(_) => words(["--auth-host=md5", "--pwfile", INPUT_FILE]),
        None => words(["--auth-host=trust"]),
    };
    let create = |&(locale, sorting): &(&[&str], Sorting)| {
        let common = ["initdb", "--nosync", "--encoding=UTF8", "--auth-local=trust", "-D", DATA, "-U", user];
        ([words(common), login.clone(), words(locale.iter().copied())].concat(), sorting)
    };
    // The data is thrown away anyway, and a crash must not pass for failed tests.
    let settings =
        ["fsync=off", "full_page_writes=off", "restart_after_crash=off", "listen_addresses=127.0.0.1,::1"];
    let serve = ["postgres", "-D", DATA, "-p", &port, "-k", SOCKET_DIR];
    let databases = server.databases(Engine::Postgres);
    let mut prepare = Vec::new();
    for name in databases.iter().filter(|name| **name != "postgres") {
        prepare.push((format!("create the database {name}"), words(["createdb", "--", name])));
    }
    let psql = |database: &str, sql: &str| {
        let target = format!("dbname='{}'", database.replace('\\', "\\\\").replace('\'', "\\'"));
        words(["psql", "-Xq", "-v", "ON_ERROR_STOP=1", "-d", &target, "-c", sql])
    };
    for name in &server.extensions {
        let statement = format!("CREATE EXTENSION IF NOT EXISTS \"{}\" CASCADE", name.replace('"', "\"\""));
        // PostGIS's image creates its extension. A migration that creates any other would fail if that existed.
        let sql = if name == "postgis" { statement } else { format!("BEGIN; {statement}; ROLLBACK") };
        prepare.extend(
            databases.iter().map(|database| (format!("load the extension {name}"), psql(database, &sql))),
        );
    }
    Commands {
        input: server.password.clone().unwrap_or_default(),
        variables: vec![("PGHOST", SOCKET_DIR.into()), ("PGPORT", port.clone()), ("PGUSER", user.into())],
        create: LOCALES.iter().map(create).collect(),
        serve: words(serve.into_iter().chain(settings.into_iter().flat_map(|setting| ["-c", setting]))),
        probe: Some(words(["pg_isready", "-q", "-d", "postgres"])),
        prepare,
    }
}

fn mysql(server: &Server, dir: &str) -> Commands {
    let text = |value: &str| format!("'{}'", value.replace('\\', "\\\\").replace('\'', "''"));
    let password = server.password.as_deref().unwrap_or_default();
    let other_user = server.user.as_deref().filter(|user| *user != "root");
    let root_password = server
        .root_password
        .as_deref()
        .or_else(|| other_user.is_none().then_some(password))
        .unwrap_or_default();
    let mut statements =
        vec![format!("ALTER USER 'root'@'localhost' IDENTIFIED BY {};", text(root_password))];
    let logins =
        Vec::from_iter([("root", root_password)].into_iter().chain(other_user.map(|user| (user, password))));
    for (user, password) in &logins {
        statements.push(format!("CREATE USER {}@'%' IDENTIFIED BY {};", text(user), text(password)));
        statements.push(format!("GRANT ALL ON *.* TO {}@'%' WITH GRANT OPTION;", text(user)));
    }
    statements.extend(
        server
            .databases
            .iter()
            .map(|name| format!("CREATE DATABASE IF NOT EXISTS `{}`;", name.replace('`', "``"))),
    );
    let data = format!("--datadir={dir}/{DATA}");
    // conda-forge's build of MySQL 8.0 defaults to three-byte UTF-8.
    let common = words([
        "mysqld",
        "--no-defaults",
        &data,
        "--character-set-server=utf8mb4",
        "--collation-server=utf8mb4_0900_ai_ci",
        "--loose-innodb-redo-log-capacity=16M",
        "--loose-innodb-flush-method=nosync",
        "--skip-innodb-doublewrite",
        "--skip-log-bin",
    ]);
    let socket = format!("--socket={SOCKET_DIR}/mysql.sock");
    let create = words(["--initialize-insecure", &format!("--init-file={dir}/{INPUT_FILE}")]);
    let serve = words([&socket, &format!("--port={}", server.port(Engine::Mysql)), "--loose-mysqlx=OFF"]);
    // CI's health check logs in. Until a user's first login, MySQL 8 refuses drivers that use neither TLS nor its public key.
    let log_in = |(user, password): &(&str, &str)| {
        let user_option = format!("--user={user}");
        let password_option = format!("--password={password}");
        (
            format!("log in as {user}"),
            words(["mysql", "--no-defaults", &socket, &user_option, &password_option, "-e", "DO 1"]),
        )
    };
    Commands {
        input: statements.join("\n") + "\n",
        create: vec![([common.clone(), create].concat(), Sorting::AsImage)],
        serve: [common, serve].concat(),
        probe: Some(words(["mysqladmin", "--no-defaults", &socket, "ping"])),
        prepare: logins.iter().map(log_in).collect(),
        ..Commands::default()
    }
}

fn redis(engine: Engine, server: &Server) -> Commands {
    let program = format!("{}-server", engine.key());
    let port = server.port(engine).to_string();
    let password = server.password.iter().flat_map(|password| ["--requirepass", password]);
    let serve = [&program, "--port", &port, "--save", "", "--protected-mode", "no"];
    Commands { serve: words(serve.into_iter().chain(password)), ..Commands::default() }
}
