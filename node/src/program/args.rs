//! The command-line grammar of `stratavored`. clap turns the doc comments here into the help text.

use std::path::PathBuf;

use clap::{Args as ClapArgs, Parser, Subcommand};
use stratavore_settings::Sources;
use stratavore_settings::log::LogFormat;

use crate::Advertise;

const EXIT_CODES: &str = "\
Exit codes:
   0  stopped as asked
   1  a failure that fits no other code
   2  wrong arguments or configuration
   4  the join was refused
   5  the data directory or a port is in use
   7  no server answered the request to join
  10  stored data is damaged
  11  the Raft log has lost entries that the node had acknowledged
  12  storage or a vital task failed: start the node again
  13  removed from the cluster: join again with an empty directory";

/// A node of the Stratavore control plane.
#[derive(Debug, Parser)]
#[command(name = "stratavored", version, about, after_help = EXIT_CODES)]
pub struct Args {
    #[command(subcommand)]
    pub command: Option<Command>,
    /// Check the configuration and exit: with 0 if it is valid, otherwise with 2 after listing every problem
    #[arg(long)]
    pub config_check: bool,
    #[command(flatten)]
    pub shared: CommonOptions,
}

/// The options that every command accepts.
#[derive(Debug, Clone, ClapArgs)]
pub struct CommonOptions {
    /// Configuration file to use instead of the per-user and system-wide files
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// How log lines look: auto, human or json
    #[arg(long, global = true, value_name = "FORMAT")]
    pub log_format: Option<LogFormat>,
    /// How much is logged: error, warn, info, debug, trace, or per-module filters in the syntax of RUST_LOG
    #[arg(long, global = true, value_name = "LEVEL")]
    pub log_level: Option<String>,
    #[command(flatten)]
    pub ports: Ports,
}

/// Where the node listens.
#[derive(Debug, Clone, ClapArgs)]
pub struct Ports {
    /// Port for API clients, and for API calls from other nodes (default 50051)
    #[arg(long, global = true, value_name = "PORT")]
    pub grpc_port: Option<u16>,
    /// UDP and TCP port for host agents, the daemons on the hosts (default 50052)
    #[arg(long, global = true, value_name = "PORT")]
    pub quic_port: Option<u16>,
    /// Port for Raft traffic between nodes (default 50053)
    #[arg(long, global = true, value_name = "PORT")]
    pub raft_port: Option<u16>,
    /// Port through which new nodes, hosts and people join the cluster (default 50054)
    #[arg(long, global = true, value_name = "PORT")]
    pub join_port: Option<u16>,
    /// Port for Prometheus metrics and health checks, on the loopback address (default 9091)
    #[arg(long, global = true, value_name = "PORT")]
    pub metrics_port: Option<u16>,
    /// Address to listen on, instead of the one given with --advertise
    #[arg(long, global = true, value_name = "ADDRESS")]
    pub listen: Option<String>,
}

/// The subcommands of `stratavored`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a cluster with its CA, this first node and an admin user, whose credentials are saved as admin.yaml in the
    /// data directory
    #[command(after_help = "Example:\n  \
        stratavored init --data-dir /var/lib/stratavore --advertise node-1.example")]
    Init {
        /// Directory for this node: a new one, or an empty one
        #[arg(long, value_name = "D")]
        data_dir: PathBuf,
        /// Host name or address that others reach this node at
        #[arg(long, value_name = "HOST[:PORT]")]
        advertise: Advertise,
    },
    /// Register this node with a cluster, using a join token; afterwards, start the node with `stratavored run`
    #[command(after_help = "Example:\n  \
        stratavored join --data-dir ~/node --server node-1 --token-file token --advertise node-2")]
    Join {
        /// Directory for this node: a new one, or an empty one
        #[arg(long, value_name = "D")]
        data_dir: PathBuf,
        /// Addresses of existing nodes, each with its --join-port; one reachable node is enough
        #[arg(long, value_name = "HOST:PORT", required = true, value_delimiter = ',')]
        server: Vec<String>,
        /// File with the join token; `-` reads the token from stdin
        #[arg(long, value_name = "FILE")]
        token_file: PathBuf,
        /// Host name or address that the other nodes reach this node at
        #[arg(long, value_name = "HOST[:PORT]")]
        advertise: Advertise,
    },
    /// Run the node whose data is in the given directory
    #[command(after_help = "Examples:\n  \
        stratavored run --data-dir /var/lib/stratavore\n  \
        stratavored run --data-dir /var/lib/stratavore --advertise node-4.example   # at a new address")]
    Run {
        /// Directory that `init`, `join` or `restore` made
        #[arg(long, value_name = "D")]
        data_dir: PathBuf,
        /// A new address for this node; it is announced to the cluster and saved for later starts
        #[arg(long, value_name = "HOST[:PORT]")]
        advertise: Option<Advertise>,
        /// New Raft addresses of other nodes; needed if most nodes have changed their addresses
        #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',')]
        peers: Vec<Advertise>,
    },
    /// Recover a node whose Raft log is damaged, or continue with one node after most nodes were lost
    #[command(after_help = "Example:\n  \
        stratavored recover --data-dir /var/lib/stratavore --accept-loss --lost-quorum")]
    Recover {
        /// Directory of the stopped node to recover
        #[arg(long, value_name = "D")]
        data_dir: PathBuf,
        /// Accept that acknowledged changes might be lost
        #[arg(long, required = true)]
        accept_loss: bool,
        /// Use if most voting nodes are permanently lost: this node continues alone, and the others are removed
        #[arg(long)]
        lost_quorum: bool,
    },
    /// Create a one-node cluster from a backup; the old nodes are not members of it
    #[command(after_help = "Example:\n  \
        stratavored restore --data-dir /var/lib/stratavore --from farm.backup --removed-keys removed-keys")]
    Restore {
        /// Directory for the restored node: a new one, or an empty one
        #[arg(long, value_name = "D")]
        data_dir: PathBuf,
        /// The backup: a file, a name that `stratavored backup list` shows, or `newest`
        #[arg(long, value_name = "FILE")]
        from: PathBuf,
        /// File with the password of an encrypted backup; `-` reads it from stdin [default: backup.password]
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// Host name or address that others reach this node at [default: that of the node that made the backup]
        #[arg(long, value_name = "HOST[:PORT]")]
        advertise: Option<Advertise>,
        /// The `removed-keys` file from an old node's data directory, which says who lost access after the backup [default: the
        /// list beside the scheduled backups]
        #[arg(long, value_name = "FILE")]
        removed_keys: Option<PathBuf>,
        /// Let the backup's logins work even if it is unknown who lost access after the backup
        #[arg(long)]
        keep_logins: bool,
        /// Lock out one of the backup's logins: user/NAME, host/NAME or device/ID. Can be repeated
        #[arg(long, value_name = "LOGIN")]
        revoke: Vec<String>,
        /// Lowest incarnation to give the new cluster. The incarnation is a number that each `restore` or `recover` raises. Use
        /// this option if the old cluster's incarnation was raised after the backup
        #[arg(long, value_name = "N", default_value_t = 0)]
        incarnation: u64,
        /// Only try the backup out: the cluster listens on loopback, takes no host, and changes nothing outside itself
        #[arg(long)]
        trial: bool,
        /// Go on if parts of the sessions in the backup are damaged or missing
        #[arg(long)]
        accept_loss: bool,
    },
    /// List and check backups, without a running cluster
    #[command(after_help = "Example:\n  \
        stratavored backup verify")]
    Backup {
        #[command(subcommand)]
        command: BackupCommand,
    },
    /// Inspect the configuration
    #[command(after_help = "Example:\n  \
        stratavored config show")]
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Print the version
    #[command(after_help = "Example:\n  \
        stratavored version")]
    Version,
}

/// The subcommands of `backup`.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// List the scheduled backups in the place that backup.to names, newest first
    #[command(after_help = "Example:\n  \
        stratavored backup list")]
    List,
    /// Restore a backup in a temporary directory and read its sessions back; no node, host or database is contacted
    #[command(after_help = "Examples:\n  \
        stratavored backup verify\n  \
        stratavored backup verify farm.backup")]
    Verify {
        /// A file, a name that `stratavored backup list` shows, or `newest`
        #[arg(default_value = "newest")]
        backup: PathBuf,
        /// File with the password of an encrypted backup; `-` reads it from stdin [default: backup.password]
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// A node's `removed-keys` file, as for `restore`
        #[arg(long, value_name = "FILE")]
        removed_keys: Option<PathBuf>,
    },
}

/// The subcommands of `config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Print every value
    #[command(after_help = "Example:\n  \
        stratavored config show --source")]
    Show {
        /// Also show where each value comes from
        #[arg(long)]
        source: bool,
    },
}

impl CommonOptions {
    /// Returns the sources from which to load the configuration. Command-line flags override the other sources.
    #[must_use]
    pub fn sources(&self) -> Sources {
        let ports = &self.ports;
        Sources::new(self.config.clone())
            .flag("--log-format", "log.format", self.log_format)
            .flag("--log-level", "log.level", self.log_level.clone())
            .flag("--grpc-port", "daemon.grpc_port", ports.grpc_port)
            .flag("--quic-port", "daemon.quic_port", ports.quic_port)
            .flag("--raft-port", "daemon.raft_port", ports.raft_port)
            .flag("--join-port", "daemon.join_port", ports.join_port)
            .flag("--metrics-port", "daemon.metrics_port", ports.metrics_port)
            .flag("--listen", "daemon.listen", ports.listen.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn recover_requires_accept_loss() {
        assert!(Args::try_parse_from(["stratavored", "recover", "--data-dir", "d"]).is_err());
        assert!(Args::try_parse_from(["stratavored", "recover", "--data-dir", "d", "--accept-loss"]).is_ok());
    }

    #[test]
    fn port_flags_may_come_before_or_after_the_command() {
        for line in [["--grpc-port", "7", "init"], ["init", "--grpc-port", "7"]] {
            let rest = ["--data-dir", "d", "--advertise", "localhost"];
            let args = Args::try_parse_from(["stratavored"].into_iter().chain(line).chain(rest)).unwrap();
            assert_eq!(args.shared.ports.grpc_port, Some(7));
        }
    }
}
