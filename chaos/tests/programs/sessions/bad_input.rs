//! Tests that a missing program, an overlong message or a full disk gives a clear error, and that the session continues where it
//! can.

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_chaos::tmpfs::Tmpfs;

use super::IDLE;

#[test]
fn a_missing_program_login_or_directory_is_named_with_the_next_step() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 2);
    farm.repository();
    farm.laptop("mv ../disk-0/bin ../disk-0/away; mv ../disk-1/bin ../disk-1/away");
    eventually_true("the hosts to notice", TIMEOUT, || {
        !farm.cli(&["hosts", "-o", "json"]).stdout.contains("program:claude")
    });
    farm.cli(&["secrets", "remove", "ANTHROPIC_API_KEY"]).ok();
    drop(farm.launch("web", &["--from", ".", "--isolation=process"], &["claude", "-p", "hello"]));
    let explained = farm.cli(&["explain", "web-1"]).ok();
    assert!(
        explained.stdout.contains("has no claude") && explained.stderr.contains("npm install"),
        "{explained}"
    );
    farm.laptop("mv ../disk-1/away ../disk-1/bin");
    let failed = farm.await_session("web-1", "failed", |session| {
        session["state"] == "failed" && session["closed"] == true
    });
    assert!(failed["host"] == "host-1" && text(&failed, "detail").contains("Not logged in"), "{failed}");
    assert!(farm.cli(&["logs", "web-1"]).ok().stdout.contains("secrets set ANTHROPIC_API_KEY"));

    drop(farm.launch("web", &["--from", "."], &["claude", "--no-such-option"]));
    let failed = farm.await_session("web-2", "closed", |session| session["closed"] == true);
    assert!(failed["state"] == "failed" && text(&failed, "detail").contains("exited with 1"), "{failed}");

    farm.cli(&["new", "nowhere", "--path", "/no/such/directory"]).ok();
    drop(farm.launch("nowhere", &[], &["claude"]));
    let failed = farm.await_session("nowhere-1", "failed", |session| {
        session["state"] == "failed" && session["closed"] == true
    });
    assert!(text(&failed, "detail").contains("--from ."), "{failed}");
}

#[test]
fn a_long_message_reaches_a_chat_whole_and_one_above_the_limit_is_refused() {
    let farm = SessionFarm::real_when_long(Plan::default(), 1);
    let name = farm.asking_claude();
    let long: String = (0..6000).map(|number| format!("wörd{number:04} ")).collect::<String>() + "end";
    // Once as typed, with a correction, and once as programs send it.
    farm.turn(&name, &format!("typo\x17typed {long}"));
    assert!(!farm.request_with(&format!("typed {long}")).contains("typo"));
    farm.turn(&name, &format!("\x10\"quoted\\n{long}\""));
    farm.request_with(&format!("quoted\\n{long}"));

    farm.cli(&["send", &name, &"x".repeat(65_536), "--key", "enter"]).refused(2, &["the limit is 65536"]);
    assert_eq!(farm.turn(&name, "short")["last_sentence"], "Heard: short");
    farm.cli(&["send", &name, "--key", "ctrl-d"]).ok();
    farm.await_session(&name, "ended by Ctrl-D", |session| session["closed"] == true);
}

#[test]
fn a_tree_that_is_larger_than_the_store_stays_on_its_host_and_says_so() {
    let mut farm =
        SessionFarm::real_when_long(Plan::default().configured("sessions: {bytes_max: 2000000}\n"), 0);
    farm.environment.push(("STRATAVORE_AGENT__RETAIN_DAYS".into(), "0".into()));
    farm.add_host();
    farm.repository();
    let name = farm.chat(&[]);
    farm.say(&name, "run: head -c 5000000 /dev/urandom >large");
    let full = farm.await_session(&name, "too large", |session| session["problem"].is_string());
    assert!(text(&full, "problem").contains("sessions.bytes_max"), "{full}");
    farm.say(&name, "still talking");
    eventually_true("the transcript to be stored", TIMEOUT, || {
        farm.said(&name, "transcript", "agent").contains(&"Heard: still talking".into())
    });
    farm.rest(&name);
    // The restarted agent checks which sessions it may remove from the host.
    stratavore_chaos::processes::signal(farm.agent_pid(0), rustix::process::Signal::KILL);
    eventually_true("the agent to keep the session's files", TIMEOUT, || {
        farm.agents[0].process.as_ref().unwrap().log().contains("so its files stay")
    });
    assert_eq!(farm.beside(&name, "wc -c <large; rm large; echo small >small"), "5000000\n");
    farm.await_session(&name, "stored again", |session| {
        session["files_changed"] == 1 && session["problem"].is_null()
    });
    farm.laptop("head -c 5000000 /dev/urandom >large");
    farm.cli(&["launch", "web", "--from", "."]).refused(6, &["sessions.bytes_max"]);
}

#[test]
fn low_disk_space_evicts_the_oldest_stored_tree_and_a_full_disk_stops_no_session() {
    let mut farm = SessionFarm::start(Plan::default(), 0);
    std::fs::create_dir(farm.disk(0)).unwrap();
    let disk = match Tmpfs::mount(&farm.disk(0), 128) {
        Ok(disk) => disk,
        Err(why) => return eprintln!("not tested: {why}"),
    };
    farm.environment.push(("STRATAVORE_AGENT__CHECKPOINT_SECONDS".into(), "1".into()));
    farm.add_host();
    farm.repository();
    let [old, new] = ["web-1", "web-2"].map(|name| {
        drop(farm.launch("web", &["--from", "."], &["sh", "-c", "head -c 12000000 /dev/zero >zeros"]));
        let session = farm.await_session(name, "stored", |session| {
            session["closed"] == true && session["files_changed"] == 1
        });
        farm.agents[0].data.join("sessions").join(text(&session, "id"))
    });
    farm.running("web", &["--from", "."], &IDLE);
    farm.beside("web-3", "true");
    farm.laptop("cd ../disk-0; fallocate -l $(($(df -B1 --output=avail . | tail -1) - 3000000)) ballast");
    eventually_true("the oldest tree to be removed", TIMEOUT, || !old.exists());
    assert!(new.exists(), "removing the oldest tree freed enough space");
    farm.cli(&["salvage", "export", "web-1", "../saved"]).ok();
    assert_eq!(farm.laptop("wc -c <../saved/zeros"), "12000000\n");

    farm.cli(&["sessions", "delete", "web-2"]).ok();
    eventually_true("the deletion", TIMEOUT, || !new.exists());
    farm.beside(
        "web-3",
        "head -c 100000 /dev/urandom >~/everything; cat /dev/zero >>~/../ballast || true; mv ~/everything .",
    );
    farm.await_session("web-3", "short of room", |session| {
        session["problem"].to_string().contains("disk is full")
    });
    farm.beside("web-3", "truncate -s 5 everything; rm ~/../ballast");
    farm.await_session("web-3", "stored", |session| {
        session["problem"].is_null() && session["files_changed"] == 1 && session["live"] == true
    });
    farm.cut_power();
    drop(disk);
}
