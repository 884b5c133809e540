//! Prints hosts as a table or as JSON.

use std::collections::BTreeMap;

use serde::Serialize;
use stratavore_proto::datagrams::Transport;
use stratavore_proto::v1::{self, HostState};

use super::json::non_empty;
use super::style::{BAD, CAUTION, GOOD, PLAIN, QUIET};
use super::table::{Cell, Table};
use super::time;
use crate::args::Output;
use crate::errors::Result;

/// The JSON form of a host.
#[derive(Debug, Serialize)]
pub(crate) struct HostJson {
    id: String,
    name: String,
    state: &'static str,
    cordoned: bool,
    labels: BTreeMap<String, String>,
    /// The host's capacity for runners. A runner takes one slot by default.
    slots: u32,
    slots_used: u32,
    boot_id: Option<String>,
    lease_ms_left: Option<i64>,
    gateway: Option<String>,
    runners: u32,
    /// The capabilities that the host agent has detected on the machine, such as `cgroup2`.
    features: Vec<String>,
    /// The kind of lease (rule P13 in docs/internals/protocol.md). A "bounded" lease can expire. An "unbounded" lease never expires, and is
    /// used when the cluster has just one host. "bounding" is the transition from unbounded to bounded.
    lease: Option<String>,
    draining: bool,
    /// Whether the cluster was restored from a backup that was made before this host joined. The cluster refuses such a host
    /// (rule P30).
    forgotten: bool,
    /// The host's total memory. If a cgroup allows the host agent or its runners less memory, the lowest such limit is
    /// given instead.
    memory_bytes: u64,
    memory_pressure: bool,
    /// The host's countable resources, such as GPUs, by name.
    resources: BTreeMap<String, ResourceUseJson>,
    /// Tags that keep runners away. A runner is placed here only if its launch request says that it tolerates every one of them.
    taints: Vec<String>,
    /// How the host is connected to its gateway: "udp", "tcp" or "tcp-proxy".
    transport: Option<&'static str>,
}

#[derive(Debug, Serialize)]
struct ResourceUseJson {
    total: u64,
    used: u64,
}

#[derive(Debug, Serialize)]
struct SharedResourceJson {
    name: String,
    total: u64,
    used: u64,
}

type ResourceUses = BTreeMap<String, v1::ResourceUse>;

/// Prints the countable resources, such as licences, that belong to the whole cluster.
pub(crate) fn print_shared_resources(output: Output, shared: &ResourceUses) -> Result<()> {
    let json = shared.iter().map(|(name, usage)| SharedResourceJson {
        name: name.clone(),
        total: usage.total,
        used: usage.used,
    });
    super::print_list(output, "SharedResourceList", json.collect(), || {
        let mut table = Table::new(&["RESOURCE", "USED", "TOTAL"]);
        for (name, usage) in shared {
            table.add_row(vec![
                name.as_str().into(),
                usage.used.to_string().into(),
                usage.total.to_string().into(),
            ]);
        }
        table
    })
}

impl From<&v1::Host> for HostJson {
    fn from(host: &v1::Host) -> Self {
        Self {
            id: host.id.clone(),
            name: host.name.clone(),
            state: state_name(host.state()),
            cordoned: host.cordoned,
            labels: host.labels.clone().into_iter().collect(),
            slots: host.slots,
            slots_used: host.slots_used,
            boot_id: non_empty(&host.boot_id),
            lease_ms_left: host.lease_ms_left,
            gateway: non_empty(&host.gateway),
            runners: host.runners,
            features: host.features.clone(),
            lease: non_empty(&host.lease),
            draining: host.draining,
            forgotten: host.forgotten,
            resources: host
                .resources
                .iter()
                .map(|(name, usage)| (name.clone(), ResourceUseJson { total: usage.total, used: usage.used }))
                .collect(),
            taints: host.taints.clone(),
            memory_bytes: host.memory_bytes,
            memory_pressure: host.memory_pressure,
            transport: transport(host).map(Transport::as_str),
        }
    }
}

/// `None` if the host is not connected.
fn transport(host: &v1::Host) -> Option<Transport> {
    (!host.gateway.is_empty()).then(|| Transport::from_features(&host.features))
}

/// Prints hosts.
pub(crate) fn print(output: Output, hosts: &[v1::Host], verbose: bool) -> Result<()> {
    super::print_list(output, "HostList", hosts.iter().map(HostJson::from).collect(), || {
        build_table(hosts, verbose)
    })
}

/// Builds the table of hosts.
pub(crate) fn build_table(hosts: &[v1::Host], verbose: bool) -> Table {
    let verbose = verbose || super::format::is_wide();
    let mut headers = vec!["HOST", "ID", "STATE", "SLOTS", "RUNNERS", "LEASE", "GATEWAY"];
    let shows_transport = verbose || hosts.iter().filter_map(transport).any(|used| used != Transport::Udp);
    headers.extend(shows_transport.then_some("TRANSPORT"));
    if verbose {
        headers.extend(["MEMORY", "AGE", "AGENT", "FEATURES"]);
    }
    let has_resources = hosts.iter().any(|host| !host.resources.is_empty());
    let has_taints = hosts.iter().any(|host| !host.taints.is_empty());
    headers.extend(has_resources.then_some("RESOURCES"));
    headers.extend(has_taints.then_some("TAINTS"));
    headers.push("LABELS");
    let mut table = Table::new(&headers).never_truncate(verbose);
    for host in hosts {
        let lease = match (host.state(), host.lease_ms_left) {
            (_, Some(ms_left)) => time::format_duration(ms_left),
            (HostState::Ready, None) if host.lease.is_empty() => "unbounded".to_owned(),
            (HostState::Ready, None) => host.lease.clone(),
            (_, None) => "-".to_owned(),
        };
        let mut row: Vec<Cell> = vec![
            host.name.as_str().into(),
            host.id.as_str().into(),
            state_cell(host),
            format!("{}/{}", host.slots_used, host.slots).into(),
            host.runners.to_string().into(),
            lease.into(),
            if host.gateway.is_empty() { Cell::styled(QUIET, "-") } else { host.gateway.as_str().into() },
        ];
        row.extend(shows_transport.then(|| transport(host).map_or("-", Transport::as_str).into()));
        if verbose {
            row.push(format_memory(host).into());
            row.push(time::format_age(host.joined_at_unix_ms).into());
            row.push(host.agent_version.as_str().into());
            row.push(host.features.join(",").into());
        }
        let resources =
            host.resources.iter().map(|(name, usage)| format!("{name}={}/{}", usage.used, usage.total));
        row.extend(has_resources.then(|| resources.collect::<Vec<_>>().join(" ").into()));
        row.extend(has_taints.then(|| host.taints.join(" ").into()));
        let labels: BTreeMap<&String, &String> = host.labels.iter().collect();
        row.push(labels.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>().join(" ").into());
        table.add_row(row);
    }
    table
}

fn state_cell(host: &v1::Host) -> Cell {
    let style = match host.state() {
        HostState::Ready if host.cordoned || host.memory_pressure => CAUTION,
        HostState::Ready => GOOD,
        HostState::Joined => CAUTION,
        HostState::Unreachable => BAD,
        HostState::Removed => QUIET,
        HostState::Unspecified => PLAIN,
    };
    Cell::styled(style, format_state(host))
}

/// Returns the host's state, followed by the conditions that keep new runners away, as in `ready,cordoned`.
pub(crate) fn format_state(host: &v1::Host) -> String {
    let cordon_suffix = match (host.draining, host.cordoned) {
        (true, _) if host.runners == 0 => ",drained",
        (true, _) => ",draining",
        (false, true) => ",cordoned",
        (false, false) => "",
    };
    // The cluster refuses a forgotten host, so it does not know that host's real state.
    let state = if host.forgotten { "forgotten" } else { state_name(host.state()) };
    let pressure_suffix =
        if host.memory_pressure && host.state() == HostState::Ready { ",low-memory" } else { "" };
    format!("{state}{cordon_suffix}{pressure_suffix}")
}

/// Formats a host's total memory.
pub(crate) fn format_memory(host: &v1::Host) -> String {
    match host.memory_bytes >> 20 {
        mib @ 0..10_240 => format!("{mib} MiB"),
        mib => format!("{} GiB", mib >> 10),
    }
}

/// Returns the name of a state, as tables and JSON show it.
pub(crate) fn state_name(state: HostState) -> &'static str {
    match state {
        HostState::Joined => "joined",
        HostState::Ready => "ready",
        HostState::Unreachable => "unreachable",
        HostState::Removed => "removed",
        HostState::Unspecified => "unknown",
    }
}

#[cfg(test)]
mod tests {
    use super::super::json::tests::to_compact_json;
    use super::*;

    #[test]
    fn a_host_is_serialized_with_null_for_missing_values() {
        let host = v1::Host {
            id: "h123456789".to_owned(),
            name: "alpha".to_owned(),
            state: HostState::Ready.into(),
            labels: [("zone".to_owned(), "a".to_owned())].into(),
            slots: 1000,
            slots_used: 3,
            boot_id: "b".to_owned(),
            lease_ms_left: Some(14_000),
            gateway: "1".to_owned(),
            runners: 3,
            features: vec!["cgroup2".to_owned()],
            lease: "bounded".to_owned(),
            ..Default::default()
        };
        assert_eq!(
            to_compact_json(&HostJson::from(&host)),
            concat!(
                r#"{"id":"h123456789","name":"alpha","state":"ready","cordoned":false,"labels":{"zone":"a"},"#,
                r#""slots":1000,"slots_used":3,"boot_id":"b","lease_ms_left":14000,"gateway":"1","runners":3,"#,
                r#""features":["cgroup2"],"lease":"bounded","draining":false,"forgotten":false,"#,
                r#""memory_bytes":0,"memory_pressure":false,"resources":{},"taints":[],"transport":"udp"}"#
            )
        );
        let empty_host = HostJson::from(&v1::Host::default());
        assert!(
            to_compact_json(&empty_host).contains(r#""boot_id":null,"lease_ms_left":null,"gateway":null"#)
        );
    }

    #[test]
    fn the_transport_is_shown_once_a_connected_host_does_without_udp() {
        let table = |gateway: &str| {
            let features = vec!["transport:tcp-proxy".to_owned()];
            let host = v1::Host { gateway: gateway.to_owned(), features, ..Default::default() };
            build_table(&[host], false).render(None)
        };
        assert!(table("1").contains("TRANSPORT") && table("1").contains("tcp-proxy"));
        assert!(!table("").contains("TRANSPORT"));
    }

    #[test]
    fn the_state_column_shows_cordoned_and_forgotten_hosts() {
        let host = |name: &str, id: &str, state: HostState| v1::Host {
            name: name.to_owned(),
            id: id.to_owned(),
            state: state.into(),
            slots: 16,
            ..Default::default()
        };
        let hosts = [
            v1::Host {
                slots_used: 3,
                runners: 3,
                lease_ms_left: Some(14_000),
                gateway: "1".to_owned(),
                labels: [("zone".to_owned(), "a".to_owned())].into(),
                ..host("alpha", "h123456789", HostState::Ready)
            },
            v1::Host { cordoned: true, ..host("beta", "h234567891", HostState::Ready) },
            v1::Host { forgotten: true, ..host("gamma", "h345678912", HostState::Joined) },
            host("delta", "h456789123", HostState::Unreachable),
        ];
        let text = build_table(&hosts, false).render(None);
        insta::assert_snapshot!("hosts", anstream::adapter::strip_str(&text).to_string());
    }
}
