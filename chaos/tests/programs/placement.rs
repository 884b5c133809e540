//! Tests how resources, taints, conditions and spreading choose a runner's host, and that dry runs predict the choice.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::ran::Ran;
use stratavore_chaos::spawned::Spawned;

fn cli(farm: &LocalFarm, line: &str) -> Ran {
    farm.cli(&line.split(' ').collect::<Vec<_>>())
}

fn host_of(farm: &LocalFarm, runner: &str) -> String {
    text(&cli(farm, &format!("wait {runner} --for running -o json")).ok().items("RunnerList")[0], "host")
}

fn prints(farm: &LocalFarm, line: &str, words: &[&str]) {
    let ran = cli(farm, line).ok();
    assert!(words.iter().all(|word| ran.stdout.contains(word)), "{words:?} are not in {ran}");
}

#[test]
fn resources_are_counted_taints_keep_others_away_and_the_advice_helps() {
    let farm = Plan::default().agents(2).start();
    farm.project("web");
    cli(&farm, "launch web --resource gpu -- cat")
        .refused(6, &["neither a host nor the cluster", "hosts resources"]);
    cli(&farm, "hosts resources host-1 gpu=2").ok();
    prints(&farm, "hosts taint host-1 costly", &["gpu=0/2", "costly"]);
    cli(&farm, "launch web --name plain --count 2 -- cat").ok();
    assert_eq!([host_of(&farm, "plain-1"), host_of(&farm, "plain-2")], ["host-0"; 2]);
    prints(
        &farm,
        "launch web --resource gpu=2 --require host:host-1 --dry-run -- cat",
        &["would wait", "for host-1: launch with --tolerate costly"],
    );
    cli(&farm, "launch web --name big --count 2 --resource gpu=2 --tolerate costly -- cat").ok();
    assert_eq!(host_of(&farm, "big-1"), "host-1");
    prints(&farm, "explain big-2", &["0 of 2 gpu free, 2 needed", "wait for 2 more of its gpu"]);
    prints(&farm, "describe big-2", &["--resource gpu=2 --tolerate costly"]);
    cli(&farm, "kill big-1").ok();
    assert_eq!(host_of(&farm, "big-2"), "host-1");

    cli(&farm, "cluster resources licence=1").ok();
    cli(&farm, "launch web --name licensed --count 2 --resource licence -- cat").ok();
    host_of(&farm, "licensed-1");
    prints(&farm, "explain licensed-2", &["the cluster has 0 of 1 licence free"]);
    cli(&farm, "launch web --resource licence --no-queue -- cat").refused(6, &["shared resources"]);
    cli(&farm, "cluster resources licence=2").ok();
    host_of(&farm, "licensed-2");
    assert_eq!(cli(&farm, "cluster resources -o json").ok().items("SharedResourceList")[0]["used"], 2);

    for (line, code, words) in [
        ("launch web --resource licence=3", 6, "the cluster has 2 licence"),
        ("launch web --resource gpu=-1", 2, "whole number"),
        ("launch web --resource memory=1", 2, "--memory"),
        ("launch web --require zone:a", 2, "is not a condition"),
        ("launch web --require ssd --forbid ssd", 2, "both required and forbidden"),
        ("launch web --group a --require group:a", 2, "could never start"),
        ("launch web --group other/a", 2, "not a valid name for a group"),
        ("launch nope --dry-run", 3, "nope"),
        ("hosts resources host-0 gpu=99999999999", 2, "larger units"),
        ("hosts resources host-0 licence=1", 2, "a resource of the cluster"),
        ("cluster resources gpu=1", 2, "a resource of host host-1"),
        ("hosts taint host-0 a=b", 2, "not a valid name"),
    ] {
        cli(&farm, line).refused(code, &[words]);
    }
}

#[test]
fn groups_are_spread_kept_apart_and_joined_as_the_dry_run_said() {
    let farm = Plan::default().agents(3).start();
    farm.project("web");
    for (host, zone) in [(0, "a"), (1, "a"), (2, "b")] {
        cli(&farm, &format!("hosts label host-{host} zone={zone}")).ok();
    }
    let launch = "launch web --name shard --count 4 --group shards --spread zone";
    let previewed = cli(&farm, &format!("{launch} --dry-run -o json -- cat")).ok().json();
    assert!(
        farm.runners().is_empty() && farm.events().iter().all(|event| event["type"] != "runner.launched")
    );
    cli(&farm, &format!("{launch} -- cat")).ok();
    let hosts = [1, 2, 3, 4].map(|number| host_of(&farm, &format!("shard-{number}")));
    assert_eq!(hosts.iter().filter(|host| *host == "host-2").count(), 2, "{hosts:?}");
    assert_eq!([0, 1, 2, 3].map(|at| text(&previewed["runners"][at], "host")), hosts);

    cli(&farm, "launch web --name app --require group:db -- cat").ok();
    prints(&farm, "explain app", &["start a runner of group web/db there"]);
    cli(&farm, "launch web --name db --group db --prefer zone=b --forbid group:noisy -- cat").ok();
    assert_eq!([host_of(&farm, "db"), host_of(&farm, "app")], ["host-2"; 2]);
    let tasks = farm.path("tasks.yaml");
    fs::write(&tasks, "- {name: noisy, group: noisy, require: [zone=b]}\n- {name: calm, avoid: zone=a}\n")
        .unwrap();
    let expected = ["has a runner that forbids group web/noisy", "start on host-2"];
    prints(&farm, &format!("launch web -f {} --dry-run -- cat", tasks.display()), &expected);
    // A dry run neither creates the project nor uploads the files.
    prints(&farm, &format!("launch fresh --from {} --dry-run -- cat", farm.work().display()), &["start on"]);
    assert_eq!(cli(&farm, "projects -o json").ok().items("ProjectList").len(), 1);
}

#[test]
fn a_runner_waits_for_the_version_that_it_requires() {
    let mut farm = Plan::default().agents(0).start();
    farm.project("web");
    let bin = farm.path("bin");
    fs::create_dir_all(&bin).unwrap();
    let install = |version: &str| {
        fs::write(bin.join("new"), format!("#!/bin/sh\necho tool version {version}\n")).unwrap();
        fs::set_permissions(bin.join("new"), fs::Permissions::from_mode(0o755)).unwrap();
        fs::rename(bin.join("new"), bin.join("tool")).unwrap();
    };
    install("1.9.4");
    farm.join_agent("host-0", &farm.path("a0"));
    let mut command = farm.agent_command(0);
    command
        .env("PATH", format!("{}:/usr/bin:/bin", bin.display()))
        .env("STRATAVORE_AGENT__PROGRAMS", "git, tool");
    let _agent = Spawned::start("agent", &mut command, &farm.path("logs/agent-0.log"));
    cli(&farm, "launch web --name needy --require program:tool>=1.10 --require program:git>=2 -- cat").ok();
    eventually_true("`explain` to show the installed version", SOON, || {
        cli(&farm, "explain needy").ok().stdout.contains("(it has 1.9.4)")
    });
    install("1.10.0");
    assert_eq!(host_of(&farm, "needy"), "host-0");
    cli(&farm, "kill needy").ok();
}
