//! Runs a RabbitMQ broker for one test, with its own Erlang node name, ports, cookie, home directory and name server
//! (epmd).

use std::fs;
use std::ops::Deref;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;
use stratavore_needs as needs;
use stratavore_servers::ErlangNode;

use crate::eventually::eventually;
use crate::ports::Ports;
use crate::services::{Authority, PASSWORD, USER, Vhost};
use crate::spawned::Spawned;

/// The start timeout. On an idle machine the broker starts in four seconds.
const READY_WITHIN: Duration = Duration::from_secs(400);

/// [`PASSWORD`] as a RabbitMQ definitions file needs it: Base64 of a four-byte salt and the SHA-256 of salt and
/// password.
const PASSWORD_HASH: &str = "c3Z4MJdYuER3/2f9H5oWyu6EmKV795jk0AQN/mP1FKF2i3y4";

/// A vhost that the nodes' user may read and not write.
pub const CLOSED: &str = "closed";

/// One broker; killed and removed when dropped.
#[derive(Debug)]
pub struct Rabbitmq {
    directory: tempfile::TempDir,
    command: Command,
    node: ErlangNode,
    vhost: Vhost,
    epmd: Spawned,
    process: Option<Spawned>,
}

impl Rabbitmq {
    /// Starts a broker with a single user, which the nodes use and which has all permissions on vhost `/`.
    ///
    /// # Panics
    /// When RabbitMQ is not installed or does not start.
    #[must_use]
    #[track_caller]
    pub fn start() -> Self {
        Self::configured("/", &format!("default_user = {USER}\ndefault_pass = {PASSWORD}\n"))
    }

    /// As [`Self::start`], with a second port for TLS.
    #[must_use]
    #[track_caller]
    pub fn with_tls(authority: &Authority, port: u16) -> Self {
        let mut settings =
            format!("default_user = {USER}\ndefault_pass = {PASSWORD}\nlisteners.ssl.1 = 127.0.0.1:{port}\n");
        for (key, file) in [("cacertfile", "ca.crt"), ("certfile", "v3.crt"), ("keyfile", "server.key")] {
            settings.push_str(&format!("ssl_options.{key} = {}\n", authority.path(file).display()));
        }
        Self::configured("/", &settings)
    }

    /// Raises or clears the memory alarm, which blocks publishers.
    ///
    /// # Panics
    /// When the broker refuses.
    pub fn alarm(&self, on: bool) {
        let installed = stratavore_servers::Rabbitmq::find().expect("RabbitMQ is installed");
        let mut control = installed.rabbitmqctl_command(self.directory.path(), &self.node);
        crate::ran::run(control.args(["set_vm_memory_high_watermark", if on { "0" } else { "0.4" }])).ok();
    }

    /// Starts a broker with the vhosts `0` and [`CLOSED`].
    ///
    /// # Panics
    /// As [`Self::start`].
    #[must_use]
    #[track_caller]
    pub fn with_closed_vhost() -> Self {
        let names = [("0", ".*"), (CLOSED, "^$")];
        let vhosts: Vec<_> = names.iter().map(|(name, _)| json!({ "name": name })).collect();
        let permission = |(vhost, write): &(&str, &str)| {
            json!({
                "user": USER, "vhost": vhost, "configure": write, "write": write, "read": ".*"
            })
        };
        let permissions: Vec<_> = names.iter().map(permission).collect();
        let algorithm = "rabbit_password_hashing_sha256";
        let user = json!({ "name": USER, "password_hash": PASSWORD_HASH, "hashing_algorithm": algorithm, "tags": [] });
        let definitions = json!({ "users": [user], "vhosts": vhosts, "permissions": permissions });
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(file.path(), definitions.to_string()).expect("write the vhosts");
        Self::configured("0", &format!("load_definitions = {}\n", file.path().display()))
    }

    #[track_caller]
    fn configured(vhost: &str, extra_settings: &str) -> Self {
        let directory = tempfile::Builder::new().prefix("svx-mq-").tempdir_in("/tmp").expect("a directory");
        let ports = Ports::free();
        let installed = needs::require(
            stratavore_servers::Rabbitmq::find().map_err(|_| needs::Missing::not_installed("RabbitMQ")),
        );
        let settings = format!("log.file.level = info\n{extra_settings}");
        stratavore_servers::Rabbitmq::write_config_files(directory.path(), ports.grpc, &settings)
            .expect("write the broker's files");
        let plugins = directory.path().join("installed");
        only_the_broker(&installed.plugins_dir(), &plugins);
        let node = ErlangNode {
            name: format!("svx{}", ports.grpc),
            distribution_port: ports.raft,
            epmd_port: ports.join,
        };
        let epmd = Spawned::start(
            "epmd",
            &mut node.epmd_command(directory.path()),
            &directory.path().join("epmd.log"),
        );
        let mut command = installed.server_command(directory.path(), &node);
        command.env("RABBITMQ_PLUGINS_DIR", plugins);
        let vhost = Vhost { port: ports.grpc, name: vhost.to_owned() };
        let mut broker = Self { directory, command, node, vhost, epmd, process: None };
        broker.run();
        broker
    }

    /// Starts the broker, or restarts it after a stop or kill, and waits until it accepts connections.
    ///
    /// # Panics
    /// When it does not come up.
    #[track_caller]
    pub fn run(&mut self) {
        let log = self.directory.path().join("out.log");
        let completed = |log: &str| log.matches("completed with").count();
        let before = completed(&fs::read_to_string(&log).unwrap_or_default());
        self.process = Some(Spawned::start("rabbitmq", &mut self.command, &log));
        eventually("RabbitMQ to be up", READY_WITHIN, || {
            let process = self.process.as_mut().ok_or("it was not started")?;
            if let Some(status) = process.ended() {
                panic!("RabbitMQ ended with {status}:\n{}", process.log());
            }
            if completed(&process.log()) > before { Ok(()) } else { Err("it starts") }
        });
    }

    /// Kills the broker with SIGKILL.
    ///
    /// # Panics
    /// When it was never started.
    pub fn kill9(&mut self) {
        self.process.as_mut().expect("a running broker").kill9();
    }

    /// Shuts the broker down cleanly.
    ///
    /// # Panics
    /// When it does not exit.
    #[track_caller]
    pub fn stop(&mut self) {
        let process = self.process.as_mut().expect("a running broker");
        process.signal(Signal::TERM);
        process.wait();
    }

    /// Sends SIGSTOP, so that the broker keeps its connections open but stops responding.
    ///
    /// # Panics
    /// When it was never started.
    pub fn freeze(&self) {
        self.process.as_ref().expect("a running broker").signal(Signal::STOP);
    }

    /// Sends SIGCONT to undo [`Self::freeze`].
    ///
    /// # Panics
    /// When it was never started.
    pub fn thaw(&self) {
        self.process.as_ref().expect("a running broker").signal(Signal::CONT);
    }
}

impl Deref for Rabbitmq {
    type Target = Vhost;

    fn deref(&self) -> &Vhost {
        &self.vhost
    }
}

impl Drop for Rabbitmq {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            process.kill9();
        }
        self.epmd.kill9();
    }
}

/// Creates a plugin directory with only the broker itself. Scanning the forty other plugins would take a quarter of the
/// start-up CPU time.
fn only_the_broker(all: &Path, into: &Path) {
    fs::create_dir(into).expect("make a directory of plugins");
    for installed in fs::read_dir(all).expect("read the broker's files").flatten() {
        let name = installed.file_name();
        if name.to_string_lossy().starts_with("rabbit-") {
            symlink(installed.path(), into.join(name)).expect("link the broker");
        }
    }
}
