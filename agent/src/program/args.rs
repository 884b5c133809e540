//! The command line of `stratavore-agent`. The doc comments on commands and flags are the help text.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use stratavore_settings::log::LogFormat;

/// Supervises runners (the commands that a Stratavore cluster runs) on one host.
#[derive(Debug, Parser)]
#[command(name = "stratavore-agent", version, disable_help_subcommand = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Format of the log on stderr; `auto` means human on a terminal, JSON otherwise
    #[arg(long, global = true, value_name = "auto|human|json")]
    pub(crate) log_format: Option<LogFormat>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Add this host to a cluster; afterwards, run `stratavore-agent run`
    #[command(after_help = "Example:\n  \
        stratavore-agent join --data-dir ~/host --server node-1.example --token-file token")]
    Join(Join),
    /// Connect to the cluster and supervise runners; on SIGTERM, exit and leave them running
    #[command(after_help = "Example:\n  \
        stratavore-agent run --data-dir /var/lib/stratavore-agent")]
    Run(Run),
    /// Stop the host agent, and with --runners its runners too; works without the cluster
    #[command(after_help = "Example:\n  \
        stratavore-agent stop --data-dir /var/lib/stratavore-agent --runners")]
    Stop(Stop),
    /// Tell this host where its cluster is; use this if the host cannot connect after a restore or a change of node addresses
    #[command(after_help = "Example:\n  \
        stratavore-agent trust --data-dir /var/lib/stratavore-agent --node node-1.example")]
    Trust(Trust),
    /// Print the version
    #[command(after_help = "Example:\n  \
        stratavore-agent version")]
    Version,
}

#[derive(Debug, Args)]
pub(crate) struct Join {
    /// Where this host keeps its identity and its runners
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// Addresses at which the cluster's nodes (its servers) accept joins; the default port is 50054
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', required = true)]
    pub(crate) server: Vec<String>,
    /// File with the join token, or `-` for stdin; by default the token is read from STRATAVORE_TOKEN
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Rejoin a cluster that was restored from a backup older than this host's first join; the host keeps its id, private key and
    /// runners
    #[arg(long)]
    pub(crate) again: bool,
    /// Name of the host in the cluster [default: the host's own name]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Label by which a launch can select this host; can be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub(crate) labels: Vec<(String, String)>,
    /// How many runners this host can run at once
    #[arg(long, default_value_t = SLOTS_DEFAULT, value_parser = clap::value_parser!(u32).range(1..=SLOTS_MAX))]
    pub(crate) slots: u32,
}

#[derive(Debug, Args)]
pub(crate) struct Run {
    /// The directory given to `join`
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// Configuration file to read instead of the default `stratavore.yaml`
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct Stop {
    /// The directory given to `join`
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// Also stop every runner: interrupt, then SIGTERM, then SIGKILL
    #[arg(long)]
    pub(crate) runners: bool,
    /// Report that the machine is shutting down, so that other hosts restart the runners that are allowed to move (those launched
    /// with `--on-disconnect stop`)
    #[arg(long, requires = "runners")]
    pub(crate) shutdown: bool,
    /// How long to wait until everything has stopped
    #[arg(long, default_value = "60s", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct Trust {
    /// The directory given to `join`
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// Addresses at which nodes accept host agents (default port 50052); the host trusts the first node whose certificate was
    /// issued by the cluster's certificate authority
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', required = true)]
    pub(crate) node: Vec<String>,
}

/// How many runners a host runs at once unless `--slots` is given.
const SLOTS_DEFAULT: u32 = 1000;

/// The upper limit of `--slots`. The host's list of all its runners must fit in one network message of 1 MiB, at about 100 bytes
/// per runner.
const SLOTS_MAX: i64 = 5000;

fn parse_label(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("expected KEY=VALUE".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_clap_definitions_are_valid() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn join_arguments_are_parsed_and_an_empty_label_key_is_refused() {
        let line = "stratavore-agent join --data-dir d --server a:1,b:2 --token-file - --label gpu=yes --label zone=";
        let Command::Join(join) = Arguments::parse_from(line.split(' ')).command else {
            panic!("not a join")
        };
        assert_eq!((join.server.len(), join.slots), (2, SLOTS_DEFAULT));
        assert_eq!(join.labels[1], ("zone".to_owned(), String::new()));
        let bad = "stratavore-agent join --data-dir d --server a:1 --label =x";
        assert!(Arguments::try_parse_from(bad.split(' ')).is_err());
    }
}
