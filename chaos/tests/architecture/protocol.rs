//! Checks that `docs/internals/protocol.md` defines every rule that is cited anywhere, and that the files and tests it names
//! exist.

use std::collections::{BTreeMap, BTreeSet};

use super::root;

const PAGE: &str = "docs/internals/protocol.md";

/// The contents of the repository's source and documentation files, keyed by path from the root.
fn texts() -> BTreeMap<String, String> {
    let root = root();
    let (mut found, mut pending) = (BTreeMap::new(), vec![root.clone()]);
    while let Some(dir) = pending.pop() {
        for entry in dir.read_dir().unwrap() {
            let (entry, path) = entry.map(|entry| (entry.file_type().unwrap(), entry.path())).unwrap();
            let name = path.file_name().unwrap().to_str().unwrap();
            if entry.is_dir() {
                if !name.starts_with('.') && name != "target" {
                    pending.push(path);
                }
            } else if entry.is_file()
                && [".rs", ".md", ".proto", ".sql"].iter().any(|end| name.ends_with(end))
            {
                let relative = path.strip_prefix(&root).unwrap().display().to_string();
                found.insert(relative, std::fs::read_to_string(&path).unwrap());
            }
        }
    }
    assert!(found.len() > 300, "the walk found only {} files", found.len());
    found
}

/// Whether the word is a rule number such as `P7`, `S2` or `I16`.
fn is_rule(word: &str) -> bool {
    let number = word.strip_prefix(['P', 'I', 'S', 'X', 'G', 'W']);
    number.is_some_and(|n| {
        matches!(n.len(), 1 | 2) && !n.starts_with('0') && n.bytes().all(|b| b.is_ascii_digit())
    })
}

fn cited(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| is_rule(word))
}

/// Each rule's number, with its text.
fn rules(page: &str) -> BTreeMap<&str, &str> {
    let sections = page.split("\n### ").skip(1);
    sections
        .map(|section| {
            let (title, text) = section.split_once('\n').unwrap();
            let (number, name) = title.split_once(' ').unwrap_or_else(|| panic!("{title} has no title"));
            assert!(is_rule(number) && !name.is_empty(), "{title}");
            (number, text.split("\n## ").next().unwrap())
        })
        .collect()
}

/// The names in backticks after `label`.
fn named<'a>(text: &'a str, label: &str) -> Vec<&'a str> {
    let line = text.lines().find_map(|line| line.strip_prefix(label)).unwrap_or_default();
    line.split('`').skip(1).step_by(2).collect()
}

#[test]
fn every_rule_that_is_cited_has_its_text() {
    let texts = texts();
    let rules = rules(&texts[PAGE]);
    let mut missing = BTreeSet::new();
    for (file, text) in &texts {
        missing.extend(
            cited(text).filter(|rule| !rules.contains_key(rule)).map(|rule| format!("{rule} in {file}")),
        );
    }
    assert!(missing.is_empty(), "{PAGE} lacks {missing:?}");
}

#[test]
fn every_rule_names_files_and_tests_that_exist() {
    let texts = texts();
    let tests: BTreeSet<&str> = texts
        .iter()
        .filter(|(file, _)| file.ends_with(".rs"))
        .flat_map(|(_, text)| text.split("fn ").skip(1))
        .filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next())
        .collect();
    let mut wrong = Vec::new();
    for (rule, text) in rules(&texts[PAGE]) {
        if text.contains("\n- Not in force yet: ") {
            continue;
        }
        let (kept, shown) = (named(text, "- Kept by: "), named(text, "- Shown by: "));
        if kept.is_empty() || shown.is_empty() {
            wrong.push(format!("{rule} does not say what keeps and what shows it"));
        }
        let exists = |name: &&str| texts.contains_key(*name) || tests.contains(name);
        wrong.extend(kept.iter().chain(&shown).filter(|n| !exists(n)).map(|name| format!("{rule}: {name}")));
    }
    assert!(wrong.is_empty(), "{PAGE} names what is not there: {wrong:?}");
}
