//! Black-box tests of the fuzz targets: every stored input passes, a short run finds nothing, and failing inputs are stored.

use std::collections::BTreeSet;
use std::process::{Command, Output};
use std::time::Duration;

use stratavore_sim::fuzz::{ALL, Corpus, Effort, Form, Target, run};

/// Enough runs to catch a parser that fails on one input in a thousand, yet all targets together take only a
/// few seconds.
const EFFORT: Effort = Effort { runs: 3_000, time: Duration::from_secs(3), seed: 1 };

#[test]
fn every_stored_input_passes_and_a_short_run_finds_nothing() {
    for target in &ALL {
        let report = run(target, &Corpus::committed(), EFFORT).unwrap();
        assert_eq!(report.failure, None, "{}", target.name);
        assert!(report.kinds > 1, "{} behaves the same for every input", target.name);
    }
}

#[test]
fn every_target_has_a_corpus_and_every_corpus_a_target() {
    let names: BTreeSet<String> = ALL.iter().map(|target| target.name.to_owned()).collect();
    assert_eq!(names.len(), ALL.len(), "two targets have the same name");
    assert_eq!(Corpus::committed().targets().unwrap().into_iter().collect::<BTreeSet<_>>(), names);
}

/// A target that fails on any input that contains "node", which its example does not.
const BROKEN: Target = Target {
    name: "broken",
    about: "",
    form: Form::Text(&["node"]),
    run: |input| {
        assert!(!input.windows(4).any(|word| word == b"node"), "a node is named");
        input.len() as u64
    },
    examples: || vec![b"one host and another host".to_vec()],
};

#[test]
fn a_failing_input_is_minimised_stored_and_tried_again() {
    let dir = tempfile::tempdir().unwrap();
    let corpus = Corpus::at(dir.path());
    assert!(run(&BROKEN, &corpus, EFFORT).is_err(), "a run with an empty corpus should fail");
    corpus.write_examples(&BROKEN).unwrap();
    let report = run(&BROKEN, &corpus, EFFORT).unwrap();
    let failure = report.failure.unwrap();
    assert!(failure.why.contains("a node is named"), "{failure:?}");
    assert_eq!(
        (failure.input.as_slice(), std::fs::read(&failure.path).unwrap().as_slice()),
        (&b"node"[..], &b"node"[..])
    );
    let again = run(&BROKEN, &corpus, Effort { runs: 1, ..EFFORT }).unwrap();
    assert_eq!(again.failure.map(|failure| failure.path), Some(failure.path));
}

fn fuzz(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_stratavore-sim")).arg("fuzz").args(arguments).output().unwrap()
}

#[test]
fn the_command_prints_a_summary_and_explains_bad_arguments() {
    let output = fuzz(&["token", "--runs", "100"]);
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && text.contains("100 runs") && text.contains("held"), "{text}");
    for (arguments, word) in [
        (&["teapot"][..], "teapot"),
        (&["--runs", "0"], "0 is not in"),
        (&["--input", "/nonexistent"], "one target"),
        (&["token", "--input", "/nonexistent"], "/nonexistent cannot be read"),
    ] {
        let output = fuzz(arguments);
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && text.contains(word), "{arguments:?}: {text}");
    }
}
