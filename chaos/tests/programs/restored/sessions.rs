use std::fs;
use std::path::Path;

use serde_json::json;
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::ran::{Ran, run};
use stratavore_chaos::sessions::SessionFarm;

use super::{Restored, assert_has, words};

fn verify(farm: &LocalFarm, backup: &str) -> Ran {
    run(farm
        .command(&farm.binaries().node())
        .args(["backup", "verify", backup, "--config"])
        .arg(farm.configuration()))
}

/// The session `web-1` rests, and has made a file.
fn farm_with_work(configuration: &str) -> SessionFarm {
    let farm = SessionFarm::start(Plan::default().quick_restore().configured(configuration), 1);
    farm.repository();
    let name = farm.chat(&[]);
    farm.turn(&name, "run: echo sorrel >plant ;; say: rhubarb");
    farm.rest(&name);
    farm
}

fn lose_all_machines(farm: &mut SessionFarm) {
    farm.kill_node();
    fs::remove_dir_all(farm.node_data()).unwrap();
    farm.destroy(0);
}

/// Waits for a backup that began after this call.
fn await_backup(farm: &LocalFarm) {
    let newest = || farm.metric(0, "stratavore_backup_newest_seconds").unwrap();
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    eventually_true("a new backup", 2 * SOON, || newest() > now);
}

#[test]
fn a_scheduled_backup_without_an_archive_brings_a_session_back_after_the_loss_of_all_machines() {
    let shelf = tempfile::tempdir().unwrap();
    let shelf = shelf.path().display();
    let mut farm = farm_with_work(&format!(
        "backup: {{to: {shelf}, password: correct horse battery staple, every: 3s, keep: 2}}\n"
    ));
    await_backup(&farm);
    lose_all_machines(&mut farm);
    let verified = verify(&farm, "newest").ok();
    assert_has(&verified.stdout, "read back: session web-1");
    assert_has(&verified.stdout, "and 2 file(s)");
    farm.laptop(&format!("cp $(ls {shelf}/*.backup | tail -n 1) ../alone.backup"));
    verify(&farm, "../alone.backup").refused(10, &[".index is missing", "copy that folder"]);
    farm.try_restore(Path::new("../alone.backup"), &[]).refused(10, &[".index is missing", "--accept-loss"]);

    assert_has(&farm.try_restore(Path::new("newest"), &[]).ok().stdout, "sessions: 1 restored");
    farm.start_node();
    farm.cli_until_ok(&words("hosts remove host-0 --force"));
    farm.add_host();
    farm.cli(&["resume", "web-1", "--detach", "-m", "say: after the loss"]).ok();
    assert_has(&farm.request_with("after the loss"), "rhubarb");
    assert_has(&farm.request_with("after the loss"), "host host-0 did not answer");
    assert_eq!(farm.beside("web-1", "cat README plant"), "first\nsorrel\n");
}

#[test]
fn a_backup_that_lacks_a_session_is_not_called_good_and_no_command_pretends_to_have_it() {
    let mut farm = farm_with_work("backup: {keep: 1}\n");
    farm.cli(&words("cluster snapshot ../whole")).ok();
    farm.cli(&words("cluster snapshot ../backup --state-only")).ok();
    lose_all_machines(&mut farm);
    assert_has(&verify(&farm, "../whole").ok().stdout, "and 2 file(s)");
    verify(&farm, "../backup").refused(10, &["lacks the conversations and files of web-1"]);
    let restored = Restored::trial(&farm, "");
    assert_has(&restored.printed, "web-1 are not restored");
    assert_has(&restored.cli(&farm, "sessions show web-1").ok().stdout, "not in the restored backup");
    for line in [
        "sessions export web-1 ../out",
        "sessions export web-1",
        "sessions show --transcript web-1",
        "sessions diff web-1",
        "pull web-1",
        "fork web-1",
    ] {
        restored.cli(&farm, line).refused(1, &["does not have the conversation and files of web-1"]);
    }

    farm.laptop("truncate -s -1 ../whole");
    verify(&farm, "../whole").refused(10, &["truncated"]);
    farm.try_restore(&farm.path("whole"), &[]).refused(10, &["--accept-loss"]);
    assert_has(
        &farm.try_restore(&farm.path("whole"), &["--accept-loss"]).ok().stdout,
        "warning: sessions lack",
    );
    farm.start_node();
    assert_has(&farm.cli_until_ok(&words("sessions show --transcript web-1")).stdout, "rhubarb");
}

#[test]
fn verify_reads_from_s3_what_the_backup_leaves_to_the_archive() {
    let s3 = LocalFarm::empty();
    let archive = crate::sessions::store::serve_s3(&s3);
    let mut farm = farm_with_work(&format!(
        "{archive}backup: {{to: archive, password: correct horse battery staple, every: 3s}}\n"
    ));
    let id = text(&farm.session("web-1"), "id");
    eventually_true("the archive", 3 * SOON, || {
        farm.metric(0, "stratavore_store_unarchived_bytes") == Ok(0.0)
    });
    await_backup(&farm);
    lose_all_machines(&mut farm);
    assert_has(&verify(&farm, "newest").ok().stdout, "and 2 file(s)");
    let damage = format!("find bucket/farm/streams/s-{id} -type f -exec shred --exact {{}} +");
    run(s3.command(Path::new("sh")).args(["-c", &damage])).ok();
    verify(&farm, "newest").exits(10);
}

#[test]
fn names_work_however_many_sessions_are_found() {
    let mut farm = SessionFarm::start(Plan::default(), 0);
    farm.project("web");
    let import = |number: usize| {
        let id = uuid::Uuid::new_v4();
        let file = farm.path(&format!("{id}.jsonl"));
        let line = json!({"type": "user", "sessionId": id, "uuid": id, "message": {"role": "user", "content": format!("topic {number}.")}});
        fs::write(&file, format!("{line}\n")).unwrap();
        let line = format!("sessions import --no-files --project web -o json {}", file.display());
        text(&farm.cli(&words(&line)).ok().items("SessionList")[0], "name")
    };
    import(0);
    farm.cli(&words("cluster snapshot ../backup")).ok();
    let names = Vec::from_iter((1..60).map(import));
    farm.kill_node();
    // The store of the lost node is saved, so it has more than the backup.
    farm.laptop(&format!(
        "find {} -mindepth 1 -maxdepth 1 ! -name store -exec rm -r {{}} +",
        farm.node_data().display()
    ));
    farm.try_restore(&farm.path("backup"), &[]).ok();
    farm.start_node();
    for number in [1, 30, 59] {
        let name = &names[number - 1];
        assert_eq!(farm.session(name)["state"], "found");
        assert_has(
            &farm.cli(&words(&format!("sessions show --transcript {name}"))).ok().stdout,
            &format!("topic {number}."),
        );
    }
    assert_has(&farm.cli(&words("sessions show topic-60")).stderr, "there is no session");
    let list = |line: &str| farm.cli(&words(&format!("sessions {line} -o name"))).ok();
    assert_has(&farm.cli(&["sessions"]).ok().stderr, "59 more sessions");
    assert_eq!(list("--state found").stdout.lines().count(), 59);
    for line in ["--state found --limit 2", "--limit 2 list --state found", "--state found list --limit 2"] {
        let listed = list(line);
        assert_eq!(listed.stdout.lines().count(), 2, "{line}");
        assert_has(&listed.stderr, "older sessions are left out");
    }
    assert_eq!(list("--limit 1").stdout.lines().count(), 1);
    assert_eq!(farm.session(&text(&farm.session(&names[4]), "id")[..13])["name"], names[4]);
}

#[test]
fn s6_a_session_that_only_its_host_brings_back_can_be_compared_with_its_beginning() {
    let mut farm = SessionFarm::start(Plan::default().quick_restore(), 1);
    farm.repository();
    farm.project("web");
    farm.cli(&words("cluster snapshot ../backup")).ok();
    farm.laptop("echo uncommitted >plant");
    let name = farm.chat(&[]);
    farm.turn(&name, "run: echo sorrel >plant ;; say: rhubarb");
    farm.rest(&name);
    farm.kill_node();
    fs::remove_dir_all(farm.node_data()).unwrap();
    farm.try_restore(Path::new("../backup"), &[]).ok();
    farm.start_node();
    assert_has(&farm.cli_until_ok(&["sessions", "diff", &name]).stdout, "-uncommitted\n+sorrel");
}
