//! Finds the files that define CI. A project can name any file as the first, and that can include any others.

use std::collections::BTreeSet;

use super::wire::Project;
use crate::api::{Api, Request};
use crate::http::escaped;
use crate::wire::non_empty;
use crate::{Error, Result};

/// GitLab's own default limit.
const FILES_MAX: usize = 150;
const ALL_YAML: [&str; 2] = ["*.yml", "*.yaml"];

/// The local files that a definition includes, also for a child pipeline. It does not parse YAML, and finds rather too many.
fn included(definition: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut depth_of_include = None;
    for line in definition.lines().filter(|line| !line.trim().is_empty() && !line.trim().starts_with('#')) {
        let words = Vec::from_iter(line.split(|c: char| c.is_whitespace() || "'\"[],:\u{feff}".contains(c)));
        // A list may begin at the depth of its key.
        let depth = line.len() - line.trim_start_matches([' ', '-']).len();
        depth_of_include = depth_of_include.filter(|key| depth > *key);
        if words.iter().any(|word| matches!(word.trim_start_matches('{'), "include" | "local")) {
            depth_of_include.get_or_insert(depth);
        }
        let paths =
            words.iter().map(|word| word.trim_end_matches('}')).filter(|_| depth_of_include.is_some());
        for path in paths.filter(|word| !word.starts_with("//")) {
            let Some((stem, extension @ ("yml" | "yaml"))) = path.trim_start_matches('/').rsplit_once('.')
            else {
                continue;
            };
            // What follows a variable can be anything.
            let known = stem
                .split_once(['$', '*'])
                .map(|(start, _)| start)
                .or_else(|| line.contains("$[[").then_some(""));
            found.push(
                known.map_or_else(|| format!("{stem}.{extension}"), |start| format!("{start}*.{extension}")),
            );
        }
    }
    found
}

pub(super) async fn list(api: &Api, branch: &str) -> Result<Vec<String>> {
    let first =
        non_empty(api.get::<Project>("").await?.ci_config_path).unwrap_or_else(|| ".gitlab-ci.yml".into());
    // The other forms name a file of another project or server.
    let mut unread = Vec::from_iter((!first.contains(['@', ':'])).then_some(first));
    let mut found = BTreeSet::new();
    while let Some(path) = unread.pop() {
        let path = path.trim_start_matches("./");
        if found.len() > FILES_MAX {
            return Ok(ALL_YAML.map(String::from).into());
        }
        if found.insert(path.to_owned()) && !path.contains('*') {
            match api
                .ask(
                    &format!("/repository/files/{}/raw?ref={}", escaped(path), escaped(branch)),
                    &Request::Get,
                )
                .await
            {
                Ok(answer) => unread.extend(included(&String::from_utf8_lossy(&answer.body))),
                Err(Error::Gone(_) | Error::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(found.into_iter().collect())
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_form_of_include_is_found_and_nothing_of_a_script() {
        for (definition, expected) in [
            ("\u{feff}include: '/ci/a.yml'\r\n", "ci/a.yml"),
            ("include: [a.yml, {local: \"b.yaml\"}]", "a.yml b.yaml"),
            ("include:\n- a.yml\n\n# c.yml\n- local: b.yml\njob:\n  script:\n  - cat d.yml", "a.yml b.yml"),
            (
                "job:\n  trigger:\n    include:\n      - child.yml\n  rules:\n    - changes: [compose.yml]",
                "child.yml",
            ),
            (
                "include:\n  - ci/**/*.yml\n  - x/${NAME}.yml\n  - remote: https://a.invalid/b.yml",
                "ci/*.yml x/*.yml",
            ),
            ("include: ci/$[[ inputs.name ]].yml", "*.yml"),
        ] {
            assert_eq!(super::included(definition).join(" "), expected, "{definition}");
        }
    }
}
