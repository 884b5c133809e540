//! The arguments of `up`, `down` and the hidden `supervise` command, which manage a cluster on this machine. The commands are
//! implemented in `crate::local`.

use std::path::PathBuf;

use clap::Args;

/// A cluster has at most five voting nodes, because more would only slow down every Raft commit (rule P21 in docs/internals/protocol.md).
const NODES_MAX: i64 = 5;

/// The most simulated hosts that `up` starts. Each has a host agent, which is a separate process with its own connection. More
/// hosts than this would be useful only for a benchmark.
const AGENTS_MAX: i64 = 99;

#[derive(Debug, Clone, Args)]
pub(crate) struct UpArgs {
    /// Number of nodes, the servers that keep the cluster's state: 1, 3 or 5 (default: the current number, or 1 for a new
    /// cluster).
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=NODES_MAX))]
    pub(crate) nodes: Option<u32>,
    /// Number of hosts, each a separate host agent on this machine (default: the current number, or 1 for a new cluster).
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=AGENTS_MAX))]
    pub(crate) agents: Option<u32>,
    /// Allow an even number of nodes, although it adds no availability.
    #[arg(long)]
    pub(crate) allow_even: bool,
    /// Show the logs in this terminal; Ctrl-C stops everything.
    #[arg(long)]
    pub(crate) foreground: bool,
    /// Install a systemd user service that starts the cluster again after a reboot.
    #[arg(long, conflicts_with = "foreground")]
    pub(crate) service: bool,
    /// Leave the current context as it is. The service passes this.
    #[arg(long, hide = true)]
    pub(crate) keep_context: bool,
    /// Also start a private Postgres server that stores the event history. Postgres must be installed.
    #[arg(long)]
    pub(crate) with_postgres: bool,
    /// Also start a private RabbitMQ server to which events are published. RabbitMQ must be installed.
    #[arg(long)]
    pub(crate) with_rabbitmq: bool,
    /// Let the hosts give sandboxes a Docker engine. The setting stays until you pass --docker=false.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) docker: Option<bool>,
    #[command(flatten)]
    pub(crate) ports: PortArgs,
    /// IP address on which the nodes listen. Clients and hosts connect to the same address.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1")]
    pub(crate) listen: std::net::IpAddr,
}

impl Default for UpArgs {
    fn default() -> Self {
        Self {
            nodes: None,
            agents: None,
            allow_even: false,
            foreground: false,
            service: false,
            keep_context: false,
            with_postgres: false,
            with_rabbitmq: false,
            docker: None,
            ports: PortArgs::default(),
            listen: std::net::Ipv4Addr::LOCALHOST.into(),
        }
    }
}

// The ports of the first node. Without a flag, `up` uses the default port, or a higher one if the default is taken.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Args)]
pub(crate) struct PortArgs {
    /// Port of the gRPC API (default 50051).
    #[arg(long, value_name = "PORT")]
    pub(crate) grpc_port: Option<u16>,
    /// QUIC port to which host agents connect (default 50052).
    #[arg(long, value_name = "PORT")]
    pub(crate) quic_port: Option<u16>,
    /// Port for Raft traffic between nodes (default 50053).
    #[arg(long, value_name = "PORT")]
    pub(crate) raft_port: Option<u16>,
    /// Port through which new nodes, hosts and users join the cluster (default 50054).
    #[arg(long, value_name = "PORT")]
    pub(crate) join_port: Option<u16>,
    /// Port that serves metrics, on the loopback address (default 9091).
    #[arg(long, value_name = "PORT")]
    pub(crate) metrics_port: Option<u16>,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct SuperviseArgs {
    /// The local cluster's state directory.
    #[arg(long)]
    pub(crate) state: PathBuf,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct DownArgs {
    /// Also delete the cluster's data and your saved credentials for the cluster.
    #[arg(long)]
    pub(crate) purge: bool,
}
