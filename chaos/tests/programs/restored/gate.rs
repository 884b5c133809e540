use std::fs;
use std::net::TcpListener;
use std::time::Duration;

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::network::Network;
use stratavore_chaos::ran::{Ran, run};
use stratavore_chaos::sessions::SessionFarm;
use stratavore_test_forge::{Kind, TestForge};

use super::{Restored, assert_has, words};

fn try_to_join(farm: &LocalFarm, restored: &Restored, role: &str) -> Ran {
    let created = restored.cli(farm, &format!("token create --role {role}")).ok();
    let all = created.stdout + &created.stderr;
    fs::write(farm.path("token"), all.lines().next().unwrap()).unwrap();
    let server = all.split_whitespace().skip_while(|word| *word != "--server").nth(1).unwrap();
    let mut command =
        farm.command(&if role == "host" { farm.binaries().agent() } else { farm.binaries().node() });
    command.args([
        "join",
        "--server",
        server,
        "--token-file",
        "../token",
        "--data-dir",
        &format!("../new-{role}"),
    ]);
    run(command.args(if role == "host" { ["--name", "new"] } else { ["--advertise", "127.0.0.9"] }))
}

#[test]
fn p30_a_trial_touches_nothing_that_a_plain_restore_of_the_same_backup_touches() {
    let archive = tempfile::tempdir().unwrap();
    let plan = Plan::default()
        .quick_restore()
        .configured(&format!("sessions:\n  archive: file://{}\n", archive.path().display()));
    let mut farm = ForgeFarm::start(
        SessionFarm::start(plan, 1),
        TestForge::start(Kind::GitHub),
        &[("README", "first\n")],
    );
    farm.laptop("echo first >notes");
    let name = farm.chat(&[]);
    let id = text(&farm.turn(&name, "say: rhubarb"), "id");
    farm.rest(&name);
    let archived = archive.path().join(format!("streams/s-{id}"));
    eventually_true("the archive", SOON, || archived.exists());
    farm.line("cluster snapshot ../backup").ok();
    farm.farm.kill_node();

    let servers = ["postgres", "rabbitmq", "webhook", "mail", "provider"]
        .map(|name| (name, TcpListener::bind("127.0.0.1:0").unwrap()));
    let [postgres, rabbitmq, webhook, mail, provider] = servers.each_ref().map(|(_, server)| {
        server.set_nonblocking(true).unwrap();
        server.local_addr().unwrap().port()
    });
    let configuration = format!(
        "database: {{postgresql: {{host: 127.0.0.1, port: {postgres}}}}}\nmessaging: {{rabbitmq: {{host: 127.0.0.1, port: {rabbitmq}, heartbeats: true}}}}\n\
         backup: {{to: archive, password: correct horse battery staple}}\n"
    );
    let (issue, _) = farm.assign("Mend it", "say: done");
    let ordered = farm.path("ordered");
    fs::write(farm.path("provider"), format!("touch {}", ordered.display())).unwrap();
    let provoke = |cluster: &Restored| {
        for line in [
            format!("notify add webhook --url http://127.0.0.1:{webhook}/ --everybody --events pool.set"),
            format!(
                "notify add email --to a@example.org --url smtp://127.0.0.1:{mail} --everybody --events pool.set"
            ),
            format!("pools set hook --min 1 --webhook http://127.0.0.1:{provider}/"),
            format!("pools set script --min 1 -- sh {}", farm.path("provider").display()),
            format!("sessions delete {name} --yes"),
        ] {
            cluster.cli(&farm, &line).ok();
        }
    };
    let archive_files =
        || farm.laptop(&format!("find {} -printf '%p %T@\\n' | sort", archive.path().display()));
    let before = archive_files();

    let mut trial = Restored::trial(&farm, &configuration);
    assert_has(&trial.cli(&farm, &format!("sessions show --transcript {name}")).ok().stdout, "rhubarb");
    provoke(&trial);
    for line in [
        "cluster open-gate",
        "forge set web --poll 2s",
        "history",
        "history rebuild",
        "notify test webhook",
        "notify test email",
    ] {
        let refused = trial.cli(&farm, line);
        assert_ne!(refused.code, Some(0), "{refused}");
        assert_has(&refused.to_string(), "a trial of a backup");
    }
    trial.restart(&farm);
    assert_has(&trial.cli(&farm, "status").stdout, "a trial of a backup");
    for role in ["host", "node"] {
        assert_has(&try_to_join(&farm, &trial, role).stderr, "takes no host or node");
    }
    // Each loop has several rounds in this time.
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(archive_files(), before);
    assert!(!ordered.exists() && farm.comments_of_bot(issue).is_empty());
    servers.iter().for_each(|(name, server)| assert!(server.accept().is_err(), "{name}"));
    drop(trial);

    let plain = Restored::plain(&farm, &configuration);
    assert_has(&plain.printed, "was not detected");
    provoke(&plain);
    servers.iter().for_each(|(name, server)| eventually_true(name, SOON, || server.accept().is_ok()));
    eventually_true("the order, the comment and the deletion", SOON, || {
        ordered.exists() && !farm.comments_of_bot(issue).is_empty() && !archived.exists()
    });
}

#[test]
fn p30_a_restore_beside_its_original_stays_shut_through_restarts_of_both_until_an_admin_opens_it() {
    let mut farm = Plan::default().agents(0).start();
    farm.cli(&words("cluster snapshot ../backup")).ok();
    let mut restored = Restored::plain(&farm, "");
    assert_has(&restored.printed, &format!("its node 1 answers at {}", farm.nodes[0].endpoint()));
    restored.cli(&farm, "pools set cloud --min 1 -- true").ok();
    for role in ["host", "node"] {
        assert_has(&try_to_join(&farm, &restored, role).stderr, "stratavore cluster open-gate");
    }
    farm.kill_node();
    restored.restart(&farm);
    assert_has(&restored.cli(&farm, "doctor").stdout, "may only be restarting");
    let has_ordered =
        |restored: &Restored| !restored.cli(&farm, "pools orders -o json").ok().items("OrderList").is_empty();
    assert!(!has_ordered(&restored));

    assert_has(&restored.cli(&farm, "cluster open-gate").ok().stdout, "the gate is open, although");
    assert_has(&restored.cli(&farm, "audit list").ok().stdout, "open_gate");
    eventually_true("an order", SOON, || has_ordered(&restored));
    restored.restart(&farm);
    assert_has(&restored.cli(&farm, "cluster open-gate").ok().stdout, "open already");
    try_to_join(&farm, &restored, "host").ok();
}

#[test]
fn p30_an_original_in_another_network_is_noticed_by_its_heartbeat() {
    if !Network::is_possible() {
        eprintln!("not tested: needs root and ip");
        return;
    }
    let shelf = tempfile::tempdir().unwrap();
    let backup =
        format!("backup: {{to: {}, password: correct horse battery staple}}\n", shelf.path().display());
    let mut farm = Plan::default().agents(0).networked().configured(&backup).start();
    farm.cli(&words("cluster snapshot ../backup")).ok();
    eventually_true("a heartbeat", SOON, || shelf.path().join("heartbeats").exists());
    farm.network.as_ref().unwrap().cut(farm.nodes[0].place.as_ref().unwrap());
    let restored = Restored::plain(&farm, "");
    assert_has(&restored.printed, "it wrote its heartbeat");
    // A new leader writes at once.
    farm.kill_node();
    farm.spawn_node(0);
    eventually_true("the next heartbeat", SOON, || {
        restored.cli(&farm, "status").stdout.contains("still runs: it wrote its heartbeat")
    });
}
