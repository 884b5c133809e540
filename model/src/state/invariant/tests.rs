//! Breaks the state on purpose, and checks that each invariant notices.

use super::*;
use crate::RowKey;
use crate::lab::Lab;
use crate::state::row::Row;

#[test]
fn an_invalid_runner_row_is_detected() {
    let mut lab = Lab::new();
    lab.create_project("web", 1).unwrap();
    let runners = lab.launch("web", 2);
    assert_eq!(check(&lab.state), []);
    let waiting = lab.state.runner(runners[1]).unwrap().clone();
    let invalid = RunnerRecord { admitted: true, lost: Some(LostReason::NotListed), ..waiting };
    let rows = lab.state.rows().filter(|row| row.key() != RowKey::Runner(invalid.id));
    let state = State::from_rows(rows.chain([Row::from(invalid.clone())]).collect::<Vec<_>>());
    assert_eq!(check(&state).len(), 1);
    let mut stale_digest = lab.state.clone();
    stale_digest.put(invalid.into());
    let violations = check(&stale_digest);
    assert!(violations.iter().any(|violation| violation.0.contains("digest")), "{violations:?}");
}

fn violations_text(rows: Vec<Row>) -> String {
    let violations: Vec<_> =
        check(&State::from_rows(rows)).into_iter().map(|violation| violation.0).collect();
    violations.join("\n")
}

/// The rows of a state, after `change` was applied to each of them.
fn rows_changed_by(state: &State, change: impl Fn(&mut Row)) -> Vec<Row> {
    let mut rows: Vec<_> = state.rows().collect();
    rows.iter_mut().for_each(change);
    rows
}

#[test]
fn p3_p7_a_covered_epoch_that_is_still_live_is_detected() {
    let mut lab = Lab::new();
    lab.create_project("web", 3).unwrap();
    let (host_a, _) = lab.two_hosts(4);
    let (runner, epoch) = lab.place_runner(host_a, OnDisconnect::Stop, true);
    assert_eq!(violations_text(lab.state.rows().collect()), "");
    let rows = rows_changed_by(&lab.state, |row| {
        if let Row::Host(host) = row
            && host.id == host_a
        {
            Arc::make_mut(host).covered.insert(runner, epoch);
        }
    });
    let violations = violations_text(rows);
    assert!(violations.contains("which a fence covered"), "{violations}");
    assert!(violations.contains("while covered runners remain"), "{violations}");
}

#[test]
fn invalid_host_and_node_rows_are_detected() {
    let mut lab = Lab::new();
    lab.two_hosts(4);
    type Change = fn(&mut HostRecord);
    let cases: [(Change, &str); 5] = [
        (|host| host.ended_host_epoch = host.host_epoch, "both a current and a fenced host epoch"),
        (|host| host.state = HostState::Removed, "is removed but has a host epoch"),
        (|host| host.is_runner_list_missing = true, "has not sent its runner list"),
        (|host| host.draining = true, "is draining but accepts new runners"),
        (|host| host.lease.bound = LeaseBound::Unbounded, "is not alone but has an unbounded lease"),
    ];
    for (change, expected) in cases {
        let violations = violations_text(rows_changed_by(&lab.state, |row| {
            if let Row::Host(host) = row {
                change(Arc::make_mut(host))
            }
        }));
        assert!(violations.contains(expected), "{expected}: {violations}");
    }
    let violations = violations_text(rows_changed_by(&lab.state, |row| {
        if let Row::Node(node) = row {
            Arc::make_mut(node).max_version = 1
        }
    }));
    let expected = format!("cannot apply cluster version {}", crate::NEWEST_CLUSTER_VERSION);
    assert!(violations.contains(&expected), "{violations}");
}

#[test]
fn p8_leaving_an_epoch_without_an_end_event_is_detected() {
    let mut lab = Lab::new();
    lab.create_project("web", 3).unwrap();
    let (host_a, _) = lab.two_hosts(4);
    let (runner, _) = lab.place_runner(host_a, OnDisconnect::Keep, true);
    let before = lab.state.clone();
    let raise_epoch = |row: &mut Row| {
        if let Row::Runner(record) = row {
            let record = Arc::make_mut(record);
            record.epoch = record.epoch.map(|epoch| Epoch { index: epoch.index + 1, ..epoch });
        }
    };
    let after = State::from_rows(rows_changed_by(&before, raise_epoch));
    let violations = check_step(&before, &after, &[]);
    assert!(violations.len() == 1 && violations[0].0.contains("without an end event"), "{violations:?}");
    let no_runners = State::from_rows(before.rows().filter(|row| !matches!(row, Row::Runner(_))));
    assert!(check_step(&before, &no_runners, &[])[0].0.contains("was deleted while on a host"));
    lab.remove_host("a").unwrap();
    let mut event = lab.changes.events().iter().find(|e| e.kind == EventKind::RunnerFailed).cloned().unwrap();
    let mut requeued = lab.state.runner(runner).unwrap().clone();
    requeued.epoch = None;
    let rows = rows_changed_by(&before, |row| {
        if let Row::Runner(record) = row {
            *record = Arc::new(requeued.clone())
        }
    });
    let after = State::from_rows(rows);
    assert_eq!(check_step(&before, &after, std::slice::from_ref(&event)), []);
    // One runner list both names a higher epoch and reports that this epoch has ended (rule P30).
    let mut later = event.clone();
    Arc::make_mut(&mut later).epoch = event.epoch.map(|epoch| Epoch { index: epoch.index + 1, ..epoch });
    let mut recovered = later.clone();
    Arc::make_mut(&mut recovered).kind = EventKind::RunnerRecovered;
    assert_eq!(check_step(&before, &after, &[recovered, later.clone()]), []);
    assert!(check_step(&before, &after, &[later])[0].0.contains("without an end event"));
    let failed = event.clone();
    Arc::make_mut(&mut event).kind = EventKind::RunnerFenced;
    assert!(check_step(&before, &after, &[failed, event])[0].0.contains("despite `Keep`"));
}
