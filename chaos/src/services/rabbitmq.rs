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
use stratavore_servers::ErlangNode;

use crate::eventually::eventually;
use crate::ports::Ports;
use crate::services::{Authority, PASSWORD, USER, Vhost};
use crate::spawned::Spawned;

/// The broker takes four seconds on an idle machine.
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
    /// A running broker whose only user is that of the nodes, with all rights on vhost `/`.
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
        let installed = stratavore_servers::Rabbitmq::find().expect("it runs");
        let mut control = installed.control(self.directory.path(), &self.node);
        crate::ran::run(control.args(["set_vm_memory_high_watermark", if on { "0" } else { "0.4" }])).ok();
    }

    /// Starts a broker with `count` vhosts named `0`, `1` and so on, plus [`CLOSED`].
    ///
    /// # Panics
    /// As [`Self::start`].
    #[must_use]
    #[track_caller]
    pub fn with_vhosts(count: usize) -> Self {
        let open = (0..count).map(|number| (number.to_string(), ".*"));
        let names: Vec<_> = open.chain([(CLOSED.to_owned(), "^$")]).collect();
        let vhosts: Vec<_> = names.iter().map(|(name, _)| json!({ "name": name })).collect();
        let right = |(vhost, write): &(String, &str)| json!({ "user": USER, "vhost": vhost, "configure": write, "write": write, "read": ".*" });
        let rights: Vec<_> = names.iter().map(right).collect();
        let hashed = "rabbit_password_hashing_sha256";
        let user =
            json!({ "name": USER, "password_hash": PASSWORD_HASH, "hashing_algorithm": hashed, "tags": [] });
        let definitions = json!({ "users": [user], "vhosts": vhosts, "permissions": rights });
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(file.path(), definitions.to_string()).expect("write the vhosts");
        Self::configured("0", &format!("load_definitions = {}\n", file.path().display()))
    }

    #[track_caller]
    fn configured(vhost: &str, more: &str) -> Self {
        let directory = tempfile::Builder::new().prefix("svx-mq-").tempdir_in("/tmp").expect("a directory");
        let ports = Ports::free();
        let installed = stratavore_servers::Rabbitmq::find().expect("`deploy/packages.sh test` installs it");
        let settings = format!("log.file.level = info\n{more}");
        stratavore_servers::Rabbitmq::prepare(directory.path(), ports.grpc, &settings)
            .expect("write the broker's files");
        let plugins = directory.path().join("installed");
        only_the_broker(&installed.plugins(), &plugins);
        let node = ErlangNode {
            name: format!("svx{}", ports.grpc),
            distribution_port: ports.raft,
            epmd_port: ports.join,
        };
        let epmd =
            Spawned::start("epmd", &mut node.epmd(directory.path()), &directory.path().join("epmd.log"));
        let mut command = installed.server(directory.path(), &node);
        command.env("RABBITMQ_PLUGINS_DIR", plugins);
        let vhost = Vhost { port: ports.grpc, name: vhost.to_owned() };
        let mut broker = Self { directory, command, node, vhost, epmd, process: None };
        broker.run();
        broker
    }

    /// Starts the broker, again if it was stopped or killed, and waits until it takes connections.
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

    /// SIGKILL.
    ///
    /// # Panics
    /// When it does not run.
    pub fn kill9(&mut self) {
        self.process.as_mut().expect("a running broker").kill9();
    }

    /// An orderly stop.
    ///
    /// # Panics
    /// When it does not end.
    #[track_caller]
    pub fn stop(&mut self) {
        let process = self.process.as_mut().expect("a running broker");
        process.signal(Signal::TERM);
        process.wait();
    }

    /// Sends SIGSTOP, so that the broker keeps its connections open but stops responding.
    ///
    /// # Panics
    /// When it does not run.
    pub fn freeze(&self) {
        self.process.as_ref().expect("a running broker").signal(Signal::STOP);
    }

    /// SIGCONT.
    ///
    /// # Panics
    /// When it does not run.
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
