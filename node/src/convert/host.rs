//! Converts the replicated record of a host to its API message.

use stratavore_model::State;
use stratavore_model::host::{HostRecord, HostState};
use stratavore_model::session::start::ENVIRONMENT_FEATURE_PREFIX;
use stratavore_proto::v1;

use crate::convert::{constraints, id};

/// Converts a host's record.
///
/// `lease_ms_left` is the time that remains of the host's lease according to the Raft leader, or `None` if that time is unlimited
/// or unknown.
pub(crate) fn to_proto(
    record: &HostRecord,
    state: &State,
    lease_ms_left: Option<i64>,
    is_connected: bool,
) -> v1::Host {
    let load = state.host_load(record.id);
    v1::Host {
        id: record.id.to_string(),
        name: record.name.to_string(),
        state: host_state_to_proto(record.state) as i32,
        labels: record.labels.clone(),
        // Slots measure the host's room for runners. By default, each runner takes one.
        slots: record.slots,
        slots_used: load.slots,
        boot_id: record.boot_id.clone(),
        lease_ms_left,
        gateway: record.gateway.filter(|_| is_connected).map(|node| node.to_string()).unwrap_or_default(),
        cordoned: record.cordoned,
        cpu_milli: record.cpu_milli,
        memory_bytes: record.memory_bytes,
        runners: load.runners,
        // Those hashes mean nothing to people, who have `stratavore environments`.
        features: record
            .features
            .iter()
            .filter(|feature| !feature.starts_with(ENVIRONMENT_FEATURE_PREFIX))
            .cloned()
            .collect(),
        joined_at_unix_ms: id::millis_to_proto(record.joined_at),
        state_since_unix_ms: id::millis_to_proto(record.since),
        agent_version: record.agent_version.clone(),
        // With a `bounded` lease, the host has deadlines at which it kills its runners unless the lease is renewed. The host of a
        // single-host cluster needs no deadlines, so its lease is `unbounded`. When a second host joins, the lease is `bounding`
        // until the deadlines are in place.
        lease: record.lease.bound.as_str().to_owned(),
        // Each countable resource of the host, such as GPUs, with the amount in use.
        resources: constraints::resource_usage_to_proto(&record.resources, load.resources()),
        // Tags that keep away every runner that does not explicitly tolerate them.
        taints: record.taints.clone(),
        draining: record.draining,
        memory_pressure: record.memory_pressure,
        ephemeral: state.is_in_fleet(record.id) || state.is_in_pool(record.id),
        // The cluster creates a new record when a forgotten host tries to connect, but refuses the host until it joins again.
        forgotten: state.is_forgotten(record),
    }
}

const fn host_state_to_proto(state: HostState) -> v1::HostState {
    match state {
        HostState::Joined => v1::HostState::Joined,
        HostState::Ready => v1::HostState::Ready,
        HostState::Unreachable => v1::HostState::Unreachable,
        HostState::Removed => v1::HostState::Removed,
    }
}
