//! Tests reading a project's `.stratavore.yaml` in the encodings and spellings that people use, and with common mistakes.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use stratavore_settings::project::{CheckSettings, Settings, checks_to_run};
use stratavore_settings::project::{NAME, ProjectFile};
use stratavore_settings::quotas::Quota;

fn read(bytes: impl AsRef<[u8]>) -> Result<ProjectFile, String> {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join(NAME), bytes).unwrap();
    ProjectFile::read(dir.path())
}

#[test]
fn encodings_line_ends_letter_case_and_old_names_give_the_same_limits() {
    let text = "quotas:\n  max_runners: 3\n  max_cpu: 0.8\n  max_memory: 2G\n  max_tokens_per_day: 100k\n";
    let old = "quotas: {max_concurrent_runners: 3, max_cpu_percent: 80, max_memory_mb: '2048', max_tokens_per_day: 100000}";
    let with_bom = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = |order: fn(u16) -> [u8; 2]| with_bom.encode_utf16().flat_map(order).collect::<Vec<_>>();
    let variants = [text.into(), text.to_uppercase(), text.replace('_', "-"), with_bom.clone(), old.into()];
    for bytes in
        variants.map(String::into_bytes).into_iter().chain([utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)])
    {
        let file = read(&bytes).unwrap();
        assert_eq!(Quota::ALL.map(|quota| file.quota(quota)), [3, 800, 2 << 30, 100_000]);
        assert_eq!(file.warnings.len(), if bytes == old.as_bytes() { 3 } else { 0 });
    }
    assert!(read(old).unwrap().warnings[2].ends_with("write `max_memory: 2048M`"));
    for empty in
        ["", "\u{feff}", "# later\n", "---\n", "quotas:\n", "quotas:\n  max_cpu:\n", "workspace: {setup: x}"]
    {
        assert_eq!(read(empty), Ok(ProjectFile::default()), "{empty}");
    }
}

#[test]
fn a_file_with_an_unreadable_limit_is_refused_with_the_cause() {
    let bad: [(&[u8], _); 11] = [
        (b"```yaml\n# copied\nquotas: {}\n```", "line 1: this line is the fence"),
        (b"quotas:\n  max_runers: 3", "line 2: quotas has no key \"max_runers\""),
        (b"quotas:\nmax_runners: 3", "indented"),
        (b"quotas:\n  max_runners:3", "space after the colon"),
        (b"quotas:\n\tmax_runners: 3", "tab"),
        (b"quotas:\n  max_runners: -1", "like 5"),
        (b"quotas:\n  max_tokens_per_day: 100.000", "like 500000"),
        (b"quotas: {max_runners: [3]}", "one value"),
        (b"quotas: {max_memory: 1G, max_memory_mb: 5}", "twice"),
        (b"- quotas", "sections are expected"),
        (b"# \xe9", "UTF-8"),
    ];
    for (bytes, cause) in bad {
        let message = read(bytes).unwrap_err();
        assert!(message.contains(cause), "{message}");
    }
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join(".stratavore.yml"), "").unwrap();
    assert!(ProjectFile::read(dir.path()).unwrap().warnings[0].contains("rename"));
    std::os::unix::fs::symlink(".stratavore.yml", dir.path().join(NAME)).unwrap();
    assert!(ProjectFile::read(dir.path()).unwrap_err().contains("symbolic link"));
}

#[test]
fn a_command_that_yaml_would_invert_or_break_is_refused() {
    for (text, cause) in [
        ("checks:\n  - make\n  - ! grep -q TODO file\n", "line 3: YAML takes `!` for a tag"),
        ("\u{feff}# é\r\nChecks:\r\n  commands: !grep -q TODO file\r\n", "line 3: YAML takes `!grep`"),
        ("checks:\n  - ! [ -f core ]\n", "for a tag"),
        ("checks: [ ! -f core ]\n", "for a tag"),
        ("checks: [ -f out ]\n", "leaves the command `-f out`"),
        ("checks: [cut -d, -f1 file]\n", "leaves the command `-f1 file`"),
        ("workspace:\n  setup: ! test -e done && make\n", "for a tag"),
        ("workspace:\n  carry:\n    - ! secret.env\n", "for a tag"),
    ] {
        let outcome = read(text);
        assert!(outcome.as_ref().is_err_and(|why| why.contains(cause)), "{text}: {outcome:?}");
    }
}

#[test]
fn a_command_that_yaml_changes_gets_one_warning() {
    for (text, warning) in [
        ("checks: grep -q 'é #12' log\n", "line 1: YAML takes `#12' log` for a comment"),
        ("checks: &>log make\n", "for an anchor"),
        ("checks:\n  make lint\n  make test\n", "line 2: YAML joins"),
        ("checks: >\n  make lint\n  make test\n", "joins"),
        ("checks:\n  - make lint\n    - make test\n", "joins"),
        ("workspace:\r\n  refresh: make \\\r\n    -j2\r\n", "joins"),
        ("checks: [cargo test --features a,b]\n", "at the comma"),
        ("checks: \"grep '\\bword' file\"\n", "control character"),
    ] {
        let warnings = read(text).unwrap().warnings;
        assert!(matches!(&warnings[..], [only] if only.contains(warning)), "{text}: {warnings:?}");
    }
}

#[test]
fn yaml_that_is_meant_as_such_gets_no_warning() {
    for text in [
        "checks: '! grep -q \"a #b\" file' # no leftovers\n",
        "checks: make test # it's slow\n",
        "checks: echo \"it's\" \\' a#b # fine\n",
        "checks: |\n  ! grep -q TODO file\n  make # all\n",
        "checks: >- # long\n  cargo test\n  --workspace &&\n  make\n",
        "checks: >\n  make lint\n\n  make test\n",
        "checks: !!str make\n",
        "workspace: {setup: &build make}\nchecks: [*build, make test]\n",
        "{\"checks\" : [\"a\",\"b\\nc\"]}",
    ] {
        assert_eq!(read(text).unwrap().warnings, [""; 0], "{text}");
    }
}

#[test]
fn all_sections_take_the_same_spellings_and_name_the_line_of_a_mistake() {
    let clean =
        "quotas:\n  max_runners: 3\nworkspace:\n  carry: [1.10]\n  timeout: 5m\nchecks:\n  rounds: 2\n";
    let read = |text: &str| {
        (
            ProjectFile::parse(text),
            Settings::parse(text.as_bytes()).map_err(|error| error.why),
            CheckSettings::parse(text.as_bytes()),
        )
    };
    assert_eq!(read(clean).1.unwrap().carry, ["1.10"]);
    let clean = clean.replace("1.10", "'1.10'");
    for spelling in [
        clean.to_uppercase(),
        clean.replace('s', "S"),
        clean.replace('_', "-"),
        clean.replace('\n', " \r\n\r\n"),
        clean.replace(['[', ']'], ""),
    ] {
        assert_eq!(read(&spelling), read(&clean), "{spelling}");
    }
    for (key, section, line) in [("max_runners", 0, 2), ("timeout", 1, 5), ("rounds", 2, 7)] {
        let (project, workspace, checks) = read(&clean.replace(key, "typo"));
        let mut errors = [project.err(), workspace.err(), checks.err()];
        let error = errors[section].take().unwrap();
        assert!(error.starts_with(&format!("line {line}: ")) && error.contains("typo"), "{error}");
        assert_eq!(errors, [None, None, None]);
    }
}

#[test]
fn the_text_that_identifies_a_check_in_a_directory_is_stable() {
    for (dir, expected) in
        [("café", "cd café && t"), ("a+b", "cd 'a+b' && t"), ("it's", r"cd 'it'\''s' && t")]
    {
        let settings =
            CheckSettings::parse(format!("checks: [{{dir: \"{dir}\", run: t}}]").as_bytes()).unwrap();
        assert_eq!(settings.commands, [expected]);
    }
}

#[test]
fn a_check_runs_for_its_paths_and_for_any_file_that_no_check_claims() {
    let text = "checks:\n- lint\n- {Name: web, dir: ./web/, run: npm test, paths: [web, '*.json']}\n- {run: pytest, paths: api\\}";
    let settings = CheckSettings::parse(text.as_bytes()).unwrap();
    assert_eq!(settings.commands, ["lint", "cd web && npm test", "pytest"]);
    for (changed, expected) in [
        ("", [true; 3]),
        ("web/a/b", [true, true, false]),
        ("a.json", [true, true, false]),
        ("api/web/a.json", [true, false, true]),
        ("web/a api/a", [true; 3]),
        ("web/a website/a", [true; 3]),
    ] {
        let files = changed.split_whitespace().map(String::from).collect();
        assert_eq!(checks_to_run(&Vec::from_iter(settings.checks()), &files), expected, "{changed}");
    }
    for (check, cause) in [
        ("name: a", "lacks `run"),
        ("echo a: b", "in quotes"),
        ("run: a, dir: ../b", "inside the tree"),
        ("run: a, junit: /a.xml", "inside the tree"),
        ("run: a, paths: '!b'", "cannot exclude"),
    ] {
        let error = CheckSettings::parse(format!("checks: [{{{check}}}]").as_bytes()).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn the_keys_for_applications_keep_their_text_or_name_the_mistake() {
    let text = "workspace:\r\n  Tools: {Python: 3.10}\r\n  env: {a_b: 007, A_B: no, EMPTY: }\r\n  packages: jq, g++\r\n";
    let settings = Settings::parse(text.as_bytes()).unwrap();
    assert_eq!(
        serde_json::json!([settings.tools, settings.env, settings.packages]),
        serde_json::json!([{"python": "3.10"}, {"a_b": "007", "A_B": "no", "EMPTY": ""}, ["jq", "g++"]])
    );
    for (key, cause) in [
        ("tools: {nodejs: 22}", "only node, python"),
        ("tools: {node: lts}", "write a version"),
        ("tools: [node]", "is a section"),
        ("env: {ANTHROPIC_BASE_URL: a}", "reserved"),
        ("env: {https_proxy: a}", "reserved"),
        ("env: {A: {B: c}}", "`NAME: value`"),
        ("packages: ['jq;ls']", "not a package name"),
        ("ca_file: /etc/a", "inside the tree"),
        ("registries: {npm: 'http://a'}", "write a registry as"),
        ("registries: [{type: npm, url: 'http://me:hunter2@a'}]", "must not contain a login"),
        ("registries: [{type: npm, url: 'http://a', secret: GIT_TOKEN}]", "name of a secret"),
        ("registries: [{type: npm, url: \"http://a/\\nb=c\"}]", "plain HTTP"),
    ] {
        let why = Settings::parse(format!("workspace:\n  {key}").as_bytes()).unwrap_err().why;
        assert!(why.starts_with("line 2") && why.contains(cause) && !why.contains("hunter2"), "{key}: {why}");
    }
}
