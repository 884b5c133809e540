use std::fs;

use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::previews::fixture;
use stratavore_chaos::sessions::{KEY, SessionFarm};
use stratavore_test_forge::TestForge;

use super::{SERVER, farm_with, finish, settings, visit};

const EDIT: &str = "sed -i -e 's/python3/EDITED=yes python3/' -e s/LISTED/LISTED,ADDED/ .stratavore.yaml";

#[test]
fn x13_a_preview_gets_only_the_project_secrets_that_the_base_lists() {
    let farm = farm_with(&format!("{SERVER}, secrets: [LISTED, PERSONAL]"));
    for name in ["LISTED", "ADDED", "OTHER", "GIT_TOKEN"] {
        farm.cli_with_input(&["secrets", "set", name, "--project", "web"], &format!("made-up-for-{name}"))
            .ok();
    }
    farm.secret("PERSONAL", "made-up-for-a-person");
    farm.secret("LISTED", "made-up-for-the-same-person");
    finish(&farm, "shop", ".", EDIT);
    let environment = visit(&farm, "shop").read("/environment");
    let secrets = Vec::from_iter(environment.lines().filter(|line| line.contains("made-up-for")));
    assert_eq!(secrets, ["LISTED=made-up-for-LISTED"]);
    assert_eq!(
        ["EDITED=yes", KEY, "ANTHROPIC_API_KEY"].map(|text| environment.contains(text)),
        [true, false, false],
        "{environment}"
    );
}

#[test]
fn x13_a_guarded_session_has_the_bases_settings_and_its_pull_request_shows_the_command() {
    let server = fs::read_to_string(fixture("plain/server.py")).unwrap();
    let settings = settings(SERVER);
    let files = [("server.py", server.as_str()), (".stratavore.yaml", settings.as_str())];
    let farm = ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::github(), &files);
    let (_, name) = farm.assign("Add a version", "run: echo first >version ;; say: Added.");
    let body = farm.await_ready(&name).body;
    assert!(body.contains(&format!("`stratavore preview {name}`")), "{body}");

    let (_, name) = farm.assign("Edit the settings", &format!("run: {EDIT} ;; say: Edited."));
    farm.await_session(&name, "finished", |session| session["closed"] == true && session["turns"] != 0);
    let mut visitor = visit(&farm, &name);
    assert!(farm.line(&format!("sessions diff {name}")).stdout.contains("EDITED=yes"));
    let environment = visitor.read("/environment");
    assert!(!environment.contains("EDITED=") && !environment.contains(KEY), "{environment}");
}
