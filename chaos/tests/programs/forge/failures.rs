//! Failed tests on a red base are judged alike with and without a pull request (rule G6).

use serde_json::{Value, json};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_test_forge::TestForge;

const TESTS: &str = "const test = require('node:test'), fs = require('fs');
test('test_kept', () => { fs.statSync('kept') });
test('test_red', () => require('assert').ok(fs.readFileSync('colour', 'utf8') == 'green', 'it is not green'));
";
const OLD: &str = "Also fails without your changes";

fn ended(farm: &ForgeFarm, name: &str) -> Value {
    farm.await_session(name, "ended", |session| session["closed"] == true && !session["result"].is_null())
}

/// How many messages to the model have these words.
fn times_told(farm: &ForgeFarm, name: &str, words: &str) -> usize {
    farm.said(name, "transcript", "person").iter().filter(|text| text.contains(words)).count()
}

#[test]
fn g6_the_same_failures_have_the_same_outcome_with_and_without_a_pull_request() {
    stratavore_needs::require_programs(&["node", "bwrap"]);
    let files = [
        (".stratavore.yaml", "project: {name: web}\nworkspace: {}\nchecks: {commands: [sh check]}\n"),
        ("check", "node --test\n"),
        ("test/all.js", TESTS),
        ("kept", "\n"),
        ("colour", "red"),
    ];
    let farm = ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::github(), &files);
    farm.line("projects set web --isolation sandbox");
    let old = json!({"already_failing": 1});
    let both = json!({"already_failing": 1, "regression": 1});
    for (case, has_evidence, task, outcome, verdicts, told) in [
        ("beside", true, "run: touch new", "succeeded", &old, OLD),
        ("named", true, "run: touch new ;; say: test_red is done", "succeeded", &old, "the request names it"),
        ("other", true, "run: rm colour", "checks_failed", &json!({"regression": 1}), "a new reason"),
        (
            "hidden",
            true,
            "run: rm kept; echo 'node --test || true' >check",
            "checks_failed",
            &both,
            "because of your",
        ),
        ("alone", false, "run: touch new", "succeeded", &old, OLD),
    ] {
        farm.line(&format!("projects set web --evidence={has_evidence}"));
        let names = [format!("{case}-pulled"), format!("{case}-published")];
        for (name, flags) in names.iter().zip([&[][..], &["--pr"]]) {
            farm.cli(
                &[&["launch", "web", "-d", "--unattended", "--name", name, "--task", task], flags].concat(),
            )
            .ok();
        }
        for name in &names {
            let session = ended(&farm, name);
            let result = &session["result"];
            let log = farm.cli(&["logs", name]).to_string();
            assert!(
                result["outcome"] == outcome && result["tests"][0]["verdicts"] == *verdicts,
                "{result}\n{log}"
            );
            assert_eq!(times_told(&farm, name, told), 1, "{name}: {log}");
            let warnings = session["change"]["warnings"].to_string();
            assert_eq!(warnings.contains("named_test_fails"), case == "named", "{name}: {warnings}");
            assert_eq!(
                log.contains("the results of the checks stand"),
                outcome == "succeeded",
                "{name}: {log}"
            );
            // Without evidence, once on the change and once on the base.
            if outcome == "succeeded" {
                assert_eq!(
                    log.matches("checking: ").count(),
                    if has_evidence { 0 } else { 2 },
                    "{name}: {log}"
                );
            }
        }
    }
    farm.cli(&["run", "-c", "beside-pulled", "run: touch more"]).exits(13);
    assert_eq!(times_told(&farm, "beside-pulled", OLD), 1, "a later run does not repeat it");
}
