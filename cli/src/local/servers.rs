//! The local cluster's own Postgres and RabbitMQ, for `up --with-postgres --with-rabbitmq`: from the installed packages, on loopback,
//! with their own directories and passwords. The system's own services are not touched.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use stratavore_servers::{ErlangNode, Missing, Postgres, Rabbitmq};
use stratavore_settings::write::replace_private;
use tokio::io::AsyncWriteExt;
use uuid::Uuid;

use super::log::{log_tail, open_log};
use super::process::Process;
use super::record::Record;
use super::{Layout, ports};
use crate::args::UpArgs;
use crate::errors::{Exit, Failure, Result};
use crate::view;

/// The nodes' user name on both servers.
const USER: &str = "stratavore";

const DATABASE: &str = "stratavore_state";

/// Where ports are looked for: below the range from which the kernel takes source ports.
const FIRST_PORT: u16 = 25_400;

/// RabbitMQ takes some seconds, on a busy machine many.
const READY_WITHIN: Duration = Duration::from_secs(120);

const RABBITMQ_STARTS_MAX: u16 = 3;

/// The init of some containers reaps dead children only every few seconds.
const BURIED_WITHIN: Duration = Duration::from_secs(30);

const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// A database writes what it has in memory.
const STOP_GRACE: Duration = Duration::from_secs(30);

/// A root-owned directory that the unprivileged Postgres user can reach; root's state directory is closed to that user.
const SHARED: &str = "/var/lib/stratavore-local";

/// The servers that exist; a separate file, since the supervisor writes the record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Servers {
    pub(crate) postgres: Option<Server>,
    pub(crate) rabbitmq: Option<Server>,
}

/// One server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Server {
    pub(crate) directory: PathBuf,
    pub(crate) port: u16,
    pub(crate) password: String,
    pub(crate) process: Option<Process>,
    /// RabbitMQ's name server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) names: Option<Process>,
}

impl Servers {
    /// The file, empty when there is none.
    ///
    /// # Errors
    /// When it cannot be read.
    pub(crate) fn load(layout: &Layout) -> Result<Self> {
        let path = path(layout);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(failed("cannot read servers.json", &error)),
        };
        serde_json::from_str(&text).map_err(|error| failed("cannot use servers.json", &error))
    }

    fn save(&self, layout: &Layout) -> Result<()> {
        let text = serde_json::to_string_pretty(self)
            .map_err(|error| failed("cannot write servers.json", &error))?;
        // For this user only: it holds the passwords.
        replace_private(&path(layout), text.as_bytes())
            .map_err(|error| failed("cannot write servers.json", &error))
    }

    /// The environment variables that make the nodes use them.
    pub(crate) fn environment(&self) -> Vec<(&'static str, String)> {
        let mut set = Vec::new();
        if let Some(server) = &self.postgres {
            set.extend([
                ("STRATAVORE_DATABASE__POSTGRESQL__HOST", Ipv4Addr::LOCALHOST.to_string()),
                ("STRATAVORE_DATABASE__POSTGRESQL__PORT", server.port.to_string()),
                ("STRATAVORE_DATABASE__POSTGRESQL__DATABASE", DATABASE.to_owned()),
                ("STRATAVORE_DATABASE__POSTGRESQL__USER", USER.to_owned()),
                ("STRATAVORE_DATABASE__POSTGRESQL__PASSWORD", server.password.clone()),
            ]);
        }
        if let Some(server) = &self.rabbitmq {
            set.extend([
                ("STRATAVORE_MESSAGING__RABBITMQ__HOST", Ipv4Addr::LOCALHOST.to_string()),
                ("STRATAVORE_MESSAGING__RABBITMQ__PORT", server.port.to_string()),
                ("STRATAVORE_MESSAGING__RABBITMQ__USER", USER.to_owned()),
                ("STRATAVORE_MESSAGING__RABBITMQ__PASSWORD", server.password.clone()),
            ]);
        }
        set
    }
}

fn path(layout: &Layout) -> PathBuf {
    layout.root().join("servers.json")
}

fn failed(what: &str, error: &dyn std::error::Error) -> Failure {
    Failure::new(Exit::Generic, what).cause(error.to_string())
}

/// Starts the servers that are requested now or were before, and waits until they accept connections.
///
/// # Errors
/// Missing packages, a cluster that runs without them, or a server's error.
pub(crate) async fn start(layout: &Layout, args: &UpArgs, record: Option<&Record>) -> Result<()> {
    let mut servers = Servers::load(layout)?;
    let lacks = (args.with_postgres && servers.postgres.is_none())
        || (args.with_rabbitmq && servers.rabbitmq.is_none());
    if lacks && record.is_some_and(|record| record.nodes.iter().any(|node| node.alive().is_some())) {
        return Err(Failure::new(Exit::Conflict, "the local cluster runs without these servers")
            .cause("its nodes learn of them when they start")
            .next("when its runners may end: stratavore down, then the same again"));
    }
    if args.with_postgres && servers.postgres.is_none() {
        view::tell("making a Postgres for the history");
        servers.postgres = Some(make_postgres(layout).await?);
        servers.save(layout)?;
    }
    if args.with_rabbitmq && servers.rabbitmq.is_none() {
        view::tell("making a RabbitMQ for the events");
        servers.rabbitmq = Some(make_rabbitmq(layout)?);
        servers.save(layout)?;
    }
    if let Some(server) = servers.postgres.as_mut().filter(|server| server.alive().is_none()) {
        // Its pid is in the lock file, and Postgres mistakes a zombie for a running server.
        if let Some(killed) = server.process {
            killed.wait_until_reaped(BURIED_WITHIN).await;
        }
        run_postgres(layout, server)?;
    }
    servers.save(layout)?;
    start_rabbitmq(layout, &mut servers).await?;
    if let Some(server) = &servers.postgres {
        until_it_listens(layout, "postgres", server).await?;
    }
    say_where(layout, &servers)
}

/// Erlang uses its two ports seconds after they were found free, and the broker ends if another process has taken one by then.
/// So one that ends while it starts gets new ones.
async fn start_rabbitmq(layout: &Layout, servers: &mut Servers) -> Result<()> {
    let mut starts = 0;
    while let Some(server) = &mut servers.rabbitmq {
        if server.alive().is_none() {
            // The name server of a broker that was killed is still there.
            if let Some(names) = server.names.take() {
                names.stop(STOP_GRACE).await.map_err(|error| failed("cannot stop the old epmd", &error))?;
            }
            run_rabbitmq(layout, server, starts)?;
            starts += 1;
        }
        let server = server.clone();
        servers.save(layout)?;
        match until_it_listens(layout, "rabbitmq", &server).await {
            Err(_) if server.alive().is_none() && starts < RABBITMQ_STARTS_MAX => {
                view::tell("RabbitMQ ended while it started; trying again with other ports");
            }
            outcome => return outcome,
        }
    }
    Ok(())
}

/// Prints how to reach them. Passwords stay in files, off the screen.
fn say_where(layout: &Layout, servers: &Servers) -> Result<()> {
    if let Some(Server { port, password, .. }) = &servers.postgres {
        let file = layout.root().join("pgpass");
        replace_private(&file, format!("127.0.0.1:{port}:*:{USER}:{password}\n").as_bytes())
            .map_err(|error| failed("cannot write the password for psql", &error))?;
        let file = file.to_string_lossy().replace('\'', r"'\''");
        view::tell(&format!(
            "Postgres: PGPASSFILE='{file}' psql postgres://{USER}@127.0.0.1:{port}/{DATABASE}"
        ));
    }
    if let Some(Server { port, .. }) = &servers.rabbitmq {
        view::tell(&format!(
            "RabbitMQ: amqp://{USER}@127.0.0.1:{port}, password in {}",
            path(layout).display()
        ));
    }
    Ok(())
}

/// Stops them, after the nodes.
///
/// # Errors
/// What could not be stopped.
pub(crate) async fn stop(layout: &Layout) -> Result<()> {
    let mut servers = Servers::load(layout)?;
    for server in [&mut servers.rabbitmq, &mut servers.postgres].into_iter().flatten() {
        for process in [server.process.take(), server.names.take()].into_iter().flatten() {
            process
                .stop(STOP_GRACE)
                .await
                .map_err(|error| failed("cannot stop a server of the history", &error))?;
        }
    }
    if servers == Servers::default() { Ok(()) } else { servers.save(layout) }
}

/// Removes what lies outside of the state directory.
pub(crate) fn purge(layout: &Layout) {
    let Ok(servers) = Servers::load(layout) else { return };
    if let Some(server) = servers.postgres.filter(|server| server.directory.starts_with(SHARED)) {
        // Leftovers would only take space; the parent directory is removed with its last entry.
        std::fs::remove_dir_all(server.directory).ok();
        std::fs::remove_dir(SHARED).ok();
    }
}

impl Server {
    fn alive(&self) -> Option<Process> {
        self.process.filter(|process| process.is_alive())
    }
}

async fn until_it_listens(layout: &Layout, name: &str, server: &Server) -> Result<()> {
    let begin = Instant::now();
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, server.port));
    while TcpStream::connect_timeout(&address, LOOK_INTERVAL).is_err() {
        if server.alive().is_none() || begin.elapsed() > READY_WITHIN {
            return Err(Failure::new(Exit::Generic, format!("{name} does not start"))
                .cause(log_tail(&layout.log(name)))
                .next(format!("see {}", layout.log(name).display())));
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
    Ok(())
}

fn free_port(after: u16) -> Result<u16> {
    let free = |port: &u16| ports::is_free(Ipv4Addr::LOCALHOST.into(), ports::Kind::Tcp, *port);
    (after..after.saturating_add(200)).find(free).ok_or_else(|| {
        Failure::new(Exit::Conflict, "there is no free port for a server of the history")
            .cause(format!("{after} and those behind it are taken"))
    })
}

impl From<Missing> for Failure {
    fn from(missing: Missing) -> Self {
        Self::new(Exit::NotFound, missing.to_string())
            .cause(missing.cause)
            .next(format!("sudo apt-get install -y {}", missing.package))
    }
}

async fn make_postgres(layout: &Layout) -> Result<Server> {
    let postgres = Postgres::find()?;
    let directory = if postgres.changes_user() {
        Path::new(SHARED).join(format!("postgres-{}", Uuid::new_v4().simple()))
    } else {
        layout.data("postgres")
    };
    let make = || -> io::Result<()> {
        if postgres.changes_user() {
            std::fs::DirBuilder::new().recursive(true).mode(0o755).create(SHARED)?;
        }
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        postgres.give(&directory)
    };
    make().map_err(|error| failed("cannot make the directory of Postgres", &error))?;
    let password = Uuid::new_v4().simple().to_string();
    let (data, secret) = (directory.join("data"), directory.join("secret"));
    let hand_over = || -> io::Result<()> {
        std::fs::write(&secret, &password)?;
        postgres.give(&secret)
    };
    hand_over().map_err(|error| failed("cannot write the password for initdb", &error))?;
    let mut initdb = postgres.command("initdb", &directory);
    initdb.args(["--auth=scram-sha-256", "--username", USER, "--encoding=UTF8", "--pwfile"]).arg(&secret);
    initdb.arg("--pgdata").arg(&data);
    fed(initdb, "", "initdb").await?;
    std::fs::remove_file(&secret).map_err(|error| failed("cannot remove the password for initdb", &error))?;
    let mut single = postgres.command("postgres", &directory);
    single.arg("--single").arg("-D").arg(&data).arg("postgres");
    fed(single, &format!("CREATE DATABASE {DATABASE};\n"), "postgres").await?;
    Ok(Server { directory, port: free_port(FIRST_PORT)?, password, process: None, names: None })
}

/// Runs a program to its end with something on its stdin.
async fn fed(command: Command, input: &str, name: &str) -> Result<()> {
    let mut command = tokio::process::Command::from(command);
    let what = format!("{name} cannot be run");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(|error| failed(&what, &error))?;
    if let Some(mut stdin) = child.stdin.take() {
        // A program that exits before reading reports the reason itself.
        stdin.write_all(input.as_bytes()).await.ok();
    }
    let output = child.wait_with_output().await.map_err(|error| failed(&what, &error))?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(Failure::new(Exit::Generic, format!("{name} failed")).cause(said.trim().to_owned()))
}

fn run_postgres(layout: &Layout, server: &mut Server) -> Result<()> {
    let mut command = Postgres::find()?.server(&server.directory, server.port);
    command.args(["-c", "unix_socket_directories="]);
    server.process = Some(detached(layout, "postgres", command)?);
    Ok(())
}

fn make_rabbitmq(layout: &Layout) -> Result<Server> {
    let directory = layout.data("rabbitmq");
    let password = Uuid::new_v4().simple().to_string();
    let port = free_port(FIRST_PORT + 200)?;
    Rabbitmq::prepare(&directory, port, &format!("default_user = {USER}\ndefault_pass = {password}\n"))
        .map_err(|error| failed("cannot make the directory of RabbitMQ", &error))?;
    Ok(Server { directory, port, password, process: None, names: None })
}

fn run_rabbitmq(layout: &Layout, server: &mut Server, earlier_starts: u16) -> Result<()> {
    let node = ErlangNode {
        name: "stratavore-local".to_owned(),
        distribution_port: free_port(FIRST_PORT + 400 + 10 * earlier_starts)?,
        epmd_port: free_port(FIRST_PORT + 600 + 10 * earlier_starts)?,
    };
    let command = Rabbitmq::find()?.server(&server.directory, &node);
    server.names = Some(detached(layout, "epmd", node.epmd(&server.directory))?);
    server.process = Some(detached(layout, "rabbitmq", command)?);
    Ok(())
}

/// Starts a long-running program, with its log in a file.
fn detached(layout: &Layout, name: &str, command: Command) -> Result<Process> {
    let mut command = tokio::process::Command::from(command);
    let what = format!("cannot start {name}");
    let log = open_log(&layout.log(name)).map_err(|error| failed(&what, &error))?;
    let log_too = log.try_clone().map_err(|error| failed(&what, &error))?;
    let child = command.stdin(Stdio::null()).stdout(log).stderr(log_too).process_group(0).spawn();
    let child = child.map_err(|error| failed(&what, &error))?;
    let process = child.id().and_then(Process::find);
    process.ok_or_else(|| Failure::new(Exit::Generic, what).cause(log_tail(&layout.log(name))))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn server(port: u16) -> Server {
        let password = "hush".to_owned();
        Server { directory: "/d".into(), port, password, process: None, names: None }
    }

    #[test]
    fn nodes_are_told_of_what_there_is() {
        assert_eq!(Servers::default().environment(), []);
        let both = Servers { postgres: Some(server(1)), rabbitmq: Some(server(2)) };
        let set = both.environment();
        assert!(set.contains(&("STRATAVORE_DATABASE__POSTGRESQL__PORT", "1".to_owned())));
        assert!(set.contains(&("STRATAVORE_MESSAGING__RABBITMQ__PORT", "2".to_owned())));
    }

    #[test]
    fn the_file_is_private_and_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::at(dir.path());
        assert_eq!(Servers::load(&layout).unwrap(), Servers::default());
        let servers = Servers { postgres: Some(server(1)), rabbitmq: None };
        servers.save(&layout).unwrap();
        assert_eq!(Servers::load(&layout).unwrap(), servers);
        let mode = std::fs::metadata(path(&layout)).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0);
    }
}
