//! Tests sessions that were moved, launched or ended between a backup and its restore.

use std::fs;

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::{CLAUDE, SessionFarm, TIMEOUT};

fn back_up(farm: &SessionFarm) {
    farm.cli(&["cluster", "snapshot", "../backup"]).ok();
}

/// Restores the backup without naming an address or a port.
fn restore(farm: &mut SessionFarm) {
    farm.kill_node();
    fs::remove_dir_all(farm.node_data()).unwrap();
    run(farm.node_command(0, "restore").args(["--keep-logins", "--from"]).arg(farm.path("backup"))).ok();
    farm.start_node();
}

/// Lets the agent add `word` to the file `went-on`.
fn work(farm: &SessionFarm, name: &str, word: &str) {
    let turns = farm.session(name)["turns"].as_u64().unwrap();
    allow(farm, name, &farm.ask(name, word), word);
    farm.await_turn(name, turns + 1);
}

fn allow(farm: &SessionFarm, name: &str, question: &str, word: &str) {
    farm.cli(&["inbox", "answer", question, "allow"]).ok();
    farm.went_on_once(name, question, word);
}

fn move_away(farm: &SessionFarm, name: &str) {
    let other = format!("host-{}", 1 - farm.host_of(name));
    // After a restore, each host returns in its own time.
    farm.await_host(&other, "ready");
    farm.cli(&["move", name, "--to", &other]).ok();
    farm.await_session(name, "idle", |session| session["state"] == "idle");
}

#[test]
fn s6_a_session_that_moved_after_the_backup_is_found_on_its_new_host_and_moves_again() {
    let mut farm = SessionFarm::start(Plan::default().quick_restore(), 2);
    let name = farm.asking_script();
    back_up(&farm);
    move_away(&farm, &name);
    work(&farm, &name, "moved");
    let host = farm.host_of(&name);
    restore(&mut farm);
    eventually_true("the old metrics port", SOON, || farm.metric(0, "stratavore_store_bytes").is_ok());

    farm.await_session(&name, "itself again", |session| session["state"] == "idle" && session["turns"] == 1);
    assert_eq!((farm.host_of(&name), farm.beside(&name, "cat went-on").as_str()), (host, "moved\n"));
    move_away(&farm, &name);
    assert_eq!(farm.beside(&name, "cat went-on"), "moved\n");
}

#[test]
fn p14_a_session_that_was_launched_after_the_backup_gets_back_its_runner_and_its_question() {
    let mut farm = SessionFarm::start(Plan::default().quick_restore(), 2);
    back_up(&farm);
    let name = farm.asking_script();
    let runner = farm.runners().swap_remove(0);
    farm.ask(&name, "asked");
    restore(&mut farm);

    farm.await_session(&name, "waiting", |session| session["state"] == "waiting");
    let adopted = farm.runner(&text(&runner, "id"));
    for field in ["name", "project", "command"] {
        assert_eq!(adopted[field], runner[field]);
    }
    farm.cli(&["runners", "adopt", &text(&runner, "id"), "--project", "web"]).ok();
    allow(&farm, &name, &farm.await_question(&name, "asked"), "asked");
    move_away(&farm, &name);
    assert_eq!(farm.beside(&name, "cat went-on"), "asked\n");
}

#[test]
fn s6_a_session_that_ended_after_the_backup_rests_with_its_turns_and_resume_sends_the_settings_again() {
    ends_after_the_backup(&["--state-only"]);
}

#[test]
fn s6_a_host_completes_the_part_of_a_session_that_the_backup_has() {
    ends_after_the_backup(&[]);
}

fn ends_after_the_backup(flags: &[&str]) {
    let mut farm = SessionFarm::start(Plan::default().quick_restore(), 2);
    let name = farm.asking_script();
    farm.cli(&[&["cluster", "snapshot", "../backup"], flags].concat()).ok();
    work(&farm, &name, "done");
    farm.beside(&name, "mkdir -p ../agent/memory; echo remembered >../agent/memory/notes");
    farm.rest(&name);
    restore(&mut farm);

    farm.await_session(&name, "resting with its turn", |session| {
        session["state"] == "resting" && session["turns"] == 1 && session["closed"] == true
    });
    farm.cli(&["resume", &name]).ok();
    farm.await_session(&name, "idle", |session| session["state"] == "idle");
    move_away(&farm, &name);
    assert_eq!(farm.beside(&name, "cat went-on ../agent/memory/notes"), "done\nremembered\n");
    let notes = farm.said(&name, "transcript", "note");
    assert!(notes.iter().all(|note| !note.contains("settings")), "{notes:?}");
}

/// A chat that rests in the backup, and that has had one more turn since. Returns its name, the host of that turn, and the other host.
/// The agent of the first is killed, and the cluster is restored.
fn restored_without_its_newest_turn(farm: &mut SessionFarm) -> (String, usize, String) {
    farm.repository();
    let name = farm.chat(&[]);
    farm.turn(&name, "say: rhubarb");
    farm.rest(&name);
    let (first, later) = (format!("host-{}", farm.host_of(&name)), 1 - farm.host_of(&name));
    back_up(farm);
    farm.cli(&["resume", &name, "--host", &format!("host-{later}"), "-m", "run: echo sorrel >plant"]).ok();
    farm.await_turn(&name, 2);
    farm.rest(&name);
    farm.kill_agent(later);
    restore(farm);
    farm.await_host(&first, "ready");
    (name, later, first)
}

/// Runs a shell command for each journal of a host, which is its `$0`.
fn with_journals(farm: &SessionFarm, host: usize, command: &str) {
    farm.laptop(&format!("find ../disk-{host} -name '*.journal*' -exec sh -c '{command}' {{}} ';'"));
}

#[test]
fn s6_a_resume_right_after_a_restore_waits_for_the_host_that_has_the_newest_turn() {
    let mut farm = SessionFarm::start(Plan::default().quick_restore(), 2);
    let (name, later, first) = restored_without_its_newest_turn(&mut farm);
    // While its journals are hidden, the host is connected and cannot send them.
    with_journals(&farm, later, "mv $0 $0.hidden");
    farm.boot(later);
    farm.cli(&["resume", &name, "--detach", "--host", &first, "-m", "say: after the restore"]).ok();
    let has_gone_on =
        || farm.stub.requests().iter().any(|request| request.body.contains("after the restore"));
    let is_waiting = || farm.cli(&["logs", &name]).stdout.contains(&format!("host-{later} has not yet sent"));
    eventually_true("the start", TIMEOUT, || is_waiting() || has_gone_on());
    with_journals(&farm, later, "mv $0 ${0%.hidden}");

    let request = farm.request_with("after the restore");
    assert!(request.contains("sorrel") && !request.contains("did not answer"), "{request}");
    assert_eq!(farm.beside(&name, "cat plant"), "sorrel\n");
}

/// A task that is queued in the backup, and that has since run on host-1, whose agent is killed. The cluster is restored.
fn restored_with_a_queued_task(farm: &mut SessionFarm) -> String {
    farm.repository();
    for host in ["host-0", "host-1"] {
        farm.cli(&["hosts", "cordon", host]).ok();
    }
    let task = [&CLAUDE[..], &["-p", "run: echo sorrel >>plant"]].concat();
    let name = text(&farm.launch("web", &["--from", ".", "--isolation=process"], &task), "name");
    back_up(farm);
    farm.cli(&["hosts", "uncordon", "host-1"]).ok();
    farm.await_session(&name, "closed", |session| session["closed"] == true);
    farm.cli(&["resume", &name, "--detach", "-m", "run: echo chard >>plant"]).ok();
    farm.await_session(&name, "closed again", |session| session["turns"] == 2 && session["closed"] == true);
    farm.kill_agent(1);
    restore(farm);
    farm.cli_until_ok(&["hosts", "uncordon", "host-0"]);
    name
}

#[test]
fn s6_a_task_that_is_queued_in_the_backup_waits_for_the_host_on_which_it_has_run_since() {
    let mut farm = SessionFarm::start(Plan::default().quick_restore(), 2);
    let name = restored_with_a_queued_task(&mut farm);
    with_journals(&farm, 1, "mv $0 $0.hidden");
    farm.boot(1);
    let has_ended = || farm.session(&name)["closed"] == true;
    let is_waiting = || farm.cli(&["logs", &name]).stdout.contains("host-1 has not yet sent");
    eventually_true("the start", TIMEOUT, || is_waiting() || has_ended());
    with_journals(&farm, 1, "mv $0 ${0%.hidden}");

    eventually_true("the end", TIMEOUT, has_ended);
    farm.cli(&["pull", &name]).ok();
    assert_eq!(farm.laptop(&format!("git show stratavore/{name}:plant")), "sorrel\nchard\n");
}

#[test]
fn s6_a_task_that_is_queued_in_the_backup_runs_with_a_notice_if_a_host_is_gone() {
    let mut farm = SessionFarm::start(Plan::default().quick_restore(), 2);
    let name = restored_with_a_queued_task(&mut farm);
    farm.cli(&["hosts", "remove", "host-1", "--force"]).ok();
    let ended = farm.await_session(&name, "closed", |session| session["closed"] == true);
    assert!(text(&ended, "missing").contains("host-1 did not answer"), "{ended}");
    farm.cli(&["pull", &name]).ok();
    assert_eq!(farm.laptop(&format!("git show stratavore/{name}:plant")), "sorrel\n");
}

#[test]
fn s6_a_resume_after_a_restore_names_the_host_that_stays_away_to_person_and_model() {
    let mut farm = SessionFarm::start(Plan::default().quick_restore(), 2);
    let (name, later, first) = restored_without_its_newest_turn(&mut farm);
    farm.cli(&["resume", &name, "--detach", "--host", &first, "-m", "say: after the restore"]).ok();

    let (request, notice) = (farm.request_with("after the restore"), format!("host-{later} did not answer"));
    assert!(request.contains("rhubarb") && request.contains(&notice), "{request}");
    farm.await_session(&name, "with the notice", |session| {
        session["missing"].as_str().is_some_and(|missing| missing.contains(&notice))
    });
}

#[test]
fn s6_a_pull_after_a_restore_names_the_host_that_is_away_and_then_gets_its_files() {
    let mut farm = SessionFarm::start(Plan::default().quick_restore(), 2);
    let (name, later, _) = restored_without_its_newest_turn(&mut farm);
    let early = farm.cli(&["pull", &name]);
    let notice = early.stderr.lines().find(|line| line.contains("the cluster was restored"));
    assert!(notice.is_some_and(|notice| notice.contains(&format!("host-{later}"))), "{early}");

    farm.boot(later);
    eventually_true("a pull without the notice", TIMEOUT, || {
        let pulled = farm.cli(&["pull", &name]);
        let is_current = !pulled.stderr.contains("the cluster was restored");
        assert!(!is_current || pulled.stdout.contains("1 changed file"), "{pulled}");
        is_current
    });
    assert_eq!(farm.laptop(&format!("git show stratavore/{name}:plant")), "sorrel\n");
}
