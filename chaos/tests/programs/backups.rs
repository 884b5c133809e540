//! Scheduled backups: the schedule, retention, the alarm, `stratavored backup`, and a restore from an encrypted backup.

use std::fs;
use std::path::{Path, PathBuf};

use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::ran::{Ran, run};

const PASSWORD: &str = "correct horse battery staple";
/// A period that does not end during a test.
const ONCE: &str = "  every: 500years\n";

fn plan(to: &Path, more: &str) -> Plan {
    let section = format!("backup:\n  to: {}\n  password: {PASSWORD}\n{more}", to.display());
    Plan::default().agents(0).configured(&section)
}

/// The files in `dir` that the nodes have written and whose names end with `end`, oldest first.
fn files(dir: &Path, end: &str) -> Vec<PathBuf> {
    let is_wanted = |name: &str| name.starts_with("stratavore-") && name.ends_with(end);
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let wanted = entries.filter(|entry| is_wanted(&entry.file_name().to_string_lossy()));
    let mut found: Vec<_> = wanted.map(|entry| entry.path()).collect();
    found.sort();
    found
}

fn await_file(dir: &Path, end: &str) -> PathBuf {
    eventually(end, SOON, || files(dir, end).pop().ok_or("there is none"))
}

/// Waits until that node has checked a new backup, or found one.
fn await_known_backup(farm: &LocalFarm, at: usize) {
    eventually_true("the leader knows a backup", SOON, || {
        farm.metric(at, "stratavore_backup_newest_seconds").is_ok_and(|time| time > 0.0)
    });
}

fn backup_command(farm: &LocalFarm, arguments: &[&str]) -> Ran {
    let mut command = farm.command(&farm.binaries().node());
    run(command.arg("--config").arg(farm.configuration()).arg("backup").args(arguments))
}

#[test]
fn backups_in_s3_are_thinned_out_and_can_be_verified() {
    let s3 = LocalFarm::empty();
    let more = format!("  every: 2s\n  keep: 2\n{}", crate::sessions::store::serve_s3(&s3));
    let mut farm = plan(Path::new("archive"), &more).start();
    let first = await_file(&s3.work().join("bucket/farm/backups"), ".backup");
    eventually_true("the first backup goes", SOON, || !first.exists());
    farm.kill_node();
    let verified = backup_command(&farm, &["verify"]).ok();
    assert!(verified.stdout.contains("holds: 1 node, 0 hosts, 1 user"), "{verified}");
}

#[test]
fn old_backups_go_and_foreign_files_stay() {
    let shelf = tempfile::tempdir().unwrap();
    let foreign = ["notes.txt", "farm.backup"].map(|name| shelf.path().join(name));
    for file in &foreign {
        fs::write(file, "mine").unwrap();
    }
    let _farm = plan(shelf.path(), "  every: 2s\n  keep: 2\n").start();
    let first = await_file(shelf.path(), ".backup");
    eventually_true("the first backup goes", SOON, || !first.exists());
    eventually_true("two are kept", SOON, || files(shelf.path(), ".backup").len() == 2);
    assert!(foreign.iter().all(|file| file.exists()));
}

#[test]
fn a_new_leader_does_not_repeat_the_backup_of_its_period() {
    let shelf = tempfile::tempdir().unwrap();
    let mut farm = plan(shelf.path(), ONCE).nodes(3).start();
    let old = farm.leader();
    await_known_backup(&farm, old);
    let before = files(shelf.path(), ".backup");
    farm.kill_node_at(old);
    let new = farm.await_another_leader(old);
    await_known_backup(&farm, new);
    assert_eq!(files(shelf.path(), ".backup"), before);
}

#[test]
fn a_failing_backup_is_an_alarm_until_it_works() {
    let parent = tempfile::tempdir().unwrap();
    let shelf = parent.path().join("not-mounted");
    let farm = plan(&shelf, "  every: 2s\n  alarm_after: 1h\n").start();
    let has_alarm = || farm.cli(&["status"]).ok().stdout.contains("backup:");
    eventually_true("the alarm", SOON, has_alarm);
    assert!(farm.cli(&["doctor", "-o", "json"]).stdout.contains("not-mounted"));
    assert!(farm.metric(0, "stratavore_backup_alarm").unwrap() > 0.0);
    let alerts =
        || farm.cli(&["events", "--no-follow", "--since", "0", "--type", "system.alert"]).ok().stdout;
    eventually_true("the event", SOON, || alerts().contains("backups need attention"));
    fs::create_dir(&shelf).unwrap();
    eventually_true("the alarm ends", SOON, || !has_alarm());
    await_file(&shelf, ".backup");
}

#[test]
fn verify_needs_no_cluster_and_tells_a_good_backup_from_a_bad_one() {
    let archive = tempfile::tempdir().unwrap();
    let sessions = format!("{ONCE}sessions:\n  archive: file://{}\n", archive.path().display());
    let mut farm = plan(Path::new("archive"), &sessions).start();
    await_known_backup(&farm, 0);
    // The node has its ports, so a check that opened them would fail.
    let verified = backup_command(&farm, &["verify"]).ok();
    assert!(verified.stdout.contains("holds: 1 node, 0 hosts, 1 user"), "{verified}");
    farm.kill_node();

    let backup = await_file(&archive.path().join("backups"), ".backup");
    let name = backup.file_name().unwrap().to_str().unwrap();
    assert!(backup_command(&farm, &["list"]).ok().stdout.contains(name));
    backup_command(&farm, &["verify", name]).ok();

    let (wrong, cut) = (farm.path("wrong"), farm.path("cut"));
    fs::write(&wrong, "not the password at all\n").unwrap();
    backup_command(&farm, &["verify", "--password-file", wrong.to_str().unwrap()])
        .refused(2, &["another password"]);
    let bytes = fs::read(&backup).unwrap();
    assert!(!String::from_utf8_lossy(&bytes).contains("stratavore backup"));
    fs::write(&cut, &bytes[..bytes.len() - 1]).unwrap();
    backup_command(&farm, &["verify", cut.to_str().unwrap()]).refused(10, &["truncated"]);
    assert_eq!(files(&farm.path("tmp"), ""), Vec::<PathBuf>::new(), "nothing decrypted is left");
}

#[test]
fn a_restore_takes_the_newest_backup_and_keeps_a_removed_host_out() {
    let shelf = tempfile::tempdir().unwrap();
    let mut farm = plan(shelf.path(), ONCE).agents(1).start();
    farm.project("web");
    // The first backup may be older than the host and the project. Without it, a new one is due.
    await_known_backup(&farm, 0);
    farm.kill_node();
    fs::remove_file(await_file(shelf.path(), ".backup")).unwrap();
    farm.start_node();
    await_known_backup(&farm, 0);
    let snapshot = farm.path("snapshot");
    farm.cli_until_ok(&["cluster", "snapshot", &snapshot.to_string_lossy()]);
    let list = await_file(shelf.path(), ".removed-keys");
    let size_without_removals = fs::metadata(&list).unwrap().len();
    farm.cli_until_ok(&["hosts", "remove", "host-0"]);
    eventually_true("the list to grow", SOON, || fs::metadata(&list).unwrap().len() > size_without_removals);
    farm.kill_node();

    fs::remove_dir_all(farm.node_data()).unwrap();
    let (newest, intact) = (Path::new("newest"), fs::read(&list).unwrap());
    fs::remove_file(&list).unwrap();
    farm.try_restore_undecided(newest, &[]).refused(2, &["no list", "host/host-0"]);
    fs::write(&list, "user/nobody removed\n").unwrap();
    farm.try_restore_undecided(newest, &[]).refused(2, &["cannot decrypt", "host/host-0"]);
    fs::write(&list, intact).unwrap();
    for backup in [snapshot.as_path(), newest] {
        fs::remove_dir_all(farm.node_data()).unwrap();
        let restored = farm.try_restore_undecided(backup, &[]).ok();
        assert!(restored.stdout.contains("locked out: host/host-0"), "{restored}");
    }
    assert_eq!(files(farm.node_data(), ""), Vec::<PathBuf>::new(), "nothing decrypted is left");
    farm.start_node();
    assert!(farm.cli_until_ok(&["projects"]).stdout.contains("web"));
    assert_eq!(farm.cli_until_ok(&["status", "-o", "json"]).json()["hosts"], serde_json::json!([]));
}
