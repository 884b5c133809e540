//! A session that takes too much disk space is stopped, and no other.

use stratavore_chaos::sessions::SessionFarm;
use stratavore_chaos::tmpfs::Tmpfs;

use super::{Farm, add_host, words};

#[test]
fn a_session_beyond_the_limit_is_stopped_wherever_it_writes_and_can_go_on() {
    let Some(farm) =
        Farm::start_with(SessionFarm::start, 1, &[("STRATAVORE_AGENT__SESSION_DISK_BYTES", "20000000")])
    else {
        return;
    };
    farm.started("neighbour", "web --from . --isolation sandbox");
    let [sandbox, container] = farm.levels();
    let places = [
        ("--isolation process", "."),
        (&sandbox, "."),
        (&sandbox, "~"),
        (&sandbox, "/var/tmp"),
        (&container, "/usr"),
    ];
    for (number, (level, place)) in places.into_iter().enumerate() {
        let script = format!(
            "test -e work && exit; echo kept >work; head -c 30000000 /dev/zero >{place}/large; sleep 600"
        );
        let (runner, _) = farm.outcome(&format!("--name s{number} {level}"), &script);
        assert_eq!(
            (&runner["state"], &runner["exit"]["reason"]),
            (&"failed".into(), &"disk_limit".into()),
            "{place}"
        );
    }
    farm.await_session("s2", "explained", |session| {
        session["closed"] == true && session.to_string().contains("agent.session_disk_bytes")
    });
    assert_eq!(farm.beside("s2", "rm ~/large; cat work"), "kept\n");
    farm.cli(&words("resume s2 --detach")).ok();
    farm.cli(&words("wait s2")).ok();
    farm.laptop("echo 'workspace: {setup: head -c 30000000 /dev/zero >large; sleep 600}' >.stratavore.yaml");
    assert_eq!(farm.outcome(&sandbox, "true").0["exit"]["reason"], "disk_limit");
    assert_eq!(farm.session("neighbour")["state"], "running");
}

#[test]
fn the_session_that_fills_the_disk_is_stopped_while_its_neighbour_can_still_write() {
    let Some(mut farm) = Farm::start(0) else { return };
    std::fs::create_dir(farm.disk(0)).unwrap();
    let disk = Tmpfs::mount(&farm.disk(0), 400).unwrap();
    add_host(&mut farm.farm);
    farm.started("neighbour", "web --from . --isolation sandbox");
    farm.beside("neighbour", "head -c 20000000 /dev/zero >~/earlier");
    let fill = "fallocate -l $(($(df -B1 --output=avail . | tail -1) - 8000000)) ~/large; sleep 600";
    assert_eq!(farm.outcome("--isolation sandbox", fill).0["exit"]["reason"], "disk_full");
    farm.beside("neighbour", "head -c 3000000 /dev/zero >~/more; sleep 2");
    assert_eq!(farm.session("neighbour")["state"], "running");
    farm.farm.cut_power();
    drop(disk);
}
