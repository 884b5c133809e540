use std::collections::BTreeSet;

use super::*;
use crate::sessions::core::check_runs::tests::run;
use crate::sessions::core::evidence::PreviewFailure;

const FIRST: &str =
    "secrets: [OLD], env: {TZ: UTC}, registries: [{type: npm, url: 'https://a.test/', secret: OLD}]";

fn workspace(keys: &str) -> Settings {
    Settings::parse(format!("workspace: {{{keys}}}").as_bytes()).unwrap()
}

fn first(origin: Origin) -> FirstWorkspace {
    FirstWorkspace { settings: workspace(FIRST), origin, overridden: vec!["OWN".into()] }
}

#[test]
fn g8_a_proof_takes_every_key_of_the_workspace_that_grants_nothing() {
    // The edit, what the proof runs with if that differs, and what it says to have left out.
    let cases = [
        ("setup: [a, b]", None, ""),
        ("inputs: [a]", None, ""),
        ("refresh: a", None, ""),
        ("timeout: 1m", None, ""),
        ("tools: {node: 22}", None, ""),
        ("env: {REGION: eu}", None, ""),
        ("packages: [jq]", None, ""),
        ("ca_file: a.crt", None, ""),
        ("services: {redis: '7'}", None, ""),
        ("services: compose.yaml", None, "no Docker"),
        ("devcontainer: a.json", Some(""), "keeps its image"),
        ("carry: [.env]", Some(""), ""),
        ("secrets: [OLD]", None, ""),
        ("secrets: [OLD, NEW]", Some("secrets: [OLD]"), "secret `NEW`"),
        ("registries: [{type: npm, url: 'https://a.test/', secret: OLD}]", None, ""),
        ("registries: [{type: npm, url: 'https://b.test/'}]", None, ""),
        (
            "registries: [{type: npm, url: 'https://b.test/', secret: OLD}]",
            Some("secrets: [OLD], registries: [{type: npm, url: 'https://b.test/'}]"),
            "secret `OLD`",
        ),
    ];
    for (edit, used, left_out) in cases {
        let expected = workspace(used.unwrap_or(edit));
        for origin in [Origin::OwnTree, Origin::BaseBranch] {
            assert_eq!(first(origin).for_proof(workspace(edit)), expected, "{edit}");
        }
        assert_eq!(first(Origin::OwnTree).for_checks(workspace(edit)), expected, "{edit}");
        let means = Means { is_container: true, has_docker: false };
        let said = first(Origin::OwnTree).left_out(&workspace(edit), means).concat();
        assert!(said.contains(left_out) && said.is_empty() == left_out.is_empty(), "{edit}: {said}");
        if !edit.starts_with("env") {
            assert_eq!(first(Origin::BaseBranch).for_checks(workspace(edit)), workspace(FIRST), "{edit}");
        }
    }
    let tested = BTreeSet::from_iter(cases.map(|(edit, ..)| edit.split(':').next().unwrap().to_owned()));
    let schema = serde_json::to_value(stratavore_settings::project::schema()).unwrap();
    let keys = schema["properties"]["workspace"]["properties"].as_object().unwrap().keys();
    assert_eq!(BTreeSet::from_iter(keys.cloned()), tested);
}

#[test]
fn g5_a_guarded_tasks_checks_get_new_variables_and_keep_the_bases() {
    for (env, of_own, of_guarded) in [
        ("TZ: UTC", "", ""),
        ("TZ: UTC, REGION: eu", "REGION=eu", "REGION=eu"),
        ("TZ: CET", "TZ=CET", ""),
        ("", "TZ=-", ""),
        ("TZ: UTC, OWN: file", "", ""),
    ] {
        for (origin, expected) in [(Origin::OwnTree, of_own), (Origin::BaseBranch, of_guarded)] {
            let changed = first(origin).changed_variables(workspace(&format!("env: {{{env}}}")));
            let show = |(name, value): (String, Option<String>)| {
                format!("{name}={}", value.as_deref().unwrap_or("-"))
            };
            assert_eq!(String::from_iter(changed.into_iter().map(show)), expected, "{env} {origin:?}");
        }
    }
}

#[test]
fn the_checks_run_again_if_the_edit_changes_how_they_run() {
    let checks = |keys: &str| CheckSettings::parse(format!("checks: {{{keys}}}").as_bytes()).unwrap();
    let old = checks("commands: [a, b]");
    for (edit, has_tried) in [
        ("commands: [a, b], rounds: 1, protect: [x], tests: [x], unchecked: [x], known_failures: [x]", true),
        ("commands: [a, b], not_run: [x], waived: [x]", true),
        ("commands: [a, b, c]", false),
        ("commands: [b]", false),
        ("commands: [b, a]", false),
        ("commands: [a, {run: b, dir: x}]", false),
        ("commands: [a, {run: b, junit: x.xml}]", false),
        ("commands: [a, b], port: false", false),
        ("commands: [a, b], timeout: 1s", false),
    ] {
        assert_eq!(first(Origin::OwnTree).has_tried(&old, &checks(edit)), has_tried, "{edit}");
        assert!(!first(Origin::BaseBranch).has_tried(&old, &checks(edit)), "{edit}");
    }
}

#[test]
fn a_mistake_in_any_section_is_found() {
    for file in [
        "checks: [a",
        "checks: {command: a, nonsense: 1}",
        "workspace: {setup: a, nonsense: 1}",
        "workspace: {env: {PATH: a}}",
        "workspace: {tools: {node: new}}",
        "quotas: {max_runners: many}",
        "claude: {max_tokens: many}",
        "project: web",
        "preview: {port: 80}",
    ] {
        assert!(Sections::parse(file.as_bytes()).and_then(|sections| sections.preview).is_err(), "{file}");
    }
    assert!(Sections::parse(b"").is_ok_and(|sections| sections.preview == Ok(None)));
}

/// A word is a run as for [`run`], or a failed `setup` or `preview`, or a tool that is `lacking`.
fn trial(word: &str) -> Trial {
    match word {
        "setup" | "setup2" => Trial { setup_failure: Some(format!("{word} has failed")), ..Trial::default() },
        "preview" => {
            let failure = PreviewFailure { what: "it answers 404".into(), output: String::new() };
            Trial { preview_failure: Some(failure), ..Trial::default() }
        }
        "lacking" => Trial { shortfalls: vec!["Node.js 99 is unavailable".into()], ..Trial::default() },
        _ => Trial { findings: vec![run(word)], ..Trial::default() },
    }
}

#[test]
fn g8_only_what_the_edit_has_broken_fails_and_nothing_unknown_passes() {
    // The first checks, the runs of the proof, the base, whether the preview is edited, and the answer. The test `z` is a known failure.
    for (first_checks, runs, base, has_changed_preview, expected) in [
        ("ab", "ab", "", false, Some(true)),
        ("ab", "-! -!", "", false, Some(false)),
        ("", "aB! aB!", "", false, Some(false)),
        ("", "aZ!", "", false, Some(true)),
        ("aB!", "aB!", "", false, Some(true)),
        ("ab", "aB! ab", "", false, None),
        ("ab", "setup", "ab", false, Some(false)),
        ("ab", "setup", "setup2", false, Some(false)),
        ("ab", "setup", "setup", false, None),
        ("ab", "preview", "", true, Some(false)),
        ("ab", "preview", "ab", false, Some(false)),
        ("ab", "preview", "preview", false, Some(true)),
        ("ab", "lacking", "ab", false, None),
        ("ab", "lacking", "lacking", false, Some(true)),
    ] {
        let case = format!("{first_checks}, {runs}, {base}");
        let mut proof = Proof {
            checks: CheckSettings { known_failures: ["z".into()].into(), ..CheckSettings::default() },
            has_changed_preview,
            first_checks: first_checks.split_whitespace().map(run).collect(),
            ..Proof::default()
        };
        for word in runs.split(' ') {
            assert!(proof.runs.is_empty() || proof.needs_repeat(), "{case}");
            proof.runs.push(trial(word));
        }
        assert_eq!((proof.needs_repeat(), proof.needs_base()), (false, !base.is_empty()), "{case}");
        proof.base = proof.needs_base().then(|| trial(base));
        let mut evidence = Evidence::unknown("");
        evidence.change.holds = Some(true);
        proof.outcome().add_to(&mut evidence);
        assert_eq!(evidence.change.holds, expected, "{case}: {}", evidence.change.text);
    }
}
