//! Builds the commands that run a private RabbitMQ broker. The broker has its own Erlang node name, cookie, home directory and
//! epmd (the daemon that maps Erlang node names to ports), so it does not interfere with a system-wide RabbitMQ.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use stratavore_settings::write::replace_private;
use uuid::Uuid;

use crate::{Missing, newest_program_dir};

/// Makes Erlang listen on loopback only, and stops its idle schedulers from busy-waiting on CPUs that other processes need.
const ERLANG_ARGUMENTS: &str =
    "-kernel inet_dist_use_interface {127,0,0,1} +sbwt none +sbwtdcpu none +sbwtdio none";

/// The installed RabbitMQ.
#[derive(Debug)]
pub struct Rabbitmq {
    /// The directory of RabbitMQ's own scripts. The wrappers on PATH are not used, because they switch to the `rabbitmq` user.
    programs: PathBuf,
}

/// The name and the ports that the broker's Erlang runtime needs in addition to the AMQP port.
#[derive(Debug)]
pub struct ErlangNode {
    /// The Erlang node name. It must stay the same across restarts, because the broker stores its data under this name.
    pub name: String,
    pub distribution_port: u16,
    pub epmd_port: u16,
}

impl ErlangNode {
    /// Builds the command that runs epmd. Start it before the broker: otherwise the broker starts its own epmd, which keeps
    /// running after the broker has stopped.
    #[must_use]
    pub fn epmd(&self, directory: &Path) -> Command {
        let mut command = Command::new("epmd");
        command.args(["-address", "127.0.0.1", "-port", &self.epmd_port.to_string()]).current_dir(directory);
        command
    }
}

impl Rabbitmq {
    /// Finds the newest installed version.
    ///
    /// # Errors
    /// Fails when RabbitMQ is not installed.
    pub fn find() -> Result<Self, Missing> {
        let programs = newest_program_dir(
            Path::new("/usr/lib/rabbitmq/lib"),
            "sbin",
            "rabbitmq-server",
            "rabbitmq-server",
        )?;
        Ok(Self { programs })
    }

    /// The directory of the installed plugins.
    #[must_use]
    pub fn plugins(&self) -> PathBuf {
        self.programs.with_file_name("plugins")
    }

    /// Writes the files of a new broker; `settings` are further lines of its `rabbitmq.conf`.
    ///
    /// # Errors
    /// Fails when the file system reports an error.
    pub fn prepare(directory: &Path, port: u16, settings: &str) -> io::Result<()> {
        replace_private(&directory.join(".erlang.cookie"), Uuid::new_v4().simple().to_string().as_bytes())?;
        let text = format!("listeners.tcp.1 = 127.0.0.1:{port}\n{settings}");
        replace_private(&directory.join("rabbitmq.conf"), text.as_bytes())?;
        replace_private(&directory.join("plugins"), b"[].\n")
    }

    /// Builds a `rabbitmqctl` command for the broker that runs in `directory`.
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

    /// Builds the command that runs the broker. [`Self::prepare`] must have written its files to `directory`.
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
            // "u" means unbound. By default Erlang pins a thread to each core, so one busy core slows down the whole start.
            .env("RABBITMQ_SCHEDULER_BIND_TYPE", "u")
            .env("RABBITMQ_MNESIA_BASE", directory.join("mnesia"))
            .env("RABBITMQ_LOG_BASE", directory.join("log"))
            .env("RABBITMQ_CONF_ENV_FILE", directory.join("none"))
            .env("RABBITMQ_CONFIG_FILE", directory.join("rabbitmq.conf"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", directory.join("plugins"))
            // This makes the script `exec` the broker instead of forking it, so the child's pid is the broker's.
            .env("RABBITMQ_ALLOW_INPUT", "1");
        command
    }
}
