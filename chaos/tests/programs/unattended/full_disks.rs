//! A task outlasts a full store and a full disk on its host.

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_chaos::tmpfs::Tmpfs;

use super::{Night, TASK, plan, words};

#[test]
fn a_successor_waits_for_room_in_the_store() {
    let night = Night::start(
        SessionFarm::start(Plan::default().configured("sessions: {bytes_max: 8000000}\n"), 0),
        1,
        &[],
    );
    night.configure("");
    for name in ["ballast", "first"] {
        night.run(name, "", "run: head -c 2800000 /dev/urandom >made");
        night.result(name, "succeeded");
    }
    night
        .farm
        .cli(&words("launch web -d --name second --after first --isolation sandbox -- test -s made"))
        .ok();
    eventually_true("the wait", TIMEOUT, || {
        let logs = night.farm.cli(&words("logs second")).to_string();
        logs.contains("waiting: ") && logs.contains("sessions.bytes_max")
    });
    night.farm.cli(&words("sessions delete ballast --yes")).ok();
    night.result("second", "succeeded");
}

#[test]
fn a_task_whose_check_fails_on_a_full_disk_starts_again() {
    let mut night = Night::start(SessionFarm::start(plan(), 0), 0, &[]);
    let disk = Tmpfs::mount(&night.farm.disk(0), 400).unwrap();
    night.farm.add_host();
    night.farm.cli(&words("projects set web --evidence=false")).ok();
    // The pause lets the host forget that this task has written anything, for which it would stop the task.
    night.configure(&format!(
        "checks: {{rounds: 0, commands: 'sleep 15; {}; fallocate -l 50M /var/tmp/large'}}",
        night.server.gate("check")
    ));
    night.run("a", "", TASK);
    night.server.await_request("check");
    disk.fill();
    night.server.set("check", 200);
    eventually_true("the restart", TIMEOUT, || {
        night.farm.cli(&words("events --no-follow --since 0")).stdout.contains("disk_full")
    });
    disk.free();
    night.result("a", "succeeded");
    assert_eq!(night.farm.stub.requests().len(), 2);
    night.farm.cut_power();
}
