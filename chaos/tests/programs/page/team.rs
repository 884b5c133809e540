//! A team that works in the browser alone. The steps are in `node/ui/test`.

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::page::drive;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_test_forge::TestForge;

#[test]
fn a_private_repository_gets_a_reviewed_stack_and_a_follow_up_after_its_squash() {
    stratavore_needs::require_programs(&["bwrap"]);
    let (farm, forge) = (SessionFarm::start(Plan::default(), 1), TestForge::gitea());
    let repo = forge.create_repo("web", &[("README", "first\n")]);
    let farm = ForgeFarm { farm, forge, repo };
    for (name, value) in farm.login() {
        farm.secret(&name, &value);
    }
    let signals = farm.path("signals");
    std::fs::create_dir(&signals).unwrap();
    let arguments = [farm.repo.git_url(), farm.forge.token(), signals.to_string_lossy().into_owned()];
    std::thread::scope(|scope| {
        let browser = scope
            .spawn(|| drive(&farm, &farm.endpoints(), "team", &arguments.each_ref().map(String::as_str)));
        let on_request = |what: &str, act: &dyn Fn()| {
            eventually_true(what, TIMEOUT * 2, || browser.is_finished() || signals.join(what).exists());
            if !browser.is_finished() {
                act();
                std::fs::write(signals.join(format!("{what}.done")), "").unwrap();
            }
        };
        on_request("commit", &|| {
            drop(farm.repo.commit("writer", "main", "Add a menu", &[("menu", "Assam\n")]))
        });
        on_request("squash", &|| {
            farm.repo.squash("writer", 1);
            eventually_true("the second to be ready for main", TIMEOUT, || {
                let is_ready = |pull: &serde_json::Value| {
                    pull["number"] == 2 && pull["state"] == "ready" && pull["base"] == "main"
                };
                farm.pulls().iter().any(is_ready)
            });
            farm.repo.squash("writer", 2);
        });
    });
    assert_eq!(farm.repo.file("main", "list").unwrap(), "zero\none\n2\nthree\nfour\nfive\nsix\n");
}

#[test]
fn an_admin_ends_each_wait_where_it_is_shown_and_a_viewer_reads_no_prompt() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.project("web");
    let viewer = crate::roles::person(&farm, "guest", "--as viewer");
    drive(&farm, &farm.endpoints(), "operating", &[&viewer.to_string_lossy()]);
}

#[test]
fn an_interruption_a_drain_a_lost_host_and_a_rate_limit_are_explained() {
    let farm = SessionFarm::start(Plan::default(), 2);
    farm.project("web");
    drive(&farm, &farm.endpoints(), "interruptions", &["host-1", &farm.agent_pid(1).to_string()]);
}

#[test]
fn advice_leads_to_the_control_that_ends_the_wait() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.project("web");
    drive(&farm, &farm.endpoints(), "controls", &[]);
}

#[test]
fn a_project_its_keys_and_an_invitation_need_no_command() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.project("web");
    drive(&farm, &farm.endpoints(), "dialogs", &[]);
}

#[test]
fn a_retry_keeps_all_that_a_task_from_the_command_line_was_given() {
    let files = [("README", "first\n")];
    let farm = ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::github(), &files);
    farm.laptop("git init -q; git commit -q --allow-empty -m first; echo mine >local");
    let colleague = crate::roles::person(&farm, "colleague", "--as developer");
    drive(&farm, &farm.endpoints(), "retry", &[&colleague.to_string_lossy()]);
}

#[test]
fn a_failed_setup_leaves_the_inbox_when_the_next_begins() {
    stratavore_needs::require_programs(&["bwrap"]);
    let sessions = SessionFarm::start(Plan::default().auto_setup(), 1);
    let farm = ForgeFarm::start(sessions, TestForge::github(), &[("README", "first\n")]);
    for (name, value) in farm.login() {
        farm.secret(&name, &value);
    }
    drive(&farm, &farm.endpoints(), "setup-again", &[&farm.repo.git_url().replace("/web", "/missing")]);
}

#[test]
fn a_project_is_set_up_from_its_page() {
    stratavore_needs::require_programs(&["bwrap", "make"]);
    let files = [("Makefile", "test:\n\ttest -e README\n"), ("README", "first\n")];
    let farm = ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::github(), &files);
    drive(&farm, &farm.endpoints(), "setup", &[]);
}
