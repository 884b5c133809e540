//! Writes a proposal as `.stratavore.yaml`, in the way that a person would.

use serde_json::Value;

use crate::Proposal;
use crate::tree::entries;

/// Also what YAML takes for the end of a line, or refuses.
pub(crate) fn is_unprintable(c: char) -> bool {
    c.is_control() || "\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}".contains(c)
}

pub(crate) fn scalar(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '.')
        && !text.contains(['#', ',', '[', ']', '{', '}'])
        && !text.contains(is_unprintable)
        && serde_saphyr::from_str::<Value>(text).is_ok_and(|read| read == text);
    if is_plain { text.into() } else { Value::from(text.replace(is_unprintable, " ")).to_string() }
}

impl Proposal {
    /// The new file: all of the `existing` one, and the proposed sections that it lacks.
    #[must_use]
    pub fn render(&self, existing: &str) -> String {
        let sections: Value = serde_saphyr::from_str(existing).unwrap_or_default();
        let mut added = String::new();
        for (name, lines) in [("workspace", self.workspace_lines()), ("checks", self.check_lines())] {
            if !lines.is_empty() && !entries(&sections).any(|(key, _)| key.eq_ignore_ascii_case(name)) {
                added += &format!("{name}:\n  {}\n", lines.join("\n  "));
            }
        }
        if !added.is_empty() && !existing.is_empty() && !existing.ends_with('\n') {
            added.insert(0, '\n');
        }
        existing.to_owned() + &if existing.contains("\r\n") { added.replace('\n', "\r\n") } else { added }
    }

    fn workspace_lines(&self) -> Vec<String> {
        let mut lines = Vec::from_iter(
            self.devcontainer.iter().map(|found| format!("devcontainer: {}", scalar(&found.file))),
        );
        match &self.setup[..] {
            [] => {}
            [only] => lines.push(format!("setup: {}", scalar(only))),
            all => lines.extend(
                ["setup: |".into(), "  set -e".into()]
                    .into_iter()
                    .chain(all.iter().map(|line| format!("  {line}"))),
            ),
        }
        lines.extend(self.services.iter().map(|services| {
            let file = scalar(&services.file);
            let only = Vec::from_iter(services.only.iter().map(|name| scalar(name))).join(", ");
            if only.is_empty() {
                format!("services: {file}")
            } else {
                format!("services: {{file: {file}, only: [{only}]}}")
            }
        }));
        lines
    }

    fn check_lines(&self) -> Vec<String> {
        let mut lines =
            Vec::from_iter(self.checks.iter().map(|check| format!("- {}", scalar(&check.command))));
        if !self.failing.is_empty() {
            lines.push("# These fail in a fresh sandbox without any change:".into());
            lines.extend(self.failing.iter().map(|command| format!("# - {}", scalar(command))));
        }
        lines
    }
}
