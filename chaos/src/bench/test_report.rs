//! Measures how long it takes to parse two reports of 100,000 tests and to compare them, beside Python's parser on the same files.

use std::fs;
use std::process::Command;
use std::time::Instant;

use stratavore_test_report::{Policy, from_junit, judge};

use crate::bench::Figure;

const TESTS: usize = 100_000;

fn xml(failing_every: usize) -> String {
    let case = |number: usize| {
        format!(
            "<testcase classname=\"com.example.shop.Module{}Test\" name=\"handles_case_{number}\" time=\"0.01\">{}</testcase>\n",
            number / 100,
            if number.is_multiple_of(failing_every) {
                "<failure message=\"expected 1\">at line 3</failure>"
            } else {
                ""
            }
        )
    };
    format!("<testsuite>{}</testsuite>", String::from_iter((0..TESTS).map(case)))
}

fn peak_mib() -> f64 {
    let status = fs::read_to_string("/proc/self/status").expect("the status of this process");
    let kib: Option<f64> =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse().ok());
    kib.expect("its peak memory") / 1024.0
}

#[must_use]
pub fn run() -> Vec<Figure> {
    let dir = tempfile::tempdir().expect("a directory");
    let files = [200, 100].map(|every| {
        let path = dir.path().join(every.to_string());
        fs::write(&path, xml(every)).expect("write a report");
        path
    });
    fs::write("/proc/self/clear_refs", "5").expect("reset the peak memory");
    let began = Instant::now();
    let [base, change] = files.each_ref().map(|path| from_junit(&fs::read(path).expect("read a report")));
    let judgement = judge(&[&change], &[&base], &Policy { excuses_base: true, ..Policy::default() });
    let ours = began.elapsed();
    assert_eq!(judgement.counting().count(), TESTS / 200);
    let script = "import sys, xml.etree.ElementTree as tree; [tree.parse(path) for path in sys.argv[1:]]";
    assert!(Command::new("python3").args(["-c", script]).args(&files).status().expect("Python").success());
    vec![
        Figure::new("test_reports_compared", ours.as_secs_f64(), "s", "<= 2 s"),
        Figure::new("test_reports_memory", peak_mib(), "MiB", "<= 190 MiB"),
        Figure::new("test_reports_parsed_by_python", (began.elapsed() - ours).as_secs_f64(), "s", ""),
    ]
}
