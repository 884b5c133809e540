//! A sample host record for the tests that encode a value and decode it again. The field values are arbitrary.

use std::collections::BTreeMap;

use stratavore_model::{self as model, Epoch, Millis, NodeId};

use super::{EPOCH, host_id, labels, runner_id};

/// A record with every optional field set.
pub(super) fn full_row() -> model::HostRecord {
    model::HostRecord {
        id: host_id(),
        name: "h".parse().unwrap(),
        state: model::HostState::Unreachable,
        labels: labels(),
        slots: 1,
        cpu_milli: 2,
        memory_bytes: 3,
        features: vec!["f".into()],
        kill_mechanism: model::KillMechanism::Unknown,
        boot_id: "b".into(),
        previous_boot_id: "a".into(),
        host_epoch: Some(EPOCH),
        connection: 4,
        gateway: Some(NodeId(5)),
        cordoned: true,
        spki: [6; 32],
        joined_at: Millis(7),
        since: Millis(8),
        agent_version: "v".into(),
        ended_host_epoch: Some(Epoch { index: 76, ..EPOCH }),
        covered: BTreeMap::from([(runner_id(), EPOCH)]),
        rebooted: Some(model::Reboot { old: Epoch { index: 75, ..EPOCH }, at: EPOCH }),
        // `Bounding`: the host has yet to confirm that it will kill its runners if it loses contact for too long.
        lease: model::HostLease { ttl_ms: 9, bound: model::LeaseBound::Bounding, max_extension_ms: 10 },
        is_runner_list_missing: true,
        draining: true,
        cloned: true,
        unknown_runners: 11,
        resources: [("gpu".into(), 4)].into(),
        taints: vec!["gpu".into()],
        memory_pressure: true,
        quiet_tasks: vec![runner_id()],
        unsaved_session: Some("s".into()),
        unsaved_runs: vec![model::pool::UnsavedRun {
            session: uuid::Uuid::from_u128(7),
            epoch: Epoch { incarnation: 1, index: 2 },
            name: "s".into(),
        }],
    }
}
