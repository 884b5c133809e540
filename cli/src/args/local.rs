//! The arguments of `up`, `down` and the hidden `supervise` command, which manage a cluster on this machine. The code is in
//! `crate::local`.

use std::path::PathBuf;

use clap::Args;

/// A cluster has at most five voting nodes, because more would only slow down every commit (rule P21 in docs/protocol.md).
const NODES_MAX: i64 = 5;

/// Each agent is a process with its own connection. More simulated hosts than this would be useful only for a benchmark.
const AGENTS_MAX: i64 = 99;

#[derive(Debug, Clone, Args)]
pub(crate) struct UpArgs {
    /// Control-plane nodes: 1, 3 or 5 (default: as many as the local cluster has, 1 for a new one).
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=NODES_MAX))]
    pub(crate) nodes: Option<u32>,
    /// Agents, one per simulated host (default: as many as the local cluster has, 1 for a new one).
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=AGENTS_MAX))]
    pub(crate) agents: Option<u32>,
    /// Allow an even number of nodes, although it adds no availability.
    #[arg(long)]
    pub(crate) allow_even: bool,
    /// Show the logs in this terminal; Ctrl-C stops everything.
    #[arg(long)]
    pub(crate) foreground: bool,
    /// Also start a private Postgres for the history, from the installed package.
    #[arg(long)]
    pub(crate) with_postgres: bool,
    /// Also start a private RabbitMQ for the events, from the installed package.
    #[arg(long)]
    pub(crate) with_rabbitmq: bool,
    #[command(flatten)]
    pub(crate) ports: PortArgs,
    /// Address the nodes listen on and are reached at.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1")]
    pub(crate) listen: std::net::IpAddr,
}

// The ports of the first node. Without a flag, `up` uses the default port, or a higher one if the default is taken.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Args)]
pub(crate) struct PortArgs {
    /// gRPC (default 50051).
    #[arg(long, value_name = "PORT")]
    pub(crate) grpc_port: Option<u16>,
    /// QUIC, for agents (default 50052).
    #[arg(long, value_name = "PORT")]
    pub(crate) quic_port: Option<u16>,
    /// Raft, between nodes (default 50053).
    #[arg(long, value_name = "PORT")]
    pub(crate) raft_port: Option<u16>,
    /// Port through which nodes, hosts and people join (default 50054).
    #[arg(long, value_name = "PORT")]
    pub(crate) join_port: Option<u16>,
    /// Metrics, on loopback (default 9091).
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
    /// Also delete the cluster's data and the saved login to it.
    #[arg(long)]
    pub(crate) purge: bool,
}
