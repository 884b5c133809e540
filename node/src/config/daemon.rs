//! The `daemon` section of the configuration: the node's ports, and the intervals of its periodic exchanges with host agents.

use serde::{Deserialize, Serialize};

use crate::config::Problem;

/// The default port for gRPC. A default applies when neither `stratavored init` nor the configuration names a port.
pub const GRPC_PORT: u16 = 50051;
/// The default port for QUIC, over which host agents connect.
pub const QUIC_PORT: u16 = 50052;
/// The default port for Raft.
pub const RAFT_PORT: u16 = 50053;
/// The default port for joining the cluster.
pub const JOIN_PORT: u16 = 50054;
/// The default port for metrics.
pub const METRICS_PORT: u16 = 9091;

/// An interval above a day is assumed to be a typo.
const INTERVAL_SECONDS_MAX: u64 = 86_400;

/// Section `daemon`. For a port that is not set here, the node uses the port that `stratavored init` recorded, or else the
/// default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Daemon {
    pub grpc_port: Option<u16>,
    pub quic_port: Option<u16>,
    pub raft_port: Option<u16>,
    pub join_port: Option<u16>,
    pub metrics_port: Option<u16>,
    /// The address to bind, for example `0.0.0.0`. Without it, the node binds the address that it advertises to others.
    pub listen: Option<String>,
    /// How often host agents report the load of their machine. Despite the name, these reports do not decide whether a host
    /// counts as alive.
    pub heartbeat_interval_seconds: u64,
    /// How often a host agent and its node send each other their full lists of that host's runners.
    pub reconcile_interval_seconds: u64,
    /// The number of lease renewals per second that the Raft leader aims for. Each host shows that it is alive by periodically
    /// renewing its lease. If the renewals of all hosts together would exceed this rate, *idle* hosts (those without runners)
    /// renew less often. With 0, idle hosts renew as seldom as they can without losing their lease. Only the leader's setting is
    /// used.
    pub idle_renewals_per_second: u32,
    /// The servers that any user may make the nodes call even at a private address, each as `HOST` or `HOST:PORT`.
    pub trusted_servers: Vec<String>,
}

impl Default for Daemon {
    fn default() -> Self {
        Self {
            grpc_port: None,
            quic_port: None,
            raft_port: None,
            join_port: None,
            metrics_port: None,
            listen: None,
            heartbeat_interval_seconds: 10,
            reconcile_interval_seconds: 30,
            idle_renewals_per_second: 1000,
            trusted_servers: Vec::new(),
        }
    }
}

impl Daemon {
    pub(crate) fn validate(&self) -> Vec<Problem> {
        let mut problems = self.find_port_conflicts();
        if let Some(listen) = self.listen.as_ref().filter(|listen| !is_address_or_host_name(listen)) {
            let message =
                format!("{listen:?} is not an address or host name; write it without a port, like 0.0.0.0");
            problems.push(Problem::new("daemon.listen", message));
        }
        for entry in self.trusted_servers.iter().filter(|entry| !is_server(entry)) {
            let message =
                format!("{entry:?} is no server; write it like git.corp.example, 10.0.0.5:25 or [fd12::5]");
            problems.push(Problem::new("daemon.trusted_servers", message));
        }
        let intervals = [
            ("daemon.heartbeat_interval_seconds", self.heartbeat_interval_seconds),
            ("daemon.reconcile_interval_seconds", self.reconcile_interval_seconds),
        ];
        for (key, seconds) in intervals {
            if !(1..=INTERVAL_SECONDS_MAX).contains(&seconds) {
                problems.push(Problem::new(
                    key,
                    format!("{seconds} is not between 1 and {INTERVAL_SECONDS_MAX}"),
                ));
            }
        }
        problems
    }

    /// Finds TCP ports that are used twice. QUIC is left out because it uses UDP, and port 0 because it means any free port.
    fn find_port_conflicts(&self) -> Vec<Problem> {
        let tcp = [
            ("daemon.grpc_port", self.grpc_port),
            ("daemon.raft_port", self.raft_port),
            ("daemon.join_port", self.join_port),
            ("daemon.metrics_port", self.metrics_port),
        ];
        let mut problems = Vec::new();
        for (n, (key, port)) in tcp.iter().enumerate() {
            let Some(port) = port.filter(|port| *port != 0) else { continue };
            if let Some((other_key, _)) =
                tcp.iter().take(n).find(|(_, earlier_port)| *earlier_port == Some(port))
            {
                problems.push(Problem::new(key, format!("port {port} is already used by {other_key}")));
            }
        }
        problems
    }
}

/// Any other entry would never match a URL.
fn is_server(entry: &str) -> bool {
    let Ok(url) = url::Url::parse(&format!("http://{entry}")) else { return false };
    let host = url.host_str().unwrap_or_default();
    let server = format!("{host}:{}", stratavore_outbound::port_of(&url));
    !host.contains('*') && (entry.eq_ignore_ascii_case(host) || entry.eq_ignore_ascii_case(&server))
}

/// Whether `text` is an IP address or a host name. An IPv6 address can end in a zone, as in `fe80::1%eth0`.
fn is_address_or_host_name(text: &str) -> bool {
    let is_name = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    let is_dotted_number =
        text.contains('.') && text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let without_zone = text.split('%').next().unwrap_or_default();
    without_zone.parse::<std::net::IpAddr>().is_ok() || (is_name && !is_dotted_number && !text.is_empty())
}
