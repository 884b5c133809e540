//! Creates, starts and stops the Postgres and RabbitMQ servers for `stratavore up --with-postgres --with-rabbitmq`. That command
//! runs a *local cluster* on this machine, which exports its events to these servers. A `Layout` gives the paths in the local
//! cluster's state directory.
//!
//! The servers use the programs of the installed packages, listen on loopback, and have their own directories and passwords. Any
//! Postgres or RabbitMQ that runs as a system service is not touched.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use stratavore_servers::{ErlangNode, NotInstalled, Postgres, Rabbitmq};
use stratavore_settings::write::replace_private;
use tokio::io::AsyncWriteExt;
use uuid::Uuid;

use super::log::{open_log, summarize_log};
use super::process::Process;
use super::record::LocalClusterRecord;
use super::{Layout, ports};
use crate::args::UpArgs;
use crate::errors::{Exit, Failure, Result};
use crate::view;

/// The user name with which the cluster's nodes log in to both servers.
const USER: &str = "stratavore";

const DATABASE: &str = "stratavore_state";

/// The search for free ports starts here, below the kernel's range of ephemeral ports.
const FIRST_PORT: u16 = 25_400;

/// RabbitMQ takes a few seconds to start, and much longer on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(300);

/// How many times RabbitMQ is started before giving up.
const RABBITMQ_STARTS_MAX: u16 = 3;

/// How long to wait for a killed Postgres to be reaped. The init process of some containers reaps only every few seconds.
const REAP_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The time between SIGTERM and SIGKILL, in which a server writes its data to disk.
const STOP_GRACE: Duration = Duration::from_secs(30);

/// The parent of the Postgres directory when `up` runs as root. Postgres then runs as an unprivileged user, who cannot enter
/// root's state directory.
const POSTGRES_PARENT_FOR_ROOT: &str = "/var/lib/stratavore-local";

/// The content of `servers.json`. The local cluster's other processes are listed in `processes.json`. The servers need a file of
/// their own, because only the background process that supervises the cluster is allowed to write that list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Servers {
    pub(crate) postgres: Option<Server>,
    pub(crate) rabbitmq: Option<Server>,
}

/// The settings and processes of one Postgres or RabbitMQ server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Server {
    pub(crate) directory: PathBuf,
    pub(crate) port: u16,
    pub(crate) password: String,
    pub(crate) process: Option<Process>,
    /// RabbitMQ's epmd, the daemon that maps Erlang node names to ports. Existing files use this field's old name, `names`.
    #[serde(default, rename = "names", skip_serializing_if = "Option::is_none")]
    pub(crate) epmd: Option<Process>,
}

impl Servers {
    /// Reads `servers.json`. A missing file means that there are no servers.
    ///
    /// # Errors
    /// Fails when the file cannot be read or parsed.
    pub(crate) fn load(layout: &Layout) -> Result<Self> {
        let path = servers_file(layout);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(failure("cannot read servers.json", &error)),
        };
        serde_json::from_str(&text).map_err(|error| failure("cannot use servers.json", &error))
    }

    fn save(&self, layout: &Layout) -> Result<()> {
        let text = serde_json::to_string_pretty(self)
            .map_err(|error| failure("cannot write servers.json", &error))?;
        // The file contains the passwords, so make it readable only by its owner.
        replace_private(&servers_file(layout), text.as_bytes())
            .map_err(|error| failure("cannot write servers.json", &error))
    }

    /// Returns the environment variables that configure a node to use these servers.
    pub(crate) fn environment(&self) -> Vec<(&'static str, String)> {
        let mut variables = Vec::new();
        if let Some(server) = &self.postgres {
            variables.extend([
                ("STRATAVORE_DATABASE__POSTGRESQL__HOST", Ipv4Addr::LOCALHOST.to_string()),
                ("STRATAVORE_DATABASE__POSTGRESQL__PORT", server.port.to_string()),
                ("STRATAVORE_DATABASE__POSTGRESQL__DATABASE", DATABASE.to_owned()),
                ("STRATAVORE_DATABASE__POSTGRESQL__USER", USER.to_owned()),
                ("STRATAVORE_DATABASE__POSTGRESQL__PASSWORD", server.password.clone()),
            ]);
        }
        if let Some(server) = &self.rabbitmq {
            variables.extend([
                ("STRATAVORE_MESSAGING__RABBITMQ__HOST", Ipv4Addr::LOCALHOST.to_string()),
                ("STRATAVORE_MESSAGING__RABBITMQ__PORT", server.port.to_string()),
                ("STRATAVORE_MESSAGING__RABBITMQ__USER", USER.to_owned()),
                ("STRATAVORE_MESSAGING__RABBITMQ__PASSWORD", server.password.clone()),
            ]);
        }
        variables
    }
}

fn servers_file(layout: &Layout) -> PathBuf {
    layout.root().join("servers.json")
}

fn failure(what: &str, error: &dyn std::error::Error) -> Failure {
    Failure::new(Exit::Generic, what).cause(error.to_string())
}

/// Starts the servers that this or an earlier `up` requested, and waits until they accept connections. `record` is the content of
/// `processes.json`.
///
/// # Errors
/// Fails when a package is missing, when the cluster already runs without a requested server, or when a server does not start.
pub(crate) async fn start(layout: &Layout, args: &UpArgs, record: Option<&LocalClusterRecord>) -> Result<()> {
    let mut servers = Servers::load(layout)?;
    let adds_server = (args.with_postgres && servers.postgres.is_none())
        || (args.with_rabbitmq && servers.rabbitmq.is_none());
    if adds_server
        && record.is_some_and(|record| record.nodes.iter().any(|node| node.running_process().is_some()))
    {
        return Err(Failure::new(
            Exit::Conflict,
            "the local cluster is already running without the requested servers",
        )
        .cause("its nodes read the addresses of the servers only at startup")
        .advise(
            "run `stratavore down` (which ends all commands that the cluster runs), then repeat this command",
        ));
    }
    if args.with_postgres && servers.postgres.is_none() {
        view::print_message("setting up Postgres to store the cluster's events");
        servers.postgres = Some(set_up_postgres(layout).await?);
        servers.save(layout)?;
    }
    if args.with_rabbitmq && servers.rabbitmq.is_none() {
        view::print_message("setting up RabbitMQ to publish the cluster's events");
        servers.rabbitmq = Some(set_up_rabbitmq(layout)?);
        servers.save(layout)?;
    }
    if let Some(server) = servers.postgres.as_mut().filter(|server| server.running_process().is_none()) {
        // A killed Postgres leaves its pid in a lock file. Until that process is reaped, a new Postgres would take it for a
        // running server and refuse to start.
        if let Some(killed) = server.process {
            killed.wait_until_reaped(REAP_TIMEOUT).await;
        }
        spawn_postgres(layout, server)?;
    }
    servers.save(layout)?;
    start_rabbitmq(layout, &mut servers).await?;
    if let Some(server) = &servers.postgres {
        wait_until_listening(layout, "postgres", server).await?;
    }
    print_connection_info(layout, &servers)
}

/// Starts RabbitMQ, and retries with other ports if it exits during startup. RabbitMQ's Erlang runtime needs two ports of its
/// own. It binds them some seconds after they were found free, and exits if another process has taken one by then.
async fn start_rabbitmq(layout: &Layout, servers: &mut Servers) -> Result<()> {
    let mut starts = 0;
    while let Some(server) = &mut servers.rabbitmq {
        if server.running_process().is_none() {
            // A RabbitMQ that was killed leaves its epmd running.
            if let Some(epmd) = server.epmd.take() {
                epmd.stop(STOP_GRACE).await.map_err(|error| failure("cannot stop the old epmd", &error))?;
            }
            spawn_rabbitmq(layout, server, starts)?;
            starts += 1;
        }
        let server = server.clone();
        servers.save(layout)?;
        match wait_until_listening(layout, "rabbitmq", &server).await {
            Err(_) if server.running_process().is_none() && starts < RABBITMQ_STARTS_MAX => {
                view::print_message("RabbitMQ exited during startup; trying again with other ports");
            }
            outcome => return outcome,
        }
    }
    Ok(())
}

/// Prints how to connect to the servers. It names the files that contain the passwords instead of printing them.
fn print_connection_info(layout: &Layout, servers: &Servers) -> Result<()> {
    if let Some(Server { port, password, .. }) = &servers.postgres {
        let file = layout.root().join("pgpass");
        replace_private(&file, format!("127.0.0.1:{port}:*:{USER}:{password}\n").as_bytes())
            .map_err(|error| failure("cannot write the password for psql", &error))?;
        let file = stratavore_adapter::shell::quote(&file.to_string_lossy());
        view::print_message(&format!(
            "Postgres: PGPASSFILE={file} psql postgres://{USER}@127.0.0.1:{port}/{DATABASE}"
        ));
    }
    if let Some(Server { port, .. }) = &servers.rabbitmq {
        view::print_message(&format!(
            "RabbitMQ: amqp://{USER}@127.0.0.1:{port}, password in {}",
            servers_file(layout).display()
        ));
    }
    Ok(())
}

/// Stops the servers. Call it after the nodes have stopped.
///
/// # Errors
/// Fails when a server cannot be stopped.
pub(crate) async fn stop(layout: &Layout) -> Result<()> {
    let mut servers = Servers::load(layout)?;
    for server in [&mut servers.rabbitmq, &mut servers.postgres].into_iter().flatten() {
        for process in [server.process.take(), server.epmd.take()].into_iter().flatten() {
            process
                .stop(STOP_GRACE)
                .await
                .map_err(|error| failure("cannot stop Postgres or RabbitMQ", &error))?;
        }
    }
    if servers == Servers::default() { Ok(()) } else { servers.save(layout) }
}

/// Removes the Postgres directory if it is outside the state directory, where deleting the state directory would miss it.
pub(crate) fn remove_external_postgres_dir(layout: &Layout) {
    let Ok(servers) = Servers::load(layout) else { return };
    if let Some(server) =
        servers.postgres.filter(|server| server.directory.starts_with(POSTGRES_PARENT_FOR_ROOT))
    {
        // Errors are ignored, because leftovers only waste space. Removing the parent succeeds only once it is empty.
        std::fs::remove_dir_all(server.directory).ok();
        std::fs::remove_dir(POSTGRES_PARENT_FOR_ROOT).ok();
    }
}

impl Server {
    fn running_process(&self) -> Option<Process> {
        self.process.filter(|process| process.is_alive())
    }
}

async fn wait_until_listening(layout: &Layout, name: &str, server: &Server) -> Result<()> {
    let started_at = Instant::now();
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, server.port));
    while TcpStream::connect_timeout(&address, POLL_INTERVAL).is_err() {
        if server.running_process().is_none() || started_at.elapsed() > READY_TIMEOUT {
            return Err(Failure::new(Exit::Generic, format!("{name} does not start"))
                .cause(summarize_log(&layout.log_file(name)))
                .advise(format!("see {}", layout.log_file(name).display())));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns the first free port among the 200 that begin at `first`.
fn find_free_port(first: u16) -> Result<u16> {
    let is_free = |port: &u16| ports::is_free(Ipv4Addr::LOCALHOST.into(), ports::PortKind::Tcp, *port);
    (first..first.saturating_add(200)).find(is_free).ok_or_else(|| {
        Failure::new(Exit::Conflict, "there is no free port for Postgres or RabbitMQ")
            .cause(format!("the 200 ports starting at {first} are all in use"))
    })
}

impl From<NotInstalled> for Failure {
    fn from(missing: NotInstalled) -> Self {
        Self::new(Exit::NotFound, missing.to_string())
            .cause(missing.cause)
            .advise(format!("sudo apt-get install -y {}", missing.package))
    }
}

/// Creates the directory and the database, without starting the server.
async fn set_up_postgres(layout: &Layout) -> Result<Server> {
    let postgres = Postgres::find()?;
    let directory = if postgres.runs_as_other_user() {
        Path::new(POSTGRES_PARENT_FOR_ROOT).join(format!("postgres-{}", Uuid::new_v4().simple()))
    } else {
        layout.data_dir("postgres")
    };
    let create_directory = || -> io::Result<()> {
        if postgres.runs_as_other_user() {
            std::fs::DirBuilder::new().recursive(true).mode(0o755).create(POSTGRES_PARENT_FOR_ROOT)?;
        }
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        postgres.chown_to_server_user(&directory)
    };
    create_directory().map_err(|error| failure("cannot make the directory of Postgres", &error))?;
    let password = Uuid::new_v4().simple().to_string();
    let (data_dir, password_file) = (directory.join("data"), directory.join("secret"));
    let write_password_file = || -> io::Result<()> {
        std::fs::write(&password_file, &password)?;
        postgres.chown_to_server_user(&password_file)
    };
    write_password_file().map_err(|error| failure("cannot write the password for initdb", &error))?;
    let mut initdb = postgres.command("initdb", &directory);
    initdb
        .args(["--auth=scram-sha-256", "--username", USER, "--encoding=UTF8", "--pwfile"])
        .arg(&password_file);
    initdb.arg("--pgdata").arg(&data_dir);
    run_with_input(initdb, "", "initdb").await?;
    std::fs::remove_file(&password_file)
        .map_err(|error| failure("cannot remove the password for initdb", &error))?;
    let mut single_user = postgres.command("postgres", &directory);
    single_user.arg("--single").arg("-D").arg(&data_dir).arg("postgres");
    run_with_input(single_user, &format!("CREATE DATABASE {DATABASE};\n"), "postgres").await?;
    Ok(Server { directory, port: find_free_port(FIRST_PORT)?, password, process: None, epmd: None })
}

/// Runs a program to completion with `input` on its stdin.
async fn run_with_input(command: Command, input: &str, name: &str) -> Result<()> {
    let mut command = tokio::process::Command::from(command);
    let what = format!("{name} cannot be run");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(|error| failure(&what, &error))?;
    if let Some(mut stdin) = child.stdin.take() {
        // A write error is ignored: if the program has exited early, its own error is reported below.
        stdin.write_all(input.as_bytes()).await.ok();
    }
    let output = child.wait_with_output().await.map_err(|error| failure(&what, &error))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr_text = String::from_utf8_lossy(&output.stderr);
    Err(Failure::new(Exit::Generic, format!("{name} failed")).cause(stderr_text.trim().to_owned()))
}

fn spawn_postgres(layout: &Layout, server: &mut Server) -> Result<()> {
    let mut command = Postgres::find()?.server_command(&server.directory, server.port);
    command.args(["-c", "unix_socket_directories="]);
    server.process = Some(spawn_detached(layout, "postgres", command)?);
    Ok(())
}

fn set_up_rabbitmq(layout: &Layout) -> Result<Server> {
    let directory = layout.data_dir("rabbitmq");
    let password = Uuid::new_v4().simple().to_string();
    let port = find_free_port(FIRST_PORT + 200)?;
    Rabbitmq::write_config_files(
        &directory,
        port,
        &format!("default_user = {USER}\ndefault_pass = {password}\n"),
    )
    .map_err(|error| failure("cannot make the directory of RabbitMQ", &error))?;
    Ok(Server { directory, port, password, process: None, epmd: None })
}

fn spawn_rabbitmq(layout: &Layout, server: &mut Server, earlier_starts: u16) -> Result<()> {
    // Each kind of port is searched in a range of its own, and each retry searches from 10 ports further on.
    let node = ErlangNode {
        name: "stratavore-local".to_owned(),
        distribution_port: find_free_port(FIRST_PORT + 400 + 10 * earlier_starts)?,
        epmd_port: find_free_port(FIRST_PORT + 600 + 10 * earlier_starts)?,
    };
    let command = Rabbitmq::find()?.server_command(&server.directory, &node);
    server.epmd = Some(spawn_detached(layout, "epmd", node.epmd_command(&server.directory))?);
    server.process = Some(spawn_detached(layout, "rabbitmq", command)?);
    Ok(())
}

/// Starts a long-running program, with its log in a file.
fn spawn_detached(layout: &Layout, name: &str, command: Command) -> Result<Process> {
    let mut command = tokio::process::Command::from(command);
    let what = format!("cannot start {name}");
    let log = open_log(&layout.log_file(name)).map_err(|error| failure(&what, &error))?;
    let stderr_log = log.try_clone().map_err(|error| failure(&what, &error))?;
    let child = command.stdin(Stdio::null()).stdout(log).stderr(stderr_log).process_group(0).spawn();
    let child = child.map_err(|error| failure(&what, &error))?;
    let process = child.id().and_then(Process::find);
    process.ok_or_else(|| Failure::new(Exit::Generic, what).cause(summarize_log(&layout.log_file(name))))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn server(port: u16) -> Server {
        let password = "hush".to_owned();
        Server { directory: "/d".into(), port, password, process: None, epmd: None }
    }

    #[test]
    fn the_environment_names_only_the_servers_that_exist() {
        assert_eq!(Servers::default().environment(), []);
        let both = Servers { postgres: Some(server(1)), rabbitmq: Some(server(2)) };
        let variables = both.environment();
        assert!(variables.contains(&("STRATAVORE_DATABASE__POSTGRESQL__PORT", "1".to_owned())));
        assert!(variables.contains(&("STRATAVORE_MESSAGING__RABBITMQ__PORT", "2".to_owned())));
    }

    #[test]
    fn servers_json_is_private_and_can_be_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::at(dir.path());
        assert_eq!(Servers::load(&layout).unwrap(), Servers::default());
        let servers = Servers { postgres: Some(server(1)), rabbitmq: None };
        servers.save(&layout).unwrap();
        assert_eq!(Servers::load(&layout).unwrap(), servers);
        let mode = std::fs::metadata(servers_file(&layout)).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0);
    }
}
