//! The ignore rules that apply to a subdirectory from above, rewritten for a copy of that directory without its repository.

use globset::{Glob, GlobSet};

use crate::error::Result;
use crate::git::lossy_string;
use crate::personal;
use crate::repository::{Repository, read_regular_file};

/// The rules for the directory `prefix`, with the weakest first.
pub(crate) fn read(repository: &Repository, prefix: &[u8]) -> Result<Vec<String>> {
    let prefix = lossy_string(prefix);
    let path = Vec::from_iter(prefix.split_terminator('/'));
    let mut files = vec![
        (0, personal::global_ignore_rules(repository)?),
        (0, read_regular_file(&repository.common_dir.join("info/exclude"))),
    ];
    for depth in 0..path.len() {
        files.push((
            depth,
            read_regular_file(&repository.top.join(path[..depth].join("/")).join(".gitignore")),
        ));
    }
    let mut rules = Vec::new();
    for (depth, content) in files {
        let text = lossy_string(&content.unwrap_or_default());
        let lines = text.trim_start_matches('\u{feff}').lines();
        let lines = lines.filter(|line| !line.trim().is_empty() && !line.starts_with('#'));
        rules.extend(lines.flat_map(|line| rewrite(line, &path[depth..])));
    }
    Ok(rules)
}

/// What `rule` means inside the directory at `path`.
fn rewrite(rule: &str, path: &[&str]) -> Vec<String> {
    if !rule.trim_end().trim_end_matches('/').contains('/') {
        return vec![rule.into()];
    }
    let negation = if rule.starts_with('!') { "!" } else { "" };
    let mut patterns = vec![rule[negation.len()..].trim_start_matches('/')];
    for name in path {
        patterns = patterns.into_iter().flat_map(|pattern| descend(pattern, name)).collect();
        patterns.sort_unstable();
        patterns.dedup();
    }
    patterns.iter().map(|pattern| format!("{negation}/{pattern}")).collect()
}

/// The rests of `pattern` that can match inside the directory `name`.
fn descend<'a>(pattern: &'a str, name: &str) -> Vec<&'a str> {
    match pattern.split_once('/') {
        None if pattern == "**" => vec![pattern],
        Some(("**", rest)) => [vec![pattern], descend(rest, name)].concat(),
        Some((first, rest)) if !rest.trim().is_empty() && matches(first, name) => {
            vec![rest]
        }
        _ => Vec::new(),
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    // To git, a brace is an ordinary character, with or without a backslash.
    let pattern = pattern.replace(r"\{", "{").replace(r"\}", "}").replace('{', r"\{").replace('}', r"\}");
    // Unlike a single matcher, a set does not panic if the pattern is too large.
    Glob::new(&pattern).and_then(|glob| GlobSet::new([glob])).is_ok_and(|set| set.is_match(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_matches_as_in_git() {
        for (pattern, name, expected) in [
            ("*", ".a", true),
            ("a**b", "axb", true),
            ("a?", "a", false),
            ("[a-c]pi", "api", true),
            ("[!a]pi", "api", false),
            ("[^a]pi", "bpi", true),
            ("[a", "[a", false),
            (r"\[id\]", "[id]", true),
            ("{a,b}", "a", false),
            ("{{a,b}}", "{{a,b}}", true),
            (r"\{a\}", "{a}", true),
        ] {
            assert_eq!(matches(pattern, name), expected, "{pattern}");
        }
    }
}
