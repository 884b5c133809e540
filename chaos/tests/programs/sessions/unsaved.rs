//! Work that the store lacks is not left behind by choice, and a loss is told to person and model (rule S12 in docs/internals/protocol.md).

use stratavore_chaos::eventually::{eventually, eventually_true};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::sessions::{CLAUDE, SessionFarm, TIMEOUT};

use super::LEASE;

const TOO_MUCH: &str = "echo work >source; head -c 5000000 /dev/urandom >output";

fn small_store() -> SessionFarm {
    let farm =
        SessionFarm::start(Plan::default().lease(LEASE).configured("sessions: {bytes_max: 4000000}\n"), 2);
    farm.repository();
    farm
}

#[test]
fn s12_move_and_drain_refuse_to_leave_work_until_the_loss_is_accepted_and_then_all_are_told() {
    let farm = small_store();
    let name = farm.chat(&[]);
    let from = farm.host_of(&name);
    let (here, there) = (format!("host-{from}"), format!("host-{}", 1 - from));
    farm.cli(&["hosts", "cordon", &there]).ok();
    let other = farm.chat(&[]);
    farm.cli(&["hosts", "uncordon", &there]).ok();
    farm.say(&name, &format!("run: {TOO_MUCH}"));
    let tree = farm.await_session(&name, "unsaved", |session| session["problem"].is_string())["tree"].clone();

    for refused in [farm.cli(&["move", &name, "--to", &there]), farm.cli(&["hosts", "drain", &here])] {
        assert!(
            refused.code == Some(5)
                && refused.stderr.contains(&name)
                && refused.stderr.contains("--accept-loss"),
            "{refused}"
        );
    }
    farm.await_session(&other, "moved", |session| session["host"] == there.as_str());
    assert!(farm.cli(&["pull", &name]).ok().stderr.contains("cannot store the current files"));

    let moved = farm.cli(&["move", &name, "--to", &there, "--accept-loss"]).ok();
    assert!(moved.stderr.contains("later changes are missing"), "{moved}");
    assert!(text(&farm.session(&name), "missing").contains("after 0 of 1 turns"));
    farm.say(&name, "what now");
    let request = farm.request_with("what now");
    // If the turn was slow to end, a checkpoint of the step has the small file, and names the large one as missing.
    let advice = ["Your last changes to files may be missing", r"make them again if needed:\n- output"];
    assert!(advice.iter().any(|advice| request.contains(advice)), "{request}");
    assert!(farm.cli(&["salvage", "list", &name]).ok().stdout.contains("unsaved"));

    // The old host stores its tree as soon as that fits.
    let inside = std::path::Path::new(tree.as_str().unwrap()).strip_prefix(farm.root()).unwrap();
    std::fs::remove_file(farm.disk(from).join(inside).join("output")).unwrap();
    let item = eventually("the late files", TIMEOUT, || {
        let items = farm.cli(&["salvage", "list", "-o", "json"]).ok().items("SalvageList");
        items.into_iter().find(|item| item["why"] == "late" && item["files_changed"] == 1).ok_or("none")
    });
    farm.cli(&["salvage", "export", &text(&item, "item"), "../rescued"]).ok();
    assert_eq!(farm.laptop("cat ../rescued/source"), "work\n");
}

#[test]
fn a_move_whose_last_checkpoint_is_refused_starts_the_session_again_where_it_was() {
    let farm = small_store();
    // The stop's next signal comes half a second later, and would leave a file that is small enough to be stored.
    let on_stop = format!("trap \"\" INT TERM HUP; test -e output || {{ {TOO_MUCH}; }}; exit");
    let script = format!("trap '{on_stop}' INT TERM; touch ready; while :; do sleep 0.1; done");
    let name = text(&farm.launch("web", &["--from", "."], &["sh", "-c", &script]), "name");
    farm.await_session(&name, "running", |session| session["state"] == "running");
    farm.beside(&name, "until test -e ready; do sleep 0.1; done");
    let from = farm.host_of(&name);
    let refused = farm.cli(&["move", &name, "--to", &format!("host-{}", 1 - from)]);
    assert!(
        refused.code == Some(5) && refused.stderr.contains(&format!("runs on host-{from} again")),
        "{refused}"
    );
    assert_eq!(farm.beside(&name, "cat source"), "work\n");
    farm.rest(&name);
    let pulled = farm.cli(&["pull", &name]).ok();
    assert!(pulled.stderr.contains("cannot store the current files"), "{pulled}");
    farm.beside(&name, "rm output");
    assert!(!farm.cli(&["pull", &name]).ok().stderr.contains("cannot store"));
    farm.beside(&name, TOO_MUCH);
    farm.await_session(&name, "unsaved by a command in its tree", |session| session["problem"].is_string());
    assert_eq!(farm.cli(&["hosts", "drain", &format!("host-{from}")]).code, Some(5));
}

#[test]
fn ignored_files_are_named_after_a_move_and_stop_nothing() {
    let farm = small_store();
    farm.laptop("echo node_modules >.gitignore");
    let name = farm.chat(&[]);
    farm.turn(&name, "run: mkdir node_modules; touch node_modules/left");
    let moved = farm.cli(&["move", &name, "--to", &format!("host-{}", 1 - farm.host_of(&name))]).ok();
    assert!(moved.stderr.contains("node_modules"), "{moved}");
    farm.say(&name, "what now");
    assert!(farm.request_with("what now").contains("were not copied to this machine: node_modules"));
    assert!(farm.session(&name)["missing"].is_null());
}

#[test]
fn a_transcript_with_a_gap_or_one_that_was_rewritten_gives_the_model_its_whole_conversation() {
    let farm = small_store();
    let name = farm.chat(&[]);
    farm.turn(&name, "FIRST");
    // Each line that the program writes meanwhile is dropped, as on a full disk.
    farm.beside(&name, "f=$(ls ../agent/projects/*/*.jsonl); mv $f $HOME/kept; mkdir $f");
    farm.say(&name, "SECOND");
    farm.request_with("SECOND");
    farm.await_session(&name, "through with it", |session| session["waiting_messages"] == 0);
    farm.beside(&name, "f=$(ls -d ../agent/projects/*/*.jsonl); rmdir $f; mv $HOME/kept $f");
    // The write that filled the disk has left the start of a line, without its end.
    farm.beside(
        &name,
        r#"printf '{"type":"assistant","message":{"id":"msg_' >>$(ls ../agent/projects/*/*.jsonl)"#,
    );
    farm.turn(&name, "THIRD");
    farm.beside(&name, "f=$(ls ../agent/projects/*/*.jsonl); tail -n 1 $f >$HOME/short; cat $HOME/short >$f");
    assert_eq!(farm.turn(&name, "FOURTH")["turns"], 3);

    let moved = farm.cli(&["move", &name, "--to", &format!("host-{}", 1 - farm.host_of(&name))]).ok();
    assert!(moved.stderr.contains("never written down"), "{moved}");
    farm.say(&name, "FIFTH");
    let request = farm.request_with("FIFTH");
    for word in
        ["Heard: FIRST", "Heard: THIRD", "Heard: FOURTH", "a part of the conversation was never written down"]
    {
        assert_eq!(request.matches(word).count(), 1, "{word}: {request}");
    }
    assert_eq!(request.matches("THIRD").count(), 2, "the message and its answer: {request}");
}

#[test]
fn s11_a_message_whose_turn_was_not_written_down_comes_again_with_a_warning() {
    let farm = small_store();
    let name = farm.chat(&[]);
    farm.turn(&name, "FIRST");
    // Each line that the program writes is dropped, as on a full disk.
    farm.beside(&name, "f=$(ls ../agent/projects/*/*.jsonl); mv $f $HOME/kept; mkdir $f");
    farm.say(&name, "run: touch begun; sleep 600");
    farm.beside(&name, "until test -e begun; do sleep 0.1; done");
    let before = farm.stub.requests().len();
    farm.cli(&["move", &name, "--now", "--to", &format!("host-{}", 1 - farm.host_of(&name))]).ok();
    farm.await_requests(before + 1);
    let request = farm.request_with("might have reached you before");
    assert!(request.contains("Heard: FIRST"), "{request}");
    let again = eventually("the message again", TIMEOUT, || {
        let mut requests = farm.stub.requests().into_iter().skip(before);
        requests.find(|request| request.body.contains("touch begun")).ok_or("none")
    });
    assert!(again.body.contains("might have reached you before"), "{}", again.body);
}

#[test]
fn a_task_that_has_finished_since_the_backup_is_not_run_again_but_restart_runs_it() {
    let mut farm = SessionFarm::start(Plan::default().lease(LEASE), 1);
    farm.repository();
    farm.cli(&["hosts", "cordon", "host-0"]).ok();
    let name = text(
        &farm.launch(
            "web",
            &["--from", ".", "--isolation=process"],
            &[&CLAUDE[..], &["-p", "run: echo ran >>$HOME/runs"]].concat(),
        ),
        "name",
    );
    farm.cli(&["cluster", "snapshot", "../backup"]).ok();
    farm.cli(&["hosts", "uncordon", "host-0"]).ok();
    let runs = farm.disk(0).join("home/runs");
    let await_end = |farm: &SessionFarm| {
        farm.cli(&["wait", &name, "--propagate-exit", "--timeout", "240s"]).ok();
        farm.await_session(&name, "closed", |session| session["closed"] == true);
        std::fs::read_to_string(&runs).unwrap().lines().count()
    };
    assert_eq!(await_end(&farm), 1);
    super::store::restore(&mut farm);
    farm.cli_until_ok(&["hosts", "uncordon", "host-0"]);
    assert_eq!(await_end(&farm), 1);
    farm.cli(&["restart", &name]).ok();
    assert_eq!(await_end(&farm), 2);
}

#[test]
fn p14_a_session_that_is_newer_than_the_backup_continues_elsewhere_when_its_host_dies() {
    // A host follows a restored cluster after 10 s of silence and a wait between attempts. The hold must outlast both.
    let mut farm = SessionFarm::start(Plan::default().lease(LEASE).configured("sessions: {hold: 60s}\n"), 2);
    farm.repository();
    farm.cli(&["cluster", "snapshot", "../backup"]).ok();
    let name = farm.chat(&[]);
    farm.turn(&name, "run: echo quince >plant");
    let first = farm.host_of(&name);
    super::store::restore(&mut farm);
    farm.await_session(&name, "its runner's again", |session| session["live"] == true);
    farm.turn(&name, "say: restored");
    assert_eq!(farm.runner(&text(&farm.session(&name), "runner"))["on_disconnect"], "stop");
    eventually_true("the hosts to confirm their deadlines", TIMEOUT, || {
        farm.cli(&["events", "--no-follow", "-o", "json"])
            .ok()
            .stdout
            .rsplit("cluster.recovered")
            .next()
            .is_some_and(|since| since.matches("host.lease_bounded").count() >= 2)
    });
    farm.destroy(first);
    let other = format!("host-{}", 1 - first);
    farm.await_session(&name, "elsewhere", |session| session["host"] == *other && session["state"] == "idle");
    assert_eq!(farm.beside(&name, "cat plant"), "quince\n");
}
