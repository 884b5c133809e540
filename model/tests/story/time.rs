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
    let served = lab.launch("timely", 1)[0];
    lab.assign(served, host).unwrap();
    assert!(!lab.state.runner(huge).unwrap().admitted, "its quota place is lent");
    let mut at_once = lab.launch_command("timely", 3);
    (at_once.no_queue, at_once.spec.cpu_milli) = (true, 3000);
    lab.set_quota("timely", 9).unwrap();
    lab.user(Command::Launch(at_once)).unwrap_err();
    lab.remove_host("old-name").unwrap();
    let again = joined(lab, "old-name");
    lab.assign(pinned, again).unwrap();
}

/// Joins and connects a host. The system redeems the token, because `Lab::join_host` acts as node 1, which
/// has been removed by now.
pub(super) fn joined(lab: &mut Lab, name: &str) -> HostId {
    let (token, id) = (lab.token(Role::Host), lab.fresh_host_id());
    let joiner = Joiner::Host { id, name: Some(name.parse().unwrap()), labels: Default::default(), slots: 2 };
    let redeem = lab.redeem_command(token, joiner);
    lab.system(Command::RedeemToken(redeem)).unwrap();
    lab.connect(id, "boot-again", 1, vec![]);
    id
}

fn launched(lab: &mut Lab, host: &str, slots: u32) -> RunnerId {
    let mut launch = lab.launch_command("timely", 1);
    (launch.spec.host, launch.spec.slots) = (host.into(), slots);
    let id = launch.ids[0];
    lab.user(Command::Launch(launch)).unwrap();
    id
}

/// First one part of a batch has a wrong time, then the leader has, and then a user resets the clock.
fn wrong_clocks(lab: &mut Lab) {
    let part = |at| {
        let quota = SetQuota { project: "web".parse().unwrap(), max_runners: 20 };
        Entry { actor: admin(), request_id: None, at, term: None, command: Command::SetQuota(quota) }
    };
    let wrong = part(lab.now.plus(3 * DAY_MS));
    let whole = Entry { actor: Actor::System, command: Command::Batch(vec![wrong]), ..part(lab.now) };
    lab.apply_entry(&whole);
    assert_eq!(lab.state.now(), lab.now);
    let (right, asked) = (lab.now, lab.v7(0));
    lab.launch_with_request("web", asked).unwrap();
    lab.pass(3 * DAY_MS);
    let events = EventRetention { age_ms: 0, count: 0, bytes: 0 };
    lab.system(Command::Trim(Trim { elapsed_ms: DAY_MS, events })).unwrap();
    lab.now = right.plus(1000);
    lab.user(Command::ResetClock(ResetClock { to: ResetClock::BY_LEADER })).unwrap();
    lab.launch_with_request("web", asked).unwrap_err();
}
