//! Sample runner rows for the tests that encode a value and decode it again. The field values are arbitrary.

use std::sync::Arc;

use stratavore_model::{self as model, Actor, Millis};
use uuid::Uuid;

use super::{EPOCH, host_id, runner_id, runner_spec, sample_exit};

/// A sample record of one past run of a runner: where it ran and how it ended.
fn past_run() -> model::PastStart {
    model::PastStart { epoch: EPOCH, host: host_id(), exit: Arc::new(sample_exit()) }
}

/// A row with every optional field set.
pub(super) fn full_row() -> model::RunnerRecord {
    model::RunnerRecord {
        id: runner_id(),
        name: "n".parse().unwrap(),
        project: "p".parse().unwrap(),
        spec: Arc::new(runner_spec()),
        state: model::RunnerState::Paused,
        lost: Some(model::LostReason::NotListed),
        want: model::Want::Stop { force: false },
        restart_wanted: true,
        admitted: true,
        queued: model::QueuePlace { index: 1, ordinal: 2 },
        epoch: Some(EPOCH),
        host: Some(host_id()),
        pinned: Some(host_id()),
        rev: 3,
        pid: 4,
        kill_mechanism: model::KillMechanism::Cgroup,
        exit: Some(Arc::new(sample_exit())),
        reason: "r".into(),
        created_at: Millis(5),
        started_at: Some(Millis(6)),
        ended_at: Some(Millis(7)),
        created_by: Actor::User("u".parse().unwrap()),
        request_id: Some(Uuid::from_u128(8)),
        ordinal: 9,
        stop_request_id: Some(Uuid::from_u128(10)),
        restarts: 11,
        settled: true,
        on_disconnect: model::OnDisconnect::Stop,
        hold_ms: 12,
        retry: Some(model::Retry {
            attempts: 13,
            not_before: Millis(14),
            placed_at: Millis(15),
            last: Some(past_run()),
            involuntary_restarts: 17,
        }),
        placed_in_incarnation: Some(16),
        earlier: vec![past_run(), past_run()],
        // Facts about the runner's current run. Most of them affect what happens when that run ends.
        run_details: model::RunDetails {
            is_moving: true,
            killed_in_incarnation: Some(18),
            // Set if the host has reported a reboot since the runner started. The report might come from a clone of the machine,
            // while the original still runs the runner. So the runner counts as ended only after its hold. `max_extension_ms` is
            // the most that cluster maintenance might have added to the hold.
            boot: Some(model::EarlierBoot {
                host_epoch: EPOCH,
                max_extension_ms: 19,
                might_lack_deadline: true,
            }),
            deadline: Some(Millis(21)),
            overdue: true,
            share: model::quota::Share { cpu_milli: 22, memory_bytes: 23 },
            parked: Some(model::session::parking::Parked {
                reason: model::session::parking::Reason::Budget,
                room_for: Some(runner_id()),
                request: model::spending::Cost { tokens: 22, micro_usd: 23 },
            }),
            nominated: Some(host_id()),
            is_paused: true,
            awaits_predecessors: true,
        },
    }
}

/// A row in which most optional fields are unset, including those that the first version of the storage format did not have.
pub(super) fn sparse_row() -> model::RunnerRecord {
    model::RunnerRecord {
        want: model::Want::Run,
        lost: None,
        exit: None,
        retry: None,
        placed_in_incarnation: None,
        earlier: Vec::new(),
        run_details: model::RunDetails::default(),
        ..full_row()
    }
}
