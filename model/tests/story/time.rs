//! The part of the fixed history (see `mod.rs`) for cluster version 6's changes to time and to waiting
//! runners: timestamps, the clock reset, quotas, launches for a named host, and `--no-queue`.

use stratavore_model::command::{EventRetention, Joiner, ResetClock, SetQuota, Trim};
use stratavore_model::{Actor, Command, DAY_MS, Entry, HostId, Role, RunnerId};

use super::super::lab::{Lab, admin};

/// Appends this part to the history of a cluster at version 6.
pub(super) fn story(lab: &mut Lab) {
    wrong_clocks(lab);
    let host = joined(lab, "old-name");
    lab.create_project("timely", 3).unwrap();
    let waiting = lab.launch("timely", 3);
    lab.set_quota("timely", 1).unwrap();
    lab.assign(waiting[2], host).unwrap_err();
    lab.kill(&waiting, false).unwrap();
    lab.set_quota("timely", 2).unwrap();
    let (pinned, huge) = (launched(lab, "old-name", 1), launched(lab, "", 1_000));
    let small = lab.launch("timely", 1)[0];
    lab.assign(small, host).unwrap();
    assert!(!lab.state.runner(huge).unwrap().admitted, "a runner that fits on no host lends its quota slot");
    let mut unqueued = lab.launch_command("timely", 3);
    (unqueued.no_queue, unqueued.spec.cpu_milli) = (true, 3000);
    lab.set_quota("timely", 9).unwrap();
    lab.apply_as_admin(Command::Launch(unqueued)).unwrap_err();
    lab.remove_host("old-name").unwrap();
    let again = joined(lab, "old-name");
    lab.assign(pinned, again).unwrap();
}

/// Joins and connects a host. The system redeems the token, because `Lab::join_host` acts as node 1, which
/// has been removed by now.
pub(super) fn joined(lab: &mut Lab, name: &str) -> HostId {
    let (token, id) = (lab.create_token(Role::Host), lab.fresh_host_id());
    let joiner = Joiner::Host { id, name: Some(name.parse().unwrap()), labels: Default::default(), slots: 2 };
    let redeem = lab.redeem_command(token, joiner);
    lab.apply_as_system(Command::RedeemToken(redeem)).unwrap();
    lab.connect(id, "boot-again", 1, vec![]);
    id
}

fn launched(lab: &mut Lab, host: &str, slots: u32) -> RunnerId {
    let mut launch = lab.launch_command("timely", 1);
    (launch.spec.host, launch.spec.slots) = (host.into(), slots);
    let id = launch.ids[0];
    lab.apply_as_admin(Command::Launch(launch)).unwrap();
    id
}

/// First an entry inside a batch has a wrong time. Then the leader's clock is wrong, and a user resets the cluster's clock.
fn wrong_clocks(lab: &mut Lab) {
    let part = |at| {
        let quota = SetQuota { project: "web".parse().unwrap(), max_runners: 20 };
        Entry { actor: admin(), request_id: None, at, term: None, command: Command::SetQuota(quota) }
    };
    let wrong = part(lab.now.plus(3 * DAY_MS));
    let batch = Entry { actor: Actor::System, command: Command::Batch(vec![wrong]), ..part(lab.now) };
    lab.apply_entry(&batch);
    assert_eq!(lab.state.now(), lab.now);
    let (true_time, request) = (lab.now, lab.request_id_with_age(0));
    lab.launch_with_request("web", request).unwrap();
    lab.advance_clock(3 * DAY_MS);
    let events = EventRetention { age_ms: 0, count: 0, bytes: 0 };
    lab.apply_as_system(Command::Trim(Trim { elapsed_ms: DAY_MS, events })).unwrap();
    lab.now = true_time.plus(1000);
    lab.apply_as_admin(Command::ResetClock(ResetClock { to: ResetClock::LEADER_TIME })).unwrap();
    lab.launch_with_request("web", request).unwrap_err();
}
