//! Hosts, as table and as JSON.

use std::collections::BTreeMap;

use serde::Serialize;
use stratavore_proto::v1::{self, HostState};

use super::json::known;
use super::style::{BAD, CAUTION, GOOD, PLAIN, QUIET};
use super::table::{Cell, Table};
use super::time;
use crate::args::Output;
use crate::errors::Result;

/// The JSON shape of a host.
#[derive(Debug, Serialize)]
pub(crate) struct HostJson {
    id: String,
    name: String,
    state: &'static str,
    cordoned: bool,
    labels: BTreeMap<String, String>,
    slots: u32,
    slots_used: u32,
    boot_id: Option<String>,
    lease_ms_left: Option<i64>,
    gateway: Option<String>,
    runners: u32,
    features: Vec<String>,
    /// P13: unbounded, bounding or bounded.
    lease: Option<String>,
    draining: bool,
    /// P30: it joined after the state that a recovery restored.
    forgotten: bool,
    /// Of the control group that its agent lives in.
    memory_bytes: u64,
    memory_pressure: bool,
    resources: BTreeMap<String, UseJson>,
    taints: Vec<String>,
}

#[derive(Debug, Serialize)]
struct UseJson {
    total: u64,
    used: u64,
}

type Uses = BTreeMap<String, v1::ResourceUse>;

/// Prints the resources of the cluster.
///
/// # Errors
/// When stdout is closed.
pub(crate) fn print_shared(output: Output, shared: &Uses) -> Result<()> {
    let json = shared
        .iter()
        .map(|(name, it)| serde_json::json!({ "name": name, "total": it.total, "used": it.used }));
    super::list(output, "SharedResourceList", json.collect(), || {
        let mut table = Table::new(&["RESOURCE", "USED", "TOTAL"]);
        for (name, it) in shared {
            table.row(vec![name.as_str().into(), it.used.to_string().into(), it.total.to_string().into()]);
        }
        table
    })
}

impl From<&v1::Host> for HostJson {
    fn from(host: &v1::Host) -> Self {
        Self {
            id: host.id.clone(),
            name: host.name.clone(),
            state: state_word(host.state()),
            cordoned: host.cordoned,
            labels: host.labels.clone().into_iter().collect(),
            slots: host.slots,
            slots_used: host.slots_used,
            boot_id: known(&host.boot_id),
            lease_ms_left: host.lease_ms_left,
            gateway: known(&host.gateway),
            runners: host.runners,
            features: host.features.clone(),
            lease: known(&host.lease),
            draining: host.draining,
            forgotten: host.forgotten,
            resources: host
                .resources
                .iter()
                .map(|(name, it)| (name.clone(), UseJson { total: it.total, used: it.used }))
                .collect(),
            taints: host.taints.clone(),
            memory_bytes: host.memory_bytes,
            memory_pressure: host.memory_pressure,
        }
    }
}

/// Prints hosts.
///
/// # Errors
/// When stdout is closed.
pub(crate) fn print(output: Output, hosts: &[v1::Host], verbose: bool) -> Result<()> {
    super::list(output, "HostList", hosts.iter().map(HostJson::from).collect(), || table(hosts, verbose))
}

/// The table of hosts.
pub(crate) fn table(hosts: &[v1::Host], verbose: bool) -> Table {
    let verbose = verbose || super::format::is_wide();
    let mut heads = vec!["HOST", "ID", "STATE", "SLOTS", "RUNNERS", "LEASE", "GATEWAY"];
    if verbose {
        heads.extend(["MEMORY", "AGE", "AGENT", "FEATURES"]);
    }
    let has_resources = hosts.iter().any(|host| !host.resources.is_empty());
    let has_taints = hosts.iter().any(|host| !host.taints.is_empty());
    heads.extend(has_resources.then_some("RESOURCES"));
    heads.extend(has_taints.then_some("TAINTS"));
    heads.push("LABELS");
    let mut table = Table::new(&heads).complete(verbose);
    for host in hosts {
        let lease = match (host.state(), host.lease_ms_left) {
            (_, Some(ms)) => time::span(ms),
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
        if verbose {
            row.push(memory(host).into());
            row.push(time::age(host.joined_at_unix_ms).into());
            row.push(host.agent_version.as_str().into());
            row.push(host.features.join(",").into());
        }
        let resources = host.resources.iter().map(|(name, it)| format!("{name}={}/{}", it.used, it.total));
        row.extend(has_resources.then(|| resources.collect::<Vec<_>>().join(" ").into()));
        row.extend(has_taints.then(|| host.taints.join(" ").into()));
        let labels: BTreeMap<&String, &String> = host.labels.iter().collect();
        row.push(labels.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>().join(" ").into());
        table.row(row);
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
    Cell::styled(style, state_text(host))
}

/// Its state with what keeps runners away: `ready,cordoned`.
pub(crate) fn state_text(host: &v1::Host) -> String {
    let cordoned = match (host.draining, host.cordoned) {
        (true, _) => ",draining",
        (false, true) => ",cordoned",
        (false, false) => "",
    };
    // Its state is unknown: it is not admitted.
    let state = if host.forgotten { "forgotten" } else { state_word(host.state()) };
    let pressure = if host.memory_pressure && host.state() == HostState::Ready { ",low-memory" } else { "" };
    format!("{state}{cordoned}{pressure}")
}

/// How much memory a host has.
pub(crate) fn memory(host: &v1::Host) -> String {
    match host.memory_bytes >> 20 {
        mib @ 0..10_240 => format!("{mib} MiB"),
        mib => format!("{} GiB", mib >> 10),
    }
}

/// The word for a state.
pub(crate) fn state_word(state: HostState) -> &'static str {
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
    use super::super::json::tests::compact;
    use super::*;

    #[test]
    fn a_host_as_json() {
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
            compact(&HostJson::from(&host)),
            concat!(
                r#"{"id":"h123456789","name":"alpha","state":"ready","cordoned":false,"labels":{"zone":"a"},"#,
                r#""slots":1000,"slots_used":3,"boot_id":"b","lease_ms_left":14000,"gateway":"1","runners":3,"#,
                r#""features":["cgroup2"],"lease":"bounded","draining":false,"forgotten":false,"#,
                r#""memory_bytes":0,"memory_pressure":false,"resources":{},"taints":[]}"#
            )
        );
        let unknown = HostJson::from(&v1::Host::default());
        assert!(compact(&unknown).contains(r#""boot_id":null,"lease_ms_left":null,"gateway":null"#));
    }

    #[test]
    fn a_cordon_shows_beside_the_state() {
        let host = v1::Host { state: HostState::Ready.into(), cordoned: true, ..Default::default() };
        let text = anstream::adapter::strip_str(&table(&[host], false).render(None)).to_string();
        assert!(text.contains("ready,cordoned") && text.contains("unbounded"), "{text}");
        let host = v1::Host { state: HostState::Joined.into(), forgotten: true, ..Default::default() };
        let text = anstream::adapter::strip_str(&table(&[host], false).render(None)).to_string();
        assert!(text.contains("forgotten") && !text.contains("joined"), "{text}");
    }
}
