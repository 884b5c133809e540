//! The commands that create, start and prepare a server. They follow the entry point of its official Docker image: the data is created
//! with the project's options, and users and databases only once the server runs with them.

use std::path::Path;

use stratavore_settings::project::{Engine, Server};

use super::{mysql, postgres};

/// Where conda-forge's clients look for a socket.
pub(super) const SOCKET_DIR: &str = "/tmp";
/// In a server's directory.
pub(super) const DATA: &str = "data";
/// In a server's installation.
pub(super) const ZONEINFO: &str = "share/zoneinfo";

/// A program of the server's installation, and its arguments. It runs in the server's directory.
pub(super) type Words = Vec<String>;

/// All that it takes to run one server, in the order of its use.
#[derive(Debug, Default)]
pub(super) struct Commands {
    /// The name and content of each file that the commands expect in the server's directory.
    pub(super) files: Vec<(&'static str, String)>,
    pub(super) variables: Vec<(&'static str, String)>,
    pub(super) before_creating: Vec<Step>,
    /// The ways to create the data, of which the first that works is used.
    pub(super) create: Vec<Attempt>,
    pub(super) serve: Words,
    /// Succeeds once the server takes queries. Without it, an open port is enough.
    pub(super) probe: Option<Words>,
    pub(super) prepare: Vec<Step>,
}

#[derive(Debug)]
pub(super) struct Step {
    /// As in "create the database app".
    pub(super) what: String,
    pub(super) words: Words,
    /// One of [`Commands::files`], which gets its output instead of the log.
    pub(super) appends_to: Option<&'static str>,
}

impl Step {
    pub(super) fn new(what: impl Into<String>, words: Words) -> Self {
        Self { what: what.into(), words, appends_to: None }
    }
}

#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) words: Words,
    /// How the result differs from the image's.
    pub(super) notes: Vec<String>,
}

pub(super) fn words<'a>(all: impl IntoIterator<Item = &'a str>) -> Words {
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

/// `dir` is the absolute path of the server's directory, and `home` that of its installation.
pub(super) fn of(engine: Engine, server: &Server, dir: &str, home: &Path) -> Commands {
    let mut commands = match engine {
        Engine::Postgres => postgres::commands(server, dir),
        Engine::Mysql => mysql::commands(server, dir, home),
        Engine::Redis | Engine::Valkey => redis(engine, server),
    };
    commands.variables.push(("TZ", server.time_zone.as_deref().unwrap_or("UTC").into()));
    commands.serve.extend(server.options.iter().cloned());
    commands
}

fn redis(engine: Engine, server: &Server) -> Commands {
    let program = format!("{}-server", engine.key());
    let port = server.port(engine).to_string();
    let password = server.password.iter().flat_map(|password| ["--requirepass", password]);
    let serve = [&program, "--port", &port, "--save", "", "--protected-mode", "no"];
    Commands { serve: words(serve.into_iter().chain(password)), ..Commands::default() }
}
