//! Tests of the ways to continue a session: `resume`, `move`, `fork` and `rewind`. Messages such as `run: ls` tell the model stub
//! how to respond. The prefix `s1_` marks a test of rule S1 in docs/internals/protocol.md: a session has at most one runner.

use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::{CLAUDE, SessionFarm};
use stratavore_chaos::survival::either;

#[test]
fn s1_one_of_two_simultaneous_resumes_is_refused_and_moves_keep_each_line_once() {
    let farm = SessionFarm::real_when_long(Plan::default().nodes(3), 2);
    farm.repository();
    let name = farm.chat(&[]);
    // The session has no message yet, so the program has no transcript to resume.
    farm.cli(&["kill", &text(&farm.session(&name), "id")[..8]]).ok();
    farm.cli(&["hosts", "cordon", "host-1"]).ok();
    farm.cli(&["resume", &name, "--host", "host-1"]).refused(6, &["cordoned"]);
    farm.cli(&["hosts", "uncordon", "host-1"]).ok();
    let mut both = [(); 2].map(|()| farm.cli_command(&["resume", &name]));
    let mut both = std::thread::scope(|scope| {
        both.each_mut().map(|command| scope.spawn(|| run(command))).map(|thread| thread.join().unwrap())
    });
    both.sort_by_key(|ran| ran.code);
    let [winner, loser] = both;
    winner.ok();
    loser.refused(5, &["is live", "attach"]);

    let messages: Vec<_> = (0..either(3, 100)).map(|n| format!("run: echo {n} >>count")).collect();
    let mut stored = String::new();
    for message in &messages {
        farm.await_session(&name, "idle", |session| session["state"] == "idle");
        farm.turn(&name, message);
        farm.cli(&["move", &name, "--to", &format!("host-{}", 1 - farm.host_of(&name))]).ok();
        let now = farm.cli(&["sessions", "export", &name]).ok().stdout;
        assert!(now.len() > stored.len() && now.starts_with(&stored));
        stored = now;
    }
    farm.turn(&name, "the end");
    let request = farm.request_with("the end");
    assert!(messages.iter().all(|message| request.matches(message.as_str()).count() == 1));
    assert_eq!(farm.said(&name, "transcript", "person"), [&messages[..], &["the end".into()]].concat());
    assert_eq!(farm.beside(&name, "cat count"), farm.laptop(&format!("seq 0 {}", messages.len() - 1)));
}

#[test]
fn forks_and_rewinds_go_back_to_a_turn_without_losing_later_work() {
    let farm = SessionFarm::real_when_long(Plan::default(), 1);
    farm.repository();
    let name = farm.chat(&[]);
    farm.turn(&name, "run: echo apricot >one");
    let parent = farm.turn(&name, "run: echo banana >two ;; say: Two files are there.");
    assert_eq!(
        (&parent["files_changed"], &parent["last_sentence"]),
        (&2.into(), &"Two files are there.".into())
    );
    let patch = farm.cli(&["sessions", "diff", &name, "2"]).ok().stdout;
    assert!(patch.contains("+banana") && !patch.contains("apricot"), "{patch}");
    farm.cli(&["fork", &name, "--at", "9"]).refused(3, &["turn 9", "2 turns"]);

    farm.cli(&["fork", &name, "--at", "1", "--name", "branch", "-m", "another way"]).ok();
    let request = farm.request_with("another way");
    assert!(request.contains("apricot") && !request.contains("banana"));
    assert_eq!(farm.await_turn("branch", 2)["parent"]["id"], parent["id"]);

    farm.beside(&name, "echo by hand >three");
    farm.cli(&["rewind", &name, "--to", "1"]).ok();
    assert_eq!(farm.beside(&name, "ls"), "README\none\n");
    let item = text(&farm.cli(&["salvage", "list", "-o", "json"]).ok().items("SalvageList")[0], "item");
    farm.cli(&["salvage", "restore", &item, "--name", "saved"]).ok();
    farm.await_session("saved", "idle", |session| session["state"] == "idle");
    assert_eq!(farm.beside("saved", "ls"), "README\none\nthree\ntwo\n");

    farm.cli(&["sessions", "delete", &name]).refused(5, &["is live"]);
    farm.cli(&["kill", "all"]).ok();
    farm.cli(&["sessions", "delete", &name, "saved"]).ok();
    farm.cli(&["sessions", "export", "branch", "--git", "../out"]).ok();
    assert_eq!(farm.laptop("ls ../out"), "README\none\n", "a fork needs nothing of its parent");

    let terminal = farm.terminal(&["web"], 24, 100);
    terminal.receives("resuming branch");
    farm.await_session("branch", "idle", |session| session["state"] == "idle");
    terminal.type_bytes(b"still here\r");
    terminal.shows("Heard: still here");
    farm.await_turn("branch", 3);
    assert_eq!(
        farm.said("branch", "transcript", "person"),
        ["run: echo apricot >one", "another way", "still here"]
    );
}

#[test]
fn restart_repeats_a_finished_task_and_resume_continues_it() {
    let farm = SessionFarm::real_when_long(Plan::default(), 1);
    farm.repository();
    let await_end = |turns: u32| {
        farm.await_session("web-1", "done", |session| session["closed"] == true && session["turns"] == turns)
    };
    drop(farm.launch(
        "web",
        &["--from", ".", "--isolation=process"],
        &[&CLAUDE[..], &["-p", "run: echo once >>count"]].concat(),
    ));
    await_end(1);
    farm.cli(&["restart", "web-1"]).ok();
    await_end(2);
    farm.cli(&["resume", "web-1", "-m", "run: echo more >>count"]).ok();
    await_end(3);
    farm.cli(&["resume", "web-1"]).ok();
    farm.turn("web-1", "run: echo typed >>count");
    assert_eq!(farm.beside("web-1", "cat count"), "once\nonce\nmore\ntyped\n");
}
