//! Coverage reports in each format, and damaged ones.

use std::collections::BTreeSet;
use std::fs::File;

use proptest::prelude::*;
use proptest::sample::{Index, select};
use stratavore_test_report::{ChangedLines, Coverage, CoverageReports, CoverageWatch, read_coverage};

use crate::{Files, Project};

const SOURCE: &str = "a\nb\nc\nd\n}\nf\n";
const LCOV: &str =
    "TN:\nSF:src/a.x\nFN:1,a\nDA:1,1\nDA:2,3,sum\nDA:3,0\nDA:4,0\nDA:6,0\nLF:5\nend_of_record\n";
const COBERTURA: &str = r#"<?xml version="1.0" ?><!DOCTYPE coverage SYSTEM "coverage-04.dtd">
<coverage line-rate="0.4"><sources><source>TOP/pkg/src</source></sources><packages><package><classes>
<class filename="a.x"><methods><method><lines><line number="2" hits="0"/><line number="3" hits="1"/></lines></method></methods><lines>
<line number="1" hits="1"/><line number="2" hits="1e+21"/><line number="3" hits="0"><conditions/></line><line number="4" hits="0"/>
<line number="6" hits="0"/></lines></class></classes></package></packages></coverage>"#;
const GO: &str = "mode: set\nexample.com/m/src/a.x:1.1,2.9 2 1\nexample.com/m/src/a.x:2.9,5.2 2 0\nexample.com/m/src/a.x:6.1,6.9 1 0\n";
const UNTESTED: &str = "2 of 3 changed lines are not covered: `pkg/src/a.x:3-4` (they may still run in a subprocess or a built bundle)";

fn project() -> Project {
    let files = ["pkg/src/a.x", "pkg/src/b.x", "other/src/a.x"].map(|path| (path, SOURCE));
    Project::new(&[&files[..], &[("pkg/go.mod", "module example.com/m // comment\n")]].concat())
}

fn changed_files() -> BTreeSet<String> {
    ["pkg/src/a.x", "pkg/src/b.x"].map(String::from).into()
}

fn run(project: &Project, files: Files<'_>) -> CoverageReports {
    let watch = CoverageWatch::begin(project.invocation("test"));
    for (path, content) in files {
        project.write(&[(path, &content.replace("TOP", project.top.path().to_str().unwrap()))]);
    }
    watch.finish(&changed_files())
}

/// Lines 2 to 5 have changed in each of the `files`.
fn describe(runs: &[&CoverageReports], files: &[&str]) -> String {
    let patch =
        String::from_iter(files.iter().map(|file| format!("+++ b/{file}\n@@ -1,0 +2,4 @@\n+\n+\n+\n+\n")));
    let changed = ChangedLines::read(patch.as_bytes()).unwrap();
    Coverage::of(runs, &changed, |path| path.ends_with(".x"))
        .map(|found| found.to_string())
        .unwrap_or_default()
}

#[test]
fn every_format_and_way_to_write_a_path_gives_the_same_lines() {
    for (name, content) in [
        ("pkg/coverage/lcov.info", LCOV.to_owned()),
        ("coverage.lcov", LCOV.replace("SF:", "SF:TOP/pkg/")),
        ("pkg/lcov.info", format!("\u{feff}{}", LCOV.replace('\n', "\r\n\r\n").replace("src/", r".\src\"))),
        ("coverage.xml", COBERTURA.into()),
        ("pkg/coverage/cobertura-coverage.xml", COBERTURA.replace("TOP/pkg/", "")),
        ("pkg/cover.out", GO.into()),
        ("c.out", GO.replace("m/src", "m/pkg/src")),
    ] {
        assert_eq!(describe(&[&run(&project(), &[(name, &content)])], &["pkg/src/a.x"]), UNTESTED, "{name}");
    }
}

#[test]
fn an_installed_copy_counts_only_if_it_equals_the_source() {
    let unknown = "1 changed file is in no coverage report, so it may not have run: `pkg/src/a.x`";
    for (dir, content, expected) in [
        (".tox/py/site-packages/src", SOURCE, UNTESTED),
        (".tox/py/site-packages/src", "an\nearlier\nversion\nof\nthe\nfile\n", unknown),
        (".tox/py/site-packages/library", SOURCE, unknown),
        ("copy/src", SOURCE, unknown),
    ] {
        let copy = format!("{dir}/a.x");
        let reports = run(&project(), &[(&copy, content), ("lcov.info", &LCOV.replace("src/a.x", &copy))]);
        assert_eq!(describe(&[&reports], &["pkg/src/a.x"]), expected, "{dir}: {content}");
    }
}

#[test]
fn a_report_that_cannot_be_trusted_names_the_cause() {
    for (name, content, cause) in [
        ("pkg/lcov.info", LCOV.replace("end_of_record\n", ""), "is truncated"),
        ("pkg/lcov.info", LCOV.replace("DA:3,0", "DA:3,x"), "is truncated or malformed"),
        ("coverage.xml", COBERTURA.replace("</coverage>", ""), "is truncated"),
        ("pkg/cover.out", GO.trim_end().into(), "is truncated"),
        (
            "pkg/lcov.info",
            LCOV.replace("SF:", "SF:/usr/lib/"),
            "not in the working tree, such as `/usr/lib/src/a.x`",
        ),
        ("pkg/lcov.info", LCOV.replace("SF:", "SF:../../../"), "not in the working tree"),
        ("coverage.xml", COBERTURA.replace("TOP", "/app"), "such as `/app/pkg/src/a.x`"),
        ("pkg/lcov.info", LCOV.replace("DA:6", "DA:60"), "is for another version of `pkg/src/a.x`"),
        ("pkg/cover.out", GO.replace(",6.9", ",4000000000.9"), "is for another version"),
    ] {
        let text = describe(&[&run(&project(), &[(name, &content)])], &["pkg/src/a.x"]);
        assert!(
            text.starts_with(&format!("cannot tell which changed lines ran: `{name}` "))
                && text.contains(cause),
            "{text}"
        );
    }
}

#[test]
fn a_new_comment_that_excludes_code_is_named() {
    let reports = run(&project(), &[("pkg/lcov.info", LCOV)]);
    let named = "1 file has a new or changed comment that excludes code from coverage: `pkg/src/a.x:5`";
    for (path, lines, expected) in [
        ("pkg/src/a.x", "+def f():  # pragma: no cover", named),
        ("pkg/src/a.x", "-old\n+/* istanbul ignore next */", named),
        ("pkg/src/a.x", "+// LCOV_EXCL_START", named),
        ("pkg/src/a.x", "-# pragma: no cover\n+", ""),
        ("README.md", "+Write `# pragma: no cover`.", ""),
    ] {
        let changed = ChangedLines::read(format!("+++ b/{path}\n@@ -5 +5 @@\n{lines}\n").as_bytes()).unwrap();
        let found = Coverage::of(&[&reports], &changed, |path| path.ends_with(".x"));
        assert_eq!(found.map(|found| found.to_string()).unwrap_or_default(), expected, "{lines}");
    }
}

#[test]
fn the_later_lines_of_a_statement_without_a_hit_are_named() {
    // Before `|`, a line has its hits in each report that lists it. All lines have changed.
    for (listing, expected) in [
        (
            "1|def f():\n0|    return g(\n|        a,\n|        # why\n|        b)\n1|x = 1",
            "3 of 5 changed lines are not covered: `a.x:2-3,5`",
        ),
        (
            "1|def f():\n0|    run('''\n|select 1\n|''', a)\n|# end\n1|x = 1",
            "3 of 5 changed lines are not covered: `a.x:2-4`",
        ),
        (
            "|function f() {\n0|  get(\n|    a,\n|  ).then(b)\n|}\n|function g() {\n1|  h()\n|}",
            "3 of 4 changed lines are not covered: `a.x:2-4`",
        ),
        (
            "1|const f = () => {\n0|  if (a) {\n0|    b()\n|  } else {\n|  }\n|}",
            "3 of 4 changed lines are not covered: `a.x:2-4`",
        ),
        ("1|x = g(\n|    a)", "1 of 1 changed line ran"),
        ("01|x = g(\n|    a)", "1 of 1 changed line ran"),
    ] {
        let lines = Vec::from_iter(listing.lines().map(|line| line.split_once('|').unwrap()));
        let source = String::from_iter(lines.iter().flat_map(|(_, code)| [*code, "\n"]));
        let project = Project::new(&[("a.x", &source)]);
        let top = project.top.path();
        let mut reports = CoverageReports::new();
        for index in 0..lines.iter().map(|(hits, _)| hits.len()).max().unwrap() {
            let mut lcov = "SF:a.x\n".to_owned();
            for (number, (hits, _)) in (1..).zip(&lines) {
                lcov.extend(hits.get(index..=index).map(|count| format!("DA:{number},{count}\n")));
            }
            lcov += "end_of_record\n";
            let report =
                read_coverage(lcov.as_bytes(), top, top, &top.join("lcov.info"), &["a.x".into()].into());
            reports.insert(index.to_string(), report);
        }
        let patch = format!("+++ b/a.x\n@@ -0,0 +1,{} @@\n{}", lines.len(), "+\n".repeat(lines.len()));
        let text = Coverage::of(&[&reports], &ChangedLines::read(patch.as_bytes()).unwrap(), |_| true)
            .unwrap()
            .to_string();
        assert!(text.starts_with(expected), "{listing}\n{text}");
    }
}

#[test]
fn lines_that_may_have_run_unmeasured_are_not_called_untested() {
    let unreached = "1 changed file has no covered line, so we cannot tell whether it ran: `pkg/src/a.x` (the code is untested, or";
    let contradicted = "cannot tell which changed lines ran: a test fails without the change, but the reports cover no changed line";
    // The hits of lines 1 to 3, of which 2 and 3 have changed. Then the text, and the text once a test is known to notice the change.
    for (hits, plain, noticed) in [
        ("111", "2 of 2 changed lines ran", None),
        (
            "110",
            "1 of 2 changed lines is not covered: `pkg/src/a.x:3` (it may still run in a subprocess",
            None,
        ),
        ("100", "2 of 2 changed lines are not covered: `pkg/src/a.x:2-3` (they may", Some(contradicted)),
        ("000", unreached, None),
    ] {
        let lines =
            String::from_iter((1..).zip(hits.chars()).map(|(line, hit)| format!("DA:{line},{hit}\n")));
        let reports = run(&project(), &[("pkg/lcov.info", &format!("SF:src/a.x\n{lines}end_of_record\n"))]);
        let changed = ChangedLines::read(&b"+++ b/pkg/src/a.x\n@@ -1,0 +2,2 @@\n+\n+\n"[..]).unwrap();
        let found = Coverage::of(&[&reports], &changed, |_| true).unwrap();
        for (found, expected) in
            [(found.clone(), plain), (found.for_noticed_change(), noticed.unwrap_or(plain))]
        {
            assert!(found.to_string().starts_with(expected), "{hits}: {found}");
            // The diff marks these.
            assert_eq!(found.untested.is_empty(), !expected.contains("not covered"), "{hits}");
        }
    }
}

#[test]
fn an_oversized_report_is_not_read() {
    let project = project();
    let watch = CoverageWatch::begin(project.invocation("test"));
    project.write(&[("lcov.info", LCOV)]);
    File::options().write(true).open(project.top.path().join("lcov.info")).unwrap().set_len(1 << 40).unwrap();
    assert!(
        describe(&[&watch.finish(&changed_files())], &["pkg/src/a.x"]).ends_with("is larger than 256 MiB")
    );
}

#[test]
fn the_reports_of_all_checks_are_combined() {
    let project = project();
    let unit =
        run(&project, &[("pkg/lcov.info", LCOV), ("tests/fixtures/lcov.info", "SF:"), ("nohup.out", "text")]);
    let lint = run(&project, &[]);
    let other = run(&project, &[("pkg/more.lcov", "SF:src/a.x\nDA:3,1\nDA:4,1\nend_of_record")]);
    let broken = run(&project, &[("pkg/more.lcov", "SF:src/a.x\n")]);
    for (runs, files, expected) in [
        (&[&unit, &lint][..], &["pkg/src/a.x", "README.md"][..], UNTESTED.to_owned()),
        (&[&unit, &other], &["pkg/src/a.x"], "3 of 3 changed lines ran".into()),
        (&[&unit], &["README.md"], String::new()),
        (&[], &["pkg/src/a.x"], String::new()),
        (
            &[&unit],
            &["pkg/src/a.x", "pkg/src/b.x"],
            format!(
                "{UNTESTED}. 1 changed file is in no coverage report, so it may not have run: `pkg/src/b.x`"
            ),
        ),
    ] {
        assert_eq!(describe(runs, files), expected);
    }
    assert!(describe(&[&lint], &["pkg/src/a.x"]).contains("is left over from an earlier run"));
    assert!(describe(&[&unit, &broken], &["pkg/src/a.x"]).starts_with("cannot tell"));
}

#[test]
fn a_diff_gives_the_new_lines_whatever_they_contain() {
    let patch = "--- a/x\n+++ \"b/pkg/src/\\141.x\"\t\n@@ -1 +1,0 @@\n-gone\n@@ -2,2 +2,2 @@ f\n-old\n--- a/y\n\\ No newline\n+++ b/y\n+@@ -1 +6 @@\n@@ -9 +4 @@\n+\n";
    let changed = ChangedLines::read(patch.as_bytes()).unwrap();
    let reports = run(&project(), &[("pkg/lcov.info", LCOV)]);
    assert_eq!(Coverage::of(&[&reports], &changed, |_| true).unwrap().to_string(), UNTESTED);
}

proptest! {
    #[test]
    fn damage_never_makes_an_untested_line_count_as_run(sample in select(vec![LCOV, COBERTURA, GO]), end: Index) {
        let project = project();
        let top = project.top.path();
        let whole = sample.replace("TOP", top.to_str().unwrap());
        let cut = &whole.as_bytes()[..end.index(whole.len())];
        if let Ok(measured) = read_coverage(cut, top, top, &top.join("pkg/report"), &changed_files()) {
            prop_assert!(measured.files.values().flatten().all(|(line, has_run)| *has_run == (*line < 3)));
        }
    }

    #[test]
    fn no_input_makes_the_readers_panic(
        sample in select(vec![LCOV, COBERTURA, GO, "+++ \"b/\\303\"\n@@ -1 +4294967295,1 @@\n+\n"]),
        edits in proptest::collection::vec((any::<Index>(), any::<u8>()), 1..8),
    ) {
        let project = project();
        let top = project.top.path();
        let mut bytes = sample.replace("TOP", top.to_str().unwrap()).into_bytes();
        for (at, byte) in edits {
            *at.get_mut(&mut bytes) = byte;
        }
        let report = read_coverage(&bytes[..], top, top, &top.join("pkg/report"), &changed_files());
        prop_assert!(report.iter().flat_map(|measured| measured.files.keys()).all(|path| changed_files().contains(path)));
        prop_assert!(ChangedLines::read(&bytes[..]).is_ok());
    }
}
