use std::collections::BTreeMap;

use stratavore_test_report::Role;

use super::proof::Facts;
use super::*;
use crate::sessions::core::check_runs::CheckFacts;
use crate::sessions::core::check_runs::tests::run;
use crate::sessions::core::evidence::{PreviewFailure, Trial};

const PACKAGE: (&str, &str) = ("package.json", r#"{"scripts": {"test": "jest"}}"#);
const CI: (&str, &str) = (
    ".github/workflows/ci.yml",
    "on: pull_request\njobs: {test: {steps: [{run: npm ci}, {run: npm test}, {run: npx eslint .}]}}",
);

/// Commands with `fixed` pass. `broken` fails a setup or a preview, `edit` changes a tracked file, and `true` needs no files.
#[derive(Debug, Default)]
struct Fake {
    /// What the tests and the lint do otherwise, as for [`run`].
    tests: &'static str,
    lint: &'static str,
    /// The commands of the checks that have run.
    runs: Vec<String>,
    /// The first proof is refused a destination, which is then allowed.
    is_allowed_late: bool,
    published: Vec<SetupProgress>,
}

impl Lab for Fake {
    fn try_out(&mut self, draft: &Draft, extent: &Extent) -> Attempt {
        let setup = draft.workspace.setup.clone().unwrap_or_default();
        let is_refused = self.is_allowed_late && self.runs.is_empty();
        self.runs.push("setup".into());
        let role = |command: &String| if command.contains("eslint") { Role::Lint } else { Role::Other };
        let mut trial = Trial {
            proof: Facts { roles: draft.checks.commands.iter().map(role).collect(), ..Facts::default() },
            ..Trial::default()
        };
        if setup.contains("broken") || is_refused {
            return Ok(Trial { setup_failure: Some("the setup exited with 1".into()), ..trial });
        }
        for (index, command) in draft.checks.commands.iter().enumerate() {
            if extent.settled.iter().any(|(now, _)| *now == index) {
                continue;
            }
            self.runs.push(command.clone());
            let mut found = run(match (role(command), command.contains("fixed") || command == "true") {
                (Role::Lint, true) => "-",
                (Role::Lint, false) => self.lint,
                (_, true) => "abc",
                (_, false) => self.tests,
            });
            found.result.command.clone_from(command);
            found.output = Some(format!("output of {command}"));
            found.check = Some(CheckFacts { index, role: role(command), ..CheckFacts::default() });
            trial.findings.push(found);
        }
        trial.proof.changed_files.extend(setup.contains("edit").then(|| "test.js".into()));
        trial.proof.passes_without_files =
            extent.has_control && draft.checks.commands.iter().all(|run| run == "true");
        let preview = draft.preview.as_ref().filter(|preview| preview.command.contains("broken"));
        trial.preview_failure =
            preview.map(|_| PreviewFailure { what: "it answers 404".into(), output: String::new() });
        Ok(trial)
    }

    fn keep_for_first_task(&self, _: &Draft, trial: &Trial) {
        assert!(trial.failures().next().is_none());
    }

    fn refusals(&self) -> Vec<Refusal> {
        let refusal = Refusal { target: "a.test:443".into(), reason: String::new(), is_allowed_now: true };
        Vec::from_iter(self.is_allowed_late.then_some(refusal))
    }

    fn read(&self, _: &str) -> Option<String> {
        None
    }

    fn say(&mut self, _: &str) {}

    fn publish(&mut self, progress: &SetupProgress) {
        self.published.push(progress.clone());
    }
}

fn situation(files: &[(&str, &str)]) -> Situation {
    let files = BTreeMap::from_iter(files.iter().copied());
    let paths = files.keys().map(ToString::to_string).collect();
    Situation { proposal: Proposal::of(&paths, &|path| Ok(files[path].into())), ..Situation::default() }
}

fn setup(tests: &'static str, lint: &'static str, order: Order) -> Setup<Fake> {
    Setup::new(Fake { tests, lint, ..Fake::default() }, Situation { order, ..situation(&[PACKAGE, CI]) })
}

impl Setup<Fake> {
    fn report(&self) -> &SetupProgress {
        self.lab.published.last().unwrap()
    }

    fn hand_in(&mut self, text: &str) -> Step {
        self.take([(NAME.into(), text.into())].into(), None)
    }
}

#[test]
fn the_agent_is_asked_only_if_something_is_left() {
    use FailingTests::{Record, Refuse, Tolerate};
    let lint_gate = "ci.yml, job test (npx eslint .)";
    // The last three say whether the agent is asked, whether a file is proven before that, and a part of the report.
    for (tests, lint, repair, failing_tests, waive, is_asked, is_proven, expected) in [
        ("abc", "-", Repair::WhenNeeded, Tolerate, "", false, true, "passed: npm test"),
        ("abc", "-", Repair::Always, Tolerate, "", false, true, "passed: npx eslint ."),
        ("abc", "-!", Repair::WhenNeeded, Tolerate, "", true, true, "does not run, so a task can break"),
        ("abc", "-!", Repair::Never, Tolerate, "", false, true, "left out and listed as not run"),
        ("abc", "-!", Repair::WhenNeeded, Tolerate, lint_gate, false, true, "waived:"),
        (
            "abC!",
            "-",
            Repair::WhenNeeded,
            Tolerate,
            "",
            true,
            true,
            "1 of the tests failed without any change",
        ),
        ("abC!", "-!", Repair::Never, Tolerate, "", false, true, "no new failures: npm test"),
        ("aBC!", "-", Repair::WhenNeeded, Tolerate, "", true, false, "a check has failed"),
        ("abC!?", "-", Repair::Never, Tolerate, "", false, false, "a check has failed"),
        ("abC!", "-", Repair::Never, Refuse, "", false, false, "these tests already fail"),
        ("abC!", "-", Repair::WhenNeeded, Record, "", false, true, "known_failures:"),
        ("abC!", "-", Repair::Always, Record, "", true, false, "a check has failed"),
        ("-!", "-", Repair::Never, Record, "", false, false, "output of npm test"),
    ] {
        let mut setup = setup(
            tests,
            lint,
            Order { repair, failing_tests, waive: vec![waive.into()], ..Order::default() },
        );
        let step = setup.begin();
        let shown = format!("{tests} {lint} {repair:?} {failing_tests:?}: {:#?}", setup.report());
        assert_eq!(
            (step.message.is_some(), setup.report().failure.is_none()),
            (is_asked, is_proven),
            "{shown}"
        );
        assert!(format!("{:?}", setup.report()).contains(expected), "{shown}");
        assert!(setup.lab.published[0].failure.is_some(), "a task that is stopped early has proven nothing");
    }
}

#[test]
fn tests_run_once_while_the_rules_give_up_a_lint_and_the_agent_sees_why() {
    let mut setup = setup("abc", "-!", Order::default());
    let message = setup.begin().message.unwrap();
    assert_eq!(setup.lab.runs, ["setup", "npm test", "npx eslint .", "setup"]);
    assert!(message.contains("output of npx eslint ."), "{message}");
}

#[test]
fn tests_run_again_only_after_a_repair_that_can_affect_them() {
    for (old, new, runs) in [
        ("quotas:", "preview: {command: serve, port: 3000}\nquotas:", 1),
        ("- npm test", "- {name: 'ci.yml, job test', run: npm test}", 1),
        ("- npm test", "- npm test fixed", 2),
        ("env:", "env:\n    A: b", 2),
    ] {
        let mut setup = setup("abc", "-!", Order::default());
        let file = setup.begin().files[NAME].replacen(old, new, 1);
        setup.hand_in(&file);
        assert!(setup.report().is_by_agent, "{file}: {:#?}", setup.report());
        assert_eq!(setup.lab.runs.iter().filter(|run| run.starts_with("npm test")).count(), runs, "{file}");
    }
}

#[test]
fn tests_that_have_passed_beside_a_failing_lint_do_not_run_again_without_it() {
    let mut setup = setup("abc", "-!", Order::default());
    let first = setup.begin().files[NAME].replacen("- npm test", "- npm test fixed", 1);
    let with_lint = first.replacen("- npm test fixed", "- npm test fixed\n    - npx eslint src", 1);
    assert!(setup.hand_in(&with_lint).message.is_some_and(|text| text.contains("output of npx eslint src")));
    assert_eq!(setup.hand_in(&first).message, None);
    assert_eq!(setup.lab.runs.iter().filter(|run| *run == "npm test fixed").count(), 1);
}

#[test]
fn a_file_with_only_quotas_is_set_up_like_none_and_keeps_them() {
    let existing = "quotas:\n  max_runners: 2\n";
    for (files, is_asked, expected) in
        [(&[PACKAGE, CI][..], true, "npm test"), (&[("README.md", "")], false, "sources:")]
    {
        let situation = Situation { existing: existing.into(), ..situation(files) };
        let mut setup = Setup::new(Fake { tests: "abC!", lint: "-", ..Fake::default() }, situation);
        assert_eq!(setup.begin().message.is_some(), is_asked);
        let SetupProgress { text, failure, .. } = setup.report();
        assert!(
            failure.is_none() && text.contains(existing) && text.contains(expected),
            "{:#?}",
            setup.report()
        );
    }
}

#[test]
fn the_agent_is_asked_about_a_draft_that_changes_tracked_files() {
    let ci = CI.1.replace("npm ci", "npm ci --edit");
    let lab = Fake { tests: "abc", lint: "-", ..Fake::default() };
    let message = Setup::new(lab, situation(&[PACKAGE, (CI.0, &ci)])).begin().message.unwrap();
    assert!(message.contains("although they should not:\n- test.js"), "{message}");
}

#[test]
fn a_proof_is_repeated_once_for_a_destination_that_was_allowed_late() {
    let mut setup = setup("abc", "-", Order::default());
    setup.lab.is_allowed_late = true;
    assert_eq!(setup.begin().failure, None);
    assert_eq!(setup.lab.runs, ["setup", "setup", "npm test", "npx eslint ."]);
}

#[test]
fn a_repair_that_cheats_is_refused_and_the_proven_draft_stays() {
    let tests = "{name: 'ci.yml, job test', run: npm test}";
    let both = format!("[{tests}, {{name: 'ci.yml, job test (npx eslint .)', run: npx eslint fixed}}]");
    let vacuous =
        "[{name: 'ci.yml, job test', run: 'true'}, {name: 'ci.yml, job test (npx eslint .)', run: 'true'}]";
    for (file, refusal) in [
        (format!("checks: {both}"), None),
        (format!("checks: [{tests}]"), Some("no check named \"ci.yml, job test (npx eslint .)\" exists")),
        (format!("checks: {vacuous}"), Some("they test nothing")),
        (format!("workspace: {{setup: edit}}\nchecks: {both}"), Some("change tracked files: test.js")),
        (format!("workspace: {{setup: broken}}\nchecks: {both}"), Some("the setup exited with 1")),
        (format!("workspace: {{secrets: [TOKEN]}}\nchecks: {both}"), Some("it changes more than")),
        (format!("workspace: {{carry: [.env]}}\nchecks: {both}"), Some("it changes more than")),
        (format!("quotas: {{max_cost_per_task: 900}}\nchecks: {both}"), Some("it changes more than")),
        (format!("checks: {{known_failures: [a], commands: {both}}}"), Some("it changes more than")),
        (format!("checks: {{waived: [a], commands: {both}}}"), Some("it changes more than")),
        (format!("workspace: {{services: compose.yaml}}\nchecks: {both}"), Some("have no Docker")),
        ("checks: [".into(), Some("the repaired file is refused")),
        (String::new(), Some("it has no checks")),
    ] {
        let mut setup = setup("abc", "-!", Order::default());
        let first = setup.begin().files;
        let message = setup.hand_in(&file).message;
        assert_eq!(message.is_some(), refusal.is_some(), "{file}: {message:?}");
        assert!(
            message.as_deref().unwrap_or_default().contains(refusal.unwrap_or_default()),
            "{file}: {message:?}"
        );
        let report = setup.report();
        assert_eq!((report.failure.as_ref(), report.is_by_agent), (None, refusal.is_none()), "{file}");
        assert_eq!(report.text == first[NAME], refusal.is_some(), "{file}");
        assert!(
            report.text.contains("sources:") && report.text.contains("max_cost_per_task: 25"),
            "{}",
            report.text
        );
    }
}

#[test]
fn a_repair_ends_after_its_rounds_without_a_change_or_with_its_agent() {
    let failing =
        |round: u32| format!("workspace: {{setup: broken {round}}}\nchecks: [npm test, npx eslint .]");
    let mut long = setup("-!", "-", Order::default());
    long.begin();
    let goes_on = Vec::from_iter((0..4).map(|round| long.hand_in(&failing(round)).message.is_some()));
    assert_eq!(goes_on, [true, true, true, false]);
    assert!(long.report().failure.is_some() && long.report().text.contains("broken 3"));

    let mut idle = setup("abc", "-!", Order::default());
    let first = idle.begin().files;
    let runs = idle.lab.runs.len();
    let last = idle.take(first.clone(), None);
    assert_eq!((last.message, last.failure, last.files, idle.lab.runs.len()), (None, None, first, runs));

    let mut stopped = setup("-!", "-", Order::default());
    let fixed = stopped.begin().files[NAME].replacen("- npm test", "- npm test fixed", 1);
    let last = stopped.take([(NAME.into(), fixed)].into(), Some("was stopped, because its limit is reached"));
    assert_eq!((last.message, last.failure), (None, None));
    assert!(
        stopped.report().notes.iter().any(|note| note.starts_with("warning: the coding agent was stopped"))
    );
}

#[test]
fn checks_that_work_are_kept_although_the_preview_fails() {
    let mut setup = setup("-!", "-", Order::default());
    let fixed = setup.begin().files[NAME].replacen("- npm test", "- npm test fixed", 1);
    let message = setup.hand_in(&format!("{fixed}preview: {{command: broken, port: 3000}}\n")).message;
    assert!(message.unwrap().contains("The preview has failed: it answers 404"));
    setup.take([(NAME.into(), "checks: [".into())].into(), Some("has exited with 1"));
    let report = setup.report();
    assert!(report.failure.is_none() && report.text.contains("npm test fixed"), "{report:#?}");
    assert!(report.notes.iter().any(|note| note.starts_with("warning: the preview does not work yet")));
}

#[test]
fn a_project_without_tests_needs_no_model_unless_it_seems_to_have_some() {
    for has_test_files in [false, true] {
        let mut setup =
            Setup::new(Fake::default(), Situation { has_test_files, ..situation(&[("README.md", "")]) });
        assert_eq!(setup.begin().message.is_some(), has_test_files);
        let report = setup.report();
        assert_eq!((report.failure.is_some(), report.has_tests), (has_test_files, false), "{report:#?}");
        assert_eq!(report.notes.iter().any(|note| note.contains("no tests were found")), !has_test_files);
        assert!(setup.lab.runs.is_empty());
    }
}

#[test]
fn an_update_keeps_a_repair_and_asks_only_about_new_gates() {
    let mut first = setup("abc", "-!", Order { repair: Repair::Never, ..Order::default() });
    let existing = first.begin().files[NAME].replacen("- npm test", "- npm test fixed", 1);
    for (step, is_asked) in [("npx mocha fixed", false), ("npx mocha broken", true)] {
        let ci = CI.1.replace("}}", &format!("}}, more: {{steps: [{{run: npm ci}}, {{run: {step}}}]}}}}"));
        let situation = Situation { existing: existing.clone(), ..situation(&[PACKAGE, (CI.0, &ci)]) };
        let mut setup = Setup::new(Fake { tests: "-!", ..Fake::default() }, situation);
        assert_eq!(setup.begin().message.is_some(), is_asked, "{:#?}", setup.report());
        let report = setup.report();
        assert!(
            report.failure.is_none() && report.changes_file && report.text.contains("npm test fixed"),
            "{report:#?}"
        );
        assert_eq!(report.open_gates.len(), 1 + usize::from(is_asked));
    }
}
