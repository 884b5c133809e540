//! Tests that exactly one host joins when fifty use the same token at once, through three nodes, while the leader is
//! killed.

use std::process::{Child, Stdio};

use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::survival;

/// Hosts that try to join, in the short and the long form.
const HOSTS: [usize; 2] = [50, 150];

/// All joins run concurrently, as far as two cores allow.
fn start_join(farm: &LocalFarm, host: usize, token: &std::path::Path) -> Child {
    // The hosts try different nodes first, and fall back to the others.
    let servers: Vec<String> = (0..3).map(|at| farm.nodes[(host + at) % 3].join_server()).collect();
    let mut command = farm.command(&farm.binaries().agent());
    command.arg("join").arg("--data-dir").arg(data(farm, host)).arg("--server").arg(servers.join(","));
    command.args(["--name", &format!("racer-{host}")]).arg("--token-file").arg(token);
    let log = std::fs::File::create(farm.path(&format!("logs/join-{host}.log"))).expect("a log file");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().expect("start a join")
}

fn data(farm: &LocalFarm, host: usize) -> std::path::PathBuf {
    farm.path(&format!("racer-{host}"))
}

#[test]
fn one_token_admits_one_of_fifty_hosts_through_a_leader_kill() {
    survival::each_round(|| one_joins_of(survival::either(HOSTS[0], HOSTS[1])));
}

fn one_joins_of(count: usize) {
    let mut farm = Plan::default().nodes(3).agents(0).start();
    let token = farm.token("host", &[]);
    let leader = farm.leader();
    let mut joins: Vec<Child> = (0..count).map(|host| start_join(&farm, host, &token)).collect();
    farm.kill_node_at(leader);
    let codes = eventually("every join to end", 4 * SOON, || {
        let codes: Vec<Option<i32>> = joins
            .iter_mut()
            .map(|join| join.try_wait().ok().flatten().map(|s| s.code().unwrap_or(-1)))
            .collect();
        let running = codes.iter().filter(|code| code.is_none()).count();
        if running == 0 {
            Ok(codes.into_iter().flatten().collect::<Vec<i32>>())
        } else {
            Err(format!("{running} run"))
        }
    });
    let joined: Vec<usize> = (0..count).filter(|host| codes[*host] == 0).collect();
    let hosts = farm.cli_until_ok(&["hosts", "--all", "-o", "json"]).items("HostList");
    // If the response was lost with the leader, the host has joined even though its command reported a failure.
    assert!(joined.len() <= 1, "{joined:?} joined with one token; {hosts:?}");
    assert_eq!(hosts.len(), 1, "the cluster counts {hosts:?}");
    for host in &joined {
        assert_eq!(hosts[0]["name"], format!("racer-{host}").as_str());
        assert!(data(&farm, *host).join("agent.json").exists());
    }
    farm.start_node_at(leader);
    farm.await_voters(3);
    farm.try_join("late", &farm.path("late"), &token, &[]).refused(4, &["used"]);
    assert_eq!(farm.cli_until_ok(&["hosts", "--all", "-o", "json"]).items("HostList").len(), 1);
}

#[test]
fn a_token_for_a_fleet_admits_its_number_of_hosts_until_it_is_revoked() {
    let farm = Plan::default().nodes(3).agents(0).start();
    let token = farm.token("host", &["--uses", "5", "--label", "pool=spot"]);
    let joins: Vec<Child> = (0..12).map(|host| start_join(&farm, host, &token)).collect();
    let joined = joins.into_iter().map(|mut join| join.wait().unwrap()).filter(|end| end.success()).count();
    let hosts = farm.cli_until_ok(&["hosts", "--all", "-o", "json"]).items("HostList");
    assert_eq!((joined, hosts.len()), (5, 5));
    assert!(hosts.iter().all(|host| host["labels"]["pool"] == "spot"), "{hosts:?}");
    farm.try_join("late", &farm.path("late"), &token, &[]).refused(4, &["all of its 5 hosts"]);

    let token = farm.token("host", &["--uses", "2"]);
    farm.try_join("first", &farm.path("first"), &token, &[]).ok();
    let tokens = farm.cli(&["token", "list", "-o", "json"]).ok().items("TokenList");
    let listed = tokens.iter().find(|token| token["uses"] == 2).unwrap();
    assert_eq!((&listed["uses_taken"], &listed["state"]), (&1.into(), &"unused".into()));
    farm.cli(&["token", "revoke", listed["id"].as_str().unwrap()]).ok();
    farm.try_join("second", &farm.path("second"), &token, &[]).refused(4, &["revoked"]);
    farm.cli(&["token", "create", "--role", "node", "--uses", "3"]).refused(2, &["only once"]);
}
