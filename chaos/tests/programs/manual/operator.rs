//! Runs every command of the operator's pages in `docs/guides/` on a test cluster.

use std::fs;

use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{Agent, LocalFarm, Plan};
use stratavore_chaos::processes::is_alive;
use stratavore_chaos::services::{Consumer, PASSWORD, Postgres, Rabbitmq};
use stratavore_chaos::sessions::SessionFarm;

use super::id_of;
use super::reader::Reader;

const SLEEP: [&str; 2] = ["sleep", "1000000"];

/// Starts a farm with one runner, which must survive every task. Also returns the runner's pid.
fn at_work(plan: Plan) -> (LocalFarm, i32) {
    let farm = plan.start();
    farm.project("web");
    let pid = farm.pid_of(&farm.running("web", &[], &SLEEP));
    (farm, pid)
}

#[track_caller]
fn still_works(farm: &LocalFarm, pid: i32) {
    farm.await_runner(&id_of(farm, "web-1"), "running");
    assert!(is_alive(pid) && farm.pid_of(&id_of(farm, "web-1")) == pid, "the runner was lost");
    farm.running("web", &[], &SLEEP);
}

#[test]
fn install() {
    let (farm, mut page) = (&mut LocalFarm::empty(), Reader::open("docs/guides/install.md"));
    page.is_admin = false;
    page.through(farm, "stratavore status");
    for is_last in [false, true] {
        page.through(farm, "--role node");
        page.node = farm.prepare_node();
        page.through(farm, "systemctl");
        if !is_last {
            page.back_to("--role node");
        }
    }
    farm.await_voters(3);
    farm.agents.push(Agent { name: "host-0".to_owned(), data: farm.path("a0"), process: None });
    assert!(page.through(farm, "stratavore hosts").contains("ready"));
    page.finish(farm);
    let contexts = farm.bare(&["context", "list"]).ok().stdout;
    assert!(farm.nodes.iter().all(|node| contexts.contains(&node.endpoint())), "{contexts}");
    farm.project("web");
    farm.running("web", &["--label", "gpu=yes"], &SLEEP);
}

#[test]
fn backup_and_restore() {
    let (mut farm, pid) = at_work(Plan::default().quick_restore());
    let (farm, mut page) = (&mut farm, Reader::open("docs/guides/backup.md"));
    page.through(farm, "cluster snapshot");
    eventually_true("the agent to know the backup's node", SOON, || {
        let trust = fs::read_to_string(farm.agents[0].data.join("trust.json")).unwrap_or_default();
        let trust: serde_json::Value = serde_json::from_str(&trust).unwrap_or_default();
        trust["trusted"].as_array().is_some_and(|nodes| nodes.len() > 1)
    });
    let newer = farm.running("web", &[], &SLEEP);
    for (name, data) in [("host-1", "a1"), ("host-2", "a2")] {
        farm.join_agent(name, &farm.path(data));
    }
    farm.start_agent(1);
    farm.cli(&["hosts", "remove", "host-2"]).ok();
    eventually_true("the removed host's key to be recorded", SOON, || {
        farm.node_data().join("removed-keys").exists()
    });
    page.through(farm, "removed-keys");

    farm.kill_node();
    fs::remove_dir_all(farm.node_data()).unwrap();
    page.through(farm, "systemctl");
    farm.await_host("host-0", "ready");
    farm.await_runner(&newer, "running");
    page.means("5f3a9c01", &newer);
    page.through(farm, "runners adopt");
    assert_eq!(farm.runner(&newer)["project"], "web");
    page.through(farm, "start stratavore-agent");
    page.host = 1;
    page.finish(farm);
    still_works(farm, pid);
}

#[test]
fn a_lost_host() {
    let (farm, mut page) =
        (&mut SessionFarm::real_when_long(Plan::default(), 1), Reader::open("docs/guides/lost-host.md"));
    farm.repository();
    let session = farm.chat(&[]);
    farm.turn(&session, "run: echo kept >work");
    farm.running("web", &["--workdir", "/"], &SLEEP);
    farm.add_host();
    farm.await_deadlines();
    farm.destroy(0);
    farm.await_runner(&id_of(farm, "web-2"), "lost");
    assert!(page.through(farm, "--state lost").contains("web-2"));
    page.through(farm, "restart web-2");
    assert_eq!(farm.await_runner(&id_of(farm, "web-2"), "running")["host"], "host-1");
    farm.await_session(&session, "idle on the other host", |session| {
        session["host"] == "host-1" && session["state"] == "idle"
    });
    assert_eq!(farm.beside(&session, "cat work"), "kept\n");
    page.finish(farm);
}

#[test]
fn a_lost_node_and_a_lost_quorum() {
    let (mut farm, pid) = at_work(Plan::default().nodes(3));
    let (farm, mut page) = (&mut farm, Reader::open("docs/guides/lost-node.md"));
    farm.kill_node_at(2);
    page.through(farm, "cluster status");
    let replacement = farm.add_node();
    eventually("the new node to catch up", SOON, || {
        let node = farm.node_as_shown(replacement, 0)?;
        if node["reachable"] == true { Ok(()) } else { Err(node.to_string()) }
    });
    farm.await_equal_states(&[0, 1, replacement]);
    page.through(farm, "cluster remove 3");
    farm.nodes.remove(2);
    farm.await_voters(3);
    page.finish(farm);

    let page = Reader::open("docs/guides/lost-quorum.md");
    farm.await_equal_states(&[0, 1, 2]);
    (1..3).for_each(|at| farm.kill_node_at(at));
    farm.nodes.truncate(1);
    page.finish(farm);
    farm.await_host("host-0", "ready");
    still_works(farm, pid);
}

/// Upgrades the current release to itself. `survive_upgrade` takes the same steps from the previous release.
#[test]
fn an_upgrade() {
    let (mut farm, pid) = at_work(Plan::default().nodes(3));
    let (farm, mut page) = (&mut farm, Reader::open("docs/guides/upgrade.md"));
    page.through(farm, "cluster snapshot");
    for at in 0..3 {
        page.node = at;
        page.through(farm, "cluster status");
        farm.await_voters(3);
        if at < 2 {
            page.back_to("make install");
        }
    }
    page.finish(farm);
    still_works(farm, pid);
}

#[track_caller]
fn await_addresses(farm: &LocalFarm) {
    eventually("the cluster to know the new addresses", 2 * SOON, || {
        let shown = farm.cli_until_ok(&["cluster", "status", "-o", "json"]).items("NodeList");
        let is_reachable = |address: String| {
            shown.iter().any(|node| node["address"] == address && node["reachable"] == true)
        };
        if farm.nodes.iter().all(|node| is_reachable(node.endpoint())) {
            Ok(())
        } else {
            Err(format!("{shown:?}"))
        }
    });
}

#[test]
fn nodes_that_moved() {
    let (mut farm, pid) = at_work(Plan::default().nodes(3));
    let (farm, mut page) = (&mut farm, Reader::open("docs/guides/moved-nodes.md"));
    page.node = 2;
    farm.nodes[2].address = [127, 0, 0, 4].into();
    page.means("node-4.example", "127.0.0.4");
    page.through(farm, "stratavored run");
    await_addresses(farm);
    farm.stop_node_at(2);
    page.through(farm, "systemctl start");
    await_addresses(farm);

    for (node, last) in farm.nodes.iter_mut().zip(5..) {
        node.address = [127, 0, 0, last].into();
    }
    (0..3).for_each(|at| farm.kill_node_at(at));
    for at in 0..3 {
        let others = [1, 2].map(|step| &farm.nodes[(at + step) % 3]);
        let others = others.map(|node| format!("{}:{}", node.address, node.ports.raft));
        page.node = at;
        page.means("node-5.example", &farm.nodes[at].address.to_string());
        page.means("node-6.example:50053,node-7.example:50053", &others.join(","));
        page.through(farm, "--peers");
        if at < 2 {
            page.back_to("--peers");
        }
    }
    await_addresses(farm);
    page.means("node-5.example:50051", &farm.nodes[0].endpoint());
    page.means("node-5.example:50052", &farm.nodes[0].quic().to_string());
    page.finish(farm);
    still_works(farm, pid);
}

#[test]
fn history() {
    let (postgres, broker) = (Postgres::start(), Rabbitmq::start());
    let configuration = postgres.configuration() + &broker.configuration();
    let (mut farm, _) = at_work(Plan::default().configured(&configuration));
    let (farm, mut page) = (&mut farm, Reader::open("docs/guides/history.md"));
    let config_dir = farm.path("home/.config/stratavore");
    fs::create_dir_all(&config_dir).unwrap();
    fs::write(config_dir.join("stratavore.yaml"), configuration).unwrap();
    farm.environment.push(("PGPASSWORD".into(), PASSWORD.into()));
    page.means("db.example", &format!("127.0.0.1 -p {}", postgres.port()));
    farm.cli(&["kill", "web-1"]).ok();
    page.through(farm, "systemctl restart");
    eventually("the servers to be in use", SOON, || {
        let (ran, rows) = (farm.cli(&["health"]), postgres.try_sql("SELECT type FROM events"));
        if ran.code == Some(0) && rows.stdout.contains("runner.stopped") { Ok(()) } else { Err(ran) }
    });
    assert!(page.through(farm, "history --project").contains("runner.started"));
    assert!(page.through(farm, "psql").contains("runner.stopped"));
    let billing = Consumer::start(&broker, "billing", "nothing");
    page.finish(farm);
    eventually_true("the replayed message", SOON, || !billing.seen().is_empty());
}
