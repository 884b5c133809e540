use stratavore_checkpoint::Overlay;

use super::*;

/// A fix with a changed test, so that all four variants differ.
pub(super) fn subject() -> Subject {
    let overlay = |variant| {
        let mut overlay = Overlay::default();
        overlay.put_text(b"a", describe(variant).into());
        (variant, overlay)
    };
    let comparison = Comparison {
        overlays: Variant::ALL.map(overlay).into(),
        has_test_files: true,
        tests: vec!["test_a.py".into()],
        edited: vec!["test_a.py".into()],
        ..Comparison::default()
    };
    Subject { comparison, has_setup: true, ..Subject::default() }
}

pub(super) fn without_tests(subject: &mut Subject) {
    let comparison = &mut subject.comparison;
    for (variant, same) in [(Variant::NewTests, Variant::Base), (Variant::OldTests, Variant::Change)] {
        comparison.overlays.insert(variant, comparison.overlays[&same].clone());
    }
    comparison.tests.clear();
    comparison.edited.clear();
}

fn excusing(subject: &mut Subject) {
    subject.policy.excuses_base = true;
}

pub(super) fn only_tests(subject: &mut Subject) {
    let overlays = &mut subject.comparison.overlays;
    for (variant, same) in [(Variant::NewTests, Variant::Change), (Variant::OldTests, Variant::Base)] {
        overlays.insert(variant, overlays[&same].clone());
    }
}

/// A trial passes, fails, lacks a module, lacks a tool, fails after its setup has, or is broken.
fn attempt(letter: char) -> Attempt {
    let output = if letter == 'm' { "ModuleNotFoundError: No module named 'cart'" } else { "1 != 2" };
    let failure = if letter == 'p' { "" } else { "exited with 1" };
    let found = Finding {
        check: Some(Default::default()),
        is_conclusive: "fms".contains(letter),
        ..Finding::new("pytest", failure.into(), Some(output.into()))
    };
    let trial = Trial {
        findings: vec![found],
        setup_failure: (letter == 's').then(|| "the setup has failed".into()),
        ..Trial::default()
    };
    if letter == 'b' { Err("the disk is full".into()) } else { Ok(trial) }
}

/// `results` has a word for each variant, with a letter for each trial that must be made.
fn play(subject: Subject, results: &str) -> Trials {
    let mut left = BTreeMap::from_iter(Variant::ALL.into_iter().zip(results.split(' ').map(str::chars)));
    let mut trials = Trials::new(subject);
    while let Some(Probe::Of(variant)) = trials.due().first() {
        let letter = left.get_mut(variant).and_then(Iterator::next);
        trials.record(
            Probe::Of(*variant),
            attempt(letter.unwrap_or_else(|| panic!("{results}: {variant:?} again"))),
        );
    }
    assert!(left.into_values().flatten().next().is_none(), "{results}: a trial was left out");
    trials
}

type Edit = fn(&mut Subject);

fn expect(cases: &[(&str, Edit, &str, &str)]) {
    for (results, edit, expected, words) in cases {
        let mut subject = subject();
        edit(&mut subject);
        let trials = play(subject, results);
        let Evidence { change, new_tests, old_tests, .. } = trials.evidence();
        let all = [change, new_tests, old_tests];
        let answers = String::from_iter(
            all.iter().map(|one| one.holds.map_or('?', |holds| if holds { 'y' } else { 'n' })),
        );
        assert!(
            answers == *expected && all.iter().any(|one| one.text.contains(words)),
            "{results}: {all:#?}"
        );
        assert_eq!(trials.objections().is_empty(), !expected.starts_with('n'), "{results}");
    }
}

#[test]
fn g8_only_the_first_tree_counts_against_a_task_and_no_tree_is_tried_in_vain() {
    expect(&[
        ("p p ff p", |_| {}, "yyy", "but no report says which"),
        ("p p p p", |_| {}, "yny", "do not run them: `test_a.py`"),
        ("p p ff ff", |_| {}, "yyn", "read the changes to `test_a.py`"),
        ("p ff p ff", |_| {}, "ynn", "the changes to tests alone end that"),
        ("p p", without_tests, "yny", "no test was added"),
        ("p ff", without_tests, "yyy", "the existing checks notice"),
        ("ff p", |_| {}, "n??", "ignored file"),
        ("ff ff", |_| {}, "n??", "ignored file"),
        ("mm mm", |_| {}, "n??", "ignored file"),
        ("ss p", |_| {}, "n??", "the setup has failed"),
        ("ff p", excusing, "n??", "ignored file"),
        ("ff ff", excusing, "n??", "ignored file"),
        (
            "p p mm p",
            |subject| subject.comparison.changed.extend(["cart.py".into()]),
            "yyy",
            "needs what changed in `cart.py`",
        ),
        ("bp p ff p", |_| {}, "yyy", "but no report says which"),
    ]);
}

#[test]
fn g8_what_is_not_known_is_not_claimed() {
    expect(&[
        ("fp p ff p", |_| {}, "???", "is flaky"),
        ("p p fp p", |_| {}, "???", "is flaky"),
        ("p ff ff p", |_| {}, "y?y", "fails on the base already"),
        ("p p", only_tests, "y?y", "nothing but tests"),
        ("p p mm p", |_| {}, "y?y", "import or compile error"),
        ("p p t p", |_| {}, "y?y", "cannot tell: on the base with"),
        ("p p ff ss", |_| {}, "yy?", "the setup has failed"),
        ("p bb ff p", |_| {}, "y?y", "the disk is full"),
        (
            "p p ff p",
            |subject| subject.comparison.unrecognised.push("knip.json".into()),
            "yy?",
            "depend on `knip.json`",
        ),
        (
            "p p",
            |subject| {
                without_tests(subject);
                subject.comparison.changed.insert("README.md".into());
            },
            "y?y",
            "only documentation",
        ),
        ("bb p", |_| {}, "???", "the disk is full"),
        ("tt t", |_| {}, "???", "has to install"),
        ("ss ss", |_| {}, "???", "the setup has failed"),
        ("mm mm", |subject| subject.has_setup = false, "???", "has to install"),
        (
            "p p ff p",
            |subject| subject.comparison.dependencies.push("uv.lock".into()),
            "y?y",
            "may be the cause",
        ),
        ("ff ff", |subject| subject.withheld.push(".env".into()), "???", "may need `.env`"),
        ("p p p p", |subject| subject.comparison.dependencies.push("uv.lock".into()), "y?y", "`uv.lock`"),
        ("p ff ff ff", |subject| subject.comparison.edited.clear(), "y??", "no existing test was changed"),
        ("p p p p", |subject| subject.comparison.inline_tests.push("a.rs".into()), "y?y", "source files"),
        (
            "p p ff p",
            |subject| subject.comparison.edited_inline_tests.push("a`\n.rs".into()),
            "yy?",
            "`a' .rs`",
        ),
        ("p", |subject| drop(subject.comparison.overlays.split_off(&Variant::Base)), "y??", "submodule"),
    ]);
}

#[test]
fn g8_old_tests_that_cannot_load_are_not_said_to_fail() {
    fn drop_dependency(subject: &mut Subject) {
        subject.comparison.dependencies.push("uv.lock".into());
    }
    expect(&[
        (
            "p p p mm",
            drop_dependency,
            "y?n",
            "because importing `cart` fails after the changes to `uv.lock`; read",
        ),
        (
            "p p p mm",
            |_| {},
            "ynn",
            "some tests cannot be imported or compiled, because importing `cart` fails; read",
        ),
        (
            "p p p mm",
            |subject| subject.comparison.changed.extend(["cart.py".into()]),
            "ynn",
            "because they need something that changed in `cart.py`; read",
        ),
        ("p p p ff", drop_dependency, "y?n", "`pytest` exited with 1; read"),
        ("p mm p mm", drop_dependency, "y?n", "`pytest` exited with 1; read"),
    ]);
}

#[test]
fn g8_a_file_that_does_not_load_is_no_failed_test() {
    let unloaded = "some tests cannot be imported or compiled, because importing `yaml` fails";
    for (name, doubt, expected) in [
        ("test_a.py", Some(Doubt::LoadError), unloaded.to_owned()),
        ("unittest.loader._FailedTest.test_a", Some(Doubt::LoadError), unloaded.into()),
        ("test_a.py > Test suite failed to run", Some(Doubt::LoadError), unloaded.into()),
        ("test_a.py::b", Some(Doubt::LoadError), format!("{unloaded}, and 1 test fails: `test_a.py::b`")),
        ("test_a.py::b", Some(Doubt::StoppedEarly), "1 test fails: `test_a.py::b`".into()),
    ] {
        let mut trials = Trials::new(subject());
        while let Some(&Probe::Of(variant)) = trials.due().first() {
            let mut found = check_runs::tests::run(if variant == Variant::OldTests { "A!" } else { "a" });
            if variant == Variant::OldTests {
                found.output = Some("ModuleNotFoundError: No module named 'yaml'".into());
                let report = found.report.as_mut().unwrap();
                report.doubt.clone_from(&doubt);
                report.tests[0].name = name.into();
                report.tests[0].file = Some("test_a.py".into());
            }
            trials.record(Probe::Of(variant), Ok(Trial { findings: vec![found], ..Trial::default() }));
        }
        let text = trials.evidence().old_tests.text;
        assert!(text.contains(&format!("settings, {expected}; read")), "{text}");
    }
}

#[test]
fn g8_only_the_files_that_can_break_the_old_tests_are_named() {
    // The file of the test that fails, the files that have only gained tests, and the files to read. `new` is a new test file.
    for (failing, extended, expected) in [
        (None, "", "`a`, `b`"),
        (None, "b", "`a`"),
        (Some("a"), "b", "`a`"),
        (Some("b"), "b", "`a`, `b`"),
        (Some("b"), "a b", "`b`"),
        (None, "a b", "`a`, `b`, `new`"),
    ] {
        let mut subject = subject();
        subject.comparison.edited = vec!["a".into(), "b".into()];
        subject.comparison.added = vec!["new".into()];
        subject.comparison.extended = extended.split_whitespace().map(String::from).collect();
        let mut trials = Trials::new(subject);
        while let Some(&Probe::Of(variant)) = trials.due().first() {
            let mut found = check_runs::tests::run(if variant == Variant::OldTests { "A!" } else { "a" });
            found.report.as_mut().unwrap().tests[0].file = failing.map(String::from);
            trials.record(Probe::Of(variant), Ok(Trial { findings: vec![found], ..Trial::default() }));
        }
        let text = trials.evidence().old_tests.text;
        assert!(
            text.ends_with(&format!("; read the changes to {expected}")),
            "{failing:?} {extended}: {text}"
        );
    }
}

#[test]
fn the_result_of_the_base_is_kept_only_if_it_is_one_of_its_files() {
    for (results, is_kept) in
        [("p p p p", true), ("p ff p p", true), ("p fp p p", false), ("p t p p", false), ("p ss p p", false)]
    {
        assert_eq!(play(subject(), results).lasting_base().is_some(), is_kept, "{results}");
    }
}

#[test]
fn g8_reports_name_the_tests_and_spare_whole_runs() {
    // The runs of the change, the base, the control, the new tests and the old tests, with `*` for a selection. `z` is a known failure.
    for (runs, expected, words) in [
        (
            "abc|a|*bc|*Bc! *Bc!|*a",
            "yyy",
            "2 new tests, of which 1 fails without the change; `c` passes either way",
        ),
        ("ab|a|*B!|aB! aB!|a", "yyy", "1 new or changed test fails: `b`"),
        ("ab|a|*b|*B! *b|*a", "yny", "1 new test: `b`"),
        ("abZ!|aZ!|*bZ!|*BZ! *BZ!|*Z!", "yyy", "1 known failure: `z`"),
        ("abZ!|aZ!|*bZ!|*bZ!|*AZ! *AZ!", "ynn", "1 test fails: `a`"),
        ("abY!|aY!|*b|*B! *B!|*a", "?y?", "no new failures"),
        ("abz|aZ! aZ!||aBZ! aBZ!|az", "yyy", "1 fixed: `z`"),
        ("Ab! ab|a|*b|*B! *B!|*a", "yyy", "1 flaky: `a`"),
        ("b|ab|*b|*b|*A! *A!", "ynn", "1 no longer runs: `a`"),
        ("AZ! AZ!|aZ!|||", "n??", "1 regression: `a`"),
        ("-|a|||", "n??", "reported no tests"),
    ] {
        let policy = Policy {
            known_failures: ["z".into()].into(),
            excuses_base: true,
            changed_files: Some([].into()),
            ..Policy::default()
        };
        let mut trials = Trials::new(Subject { policy, scopes: vec![Scope::Whole], ..subject() });
        let mut left = Vec::from_iter(runs.split('|').map(str::split_whitespace));
        while let Some(&probe) = trials.due().first() {
            let at = match probe {
                Probe::Control => 2,
                Probe::Of(variant) => [0, 1, 3, 4][variant as usize],
            };
            let letters = left[at].next().unwrap_or_else(|| panic!("{runs}: {probe:?} again"));
            assert_eq!(
                trials.order(probe).scopes == [Scope::Selected],
                letters.starts_with('*'),
                "{runs}: {probe:?}"
            );
            let mut found = check_runs::tests::run(letters);
            found.check.as_mut().unwrap().least = Scope::Selected;
            trials.record(probe, Ok(Trial { findings: vec![found], ..Trial::default() }));
        }
        assert!(left.into_iter().flatten().next().is_none(), "{runs}: a trial was left out");
        let Evidence { change, new_tests, old_tests, .. } = trials.evidence();
        let all = [change, new_tests, old_tests];
        let answers = String::from_iter(
            all.iter().map(|one| one.holds.map_or('?', |holds| if holds { 'y' } else { 'n' })),
        );
        let text = format!(
            "{all:?} {}",
            String::from_iter(
                check_runs::summaries(&trials.fresh_run().findings).iter().map(ToString::to_string)
            )
        );
        assert!(answers == expected && text.contains(words), "{runs}: {text}");
    }
}
