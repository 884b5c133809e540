//! Converts the replicated record of a host to its API message. A host's gateway is the node to which it is connected.

use stratavore_model::State;
use stratavore_model::host::{HostRecord, HostState};
use stratavore_proto::v1;

use crate::convert::{constraints, id};

/// Converts a host. `lease_ms_left` is how long the host still counts as present without further contact, as the leader reports it. It is
/// `None` if that time is unlimited or unknown.
pub(crate) fn to_proto(
    record: &HostRecord,
    state: &State,
    lease_ms_left: Option<i64>,
    connected: bool,
) -> v1::Host {
    let load = state.host_load(record.id);
    v1::Host {
        id: record.id.to_string(),
        name: record.name.to_string(),
        state: host_state(record.state) as i32,
        labels: record.labels.clone(),
        slots: record.slots,
        slots_used: load.slots,
        boot_id: record.boot_id.clone(),
        lease_ms_left,
        gateway: record.gateway.filter(|_| connected).map(|node| node.to_string()).unwrap_or_default(),
        cordoned: record.cordoned,
        cpu_milli: record.cpu_milli,
        memory_bytes: record.memory_bytes,
        runners: load.runners,
        features: record.features.clone(),
        joined_at_unix_ms: id::millis(record.joined_at),
        agent_version: record.agent_version.clone(),
        lease: record.lease.bound.as_str().to_owned(),
        // Each countable resource of the host, such as GPUs, with the amount in use.
        resources: constraints::uses(&record.resources, load.resources()),
        taints: record.taints.clone(),
        draining: record.draining,
        memory_pressure: record.memory_pressure,
        // A forgotten host joined after the backup from which the cluster was restored.
        forgotten: state.is_forgotten(record),
    }
}

const fn host_state(state: HostState) -> v1::HostState {
    match state {
        HostState::Joined => v1::HostState::Joined,
        HostState::Ready => v1::HostState::Ready,
        HostState::Unreachable => v1::HostState::Unreachable,
        HostState::Removed => v1::HostState::Removed,
    }
}
