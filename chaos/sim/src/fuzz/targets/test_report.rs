//! Fuzzes the readers of test reports, which the code under test can write.

use stratavore_test_report::{Policy, Summary, from_junit, from_output, judge, with_rust_tests};

use crate::fuzz::{Form, Target, kind_of};

pub(super) const TARGET: Target = Target {
    name: "test-report",
    about: "test reports: a failed command has a doubt or a test that counts, and a summary is one line",
    #[rustfmt::skip]
    form: Form::Text(&[
        "\n", "  ", "ok ", "not ok ", "FAILED ", "FAIL", " passed", " failed", "4294967296", "0", "é", "●", "✖ ", "\u{1b}[31m", "::", " > ",
        "<failure/>", "</testcase>", "<testsuite>", "<!DOCTYPE a [<!ENTITY a \"b\">]>", "&a;", "<![CDATA[", "r#\"", "/*", "'", "}",
    ]),
    run,
    examples,
};

fn run(input: &[u8]) -> u64 {
    let text = String::from_utf8_lossy(input);
    assert!(with_rust_tests(&text, &text).is_none_or(|same| same == text));
    let printed = from_output(&text, Some(1));
    let is_printed = printed.is_some();
    let report = printed.unwrap_or_else(|| from_junit(input));
    let judgement = judge(&[&report], &[&report], &Policy::default());
    assert!(!is_printed || judgement.doubt.is_some() || judgement.counting().next().is_some(), "{report:?}");
    let summary = Summary::of("check", &judgement).to_string();
    assert!(
        !summary.contains(char::is_control) && summary.matches('`').count().is_multiple_of(2),
        "{summary:?}"
    );
    kind_of(&format!("{:?}", report.doubt)) ^ report.tests.len() as u64
}

fn examples() -> Vec<Vec<u8>> {
    [
        "<testsuite tests=\"2\"><testcase classname=\"A\" name=\"a\"/><testcase name=\"b\"><failure>no</failure></testcase></testsuite>",
        "=== test session starts ===\n=== short test summary info ===\nFAILED t.py::a - no\n=== 1 failed, 1 passed in 0.01s ===\n",
        "FAIL: test_a (t.A.test_a)\n\nRan 2 tests in 0.001s\n\nFAILED (failures=1)\n",
        "TAP version 13\nok 1 - a\nnot ok 2 - b\n  ---\n  error: no\n  ...\n1..2\n# tests 2\n# suites 0\n# pass 1\n# fail 1\n# cancelled 0\n# skipped 0\n# todo 0\n# duration_ms 1\n",
        "FAIL ./a.test.js\n  ● a › b\n\n    no\n\nTest Suites: 1 failed, 1 total\nTests:       1 failed, 1 passed, 2 total\n",
        " RUN  v3.0.0 /a\n FAIL  a.test.js > b\nError: no\n\n Test Files  1 failed (1)\n      Tests  1 failed | 1 passed (2)\n",
        "\n\n  a\n    ✔ b\n    1) c\n\n\n  1 passing (1ms)\n  1 failing\n\n  1) a\n       c:\n     Error: no\n",
        "running 2 tests\ntest a ... ok\ntest b ... FAILED\n\nfailures:\n    b\n\ntest result: FAILED. 1 passed; 1 failed; 0 ignored; 0 measured; 0 filtered out\n",
        "--- FAIL: TestA (0.00s)\n    a_test.go:5: no\nFAIL\nFAIL\ta\t0.1s\nok  \tb\t0.1s\nFAIL\n",
        "fn a() {}\n#[cfg(test)]\nmod tests { #[test] fn b() { \"}\"; } }\n",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}
