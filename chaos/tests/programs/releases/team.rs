//! Tests that a release's results, outcomes, signed-in users, GitLab connection and backups with sessions keep working.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{LocalFarm, text};
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::ran::run;
use stratavore_chaos::release::automation::pulls::{FORGE, PROJECT};
use stratavore_chaos::release::life;
use stratavore_chaos::release::team::merge_requests::READY;
use stratavore_chaos::release::team::sign_on::{CONTEXTS, COOKIES, LEAVER, MEMBER, Site, await_suspension};
use stratavore_chaos::release::team::tasks::{ANSWER, FAILED, FIXED};
use stratavore_chaos::release::team::{self, SHOWN, SNAPSHOT};
use stratavore_test_forge::TestForge;

use super::automation::{assert_promises_kept, has_sandboxes};
use super::sessions::open_as_just_recorded;
use super::stored::{YEARS_LATER_S, is_kept, items, open, shown, use_stub};

super::record_tests! {
    team_records:
    stored_results_and_outcomes_are_the_same_and_tasks_and_merge_requests_continue,
    stored_users_stay_signed_in_until_the_provider_refuses_them,
    after_years_each_kind_of_backup_restores_its_sessions_without_an_archive_or_a_host,
}

pub(super) fn read_json(file: &Path) -> Value {
    fs::read_to_string(file).unwrap().parse().unwrap()
}

pub(super) fn named(all: Vec<Value>, name: &str) -> Value {
    all.into_iter().find(|item| item["name"] == name).unwrap()
}

fn users(farm: &LocalFarm) -> Vec<Value> {
    farm.cli_until_ok(&["users", "-o", "json"]).items("UserList")
}

#[test]
fn everything_that_a_release_has_promised_to_teams_is_there() {
    let farm = team::found(&Binaries::locate());
    if has_sandboxes(&farm) {
        assert_promises_kept(team::run(farm), team::DIRECTORY);
    }
}

fn stored_results_and_outcomes_are_the_same_and_tasks_and_merge_requests_continue(record: &Path) {
    let mut stored = open_as_just_recorded(record);
    let forge = TestForge::load(&stored.farm.path(FORGE));
    let repo = forge.repo(PROJECT);
    stored.start_nodes(&super::automation::trusting(&forge));
    let mut farm = ForgeFarm { farm: stored.farm, forge, repo };
    let then = read_json(&record.join("export.json"));
    let now = farm.line("cluster export").json();
    // The node updates the notes of pulls at its first poll. `node/contributions/tests/notes.rs` checks those.
    for table in ["projects", "sessions", "outcomes"] {
        assert!(then["tables"][table][0].is_object(), "{table}");
        is_kept(&then["tables"][table], &now["tables"][table], table);
    }
    // The test of sign-on compares the users, since it has their provider.
    for (file, command) in SHOWN.into_iter().filter(|(file, _)| *file != "users.json") {
        let now = items(&farm.line(&format!("{command} -o json")).stdout);
        assert!(!now.is_empty(), "{file}");
        let mut then = shown(&farm, file);
        super::stored::correct_statuses(&mut then);
        is_kept(&then.into(), &now.into(), file);
    }
    let screen = farm.cli(&["run", "--continue", FIXED]).ok().stdout;
    for part in [ANSWER, "tests notice it? yes", "Why two?"] {
        assert!(screen.contains(part), "{part}: {screen}");
    }

    use_stub(&farm);
    farm.cli_with_input(&["secrets", "set", "ANTHROPIC_BASE_URL", "--project", PROJECT], &farm.stub.url())
        .ok();
    farm.farm.start_agent(0);
    if has_sandboxes(&farm) {
        assert_merge_request_continues(&farm);
        farm.line("cluster finalize");
        farm.cli(&["run", "--continue", FAILED, "run: echo 'echo 3' >app"]).ok();
        assert_eq!(farm.session(FAILED)["result"]["evidence"]["change"]["holds"], true);
    }
    farm.forge.assert_conforms();
}

fn assert_merge_request_continues(farm: &ForgeFarm) {
    let request = farm.await_ready(READY);
    let comments = farm.comments_of_bot(request.number).len();
    farm.stub.teach("Add a note", "run: echo quince >>notes ;; say: The note is added");
    farm.repo.comment("writer", request.number, "@bot Add a note");
    farm.await_comment(request.number, "The note is added");
    assert!(farm.request_with("Add a note").contains(ANSWER));
    assert_eq!(farm.repo.file(&request.branch, "notes").unwrap(), "quince\n");
    assert_eq!(farm.comments_of_bot(request.number).len(), comments + 1);
    farm.repo.merge("writer", farm.await_ready(READY).number);
    farm.await_pull(READY, "merged", "");
    let outcomes = items(&farm.line("outcomes -o json").stdout);
    assert_eq!(["opened", "merged", "closed"].map(|key| outcomes[0][key].clone()), [3, 2, 1]);
}

fn stored_users_stay_signed_in_until_the_provider_refuses_them(record: &Path) {
    let mut stored = open_as_just_recorded(record);
    let site = Site::open(&stored.farm);
    stored.start_nodes(&site.configuration());
    let farm = &stored.farm;
    let mut member = named(shown(farm, "users.json"), MEMBER);
    let confirmed_at = member["account"].as_object_mut().unwrap().remove("confirmed_at").unwrap();
    eventually_true("the provider to accept the stored token", SOON, || {
        named(users(farm), MEMBER)["account"]["confirmed_at"] != confirmed_at
    });
    is_kept(&member, &named(users(farm), MEMBER), MEMBER);
    is_kept(&named(shown(farm, "users.json"), LEAVER), &named(users(farm), LEAVER), LEAVER);

    let cookies = read_json(&farm.path(COOKIES));
    let whoami = |user| site.browser(&text(&cookies, user)).get("whoami");
    let list = || run(farm.bare_command(&["projects"]).env("XDG_CONFIG_HOME", farm.path(CONTEXTS)));
    for command in ["status", "cluster finalize"] {
        farm.cli_until_ok(&Vec::from_iter(command.split(' ')));
        assert_eq!(whoami(MEMBER).ok()["name"], MEMBER);
        assert_eq!(whoami(LEAVER).status, 401);
        list().ok();
    }
    let returned = site.browser(&site.sign_in(LEAVER)).get("whoami").ok();
    assert_eq!(returned["name"], LEAVER, "the account still belongs to the same user");

    site.provider.revoke(MEMBER);
    await_suspension(farm, MEMBER);
    assert_eq!(whoami(MEMBER).status, 401);
    list().exits(4);
}

fn after_years_each_kind_of_backup_restores_its_sessions_without_an_archive_or_a_host(record: &Path) {
    for backup in [Path::new("..").join(SNAPSHOT), PathBuf::from("newest")] {
        let mut stored = open(record, YEARS_LATER_S);
        let farm = &mut stored.farm;
        fs::remove_dir_all(farm.node_data()).unwrap();
        life::configure_without_archive(farm, &team::backup_configuration(farm));
        farm.try_restore(&backup, &[]).ok();
        farm.start_node();
        let recorded = named(shown(farm, "sessions.json"), FIXED);
        is_kept(&recorded["result"], &farm.session(FIXED)["result"], "the result");
        assert!(farm.cli_until_ok(&["sessions", "show", FIXED, "--transcript"]).stdout.contains(ANSWER));
        assert!(farm.cli_until_ok(&["sessions", "diff", FIXED]).stdout.contains("+echo 2"));
    }
}
