//! The part of the fixed history (see `mod.rs`) for cluster version 7.

use stratavore_model::{Code, Command, Exit, HostId, OnDisconnect, RestartPolicy, RunnerSpec, RunnerState};
use uuid::Uuid;

use super::super::lab::{Lab, WAIT_FOR_LEASE_MS, admin};
use super::ends::place;
use super::time::joined;

/// Launches under version 6, and returns the id of the request.
pub(super) fn under_way(lab: &mut Lab) -> Uuid {
    lab.create_project("seven", 20).unwrap();
    let request = lab.request_id_with_age(0);
    lab.launch_with_request("seven", request).unwrap();
    request
}

pub(super) fn story(lab: &mut Lab, outstanding: Uuid) {
    requests(lab, outstanding);
    for host in lab.state.hosts_without_runner_list().collect::<Vec<_>>() {
        lab.remove_host(&host.to_string()).unwrap();
    }
    let host = joined(lab, "seventh");
    first_deadline(lab, host);
    copied(lab, host);
    super::messages::life(lab);
    super::repositories::life(lab);
    super::pulls::life(lab);
    super::pools::life(lab);
    super::workflows::life(lab);
}

/// A request is retried across the upgrade, and an id is reused with an option that version 6 could not tell from the first.
fn requests(lab: &mut Lab, outstanding: Uuid) {
    lab.launch_with_request("seven", outstanding).unwrap();
    let request = Some(lab.request_id_with_age(0));
    let refusals = [(true, false), (false, true)].map(|(no_stdin, together)| {
        let mut launch = lab.launch_command("seven", 1);
        launch.spec = RunnerSpec { no_stdin, together, ..RunnerSpec::default() };
        lab.apply(admin(), request, Command::Launch(launch)).reply.rejected().map(|rejected| rejected.code)
    });
    assert_eq!(refusals, [None, Some(Code::RequestIdConflict)]);
    assert_eq!(lab.state.live_runner_count_of(&"seven".parse().unwrap()), 2);
}

/// A `keep` runner is stopped because its host never heard that its start was recorded.
fn first_deadline(lab: &mut Lab, host: HostId) {
    let (runner, epoch) = place(lab, host, OnDisconnect::Keep, RestartPolicy::Never);
    let mut ended = lab.build_observation(runner, epoch, 2, RunnerState::Terminated);
    ended.exit = Some(Exit { reason: "lease_expired".into(), ..Exit::default() });
    lab.report(host, vec![ended]).unwrap();
    assert_eq!(lab.state.runner(runner).unwrap().state, RunnerState::Pending);
}

/// A copy of the host boots between an order and its first report.
fn copied(lab: &mut Lab, host: HostId) {
    let runner = lab.launch("seven", 1)[0];
    lab.assign(runner, host).unwrap();
    lab.connect_seen(host, "boot-copy", 2, None, vec![]);
    assert_eq!(lab.confirm_reboot(host, WAIT_FOR_LEASE_MS).unwrap(), [runner]);
}
