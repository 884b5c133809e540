//! Converts a project's setup, and the orders and reports of setup tasks.

use stratavore_model::setup::{
    FailingTests, OriginKind, Repair, SetupOrder, SetupOrigin, SetupReport, StoredSetup,
};
use stratavore_proto::v1;

macro_rules! report {
    ($($field:ident),*) => {
        pub(super) fn report_from_proto(report: v1::SetupReport) -> SetupReport {
            SetupReport { $($field: report.$field),* }
        }

        pub(super) fn report_to_proto(report: SetupReport) -> v1::SetupReport {
            v1::SetupReport { $($field: report.$field),* }
        }
    };
}

report! {
    text, files, failure, output, failed_tests, by_agent, has_tests, notes, open_gates, changes_file, had_committed_file, refused
}

pub(super) fn origin_from_proto(origin: v1::SetupOrigin) -> SetupOrigin {
    let v1::SetupOrigin { kind, sources, outdated, branch, commit, has_uncommitted_sources } = origin;
    let kind = OriginKind::parse(&kind).unwrap_or_default();
    SetupOrigin { kind, sources, outdated, branch, commit, has_uncommitted_sources }
}

pub(super) fn origin_to_proto(origin: SetupOrigin) -> v1::SetupOrigin {
    let SetupOrigin { kind, sources, outdated, branch, commit, has_uncommitted_sources } = origin;
    v1::SetupOrigin { kind: kind.as_str().into(), sources, outdated, branch, commit, has_uncommitted_sources }
}

/// Only the leader starts automatic setups.
pub(super) fn order_from_proto(order: v1::SetupOrder) -> SetupOrder {
    SetupOrder {
        repair: match order.repair() {
            v1::SetupRepair::Unspecified => Repair::WhenNeeded,
            v1::SetupRepair::Never => Repair::Never,
            v1::SetupRepair::Always => Repair::Always,
        },
        failing_tests: match order.failing_tests() {
            v1::FailingTests::Unspecified => FailingTests::Tolerate,
            v1::FailingTests::Refuse => FailingTests::Refuse,
            v1::FailingTests::Record => FailingTests::Record,
        },
        waive: order.waive,
        workspace_lines: order.workspace_lines,
        is_automatic: false,
        offers_pull: false,
    }
}

pub(super) fn order_to_proto(order: &SetupOrder) -> v1::SetupOrder {
    let repair = match order.repair {
        Repair::WhenNeeded => v1::SetupRepair::Unspecified,
        Repair::Never => v1::SetupRepair::Never,
        Repair::Always => v1::SetupRepair::Always,
    };
    let failing_tests = match order.failing_tests {
        FailingTests::Tolerate => v1::FailingTests::Unspecified,
        FailingTests::Refuse => v1::FailingTests::Refuse,
        FailingTests::Record => v1::FailingTests::Record,
    };
    v1::SetupOrder {
        repair: repair.into(),
        failing_tests: failing_tests.into(),
        waive: order.waive.clone(),
        workspace_lines: order.workspace_lines.clone(),
        is_automatic: order.is_automatic,
    }
}

pub(crate) fn stored_to_proto(stored: &StoredSetup) -> v1::StoredSetup {
    v1::StoredSetup { text: stored.text.clone(), files: stored.files.clone() }
}
