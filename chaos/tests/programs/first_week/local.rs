//! Tests that the local cluster of `stratavore up` can be managed from a later login session.

use std::fs;

use rustix::process::Signal;
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::ran::run;

use super::words;

#[test]
fn removed_nodes_and_hosts_stay_down_and_a_purge_from_another_login_leaves_nothing() {
    let mut farm = LocalFarm::empty();
    let unset = ["CONTEXT", "CLUSTER", "OUTPUT", "DETACH_KEYS", "LOG_LEVEL", "DAEMON__GRPC_PORT"];
    farm.environment.extend(unset.map(|name| (format!("STRATAVORE_{name}").into(), "".into())));
    farm.up(&words("--nodes 3 --agents 2")).ok();
    for line in [
        "cluster remove 3 --allow-even",
        "hosts remove agent-2",
        "new web",
        "launch web -- cat",
        "wait web-1 --for running",
    ] {
        farm.bare(&words(line)).ok();
    }
    let state = farm.path("home/.local/state/stratavore/local");
    eventually_true("the supervisor to stop restarting the removed node and agent", SOON, || {
        fs::read_to_string(state.join("logs/supervisor.log")).unwrap().matches("is not started again").count()
            == 2
    });
    farm.up(&[]).ok().says(&["2 nodes, 1 host", "node-3 was removed"]);

    let sockets =
        ["agent-1", "agent-2"].map(|agent| fs::read_to_string(state.join(agent).join("sockets")).unwrap());
    run(farm.bare_command(&words("down --purge")).env_remove("XDG_RUNTIME_DIR")).ok();
    farm.leaves_no_process();
    assert!(sockets.iter().all(|dir| !fs::exists(dir).unwrap()), "{sockets:?}");
}

#[test]
fn up_installs_a_service_and_names_the_settings_that_it_cannot_apply() {
    let mut farm = LocalFarm::empty();
    let bin = farm.path("bin");
    fs::create_dir_all(&bin).unwrap();
    for program in ["systemctl", "loginctl"] {
        std::os::unix::fs::symlink("/bin/true", bin.join(program)).unwrap();
    }
    farm.environment.push(("PATH".into(), format!("{}:/usr/bin:/bin", bin.display()).into()));
    let said = farm.up(&["--service"]).ok().stderr;
    let unit =
        fs::read_to_string(said.split_once("installed ").unwrap().1.split(';').next().unwrap()).unwrap();
    let wanted = unit.lines().find_map(|line| line.strip_prefix("ConditionPathExists=")).unwrap();
    assert!(fs::exists(wanted).unwrap());
    assert!(!farm.bare(&words("up --keep-context")).ok().stderr.contains("changes"));
    farm.environment.push(("STRATAVORE_AGENT__RETAIN_DAYS".into(), "1".into()));
    farm.bare(&words("up --grpc-port 1"))
        .ok()
        .says(&["ignoring --grpc-port", "changes to stratavore_agent__retain_days"]);
    farm.bare(&["down"]).ok();
    assert!(!fs::exists(wanted).unwrap());
}

#[test]
fn one_question_turns_docker_on_and_the_setting_survives_a_restart() {
    let farm = LocalFarm::empty();
    let await_off = |expected: bool| {
        eventually_true("the host to report its Docker setting", SOON, || {
            let hosts = farm.bare(&words("hosts -o json")).ok().items("HostList");
            hosts[0]["state"] == "ready" && hosts[0].to_string().contains("no-docker:off") == expected
        });
    };
    let script = "git init -q; echo 'services: {search: {image: localhost/search}}' >compose.yaml
        printf 'workspace: {services: compose.yaml}\\nchecks: test -e compose.yaml' >.stratavore.yaml
        git add .; git -c user.name=a -c user.email=a@example.com commit -qm first";
    run(farm.command("/bin/sh".as_ref()).args(["-ec", script]).current_dir(farm.work())).ok();
    let mut init = farm.bare_command(&words("init --yes"));
    init.current_dir(farm.work());
    farm.up(&[]).ok();
    run(&mut init).says(&["no host offers docker", "stratavore up --docker"]);
    await_off(true);

    let mut terminal = farm.terminal_of(&init, 40, 200);
    terminal.shows("Turn it on for this cluster?");
    terminal.type_bytes(b"y\r");
    await_off(false);
    terminal.signal(Signal::KILL);
    terminal.wait();
    farm.bare(&["down"]).ok();
    farm.up(&[]).ok();
    await_off(false);
    farm.up(&["--docker=false"]).ok();
    await_off(true);
    farm.bare(&["down"]).ok();
}
