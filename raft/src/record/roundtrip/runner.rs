//! Sample rows of runners for the round-trip tests. The values are arbitrary.

use std::sync::Arc;

use stratavore_model::{self as model, Actor, Millis};
use uuid::Uuid;

use super::{EPOCH, exit, host, runner, spec};

fn last_start() -> model::LastStart {
    model::LastStart { epoch: EPOCH, host: host(), exit: Arc::new(exit()) }
}

/// A row with every optional field set.
pub(super) fn full_row() -> model::RunnerRecord {
    model::RunnerRecord {
        id: runner(),
        name: "n".parse().unwrap(),
        project: "p".parse().unwrap(),
        spec: Arc::new(spec()),
        state: model::RunnerState::Paused,
        lost: Some(model::Lost::NotListed),
        want: model::Want::Stop { force: false },
        restart_wanted: true,
        admitted: true,
        queued: model::QueuePlace { index: 1, ordinal: 2 },
        epoch: Some(EPOCH),
        host: Some(host()),
        pinned: Some(host()),
        rev: 3,
        pid: 4,
        fence: model::Fence::Cgroup,
        exit: Some(Arc::new(exit())),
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
            last: Some(last_start()),
            involuntary_restarts: 17,
        }),
        launched_in: Some(16),
        earlier: vec![last_start(), last_start()],
        marks: model::Marks {
            moves: true,
            killed_in: Some(18),
            boot: Some(model::EarlierBoot { host_epoch: EPOCH, widened_ms: 19 }),
            deadline: Some(Millis(21)),
            overdue: true,
            share: model::quota::Share { cpu_milli: 22, memory_bytes: 23 },
            parked: Some(model::parking::Parked {
                reason: model::parking::Reason::Budget,
                room_for: Some(runner()),
                request: model::spending::Cost { tokens: 22, micro_usd: 23 },
            }),
            nominated: Some(host()),
        },
    }
}

/// A row in which the fields added since the first version, and a few others, are unset.
pub(super) fn plain_row() -> model::RunnerRecord {
    model::RunnerRecord {
        want: model::Want::Run,
        lost: None,
        exit: None,
        retry: None,
        launched_in: None,
        earlier: Vec::new(),
        marks: model::Marks::default(),
        ..full_row()
    }
}
