//! RabbitMQ with its own node name, cookie, home and name server (epmd).

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use stratavore_settings::write::replace_private;
use uuid::Uuid;

use crate::{Missing, installed};

/// By default Erlang listens on all interfaces, and its idle schedulers spin on processors that others need.
const ERLANG_ARGUMENTS: &str =
    "-kernel inet_dist_use_interface {127,0,0,1} +sbwt none +sbwtdcpu none +sbwtdio none";

/// The installed RabbitMQ.
#[derive(Debug)]
pub struct Rabbitmq {
    /// Its own scripts; those on PATH would change the user.
    programs: PathBuf,
}

/// What Erlang needs beside the port of AMQP.
#[derive(Debug)]
pub struct ErlangNode {
    /// The broker's stored data is keyed by it.
    pub name: String,
    pub distribution_port: u16,
    pub epmd_port: u16,
}

impl ErlangNode {
    /// The name server. The caller starts it first: one that the broker starts stays behind as a daemon.
    #[must_use]
    pub fn epmd(&self, directory: &Path) -> Command {
        let mut command = Command::new("epmd");
        command.args(["-address", "127.0.0.1", "-port", &self.epmd_port.to_string()]).current_dir(directory);
        command
    }
}

impl Rabbitmq {
    /// # Errors
    /// When it is not installed.
    pub fn find() -> Result<Self, Missing> {
        let programs =
            installed(Path::new("/usr/lib/rabbitmq/lib"), "sbin", "rabbitmq-server", "rabbitmq-server")?;
        Ok(Self { programs })
    }

    /// Where the installed plugins are.
    #[must_use]
    pub fn plugins(&self) -> PathBuf {
        self.programs.with_file_name("plugins")
    }

    /// Writes the files of a new broker; `settings` are further lines of its `rabbitmq.conf`.
    ///
    /// # Errors
    /// File system errors.
    pub fn prepare(directory: &Path, port: u16, settings: &str) -> io::Result<()> {
        replace_private(&directory.join(".erlang.cookie"), Uuid::new_v4().simple().to_string().as_bytes())?;
        let text = format!("listeners.tcp.1 = 127.0.0.1:{port}\n{settings}");
        replace_private(&directory.join("rabbitmq.conf"), text.as_bytes())?;
        replace_private(&directory.join("plugins"), b"[].\n")
    }

    /// `rabbitmqctl` for the broker of a directory.
    #[must_use]
    pub fn control(&self, directory: &Path, node: &ErlangNode) -> Command {
        let server = self.server(directory, node);
        let mut command = Command::new(self.programs.join("rabbitmqctl"));
        command
            .current_dir(directory)
            .envs(server.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command.env("RABBITMQ_CTL_ERL_ARGS", ERLANG_ARGUMENTS);
        command
    }

    /// The broker of a prepared directory.
    #[must_use]
    pub fn server(&self, directory: &Path, node: &ErlangNode) -> Command {
        let mut command = Command::new(self.programs.join("rabbitmq-server"));
        command
            .arg("-noinput")
            .current_dir(directory)
            .env("HOME", directory)
            .env("LC_ALL", "C.UTF-8")
            .env("ERL_EPMD_PORT", node.epmd_port.to_string())
            .env("ERL_EPMD_ADDRESS", "127.0.0.1")
            .env("RABBITMQ_NODENAME", format!("{}@localhost", node.name))
            .env("RABBITMQ_DIST_PORT", node.distribution_port.to_string())
            .env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", ERLANG_ARGUMENTS)
            // By default it binds a thread to each core, and then starts no faster than the busiest core lets it.
            .env("RABBITMQ_SCHEDULER_BIND_TYPE", "u")
            .env("RABBITMQ_MNESIA_BASE", directory.join("mnesia"))
            .env("RABBITMQ_LOG_BASE", directory.join("log"))
            .env("RABBITMQ_CONF_ENV_FILE", directory.join("none"))
            .env("RABBITMQ_CONFIG_FILE", directory.join("rabbitmq.conf"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", directory.join("plugins"))
            // The script then becomes the broker instead of watching it, so its process id is the broker's.
            .env("RABBITMQ_ALLOW_INPUT", "1");
        command
    }
}
