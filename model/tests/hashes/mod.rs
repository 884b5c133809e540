//! From cluster version 7 on, different rows and requests have different hashes (rules P24, P25 in docs/internals/protocol.md).

use std::sync::Arc;

use proptest::prelude::*;
use stratavore_model::command::Finalize;
use stratavore_model::{Code, Command, Rejected, Reply, Row, RunnerRecord, RunnerSpec, State};
use uuid::Uuid;

use super::lab::{Lab, admin, lab_at_cluster_version};

fn lab_with_project(version: u32) -> Lab {
    let mut lab = lab_at_cluster_version(version);
    lab.create_project("web", 9).unwrap();
    lab
}

fn launch(lab: &mut Lab, request: Uuid, spec: RunnerSpec) -> Result<Reply, Rejected> {
    let mut launch = lab.launch_command("web", 1);
    launch.spec = spec;
    lab.apply(admin(), Some(request), Command::Launch(launch)).reply.into_result()
}

fn finalize(lab: &mut Lab) {
    lab.apply_as_admin(Command::Finalize(Finalize { version: 7 })).unwrap();
}

#[test]
fn p25_a_request_id_that_is_reused_with_another_option_is_refused() {
    let plain = RunnerSpec::default;
    for (first, second) in [
        (RunnerSpec { no_stdin: true, ..plain() }, RunnerSpec { together: true, ..plain() }),
        (RunnerSpec { max_runtime_ms: 60_000, ..plain() }, RunnerSpec { token_limit: 60_000, ..plain() }),
    ] {
        let mut lab = lab_with_project(7);
        let request = lab.request_id_with_age(0);
        let reply = launch(&mut lab, request, first.clone()).unwrap();
        assert_eq!(launch(&mut lab, request, second).unwrap_err().code, Code::RequestIdConflict);
        assert_eq!(launch(&mut lab, request, first).unwrap(), reply);
    }
}

#[test]
fn p25_a_request_that_is_retried_after_finalize_gets_its_first_reply() {
    for version in [5, 6] {
        let mut lab = lab_with_project(version);
        let (request, spec) = (lab.request_id_with_age(0), RunnerSpec::default());
        let reply = launch(&mut lab, request, spec.clone()).unwrap();
        finalize(&mut lab);
        assert_eq!(launch(&mut lab, request, spec.clone()).unwrap(), reply);
        let other = RunnerSpec { no_stdin: true, ..spec };
        assert_eq!(launch(&mut lab, request, other).unwrap_err().code, Code::RequestIdConflict);
        assert_eq!(lab.state.runners().len(), 1);
    }
}

#[test]
fn p24_after_finalize_stored_rows_give_the_same_digest_in_any_order() {
    let mut lab = lab_with_project(6);
    lab.launch("web", 3);
    finalize(&mut lab);
    let mut rows: Vec<Row> = lab.state.rows().collect();
    rows.reverse();
    assert_eq!(State::digest_of(rows.clone()), lab.state.digest());
    assert_eq!(State::from_rows(rows).digest(), lab.state.digest());
}

#[test]
fn p22_the_audit_chain_continues_across_finalize() {
    let mut lab = lab_with_project(6);
    finalize(&mut lab);
    lab.launch("web", 1);
    let events = lab.changes.events().iter();
    let head = events.fold(stratavore_model::CHAIN_START, |link, event| event.link_after(&link));
    assert_eq!(Some(head), lab.state.audit_head());
}

/// Specs that differ only in fields that can be skipped. The values are so few that they often fit another field too.
fn specs() -> impl Strategy<Value = RunnerSpec> {
    any::<[bool; 7]>().prop_map(|[rows, cols, priority, no_stdin, together, runtime, tokens]| RunnerSpec {
        rows: rows.into(),
        cols: cols.into(),
        priority: priority.into(),
        no_stdin,
        together,
        max_runtime_ms: runtime.into(),
        token_limit: tokens.into(),
        ..RunnerSpec::default()
    })
}

proptest! {
    #[test]
    fn p24_changing_a_row_changes_the_digest(one in specs(), other in specs()) {
        let mut lab = lab_with_project(7);
        lab.launch("web", 1);
        let digest_with = |spec: &RunnerSpec| State::digest_of(lab.state.rows().map(|row| match row {
            Row::Runner(runner) => RunnerRecord { spec: Arc::new(spec.clone()), ..(*runner).clone() }.into(),
            row => row,
        }));
        prop_assert_eq!(digest_with(&one) == digest_with(&other), one == other);
    }
}
