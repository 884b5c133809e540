//! Tests priorities, batches, launch files, schedules and run-time limits.

use std::fs;

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn state(farm: &LocalFarm, name: &str) -> String {
    text(&farm.cli(&["describe", name, "-o", "json"]).ok().items("RunnerList")[0], "state")
}

#[test]
fn a_higher_priority_goes_first_and_a_batch_waits_until_all_of_it_fits() {
    let farm = Plan::default().slots(2).start();
    farm.project("web");
    for line in [
        "launch web --count 2 --name first -- cat",
        "wait first-2 --for running",
        "launch web --name low --priority -1 -- cat",
        "launch web --name high --priority 5 -- cat",
        "kill first-1",
        "wait high --for running",
    ] {
        farm.cli(&words(line)).ok();
    }
    assert_eq!(state(&farm, "low"), "pending");
    farm.cli(&words("kill low high")).ok();
    farm.cli(&words("launch web --count 2 --together --name both -- cat")).ok();
    assert!(
        farm.cli(&words("explain both-1")).ok().stdout.contains("2 start together, and there is room for 1")
    );
    farm.cli(&words("kill first-2")).ok();
    let epochs = ["both-1", "both-2"].map(|name| {
        farm.cli(&["wait", name, "--for", "running", "-o", "json"]).ok().items("RunnerList")[0]["epoch"]
            .clone()
    });
    assert_eq!(epochs[0], epochs[1]);
    farm.cli(&words("launch web --count 101 --together")).refused(6, &["may have 100"]);
    for priority in ["10", "-10", "high"] {
        farm.cli(&["launch", "web", "--priority", priority]).refused(2, &["priority"]);
    }
    farm.cli(&words("projects set web --weight 0")).refused(2, &["between 1 and 1000"]);
    assert_eq!(
        farm.cli(&words("projects set web --weight 3 -o json")).ok().items("ProjectList")[0]["weight"],
        3
    );
}

#[test]
fn a_launch_file_is_validated_before_anything_starts_and_can_be_retried() {
    let farm = LocalFarm::start();
    farm.project("web");
    let good = "\u{feff}- name: 007\r\n  task: -n $HOME; é\r\n  Max_Runtime: 1h\r\n\r\n-\r\n- {name: b, task: 'two', env: {WHO: no}, no-tty: Yes, together: true}\r\n";
    let id = uuid::Uuid::now_v7();
    let launch = |more: &str| {
        fs::write(farm.work().join("jobs.yaml"), [good, more].concat()).unwrap();
        let line = format!("launch web -f jobs.yaml -e WHO=all --request-id {id} -- sh -c");
        farm.cli(&[&words(&line)[..], &["echo \"$WHO $0\""]].concat())
    };
    for (entry, cause) in [
        ("- nmae: c", "nmae is not a key"),
        ("- memory: much", "512m"),
        ("- env: {V: 3.10}", "quotes"),
        ("- project: wbe", "no project wbe"),
    ] {
        launch(entry).refused(2, &["entry 3", cause]);
    }
    assert!(farm.runners().is_empty());
    launch("- host: nowhere").refused(3, &["entry 3 failed"]);
    launch("- host: host-0").ok();
    assert_eq!(farm.runners().len(), 3);
    assert_eq!(
        ["007", "b"].map(|name| farm.cli(&["logs", "-f", name]).ok().stdout),
        ["all -n $HOME; é\n", "no two\n"]
    );
}

#[test]
fn schedules_fire_once_and_max_runtime_is_enforced_although_the_leader_dies() {
    let mut farm = Plan::default().nodes(3).start();
    farm.project("web");
    for (flag, value, cause) in [
        ("--cron", "61 * * * *", "not a cron pattern"),
        ("--cron", "0 0 30 2 *", "no future date"),
        ("--at", "2001-01-01", "in the past"),
    ] {
        farm.cli(&["launch", "web", flag, value]).refused(2, &[cause]);
    }
    farm.cli(&words("launch web --cron @daily --time-zone Mars/Base")).refused(2, &["mars/base"]);
    let limited = text(&farm.launch("web", &words("--max-runtime 3s --restart always"), &["cat"]), "id");
    let every_second =
        ["web", "--cron", "* * * * * *", "--time-zone", "Asia/Tokyo", "-o", "json", "--", "sleep", "100000"];
    let cron = text(&farm.cli(&every_second).ok().items("ScheduleList")[0], "id");
    for seconds in 1..=4 {
        farm.cli(&["launch", "web", "--at", &format!("{seconds}s"), "--", "true"]).ok();
    }
    farm.kill_node_at(farm.leader());
    eventually_true("only the cron schedule to be left, waiting for its runner", SOON, || {
        let left = farm.cli_until_ok(&words("schedules -o json")).items("ScheduleList");
        left.len() == 1 && left[0]["skipped"] == "still_running"
    });
    assert_eq!(farm.await_runner(&limited, "terminated")["reason"], "max_runtime");
    let count =
        |program: &str| farm.runners().iter().filter(|runner| runner["command"][0] == program).count();
    assert_eq!((count("true"), count("sleep")), (4, 1));
    farm.cli(&words("kill all")).ok();
    eventually_true("the next launch of the cron schedule", SOON, || count("sleep") == 2);
    farm.cli(&["schedules", "remove", &cron]).ok();
    assert!(farm.cli(&words("schedules -o json")).ok().items("ScheduleList").is_empty());
}
