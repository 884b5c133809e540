//! Adds names to `checks.known_failures` or `checks.waived` in the text of a project file, and keeps its comments and layout.

use std::collections::BTreeSet;

use stratavore_settings::project::CheckSettings;

use crate::render::{command, scalar};

pub(crate) fn has_content(line: &str) -> bool {
    !line.trim().is_empty() && !line.trim_start().starts_with('#')
}

pub(crate) fn indentation(line: &str) -> &str {
    &line[..line.len() - line.trim_start().len()]
}

/// What follows the colon, if the line begins with this key.
pub(crate) fn value_of<'a>(line: &'a str, key: &str) -> Option<&'a str> {
    let (name, value) = line.split_once(':')?;
    name.trim_matches([' ', '"', '\'']).replace('-', "_").eq_ignore_ascii_case(key).then_some(value)
}

/// Returns `None` if the section is written in a way that cannot be extended safely.
#[must_use]
pub fn with_known_failures(text: &str, names: &BTreeSet<String>) -> Option<String> {
    with_names(text, "known_failures", names, |checks| &mut checks.known_failures)
}

/// Likewise.
#[must_use]
pub fn with_waivers(text: &str, suites: &BTreeSet<String>) -> Option<String> {
    with_names(text, "waived", suites, |checks| &mut checks.waived)
}

fn with_names(
    text: &str,
    key: &str,
    names: &BTreeSet<String>,
    list_of: fn(&mut CheckSettings) -> &mut BTreeSet<String>,
) -> Option<String> {
    let lines = Vec::from_iter(text.lines().map(String::from));
    let start =
        lines.iter().position(|line| indentation(line).is_empty() && value_of(line, "checks").is_some())?;
    let below =
        lines[start + 1..].iter().take_while(|line| !has_content(line) || line.starts_with([' ', '-']));
    let length = below
        .enumerate()
        .filter(|(_, line)| has_content(line) || line.starts_with(' '))
        .last()
        .map_or(0, |(at, _)| at + 1);
    let end = start + 1 + length;
    let section = extend(&lines[start..end], key, names)?;
    let line_end = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let new = [&lines[..start], &section, &lines[end..]].concat().join(line_end) + line_end;
    let mut expected = CheckSettings::parse(text.as_bytes()).ok()?;
    list_of(&mut expected).extend(names.iter().cloned());
    (CheckSettings::parse(new.as_bytes()) == Ok(expected)).then_some(new)
}

fn extend(section: &[String], key: &str, names: &BTreeSet<String>) -> Option<Vec<String>> {
    let items =
        |indent: &str| Vec::from_iter(names.iter().flat_map(|name| command(&format!("{indent}-"), name)));
    let in_brackets = Vec::from_iter(names.iter().map(|name| scalar(name))).join(", ");
    let list = |indent: &str| [vec![format!("{indent}{key}:")], items(&format!("{indent}  "))].concat();
    let next_content = |at: usize| section[at + 1..].iter().find(|line| has_content(line));
    let is_item = |line: &&String| line.trim_start().starts_with('-');
    let value = value_of(&section[0], "checks")?;
    let mut lines = section.to_vec();
    // Deeper lines belong to commands.
    let is_key = |(_, line): &(usize, &String)| {
        next_content(0).is_some_and(|first| indentation(first) == indentation(line))
    };
    if let Some((at, value)) =
        section.iter().enumerate().filter(is_key).find_map(|(at, line)| Some((at, value_of(line, key)?)))
    {
        if has_content(value) {
            lines[at] = section[at].replacen('[', &format!("[{}, ", in_brackets), 1);
        } else {
            lines.splice(
                at + 1..at + 1,
                items(indentation(next_content(at).filter(is_item).unwrap_or(&section[at]))),
            );
        }
    } else if value.trim_start().starts_with('{') {
        lines[0] = section[0].replacen('{', &format!("{{{key}: [{}], ", in_brackets), 1);
    } else if let Some(other_key) = next_content(0).filter(|line| !has_content(value) && !is_item(line)) {
        lines.extend(list(indentation(other_key)));
    } else {
        lines = vec!["checks:".into(), format!("  commands:{value}")];
        lines.extend(
            section[1..].iter().map(|line| if line.is_empty() { String::new() } else { format!("  {line}") }),
        );
        lines.extend(list("  "));
    }
    Some(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_added_to_each_form_of_the_section() {
        let names =
            BTreeSet::from(["a.py::b[1, 2]", "c > says: #1 \"é\"", "true", "d.py::e"].map(String::from));
        for section in [
            "checks: npm test",
            "Checks: [a, b] # both",
            "checks:\n  - a\n  # - b",
            "checks:\n- run: a\n  dir: b",
            "checks: |\n  a\n\n  b",
            "checks: {commands: a}",
            "checks:\r\n    commands: a\r",
            "checks:\n  known_failures: []\n  commands: a",
            "checks:\n  known-failures:\n  commands: a",
            "checks:\n  commands: a\n  known_failures:\n    - old # why",
        ] {
            let new = with_known_failures(&format!("# top\n{section}\n\n# next\nquotas: {{}}"), &names)
                .expect(section);
            assert!(CheckSettings::parse(new.as_bytes()).unwrap().known_failures.is_superset(&names));
            assert!(new.replace('\r', "").ends_with("\n\n# next\nquotas: {}\n"), "{new}");
            assert_eq!(new.matches("# ").count(), section.matches("# ").count() + 2, "{new}");
        }
        assert_eq!(with_known_failures("{checks: a}", &names), None);
    }
}
