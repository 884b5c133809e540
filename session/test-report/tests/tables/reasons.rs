//! A test that fails on the base and on the change, with messages as the runners print them.

use stratavore_test_report::{Policy, Report, Status, Test, TestVerdict, judge};

fn verdict(base: &[&str], change: &[&str]) -> TestVerdict {
    let report = |message: &&str| {
        let message = Some((*message).to_owned()).filter(|text| !text.is_empty());
        let test = Test { name: "t".into(), file: None, status: Status::Failed, message };
        Report { tests: vec![test], ..Report::default() }
    };
    let [base, change] = [base, change].map(|messages| Vec::from_iter(messages.iter().map(report)));
    let policy = Policy { excuses_base: true, ..Policy::default() };
    let judgement = judge(&Vec::from_iter(&change), &Vec::from_iter(&base), &policy);
    let judged = &judgement.tests[0];
    assert_eq!(judged.counts, judged.verdict == TestVerdict::Regression);
    assert_eq!(judged.counts, judgement.old_reasons.contains_key("t"));
    judged.verdict
}

/// The message on the base, one that means the same, and one that does not.
const MESSAGES: [[&str; 3]; 15] = [
    // pytest
    [
        "def test_b():\n>       open(path)\nE       FileNotFoundError: [Errno 2] No such file or directory: '/tmp/tmpzqhy0mbl/x'\n\ntest_a.py:5: FileNotFoundError",
        "def test_b():\n        # new\n>       open(path)\nE       FileNotFoundError: [Errno 2] No such file or directory: '/home/tmpabcdefgh/x'\n\ntest_a.py:9: FileNotFoundError",
        "def test_b():\n>       open(pth)\nE       NameError: name 'pth' is not defined\n\ntest_a.py:5: NameError",
    ],
    [
        "E       AssertionError: assert <object object at 0x7f2e6894d880> > datetime.datetime(2027, 1, 5, 17, 6, 5, 316808)",
        "E       AssertionError: assert <object object at 0x7fa1c0ffee10> > datetime.datetime(2027, 2, 11, 3, 40)",
        "E       AssertionError: assert None",
    ],
    [
        "E       AssertionError: assert 'ann' is {'bob', 'eve', 'dfcefe03-87...cc82f9ae640d'}",
        "E       AssertionError: assert 'ann' is {'eve', 'bob', '53ee45a3-b6...54b2bd676a08'}",
        "E       KeyError: 'ann'",
    ],
    [
        "E       assert 1 == 2\nE        +  where 1 = total()",
        "E       assert 3 == 2",
        "E       assert 0 == 7",
    ],
    [
        "E       KeyError: 'price'",
        "E       KeyError: 'price'\n--- Captured stdout call ---\nnew",
        "E       KeyError: 'name'",
    ],
    // unittest
    [
        "Traceback (most recent call last):\n  File \"/a/test_a.py\", line 9, in test_u\n    run()\nAssertionError: {'id': '53ee45a3-b6f3-4187-a5e6-54b2bd676a[62 chars]': 1} is not None",
        "Traceback (most recent call last):\n  File \"/b/test_a.py\", line 12, in test_u\n    run()\n  File \"/b/a.py\", line 1, in run\nAssertionError: {'id': 'd9efb58d-fc9e-44c3-850e-cf518824f6[59 chars]': 1} is not None",
        "Traceback (most recent call last):\n  File \"/a/test_a.py\", line 9, in test_u\n    run()\nTypeError: run() missing 1 required positional argument: 'id'",
    ],
    // Jest
    [
        "expect(received).toBe(expected) // Object.is equality\n\nExpected: 1\nReceived: 1799168768011\n\n  at Object.toBe (a.test.js:1:34)",
        "expect(received).toBe(expected) // Object.is equality\n\nExpected: 1\nReceived: undefined\n\n  at Object.toBe (a.test.js:8:34)",
        "TypeError: Cannot read properties of null (reading 'x')\n\n  at Object.x (a.test.js:1:108)",
    ],
    [
        "connect ECONNREFUSED 127.0.0.1:40213 after 12 ms",
        "connect ECONNREFUSED 127.0.0.1:35001 after 7 ms",
        "socket hang up",
    ],
    // Vitest
    [
        "AssertionError: expected 1799168770833 to be 1 // Object.is equality\n\n ❯ a.test.js:1:34",
        "AssertionError: expected 1799168999120 to be 1 // Object.is equality\n\n ❯ a.test.js:3:34",
        "AssertionError: expected { a: 1 } to deeply equal { a: 2 }\n\n ❯ a.test.js:1:72",
    ],
    // node --test
    [
        "AssertionError [ERR_ASSERTION]: '$2' == 2",
        "AssertionError [ERR_ASSERTION]: NaN == 2",
        "ReferenceError: price is not defined",
    ],
    [
        "error: |-\n  The input did not match the regular expression /three/. Input:\n  'one'\ncode: 'ERR_ASSERTION'",
        "error: |-\n  The input did not match the regular expression /three/. Input:\n  'one two'\ncode: 'ERR_ASSERTION'",
        "error: \"ENOENT: no such file or directory, open 'app'\"\ncode: 'ENOENT'",
    ],
    // Go
    [
        "a_test.go:3: load: open /tmp/TestA1252974132/001/x: no such file or directory",
        "a_test.go:7: starting\na_test.go:8: load: open /tmp/TestA40011/001/x: no such file or directory",
        "a_test.go:3: load: unexpected end of JSON input",
    ],
    ["a_test.go:3: Sum() = 1, want 2", "a_test.go:4: Sum() = 0, want 2", "a_test.go:9: Len() = 4, want 5"],
    // cargo
    [
        "thread 'sum' (4711) panicked at src/lib.rs:9:5:\nassertion `left == right` failed\n  left: 1\n right: 2\nnote: run with `RUST_BACKTRACE=1`",
        "debug\n\nthread 'sum' (52) panicked at src/sum.rs:19:5:\nassertion `left == right` failed\n  left: 3\n right: 2",
        "thread 'sum' (4711) panicked at src/lib.rs:2:5:\nattempt to subtract with overflow",
    ],
    ["reading a\nError: NotFound", "reading b\nError: NotFound", "reading a\nError: PermissionDenied"],
];

#[test]
fn only_another_error_is_a_new_reason() {
    for [base, same, other] in MESSAGES {
        assert_eq!(verdict(&[base], &[same]), TestVerdict::AlreadyFailing, "{same}");
        assert_eq!(verdict(&[base, base], &[other, other]), TestVerdict::Regression, "{other}");
    }
}

#[test]
fn a_message_that_varies_or_is_missing_is_no_evidence() {
    for (base, change) in [
        (&["lost ann"][..], &["lost bob", "lost eve"][..]),
        (&["lost ann", "lost bob"], &["lost eve"]),
        (&[""], &["lost eve"]),
        (&["lost ann"], &[""]),
        (&["lost ann"], &["0x7f2e6894d880"]),
    ] {
        assert_eq!(verdict(base, change), TestVerdict::AlreadyFailing, "{base:?} {change:?}");
    }
}
