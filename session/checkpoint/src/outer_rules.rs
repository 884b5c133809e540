//! The ignore rules that apply to a subdirectory from above, rewritten for a copy of that directory without its repository.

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
        Some((first, rest)) if !rest.trim().is_empty() && matches(first.as_bytes(), name.as_bytes()) => {
            vec![rest]
        }
        _ => Vec::new(),
    }
}

fn matches(glob: &[u8], name: &[u8]) -> bool {
    match (glob, name) {
        ([b'*', rest @ ..], _) => (0..=name.len()).any(|skipped| matches(rest, &name[skipped..])),
        ([b'?', rest @ ..], [_, tail @ ..]) => matches(rest, tail),
        ([b'[', rest @ ..], [byte, tail @ ..]) => {
            let is_negated = matches!(rest, [b'!' | b'^', ..]);
            let rest = &rest[usize::from(is_negated)..];
            let Some(end) = (1..rest.len()).find(|at| rest[*at] == b']') else { return false };
            is_in_class(&rest[..end], *byte) != is_negated && matches(&rest[end + 1..], tail)
        }
        ([b'\\', wanted, rest @ ..] | [wanted, rest @ ..], [byte, tail @ ..]) => {
            wanted == byte && matches(rest, tail)
        }
        _ => glob.is_empty() && name.is_empty(),
    }
}

fn is_in_class(class: &[u8], byte: u8) -> bool {
    match class {
        [low, b'-', high, rest @ ..] => (*low..=*high).contains(&byte) || is_in_class(rest, byte),
        [one, rest @ ..] => *one == byte || is_in_class(rest, byte),
        [] => false,
    }
}
