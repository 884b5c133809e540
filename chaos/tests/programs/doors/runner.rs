//! Tests which requests a process inside a runner may make with the credential in `STRATAVORE_RUNNER_ACCESS`, without a
//! login.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::{Value, json};
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::TIMEOUT;

use super::light_project;
use super::peer::Peer;
use crate::roles::{person, words};

const VARIABLE: &str = "STRATAVORE_RUNNER_ACCESS";
const TELL: &str = "echo $STRATAVORE_RUNNER_ACCESS; exec cat";

/// Returns the credential that the runner's current start has printed.
fn access(farm: &LocalFarm, runner: &str) -> String {
    eventually("the runner to print its credential", SOON, || {
        Some(farm.cli(&["logs", runner]).stdout).filter(|said| said.ends_with('\n')).ok_or("none")
    })
    .trim()
    .into()
}

/// Builds a CLI command as it would run inside the runner: on its machine, under its user, and without a login.
fn inside(farm: &LocalFarm, access: &str, line: &[&str]) -> Command {
    let mut command = farm.bare_command(line);
    command.env(VARIABLE, access).env("XDG_CONFIG_HOME", farm.path("no-login"));
    command
}

#[test]
fn a_live_runner_controls_only_its_own_sessions_in_its_project_with_its_users_current_role() {
    let mut farm = LocalFarm::start();
    ["web", "other"].iter().for_each(|name| light_project(&farm, name));
    let bob = person(&farm, "bob", "--as operator");
    let line = words("launch web --name parent --no-tty --workspace scratch -e MINE=1 -o json -- sh -c");
    let launched = run(&mut farm.cli_command_as(&bob, &[&line[..], &[TELL]].concat())).ok();
    let parent = text(&launched.items("RunnerList")[0], "id");
    for line in ["launch web --name stranger --no-tty", "launch other --name foreign --no-tty"] {
        farm.cli(&words(line)).ok();
    }
    let own = access(&farm, "parent");
    let mut mcp = Peer::mcp(&mut inside(&farm, &own, &["mcp"]));
    let started = mcp.tool("start_session", json!({"prompt": "one", "name": "child", "wait_seconds": 200}));
    assert_eq!(
        (&started["answer"], &started["session"]["created_by"]),
        (&json!("Heard."), &json!("user/bob"))
    );
    assert_eq!(farm.cli(&words("exec child -- printenv MINE")).ok().stdout, "1\n");

    // The agent keeps its key, and the connection is made again.
    farm.kill_agent(0);
    farm.start_agent(0);
    eventually("the restarted agent to accept the credential", TIMEOUT, || {
        mcp.try_tool("list_sessions", json!({}))
    });
    let ask = |session: &str| json!({"session": session, "message": "two", "wait_seconds": 200});
    assert_eq!(mcp.tool("ask_session", ask("child"))["session"]["turns"], 2);
    assert_eq!(mcp.tool("stop_session", json!({"session": "child"}))["done"], true);
    assert_eq!(mcp.tool("ask_session", ask("child"))["session"]["turns"], 3);
    eventually("the audit to name person and runner", SOON, || {
        let audit = farm.cli(&words("audit list --actor bob -o json")).ok().stdout;
        let lines =
            ["from_runner=", "message from runner ", "stop from runner "].map(|how| format!("{how}{parent}"));
        if lines.iter().all(|line| audit.contains(line)) { Ok(()) } else { Err(audit) }
    });

    assert_eq!(
        mcp.tool("wait_for_session", json!({"session": "stranger", "wait_seconds": 200}))["done"],
        true
    );
    assert_eq!(mcp.tool("list_sessions", json!({}))["total"], 3);
    mcp.refused("ask_session", ask("stranger"), "which it has not started");
    mcp.refused("stop_session", json!({"session": "stranger"}), "which it has not started");
    mcp.refused("stop_session", json!({"session": "parent"}), "which it has not started");
    mcp.refused("ask_session", json!({"session": "child", "message": "/permissions"}), "slash");
    mcp.refused("read_session", json!({"session": "foreign"}), "outside of its project");
    mcp.refused("list_sessions", json!({"project": "other"}), "outside of its project");
    mcp.refused("start_session", json!({"prompt": "x", "project": "other"}), "outside of its project");
    no_other_command_gets_further(&farm, &own);

    farm.cli(&words("quotas set web max-runners 3")).ok();
    mcp.refused("start_session", json!({"prompt": "x"}), "has 3 of 3 runners");
    run(&mut inside(&farm, &own, &words("launch web --no-tty"))).refused(6, &["has 3 of 3 runners"]);
    farm.cli(&words("quotas set web max-runners 9")).ok();
    farm.cli(&words("budget set --scope session:parent total 0 --action stop")).ok();
    mcp.refused("start_session", json!({"prompt": "x"}), "is spent");

    farm.cli(&words("users set bob --as viewer")).ok();
    mcp.refused("list_sessions", json!({}), "needs the role developer");
    farm.cli(&words("users set bob --as developer --project other")).ok();
    mcp.refused("list_sessions", json!({}), "needs the role developer in project web");
    farm.cli(&words("users set bob --as developer --project web")).ok();
    mcp.tool("list_sessions", json!({}));

    let stranger = farm.runners().into_iter().find(|runner| runner["name"] == "stranger").unwrap();
    let runner = own.split(':').nth(2).unwrap();
    let forged =
        own.replace(runner, &format!("{}-{}", text(&stranger, "id"), runner.split_once('-').unwrap().1));
    run(&mut inside(&farm, &forged, &["sessions"])).refused(4, &["was not issued by this host"]);
    farm.cli(&["restart", "parent"]).ok();
    let next = eventually("the restarted runner's new credential", TIMEOUT, || {
        Some(access(&farm, "parent")).filter(|it| *it != own).ok_or("the old")
    });
    mcp.refused("list_sessions", json!({}), "started again");
    run(&mut inside(&farm, &next, &["sessions"])).ok();
    farm.cli(&["kill", "parent"]).ok();
    run(&mut inside(&farm, &next, &["sessions"])).refused(4, &["has ended"]);
    mcp.close();
}

/// Checks that the runner's credential allows no other command, although the runner's user is an operator.
fn no_other_command_gets_further(farm: &LocalFarm, access: &str) {
    let lines = [
        ("launch web --god=now", "--god"),
        ("launch web --priority 1", "priority"),
        ("launch web -- sh", "anything but a coding agent"),
        ("launch web -- claude --dangerously-skip-permissions", "without options"),
        ("launch web -e CLAUDE_CONFIG_DIR=/", "variables"),
        ("fork stranger", "a runner may not"),
        ("send child yes -k enter", "answer its questions"),
        ("send parent yes -k enter", "not started"),
        ("inbox answer 1234 allow", "may not call inboxservice"),
        ("attach child", "may not call"),
        ("exec child -- true", "may not call"),
        ("logs child", "may not call"),
        ("kill all", "a runner may not"),
        ("secrets list", "may not call"),
        ("budget set daily 5", "may not call"),
        ("quotas set web max-runners 99", "may not call"),
        ("hosts", "may not call"),
    ];
    for (line, error) in lines {
        run(&mut inside(farm, access, &words(line))).refused(4, &[error]);
    }
}

/// Sends all calls at once, kills the leader as soon as the first has returned, and restarts it when all have. Returns their results.
fn call_while_the_leader_dies(
    farm: &mut LocalFarm,
    mcp: &mut Peer,
    tool: &str,
    calls: &[Value],
) -> Vec<Value> {
    let (leader, mut results) = (farm.leader(), Vec::new());
    for arguments in calls {
        mcp.begin("tools/call", json!({"name": tool, "arguments": arguments}));
    }
    for at in 0..calls.len() {
        let mut response = mcp.until("result", |message| message.get("id").is_some());
        assert_eq!(response["result"]["isError"], false, "{response}");
        results.push(response["result"]["structuredContent"].take());
        if at == 0 {
            farm.kill_node_at(leader);
        }
    }
    farm.start_node_at(leader);
    farm.await_voters(3);
    results
}

#[test]
fn mcp_in_a_runner_works_through_the_death_of_a_leader_and_does_nothing_twice() {
    const SESSIONS: usize = 8;
    let mut farm = Plan::default().nodes(3).slots(20).start();
    light_project(&farm, "web");
    farm.running("web", &words("--name parent --no-tty"), &["sh", "-c", TELL]);
    let mut mcp = Peer::mcp(&mut inside(&farm, &access(&farm, "parent"), &["mcp"]));
    // The host forwards the runner's calls to one node. When that node is the leader, its death cuts them off midway.
    let make_gateway_leader = |farm: &LocalFarm| {
        let host = text(&farm.cli_until_ok(&words("hosts -o json")).items("HostList")[0], "name");
        farm.cli_until_ok(&["cluster", "transfer-leader", &farm.node_id(farm.gateway(&host))]);
    };

    // The sessions have no names, so the cluster would accept a second launch of each.
    make_gateway_leader(&farm);
    let starts = vec![json!({"prompt": "one", "files": "empty"}); SESSIONS];
    let started = call_while_the_leader_dies(&mut farm, &mut mcp, "start_session", &starts);
    let ids: BTreeSet<String> = started.iter().map(|result| text(&result["session"], "id")).collect();
    assert_eq!((ids.len(), farm.runners().len()), (SESSIONS, SESSIONS + 1));
    for id in &ids {
        let first = mcp.tool("wait_for_session", json!({"session": id, "wait_seconds": 200}));
        assert_eq!((&first["answer"], &first["session"]["turns"]), (&json!("Heard."), &json!(1)), "{first}");
    }

    make_gateway_leader(&farm);
    let ask = |id| json!({"session": id, "message": "two", "wait_seconds": 0});
    call_while_the_leader_dies(&mut farm, &mut mcp, "ask_session", &Vec::from_iter(ids.iter().map(ask)));
    for id in &ids {
        assert_eq!(mcp.tool("wait_for_session", json!({"session": id, "wait_seconds": 200}))["done"], true);
        let read = mcp.tool("read_session", json!({"session": id}));
        let messages = read["messages"].as_array().unwrap().iter().map(|message| text(message, "text"));
        assert_eq!(Vec::from_iter(messages), ["one", "Heard.", "two", "Heard."], "{read}");
    }
    assert_eq!(farm.runners().len(), SESSIONS + 1);
    mcp.close();
}

#[test]
fn sessions_nest_eight_deep_and_the_first_controls_the_last() {
    let farm = LocalFarm::start();
    light_project(&farm, "web");
    let start = |name: &str| json!({"prompt": "x", "project": "web", "name": name, "files": "empty", "wait_seconds": 200});
    let mut callers = vec![Peer::mcp(&mut farm.cli_command(&["mcp"]))];
    for depth in 0..=8 {
        let started = callers[depth].tool("start_session", start(&format!("depth-{depth}")));
        let file = farm.path(&format!("home/access-{}", text(&started["session"], "id")));
        callers.push(Peer::mcp(&mut inside(&farm, std::fs::read_to_string(file).unwrap().trim(), &["mcp"])));
    }
    callers[9].refused("start_session", start("deeper"), "nested at most 8 deep");
    callers[9].refused(
        "ask_session",
        json!({"session": "depth-0", "message": "x"}),
        "which it has not started",
    );
    assert_eq!(callers[1].tool("stop_session", json!({"session": "depth-8"}))["done"], true);
    callers[1].tool("ask_session", json!({"session": "depth-8", "message": "x"}));
    let shown = farm.cli(&words("sessions show depth-8 -o json")).ok().items("SessionList");
    assert_eq!(
        shown[0]["ancestors"].as_array().unwrap().len(),
        8,
        "a resumed session must stay under its ancestors' budgets"
    );
}

#[test]
fn with_user_isolation_the_credential_of_another_users_runner_is_refused() {
    let Some(farm) = crate::isolation::farm() else { return };
    farm.laptop(&format!(
        "cd {}/bin; ln {1} . || cp {1} .",
        farm.disk(0).display(),
        farm.binaries().cli().display()
    ));
    let flags = "--isolation user --no-tty --host host-0 --workdir /";
    let admin_access = access(&farm, &farm.running("web", &words(flags), &["sh", "-c", TELL]));
    let script = format!(
        "stratavore sessions; echo own: $?; {VARIABLE}={admin_access} stratavore sessions 2>&1; echo other: $?"
    );
    let output = crate::isolation::bob_runs(&farm, "--isolation user", &script);
    assert!(
        output.contains("own: 0")
            && output.contains("was not issued by this host")
            && output.contains("other: 4"),
        "{output}"
    );
}
