//! Measures how long it takes to parse two reports of 100,000 tests and to compare them, beside Python's parser on the same files. It does
//! the same for a coverage report of a million lines.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::BufReader;
use std::process::Command;
use std::time::Instant;

use stratavore_test_report::{Policy, from_junit, judge, read_coverage};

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
    coverage().into_iter().chain(tests()).collect()
}

/// All files of the report have changed, which is the worst case.
fn coverage() -> Vec<Figure> {
    const FILES: usize = 2000;
    const LINES: usize = 500;
    let dir = tempfile::tempdir().expect("a directory");
    let top = dir.path();
    let changed = BTreeSet::from_iter((0..FILES).map(|number| format!("m{number}.py")));
    let lines = |line: &dyn Fn(usize) -> String| String::from_iter((1..=LINES).map(line));
    let of_lcov = lines(&|number| format!("DA:{number},{}\n", number % 3));
    let of_xml = lines(&|number| format!("<line number=\"{number}\" hits=\"{}\"/>\n", number % 3));
    let mut lcov = String::new();
    let mut xml = "<coverage line-rate=\"1\">".to_owned();
    for file in &changed {
        fs::write(top.join(file), "pass\n".repeat(LINES)).expect("write a source file");
        lcov += &format!("SF:{file}\n{of_lcov}end_of_record\n");
        xml += &format!("<class filename=\"{file}\"><lines>{of_xml}</lines></class>");
    }
    let reports = [("lcov", lcov), ("cobertura", xml + "</coverage>")].map(|(name, content)| {
        fs::write(top.join(name), content).expect("write a report");
        name
    });
    let mut figures = Vec::new();
    for name in reports {
        fs::write("/proc/self/clear_refs", "5").expect("reset the peak memory");
        let began = Instant::now();
        let file = BufReader::new(File::open(top.join(name)).expect("open a report"));
        let measured = read_coverage(file, top, top, &top.join(name), &changed).expect("a valid report");
        assert_eq!(measured.files.values().map(|hits| hits.len()).sum::<usize>(), FILES * LINES);
        figures.push(Figure::new(
            format!("coverage_{name}_read"),
            began.elapsed().as_secs_f64(),
            "s",
            "<= 2 s",
        ));
        figures.push(Figure::new(format!("coverage_{name}_memory"), peak_mib(), "MiB", "<= 190 MiB"));
    }
    let began = Instant::now();
    let script = "import sys, xml.etree.ElementTree as tree; tree.parse(sys.argv[1])";
    assert!(
        Command::new("python3")
            .args(["-c", script])
            .arg(top.join("cobertura"))
            .status()
            .expect("Python")
            .success()
    );
    figures.push(Figure::new("coverage_cobertura_parsed_by_python", began.elapsed().as_secs_f64(), "s", ""));
    figures
}

fn tests() -> Vec<Figure> {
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
