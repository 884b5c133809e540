use super::*;

const GITLAB: &str = ".gitlab-ci.yml";

#[test]
fn bad_configuration_gets_a_note_and_keeps_the_tests() {
    let axes = String::from_iter((0..30).map(|axis| format!("a{axis}: [1, 2, 3, 4], ")));
    let with_tests = |entries: &str| job(&format!("{entries}, steps: [{{run: npm test}}]"));
    let templates = String::from_iter(
        (0..8)
            .map(|level| format!(".t{level}: {{extends: [{}]}}\n", format!(".t{}, ", level + 1).repeat(20))),
    );
    let cases: [(Files<'_>, &str); 12] = [
        (&[(WORKFLOW, &job("uses: ./.github/workflows/ci.yml"))], "workflows/ci.yml includes itself"),
        (
            &[
                (WORKFLOW, &job("steps: [{uses: ./a}]")),
                ("a/action.yml", "runs: {using: composite, steps: [{uses: ./a}]}"),
            ],
            "a/action.yml includes itself",
        ),
        (&[(GITLAB, "include: .gitlab-ci.yml")], "includes itself"),
        (&[(GITLAB, "a: {extends: a}")], "includes itself"),
        (&[(GITLAB, "a: {script: !reference [a, script]}")], "includes itself"),
        (&[(GITLAB, &(templates + ".t8: {}\na: {extends: .t1}"))], "too large"),
        (&[(WORKFLOW, &with_tests(&format!("strategy: {{matrix: {{{axes}}}}}")))], "more than 256 rows"),
        (&[(WORKFLOW, &with_tests("if: a ==="))], "cannot evaluate `a ===`"),
        (&[(WORKFLOW, &with_tests(&format!("if: {}", "(".repeat(10_000))))], "cannot evaluate"),
        (
            &[(WORKFLOW, &workflow(&["npx jest ${{ steps.a.outputs.b }}"]))],
            "cannot evaluate `steps.a.outputs.b`",
        ),
        (
            &[(".nvmrc", "20"), (".node-version", "22")],
            ".nvmrc asks for node 20, but .node-version for 22; using 20",
        ),
        (&[(".nvmrc", "whatever")], "cannot use `whatever`"),
    ];
    for (files, note) in cases {
        let proposal = of(&[files, &[PACKAGE]].concat());
        assert!(proposal.notes.iter().any(|found| found.contains(note)), "{note}: {:?}", proposal.notes);
        assert_eq!(proposal.check_commands(), ["npm test"], "{note}");
    }
}

#[test]
fn a_directory_that_a_host_would_spell_differently_is_no_package() {
    for dir in ["a/", "/a", "a//b", ".", "./a", "a/.", "..", "a/../b"] {
        let proposal = of(&[(&format!("{dir}/Cargo.toml"), ""), PACKAGE]);
        assert_eq!(proposal.check_commands(), ["npm test"], "{dir}");
    }
}

#[test]
fn no_text_of_the_repository_breaks_the_file() {
    let long = "a".repeat(70_000);
    for text in [
        "",
        " ",
        "a\nquotas: 1",
        "a\rb",
        "a\u{85}b\u{2028}c",
        "\0",
        "a: b #c",
        "'",
        "\"",
        "\\",
        "é\té",
        "${{",
        "$(",
        "<<",
        "null",
        "- a",
        "a:",
        "[a]",
        "&& (",
        "'\n---\n \n'",
        "\u{a0}",
        "'\nknown_failures: a\n'",
        &long,
    ] {
        let steps = ["pytest", "touch", "npm publish", "cd", "npm i", "cargo binstall", "if", "mypy"]
            .map(|program| serde_json::json!({"run": format!("{program} {text}")}));
        let ci = serde_json::json!({"on": {"push": {"paths": [text]}}, "jobs": {
            "a": {"env": {"A": text, text: "b"}, "services": {text: "redis"}, "steps": steps},
            format!("b{text:.99}"): {"steps": [{"uses": text}, {"run": "jest", "working-directory": text}]},
        }});
        let files = [
            (WORKFLOW, &*ci.to_string()),
            (&format!("{text}/package.json"), "{}"),
            (".python-version", text),
        ];
        assert!(!saved_as(&files, |text| text.into()).render("").contains("\nquotas"));
    }
}
