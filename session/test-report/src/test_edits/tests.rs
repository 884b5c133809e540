use super::*;
use crate::Status;

/// A file, the form of a test in it, and the runner's name for that test.
const FORMS: [(&str, &str, &str); 12] = [
    ("test_a.py", "def test_TITLE():\n    BODY\n\n", "test_a.py::test_TITLE"),
    (
        "test_a.py",
        "    @mark\n    async def test_TITLE(\n        self,\n    ):\n        BODY\n",
        "test_a.A.test_TITLE",
    ),
    ("a_test.go", "func TestTITLE(t *testing.T) {\n\tBODY\n}\n", "shop > TestTITLE/case_1"),
    ("src/a.rs", "#[test]\nfn TITLE() {\n    BODY\n}\n", "shop (src/lib.rs) > a::tests::TITLE"),
    ("tests/a.rs", "#[tokio::test]\nasync fn TITLE() {\n    BODY\n}\n", "tests/a.rs > TITLE"),
    ("a.test.js", "it('is TITLE', () => {\n  BODY\n})\n", "a.test.js > cart > is TITLE"),
    ("a.test.ts", "test(\"v1.0 \\\"TITLE\\\"\", () => { BODY })\n", "v1.0 \"TITLE\""),
    (
        "a.test.ts",
        "it('a', f)\nit('loads', f)\nit(\n  'is TITLE',\n  () => {\n    BODY\n  },\n)\n",
        "cart > is TITLE",
    ),
    ("a.test.js", "it(`TITLE of ${n}`, () => {\n  BODY\n})\n", "cart > TITLE of 3"),
    ("ATest.java", "  @Test\n  void TITLE() {\n    BODY\n  }\n", "shop.ATest.TITLE()"),
    ("a_spec.rb", "  it \"is TITLE\" do\n    BODY\n  end\n", "Cart is TITLE"),
    ("test.sh", "check TITLE <<END\n  BODY\nEND\n", "TITLE"),
];
/// Only runners of the others name no passing tests.
const LISTED_FILES: [&str; 3] = ["ATest.java", "a_spec.rb", "test.sh"];

fn edits_of(files: &[(&str, &str, &str)]) -> TestEdits {
    let mut edits = TestEdits::default();
    for (path, old, new) in files {
        edits.add(path, old, new);
    }
    edits
}

fn is_renamed(edits: &TestEdits, old: &str, new: &str) -> bool {
    let [old, new] = [old, new].map(|name| Test::new(name, Status::Passed));
    edits.without_renamed(vec![&old], &[&new]).is_empty()
}

#[test]
fn only_nearly_the_same_code_makes_a_rename() {
    let code = "check(total(cart, [1, 2], 'EUR'), 3)";
    for (file, form, name) in FORMS {
        for (later, expected) in [
            (code, true),
            ("check( total(cart, [1,2], \"EUR\"), 3 );", true),
            ("check(sum(cart, [1, 2], 'EUR'), 3)", true),
            ("check(total(cart, [], 'EUR'), 0)", false),
            ("check(refund(order), None)", false),
            ("pass", false),
        ] {
            let old = form.replace("TITLE", "Before").replace("BODY", code);
            let new = form.replace("TITLE", "After").replace("BODY", later);
            let moved = format!("moved/{file}");
            for edits in [edits_of(&[(file, &old, &new)]), edits_of(&[(file, &old, ""), (&moved, "", &new)])]
            {
                let names = ["Before", "After"].map(|title| name.replace("TITLE", title));
                assert_eq!(is_renamed(&edits, &names[0], &names[1]), expected, "{old}{new}");
                let deleted = usize::from(!expected && !LISTED_FILES.contains(&file));
                assert_eq!(edits.deleted().len(), deleted, "{old}{new}");
            }
        }
    }
}

#[test]
fn only_a_test_that_ran_and_has_no_successor_is_deleted() {
    let test = |title: &str, body: &str| format!("def test_{title}():\n    {body}\n");
    let one = test("one", "assert total([1]) == 1");
    let other = test("other", "assert refund(None) is None");
    let twins = format!("{one}{}", one.replace("one", "twin"));
    for (old, new, expected) in [
        (one.clone(), other.clone(), &["one"][..]),
        (one.clone(), String::new(), &["one"]),
        (one.clone(), format!("# {}{other}", one.replace("\n ", "\n# ")), &["one"]),
        (one.clone(), test("one", "assert count() == 7"), &[]),
        (one.clone(), test("more", "assert total([1]) == 1\n    assert total([5, 6]) == 11"), &[]),
        (one.clone(), test("told", "\"\"\"Adds prices.\"\"\"\n    # Why\n    assert total([1]) == 1"), &[]),
        (twins.clone(), one.replace("one", "both"), &["twin"]),
        (twins, format!("{one}{other}"), &["twin"]),
        (format!("{one}@skip\n{other}"), one.clone(), &[]),
        (format!("{one}@pytest.fixture\n{other}"), one.clone(), &[]),
        (test("outer", "def test_inner():\n        pass"), test("outer", "pass"), &[]),
    ] {
        let expected = Vec::from_iter(expected.iter().map(|title| format!("test_a.py > test_{title}")));
        assert_eq!(edits_of(&[("test_a.py", &old, &new)]).deleted(), expected, "{old}{new}");
    }
    for helper in ["tests/helpers.py", "tests/fixtures/test_a.py"] {
        assert!(edits_of(&[(helper, &one, "")]).deleted().is_empty(), "{helper}");
    }
}

#[test]
fn a_generated_name_pairs_only_with_another() {
    let table = |row: u32| format!("it.each([{row}])('parses %d', parses)\n");
    let added = format!("{}it('formats', () => format(1))\n", table(1));
    assert!(is_renamed(&edits_of(&[("a.test.js", &table(1), &table(2))]), "parses 1", "parses 2"));
    assert!(!is_renamed(&edits_of(&[("a.test.js", &table(2), &added)]), "parses 2", "formats"));
    let mut unknown = TestEdits::default();
    unknown.add_unreadable();
    assert!(!is_renamed(&unknown, "parses 1", "parses 2"));
}

#[test]
fn the_sample_of_a_long_test_still_recognises_it() {
    let body = |from: u32| {
        let lines = Vec::from_iter((from..from + 100).map(|n| format!("check(step_{n}(), {n})")));
        Body::of(&Vec::from_iter(lines.iter().map(String::as_str)))
    };
    let sample = body(0).sample();
    assert!(serde_json::to_string(&sample).unwrap().len() < 600);
    assert_eq!([0, 2, 100].map(|from| sample.resembles(&body(from))), [true, true, false]);
}
