//! Tests that a release's warnings, updated tasks, databases and previews keep working.

use std::path::Path;

use serde_json::Value;
use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::farm::text;
use stratavore_chaos::release::changes::{self, SHOWN, UPDATED, WARNED};
use stratavore_chaos::release::sessions::PROJECT;

use super::automation::{assert_promises_kept, has_sandboxes};
use super::sessions::open_as_just_recorded;
use super::stored::{is_kept, items, shown, use_stub};

#[test]
fn everything_that_a_release_has_promised_of_changes_is_there() {
    let farm = changes::found(&Binaries::locate());
    if has_sandboxes(&farm) {
        let scenario = changes::run(farm);
        // The record has `session.task_failed`, which release 0.6.0 wrongly emitted for the stopped preview.
        scenario.farm.line(&format!("launch {PROJECT} -d --name fails --workspace scratch -- false"));
        scenario.farm.cli(&["wait", "fails"]).ok();
        assert_promises_kept(scenario, changes::DIRECTORY);
    }
}

super::record_tests! {
    changes_records:
    stored_warnings_and_updates_are_kept_and_the_database_and_the_preview_start,
}

fn warnings(session: &Value) -> Vec<String> {
    let open = session["change"]["warnings"].as_array().unwrap();
    let mut kinds = Vec::from_iter(open.iter().map(|warning| text(warning, "kind")));
    kinds.sort();
    kinds
}

fn stored_warnings_and_updates_are_kept_and_the_database_and_the_preview_start(record: &Path) {
    let mut stored = open_as_just_recorded(record);
    changes::provide_installer(&stored.farm);
    stored.start_nodes("");
    let farm = &mut stored.farm;
    for (file, command) in SHOWN {
        let now = farm.cli_until_ok(&Vec::from_iter(command.split(' ').chain(["-o", "json"])));
        assert!(!items(&now.stdout).is_empty(), "{file}");
        is_kept(&shown(farm, file).into(), &items(&now.stdout).into(), file);
    }
    let diff = farm.cli(&["sessions", "diff", UPDATED]).ok().stdout;
    assert!(diff.contains("web/hours") && !diff.contains("web/prices"), "the base has moved: {diff}");

    use_stub(farm);
    farm.start_agent(0);
    if !has_sandboxes(farm) {
        return;
    }
    // The checks need the database. An open warning stays open, and a dismissed one stays dismissed.
    farm.cli(&["run", "--continue", WARNED, "run: echo new >web/news"]).ok();
    assert_eq!(warnings(&farm.session(WARNED)), ["changed_automation", "unrun_suite"]);
    farm.cli_until_ok(&["cluster", "finalize"]);
    farm.cli(&["run", "--continue", UPDATED, "run: echo new >web/news"]).ok();
    let updated = farm.session(UPDATED);
    assert!(warnings(&updated).is_empty() && updated["change"]["checks"] == "passed", "{updated}");
    assert_eq!(updated["change"]["base"], shown(farm, "updated.json")[0]["change"]["base"]);
    changes::assert_preview_works(farm);
}
