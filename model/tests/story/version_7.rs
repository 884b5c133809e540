//! The part of the fixed history (see `mod.rs`) for cluster version 7.

use stratavore_model::{Code, Command, RunnerSpec};
use uuid::Uuid;

use super::super::lab::{Lab, admin};

/// Launches under version 6, and returns the id of the request.
pub(super) fn under_way(lab: &mut Lab) -> Uuid {
    lab.create_project("seven", 20).unwrap();
    let request = lab.request_id_with_age(0);
    lab.launch_with_request("seven", request).unwrap();
    request
}

pub(super) fn story(lab: &mut Lab, outstanding: Uuid) {
    requests(lab, outstanding);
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
