//! Builds the commands that run a private RabbitMQ broker. To avoid interfering with a system-wide RabbitMQ, the broker has its
//! own Erlang node name, Erlang cookie (the secret that authenticates connections between Erlang nodes), home directory and epmd
//! (the daemon that maps Erlang node names to ports).

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use stratavore_settings::write::replace_private;
use uuid::Uuid;

use crate::{NotInstalled, newest_program_dir};

/// Makes Erlang listen on loopback only, and stops its idle schedulers from busy-waiting on CPUs that other processes need.
const ERLANG_ARGUMENTS: &str =
    "-kernel inet_dist_use_interface {127,0,0,1} +sbwt none +sbwtdcpu none +sbwtdio none";

/// The installed RabbitMQ.
#[derive(Debug)]
pub struct Rabbitmq {
    /// The directory of RabbitMQ's own scripts. The wrappers on PATH are not used, because they switch to the `rabbitmq` user.
    scripts_dir: PathBuf,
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
    pub fn epmd_command(&self, directory: &Path) -> Command {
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
    pub fn find() -> Result<Self, NotInstalled> {
        let (program, package) = ("rabbitmq-server", "rabbitmq-server");
        let below = |base: &str| newest_program_dir(Path::new(base), "sbin", program, package);
        let scripts_dir = below("/usr/lib64/rabbitmq/lib").or_else(|_| below("/usr/lib/rabbitmq/lib"))?;
        Ok(Self { scripts_dir })
    }

    /// The directory of the installed plugins.
    #[must_use]
    pub fn plugins_dir(&self) -> PathBuf {
        self.scripts_dir.with_file_name("plugins")
    }

    /// Writes the configuration files of a new broker. `port` is its AMQP port, and `settings` are further lines of its
    /// `rabbitmq.conf`.
    pub fn write_config_files(directory: &Path, port: u16, settings: &str) -> io::Result<()> {
        // `replace_private` writes a file that only its owner can read.
        replace_private(&directory.join(".erlang.cookie"), Uuid::new_v4().simple().to_string().as_bytes())?;
        let text = format!("listeners.tcp.1 = 127.0.0.1:{port}\n{settings}");
        replace_private(&directory.join("rabbitmq.conf"), text.as_bytes())?;
        // An empty Erlang list: no plugin is enabled.
        replace_private(&directory.join("plugins"), b"[].\n")
    }

    /// Builds a `rabbitmqctl` command for the broker that runs in `directory`.
    #[must_use]
    pub fn rabbitmqctl_command(&self, directory: &Path, node: &ErlangNode) -> Command {
        let server = self.server_command(directory, node);
        let mut command = Command::new(self.scripts_dir.join("rabbitmqctl"));
        command
            .current_dir(directory)
            .envs(server.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command.env("RABBITMQ_CTL_ERL_ARGS", ERLANG_ARGUMENTS);
        command
    }

    /// Builds the command that runs the broker. [`Self::write_config_files`] must have written its files to `directory`.
    #[must_use]
    pub fn server_command(&self, directory: &Path, node: &ErlangNode) -> Command {
        let mut command = Command::new(self.scripts_dir.join("rabbitmq-server"));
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
            // This file does not exist. Naming it keeps the broker from reading the system-wide `rabbitmq-env.conf`.
            .env("RABBITMQ_CONF_ENV_FILE", directory.join("none"))
            .env("RABBITMQ_CONFIG_FILE", directory.join("rabbitmq.conf"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", directory.join("plugins"))
            // With this, the start script calls `exec` instead of forking, so the spawned process is the broker itself.
            .env("RABBITMQ_ALLOW_INPUT", "1");
        command
    }
}
