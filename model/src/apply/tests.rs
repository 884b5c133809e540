//! Tests of the checks and guarantees that all entries share. `Lab` is an in-memory cluster to which a test applies commands.
//! A test name that starts with `p4_` refers to rule P4 in docs/internals/protocol.md, and so on.
//! `lab.request_id_with_age(ago_ms)` makes a request id (a UUID v7) that was created that long ago.

use super::*;
use crate::RunnerId;
use crate::command::{Kill, Launch, Selector, SetQuota};
use crate::lab::{Lab, admin, written};
use crate::time::DAY_MS;
use uuid::Uuid;

fn quota(project: &str, max_runners: u32) -> Command {
    Command::SetQuota(SetQuota { project: project.parse().unwrap(), max_runners })
}

fn entry(lab: &Lab, command: Command) -> Entry {
    Entry { actor: admin(), request_id: None, at: lab.now, term: None, command }
}

/// Stands in for the function that applies an entry, and panics halfway.
fn panicking(
    state: &mut State,
    _: &mut Changes,
    at: LogPosition,
    stamped: TimestampedEntry<'_>,
    counters: &mut Counters,
) -> Outcome {
    let mut tx = Tx::begin(state, at, stamped, *counters);
    // Do a part of a command's work, which touches every index, and then panic.
    let kill = Kill { selector: Selector::All, force: true };
    assert!(Command::Kill(kill).apply(&mut tx).is_ok());
    quota("web", 99).apply(&mut tx).ok();
    panic!("a simulated bug in the middle of a command (rule P23)");
}

#[test]
fn p23_a_panic_is_rolled_back_and_emits_an_alert() {
    let mut lab = Lab::new();
    let host = lab.add_connected_host("a", 4);
    lab.create_project("web", 2).unwrap();
    let runners = lab.launch("web", 3);
    lab.assign(runners[0], host).unwrap();
    lab.advance_clock(1000);
    let mut expected = lab.state.clone();
    let entry = entry(&lab, quota("web", 99));
    let entry = TimestampedEntry { entry: &entry, time: entry.at };
    let (mut changes, mut counters) = (Changes::new(), Counters::default());
    let at = LogPosition { index: lab.index + 1, term: lab.term };
    let outcome = transact_catching_panics(&mut lab.state, &mut changes, at, entry, &mut counters, panicking);
    assert_eq!(outcome.reply.rejected().unwrap().code, Code::InternalError);
    assert!(matches!(&outcome.events[..], [event] if event.kind == EventKind::SystemAlert));
    // The only changes are the clock and the segment (the row that counts events) with the alert.
    let touched: Vec<_> = changes.rows().map(|change| change.table).collect();
    assert_eq!(touched, [crate::Table::Clock, crate::Table::Segment]);
    let mut tx = Tx::begin(&mut expected, at, entry, Counters::default());
    tx.emit_event(EventKind::SystemAlert, &outcome.events[0].reason);
    tx.outcome = audit::REFUSED;
    tx.commit(&mut Changes::new(), &mut Counters::default());
    assert_eq!(lab.state, expected);
    assert_eq!(lab.state.digest(), lab.state.recomputed_digest());
}

#[test]
fn a_refusal_changes_nothing_not_even_the_clock() {
    let mut lab = Lab::new();
    lab.advance_clock(1000);
    let (before, _) = (lab.state.clone(), lab.changes.take());
    lab.as_node(quota("nope", 1)).unwrap_err();
    assert_eq!(lab.state, before);
    assert!(lab.changes.is_empty());
}

#[test]
fn p4_the_clock_never_goes_back() {
    let mut lab = Lab::new();
    lab.create_project("web", 1).unwrap();
    let before = lab.state.now();
    lab.now = before.minus(DAY_MS);
    lab.set_quota("web", 2).unwrap();
    assert_eq!(lab.state.now(), before);
}

#[test]
fn p25_a_retry_gets_the_first_reply_even_with_different_runner_ids() {
    let mut lab = Lab::new();
    lab.create_project("web", 5).unwrap();
    let request = lab.request_id_with_age(0);
    let first = lab.launch_with_request("web", request).unwrap();
    assert_eq!(lab.launch_with_request("web", request).unwrap(), first);
    assert_eq!(lab.state.runners().len(), 1);
    let mut other = lab.launch_command("web", 1);
    other.no_queue = true;
    let refused = lab.apply(admin(), Some(request), Command::Launch(other)).reply;
    assert_eq!(refused.rejected().unwrap().code, Code::RequestIdConflict);
    // The same id from another person is a different request.
    let token = lab.create_token(crate::Role::User);
    lab.join_user(token, "bob").unwrap();
    let launch = Command::Launch(lab.launch_command("web", 1));
    lab.apply(Actor::User("bob".parse().unwrap()), Some(request), launch);
    assert_eq!(lab.state.runners().len(), 2);
}

#[test]
fn p25_a_retry_of_a_large_launch_gets_its_ids_from_the_runner_rows() {
    let mut lab = Lab::new();
    lab.create_project("web", 500).unwrap();
    // The shifted numbers are the version and variant bits of a UUID v4, which contains no time.
    let request = Uuid::from_u128(4 << 76 | 2 << 62 | 12345);
    let launch = Command::Launch(lab.launch_command("web", 100));
    let first = lab.apply(admin(), Some(request), launch).reply;
    let retry: Launch = lab.launch_command("web", 100);
    assert_eq!(lab.apply(admin(), Some(request), Command::Launch(retry)).reply, first);
    let Reply::Launched { runners, .. } = first else { panic!("{first:?}") };
    assert_eq!(runners.len(), 100);
    // The reply to a retry still names runners that were killed since.
    lab.kill(&runners[..3], false).unwrap();
    let retry: Launch = lab.launch_command("web", 100);
    let again = lab.apply(admin(), Some(request), Command::Launch(retry)).reply;
    assert!(matches!(again, Reply::Launched { runners: same, .. } if same == runners));
}

#[test]
fn a_refused_request_may_be_tried_again() {
    let mut lab = Lab::new();
    let request = lab.request_id_with_age(0);
    let refused = lab.launch_with_request("web", request).unwrap_err();
    assert_eq!(refused.code, Code::ProjectNotFound);
    lab.create_project("web", 5).unwrap();
    lab.launch_with_request("web", request).unwrap();
}

#[test]
fn p25_ids_far_from_the_state_time_are_refused() {
    let mut lab = Lab::new();
    lab.create_project("web", 5).unwrap();
    let old = lab.request_id_with_age(DAY_MS + 1);
    assert_eq!(lab.launch_with_request("web", old).unwrap_err().code, Code::RequestIdExpired);
    let now = lab.now;
    lab.advance_clock(DAY_MS + 1);
    let future = lab.request_id_with_age(0);
    lab.now = now;
    assert_eq!(lab.launch_with_request("web", future).unwrap_err().code, Code::BadArgument);
}

#[test]
fn p25_a_dedup_row_is_small() {
    // A dedup row stores the reply to a request, for retries.
    let mut lab = Lab::new();
    lab.create_project("web", 500).unwrap();
    for count in [1, dedup::STORED_RUNNER_IDS_MAX, 400] {
        let request = lab.request_id_with_age(0);
        let launch = Command::Launch(lab.launch_command("web", count));
        lab.apply(admin(), Some(request), launch);
        let stored = lab.state.dedup_row(&admin(), request).unwrap().reply.clone();
        let StoredReply::Launched { runners, .. } = stored else { panic!("{stored:?}") };
        // Measure the ids as text, which is their longest stored form.
        assert!(runners.len() * (RunnerId::LENGTH + 2) <= 256);
    }
}

#[test]
fn a_batch_replies_to_each_entry_and_numbers_events_consecutively() {
    let mut lab = Lab::new();
    let good = create_project_entry("web", &lab);
    let duplicate = good.clone();
    let nested = entry(&lab, Command::Batch(vec![good.clone()]));
    let other = create_project_entry("other", &lab);
    let batch = entry(&lab, Command::Batch(vec![good, duplicate, nested, other]));
    let outcome = lab.apply_entry(&batch);
    let Reply::Batch(replies) = &outcome.reply else { panic!("{outcome:?}") };
    let codes: Vec<_> = replies.iter().map(|reply| reply.rejected().map(|r| r.code)).collect();
    assert_eq!(codes, [None, Some(Code::ProjectExists), Some(Code::NotAllowed), None]);
    let ordinals: Vec<_> = outcome.events.iter().map(|event| event.id.ordinal).collect();
    assert_eq!(ordinals, [0, 1, 2, 3], "refused entries emit events too");
}

fn create_project_entry(name: &str, lab: &Lab) -> Entry {
    let create = crate::command::CreateProject {
        name: name.parse().unwrap(),
        path: "/srv".into(),
        command: vec![],
        max_runners: 1,
        agent: String::new(),
        max_memory_bytes: 0,
        time_zone: String::new(),
        repository: None,
    };
    entry(lab, Command::CreateProject(create))
}

#[test]
fn p18_unknown_and_unauthorized_actors_are_refused() {
    let mut lab = Lab::new();
    let unknown_user = Actor::User("mallory".parse().unwrap());
    let refused = lab.apply(unknown_user, None, quota("web", 1)).reply;
    assert_eq!(refused.rejected().unwrap().code, Code::IdentityRemoved);
    let host = lab.add_connected_host("a", 1);
    assert_eq!(lab.as_host(host, quota("web", 1)).unwrap_err().code, Code::NotAllowed);
    assert_eq!(lab.as_node(quota("web", 1)).unwrap_err().code, Code::NotAllowed);
}

#[test]
fn the_recorded_changes_rebuild_the_state() {
    let mut lab = Lab::new();
    let host = lab.add_connected_host("a", 4);
    lab.create_project("web", 2).unwrap();
    let runners = lab.launch("web", 3);
    lab.assign(runners[0], host).unwrap();
    lab.kill(&runners[1..2], false).unwrap();
    assert_eq!(State::from_rows(written(&lab.changes)), lab.state);
}

/// Applies a batch whose only entry has a timestamp `ahead_ms` later than that of the batch.
fn apply_batch_with_entry_ahead(lab: &mut Lab, ahead_ms: u64) {
    let part = Entry { at: lab.now.plus(ahead_ms), ..entry(lab, quota("web", 7)) };
    let batch = Entry { actor: Actor::System, ..entry(lab, Command::Batch(vec![part])) };
    let Reply::Batch(replies) = lab.apply_entry(&batch).reply else { panic!("no batch") };
    assert!(replies[0].rejected().is_none(), "{replies:?}");
}

#[test]
fn p4_the_timestamp_of_a_batch_applies_to_all_its_entries() {
    let mut lab = Lab::new();
    lab.create_project("web", 1).unwrap();
    lab.advance_clock(1000);
    apply_batch_with_entry_ahead(&mut lab, 3 * DAY_MS);
    assert_eq!(lab.state.now(), lab.now);
    assert!(lab.changes.events().iter().all(|event| event.at <= lab.now));
}

#[test]
fn p22_before_version_6_an_entry_in_a_batch_uses_its_own_timestamp() {
    let mut lab = crate::lab::lab_at_cluster_version(5);
    lab.create_project("web", 1).unwrap();
    apply_batch_with_entry_ahead(&mut lab, 3 * DAY_MS);
    assert_eq!(lab.state.now(), lab.now.plus(3 * DAY_MS));
}

#[test]
fn p25_a_refusal_for_clock_skew_gives_cluster_time_and_advice() {
    let mut lab = Lab::new();
    lab.create_project("web", 5).unwrap();
    let (past_id, now) = (lab.request_id_with_age(3 * DAY_MS), lab.state.now());
    let refused = lab.launch_with_request("web", past_id).unwrap_err();
    assert_eq!((refused.code, refused.cluster_time), (Code::RequestIdExpired, Some(now)));
    assert!(
        refused.message.contains("this machine's clock") && refused.message.contains("3 days"),
        "{refused:?}"
    );
    assert!(refused.next.contains("stratavore cluster clock reset"), "{refused:?}");
    lab.advance_clock(3 * DAY_MS);
    let future_id = lab.request_id_with_age(0);
    lab.now = now;
    let refused = lab.launch_with_request("web", future_id).unwrap_err();
    assert_eq!((refused.code, refused.cluster_time), (Code::BadArgument, Some(now)));
    assert!(refused.message.contains("clock") && refused.message.contains("3 days ahead"), "{refused:?}");
}
