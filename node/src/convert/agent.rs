//! Converts between the protobuf messages of a host agent and the types of the replicated state.
//!
//! An *observation* is the host agent's report of one runner's state.

use stratavore_model::command::{HostConnect, Observation};
use stratavore_model::host::{HostFacts, KillMechanism};
use stratavore_model::{HostId, Millis, NodeId, ObservedKey};
use stratavore_proto::v1;

use crate::convert::{id, runner};

/// Converts an agent's first message on a connection to the command that registers the connection. Invalid observations are left
/// out and logged.
pub(crate) fn host_connect_from_hello(host: HostId, gateway: NodeId, hello: v1::Hello) -> HostConnect {
    HostConnect {
        host,
        boot_id: hello.boot_id,
        facts: facts_from_proto(hello.facts.unwrap_or_default()),
        agent_version: hello.version,
        gateway,
        // The connection's sequence number, which the agent assigns.
        connection: hello.connection,
        // The agent has received every request to start a runner up to this Raft log position.
        seen: hello.seen.map(id::epoch_from_proto),
        observations: observations_from_proto(host, hello.runners),
    }
}

/// Converts what a host agent reports about its machine: its capacity and its features.
fn facts_from_proto(message: v1::HostFacts) -> HostFacts {
    HostFacts {
        slots: message.slots,
        cpu_milli: message.cpu_milli,
        memory_bytes: message.memory_bytes,
        features: message.features,
        kill_mechanism: KillMechanism::from_text(&message.fence),
    }
}

/// Converts the valid observations. Each invalid observation is left out and logged as a warning, because a correct agent never
/// sends one.
pub(crate) fn observations_from_proto(host: HostId, messages: Vec<v1::Observation>) -> Vec<Observation> {
    let convert = |message: v1::Observation| {
        let runner_id = message.runner.clone();
        let converted = observation_from_proto(message);
        if converted.is_none() {
            tracing::warn!(%host, runner = %runner_id.escape_debug(), "ignoring an invalid observation from the host agent");
        }
        converted
    };
    messages.into_iter().filter_map(convert).collect()
}

/// Returns `None` if the runner id is malformed, the epoch is missing, or the state is not one that a host is allowed to report.
fn observation_from_proto(message: v1::Observation) -> Option<Observation> {
    let started_at = u64::try_from(message.started_at_unix_ms).ok().filter(|at| *at > 0);
    Some(Observation {
        runner: message.runner.parse().ok()?,
        epoch: id::epoch_from_proto(message.epoch?),
        rev: message.rev,
        state: runner::reported_state(message.state)?,
        pid: message.pid,
        exit: message.exit.map(runner::exit_from_proto),
        reason: message.reason,
        started_at: started_at.map(Millis),
        kill_mechanism: KillMechanism::from_text(&message.fence),
        stops_after_ms: message.stops_after_ms,
    })
}

/// Builds the message that tells an agent which observations are committed, so that it can stop sending them.
pub(crate) fn build_observed_ack(keys: impl IntoIterator<Item = ObservedKey>) -> v1::ObservedAck {
    let key_to_proto = |key: ObservedKey| v1::ObservedKey {
        runner: key.runner.to_string(),
        epoch: Some(id::epoch_to_proto(key.epoch)),
        rev: key.rev,
    };
    v1::ObservedAck { runners: keys.into_iter().map(key_to_proto).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_observations_are_left_out_and_valid_ones_are_kept() {
        let host = "0123456789".parse().unwrap();
        let good = v1::Observation {
            runner: "abcdefghjk".into(),
            epoch: Some(v1::Epoch { incarnation: 1, index: 7 }),
            rev: 3,
            state: v1::RunnerState::Running as i32,
            // A negative start time is dropped, but the observation stays valid.
            started_at_unix_ms: -5,
            ..Default::default()
        };
        let bad_id = v1::Observation { runner: "no".into(), ..good.clone() };
        let no_epoch = v1::Observation { epoch: None, ..good.clone() };
        // Only the cluster assigns the state `Lost`, so a host must not report it.
        let lost = v1::Observation { state: v1::RunnerState::Lost as i32, ..good.clone() };
        let converted = observations_from_proto(host, vec![bad_id, good, no_epoch, lost]);
        assert_eq!(converted.len(), 1);
        assert_eq!((converted[0].rev, converted[0].started_at), (3, None));
    }
}
