//! Tests that the sessions of a release, and all that it stored with them, are shown as before and go on working.

use std::fs;
use std::path::Path;

use jiff::Timestamp;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::text;
use stratavore_chaos::receivers::Webhook;
use stratavore_chaos::release;
use stratavore_chaos::release::life::{self, HOSTS};
use stratavore_chaos::release::sessions::{ALLOWED, MESSAGES, PROJECT, SECRET};
use stratavore_chaos::release::stored::{SHOWN_WITH_SESSIONS, Stored, WEBHOOK};
use stratavore_chaos::sessions::{KEY, SessionFarm};
use stratavore_chaos::wall_clock;

use super::stored::{YEARS_LATER_S, is_kept, items, open, shown, use_stub};

super::record_tests! {
    with_sessions:
    stored_sessions_resume_before_and_after_finalize_with_their_secrets_policies_and_channel,
}

/// Opens the data with the clocks at five minutes after its last event, so that no period has ended and nothing has aged.
pub(super) fn open_as_just_recorded(release: &Path) -> Stored {
    let mut stored = open(release, 0);
    let last: Timestamp = text(shown(&stored.farm, "events.json").last().unwrap(), "time").parse().unwrap();
    let shifted =
        wall_clock::ahead_by(last.as_second() + 300 - Timestamp::now().as_second(), stored.farm.root());
    stored.farm.environment.extend(shifted);
    stored
}

#[track_caller]
fn assert_shown_as_recorded(farm: &SessionFarm) {
    for (file, command) in SHOWN_WITH_SESSIONS {
        let then = shown(farm, file);
        assert!(!then.is_empty(), "{file}");
        let now = items(&farm.cli_until_ok(&[command, &["-o", "json"]].concat()).stdout);
        is_kept(&then.into(), &now.into(), file);
    }
}

fn add_host(farm: &mut SessionFarm) {
    let data = farm.path("new");
    farm.join_agent("new", &data);
    farm.start_agent(1);
}

/// Resumes `name`, and checks that the model has the first `turns` recorded messages and the files are theirs.
#[track_caller]
fn assert_resumes(farm: &SessionFarm, name: &str, host: &str, turns: usize) {
    let message = format!("{name} goes on at {host}");
    farm.cli_until_ok(&["resume", name, "--host", host, "-m", &message]);
    let request = farm.request_with(&message);
    assert_eq!(MESSAGES.map(|it| request.matches(it).count()), [1, usize::from(turns == 2)], "{request}");
    assert_eq!(farm.beside(name, "cat one two || true"), ["apricot\n", "banana\n"][..turns].concat());
    assert_eq!(farm.stub.requests().pop().unwrap().headers["x-api-key"], KEY);
    // The stub repeats what it hears. After a restore, a notice about the absent hosts stands before the message.
    let answers = [format!("Heard: {message}"), message];
    farm.await_session(name, "answered", |session| answers.iter().any(|it| session["last_sentence"] == *it));
    farm.rest(name);
}

fn stored_sessions_resume_before_and_after_finalize_with_their_secrets_policies_and_channel(release: &Path) {
    let mut stored = open_as_just_recorded(release);
    let channel = fs::read_to_string(stored.farm.path(WEBHOOK)).unwrap();
    let (url, signing_secret) = channel.split_once('\n').unwrap();
    let webhook = Webhook::start_at(url.split('/').nth(2).unwrap().parse().unwrap());
    stored.start_nodes("");
    let farm = &mut stored.farm;
    assert_shown_as_recorded(farm);

    use_stub(farm);
    farm.start_agent(0);
    add_host(farm);
    assert_resumes(farm, "first", HOSTS[0], 2);
    assert_resumes(farm, "branch", "new", 1);
    farm.cli_until_ok(&["cluster", "finalize"]);
    assert_resumes(farm, "first", "new", 2);

    let (name, value) = (SECRET[0], SECRET[1]);
    let script = format!("run: {ALLOWED} ;; run: echo ${name} | rev >reversed");
    let flags = ["--workspace", "scratch", "--host", "new", "--isolation=process"];
    let session = text(&farm.launch(PROJECT, &flags, &["claude", "-p", &script]), "name");
    let question = farm.await_question(&session, name);
    assert!(webhook.accepted(&question).is_signed_with(signing_secret));
    farm.cli(&["inbox", "answer", &question, "allow"]).ok();
    farm.await_session(&session, "done", |session| session["closed"] == true);
    assert_eq!(farm.beside(&session, "cat allowed; rev reversed"), format!("{value}\n"));
    farm.cli(&["audit", "verify"]).ok();
}

#[test]
fn after_years_a_session_resumes_from_the_backup_and_the_archive_alone() {
    for release in release::with_sessions() {
        let mut stored = open(&release, YEARS_LATER_S);
        let farm = &mut stored.farm;
        farm.nodes.truncate(1);
        farm.nodes[0].data = farm.path("restored");
        life::configure(farm, "");
        farm.try_restore(&farm.path("backup"), &[]).ok();
        farm.start_node();
        eventually("the transcript", SOON, || {
            let said = farm.said("first", "transcript", "person");
            if said == MESSAGES { Ok(()) } else { Err(format!("{said:?}")) }
        });
        use_stub(farm);
        add_host(farm);
        assert_resumes(farm, "first", "new", 2);
    }
}
