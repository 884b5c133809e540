//! Tests that a release's pull requests, sandboxes, workflows and pools go on working. `node/contributions/tests/notes.rs` checks each
//! field of the pulls' notes.

use std::fs;
use std::path::Path;

use serde_json::Value;
use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{LocalFarm, text};
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::ran::run;
use stratavore_chaos::receivers::Webhook;
use stratavore_chaos::release::automation::pools::{OPEN_ORDER, SIGNING_SECRET, start_machine};
use stratavore_chaos::release::automation::pulls::{COMMENT, FORGE, PROJECT, REVIEW, STUCK, WORKING};
use stratavore_chaos::release::automation::sessions::{FIRST_MESSAGE, WAITING_MESSAGE};
use stratavore_chaos::release::automation::{self, BACKUPS, HOST, SHOWN, Scenario};
use stratavore_chaos::release::promises::Promises;
use stratavore_chaos::release::{self, life};
use stratavore_chaos::sessions::SessionFarm;
use stratavore_test_forge::{CiState, TestForge};

use super::sessions::open_as_just_recorded;
use super::stored::{is_kept, items, shown, use_stub};
use crate::sandbox::has_overlays;

super::record_tests! {
    automation_records:
    stored_pull_requests_go_on_from_every_state_and_repeat_nothing,
    a_stored_workflow_goes_on_and_a_stored_pool_gets_the_machine_that_it_has_ordered,
    a_stored_sandbox_continues_with_its_files_and_its_environment_without_a_new_setup,
}

pub(super) fn has_sandboxes(farm: &LocalFarm) -> bool {
    let is_offered = automation::offers_sandboxes(farm);
    if !is_offered {
        eprintln!("not tested: sandboxes need bubblewrap, and root or user namespaces");
    }
    is_offered
}

/// The configuration that an upgrade needs for a forge at a private address.
pub(super) fn trusting(forge: &TestForge) -> String {
    format!("daemon:\n  trusted_servers: [\"{}\"]\n", forge.url().trim_start_matches("http://"))
}

#[track_caller]
fn assert_shown_as_recorded(farm: &LocalFarm, files: &[&str]) {
    for file in files {
        let (_, command) = SHOWN.iter().find(|(name, _)| name == file).unwrap();
        let then = shown(farm, file);
        assert!(!then.is_empty(), "{file}");
        let now = farm.cli_until_ok(&Vec::from_iter(command.split(' ').chain(["-o", "json"])));
        is_kept(&then.into(), &items(&now.stdout).into(), file);
    }
}

/// The record calls the host ready, so only an answer of its own shows that it has connected.
fn start_host(farm: &mut SessionFarm) {
    use_stub(farm);
    farm.start_agent(0);
    eventually_true("the host to list its environment", SOON, || {
        !farm.cli_until_ok(&["environments", "-o", "json"]).items("EnvironmentList").is_empty()
    });
}

/// For a test without a forge, which the queued pull would need.
fn start_host_without_pulls(farm: &mut SessionFarm) {
    farm.cli(&["kill", WORKING]).ok();
    start_host(farm);
    farm.cli(&["hosts", "uncordon", HOST]).ok();
}

#[test]
fn everything_that_a_release_has_promised_of_its_automation_is_there() {
    let farm = automation::found(&Binaries::locate());
    if !has_sandboxes(&farm) {
        return;
    }
    assert_promises_kept(Scenario::run(farm), automation::DIRECTORY);
}

/// Compares with the newest release's record called `name`.
pub(super) fn assert_promises_kept(scenario: Scenario, name: &str) {
    let today = Promises::observed(&scenario.farm, scenario.seen);
    super::promises::assert_promises_kept(&release::newest().join(name), &today);
}

#[test]
fn the_state_is_the_same_and_the_encrypted_backup_is_good() {
    for record in release::automation_records() {
        let then: Value = fs::read_to_string(record.join("export.json")).unwrap().parse().unwrap();
        let mut stored = open_as_just_recorded(&record);
        stored.start_nodes("");
        let now = stored.farm.cli_until_ok(&["cluster", "export"]).json();
        // A single node leads at once, so the other tables move on.
        for table in ["projects", "sessions", "mailboxes", "pulls", "pools", "orders", "profiles"] {
            assert!(then["tables"][table][0].is_object(), "{table}");
            is_kept(&then["tables"][table], &now["tables"][table], table);
        }
        let farm = &stored.farm;
        life::configure(farm, BACKUPS);
        let mut verify = farm.command(&farm.binaries().node());
        let verified = run(verify.args(["backup", "verify", "--config"]).arg(farm.configuration())).ok();
        assert!(verified.stdout.contains(&text(&then, "cluster_id")), "{verified}");
    }
}

fn stored_pull_requests_go_on_from_every_state_and_repeat_nothing(record: &Path) {
    let mut stored = open_as_just_recorded(record);
    let forge = TestForge::load(&stored.farm.path(FORGE));
    let repo = forge.repo(PROJECT);
    let merged = repo.pulls().into_iter().find(|pull| pull.is_merged).unwrap();
    let farewell = repo.comments(merged.number);
    stored.start_nodes(&trusting(&forge));
    let mut farm = ForgeFarm { farm: stored.farm, forge, repo };
    assert_shown_as_recorded(&farm, &["forges.json", "pulls.json", "projects.json"]);
    assert_resting_pulls_go_on(&farm);

    farm.cli_with_input(&["secrets", "set", "ANTHROPIC_BASE_URL", "--project", PROJECT], &farm.stub.url())
        .ok();
    start_host(&mut farm.farm);
    if has_sandboxes(&farm) {
        assert_conversations_go_on(&farm);
    }
    assert_eq!(farm.pulls().len(), 6);
    assert_eq!(farm.repo.comments(merged.number), farewell);
    assert_eq!(farm.repo.pull(merged.number), merged);
    farm.forge.assert_conforms();
}

fn number(pull: &Value) -> u64 {
    pull["number"].as_u64().unwrap()
}

fn assert_resting_pulls_go_on(farm: &ForgeFarm) {
    let [draft, ready, closed] = ["draft", "ready", "closed"].map(|name| farm.await_pull(name, name, ""));
    farm.repo.post_ci(&text(&draft, "pushed"), "tests", CiState::Passed, "All is well.");
    // Without a comment, the CI of an old commit is seldom asked about.
    farm.repo.comment("writer", number(&draft), "CI has run.");
    farm.repo.merge("writer", number(&ready));
    farm.repo.reopen("writer", number(&closed));
    assert!(!farm.await_ready("draft").is_draft);
    farm.await_pull("ready", "merged", "");
    assert_eq!(farm.await_ready("closed").number, number(&closed));
}

/// The working pull goes on before `cluster finalize`, and the stuck one after it.
fn assert_conversations_go_on(farm: &ForgeFarm) {
    let working = farm.await_pull(WORKING, "working", "");
    farm.stub.teach(REVIEW, "run: echo sorrel >>plants ;; say: Sorrel is planted");
    farm.stub.teach(COMMENT, "run: echo quince >>plants ;; say: Quince is planted");
    // Once the data is migrated, the comment can join the review's turn, even before its first request.
    farm.stub.teach(
        "\n\n[Stratavore] This has come while you were working",
        "run: echo sorrel >>plants ;; run: echo quince >>plants ;; say: Quince is planted",
    );
    farm.cli(&["hosts", "uncordon", HOST]).ok();
    farm.await_comment(number(&working), "Quince is planted");
    assert_eq!(farm.repo.file(&text(&working, "branch"), "plants").unwrap(), "rhubarb\nsorrel\nquince\n");
    let request = farm.request_with(COMMENT);
    assert!(request.contains("Rhubarb is planted") && request.contains(REVIEW), "{request}");
    let turns = if request.contains("answer both in your last reply") { 1 } else { 2 };
    assert_eq!(farm.comments_of_bot(number(&working)).len(), turns);
    assert_eq!(
        farm.comments_of_bot(working["issue"].as_u64().unwrap()).len(),
        1,
        "the status comment is edited"
    );

    farm.line("cluster finalize");
    farm.answer(STUCK, "Which colour", &["--text", "run: echo green >colour"]);
    let opened = farm.await_pull(STUCK, "draft", "");
    assert_eq!(farm.repo.file(&text(&opened, "branch"), "colour").unwrap(), "green\n");
    assert_eq!(farm.repo.pulls().len(), 6);
}

fn a_stored_workflow_goes_on_and_a_stored_pool_gets_the_machine_that_it_has_ordered(record: &Path) {
    let mut stored = open_as_just_recorded(record);
    let open: Value = fs::read_to_string(stored.farm.path(OPEN_ORDER)).unwrap().parse().unwrap();
    let webhook = Webhook::start_at(text(&open, "url").split('/').nth(2).unwrap().parse().unwrap());
    stored.start_nodes("");
    let farm = &mut stored.farm;
    assert_shown_as_recorded(farm, &["attempts.json", "pools.json", "profiles.json"]);
    start_host_without_pulls(farm);
    assert_eq!(farm.session("whole")["state"], "pending");
    farm.cli(&["sessions", "choose", "part-2"]).ok();
    farm.await_session("whole", "done", |session| session["closed"] == true);
    assert_eq!(farm.beside("whole", "cat steps"), "plan\npart\nwhole\n");
    assert_eq!(farm.beside("whole", "cat author"), farm.beside("part-2", "cat author"));

    start_machine(farm, &open["order"]);
    farm.cli(&["pools", "remove", "cloud", "--wait", "--timeout", "2m"]).ok();
    let removal = webhook.accepted("machine.remove");
    assert!(removal.is_signed_with(SIGNING_SECRET));
    assert_eq!(removal.json()["data"]["order"], open["order"]["data"]["order"]);
    assert!(webhook.requests().iter().all(|request| request.json()["type"] == "machine.remove"));
}

fn a_stored_sandbox_continues_with_its_files_and_its_environment_without_a_new_setup(record: &Path) {
    // Under another user, the host starts from the checkpoint instead.
    if !rustix::process::getuid().is_root() {
        return eprintln!("not tested: the recorded owner of a sandbox's files needs root");
    }
    let mut stored = open_as_just_recorded(record);
    stored.start_nodes("");
    let farm = &mut stored.farm;
    assert_shown_as_recorded(farm, &["messages.json", "network.json"]);
    start_host_without_pulls(farm);
    if !has_sandboxes(farm) || !has_overlays() {
        return;
    }
    farm.cli(&["resume", "boxed", "--detach"]).ok();
    farm.await_turn("boxed", 2);
    let request = farm.request_with(WAITING_MESSAGE);
    assert!(request.contains(FIRST_MESSAGE), "{request}");
    assert_eq!(
        farm.beside("boxed", "cat README local deps/1 delivered"),
        "apricot\nbanana\ncherry\ndamson\n"
    );
    assert_eq!(farm.beside("boxed", "cat deps/stamp"), farm.beside("boxed", "cat first-stamp"));
    assert_eq!(farm.beside("boxed", "cat ~/starts; git log --format=%s"), "started\nstarted\nsetup\nfirst\n");
    let environments = farm.cli(&["environments", "-o", "json"]).ok().items("EnvironmentList");
    assert!(matches!(&environments[..], [only] if only["sessions"] == 1), "{environments:?}");
}
