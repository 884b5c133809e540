//! Mends transcripts from which the program has dropped lines, as Claude Code does while the disk is full.
//!
//! Claude Code resumes a conversation by following each line's `parentUuid` back from the last line, and stops at one that it
//! cannot find. Everything before such a gap would be forgotten, so the line after it is joined to the line before it.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Link {
    uuid: String,
    parent_uuid: Option<String>,
    #[serde(default)]
    is_sidechain: bool,
}

/// What identifies a line even if the program writes it again with other details.
pub fn line_identity(line: &str) -> String {
    serde_json::from_str::<Link>(line).map_or_else(|_| line.into(), |link| link.uuid)
}

/// Is shown all lines of a session's transcripts twice: first [`Mender::learn`], and then [`Mender::mend`].
#[derive(Debug, Default)]
pub struct Mender {
    known: BTreeSet<String>,
    /// By file, the last line of the main conversation.
    last: BTreeMap<String, String>,
    /// The ids of the lines that follow a gap.
    pub gaps: Vec<String>,
}

impl Mender {
    pub fn learn(&mut self, line: &str) {
        self.known.extend(serde_json::from_str::<Link>(line).ok().map(|link| link.uuid));
    }

    /// Returns the line as it is written back. Its length never changes, since the journal counts the file's bytes.
    pub fn mend(&mut self, file: &str, line: String) -> String {
        let Ok(Link { uuid, parent_uuid, is_sidechain: false }) = serde_json::from_str(&line) else {
            return line;
        };
        let before = self.last.insert(file.into(), uuid.clone());
        match parent_uuid.filter(|parent| !self.known.contains(parent)).zip(before) {
            Some((missing, before)) if missing.len() == before.len() && before != uuid => {
                self.gaps.push(uuid);
                line.replacen(
                    &format!("\"parentUuid\":\"{missing}\""),
                    &format!("\"parentUuid\":\"{before}\""),
                    1,
                )
            }
            _ => line,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(uuid: &str, parent: &str) -> String {
        format!(r#"{{"parentUuid":"{parent}","uuid":"{uuid}"}}"#)
    }

    fn mended(lines: &[String]) -> (Vec<String>, Vec<String>) {
        let mut mender = Mender::default();
        lines.iter().for_each(|line| mender.learn(line));
        (lines.iter().map(|line| mender.mend("f", line.clone())).collect(), mender.gaps)
    }

    #[test]
    fn a_line_whose_parent_was_dropped_is_joined_to_the_last_whole_line() {
        let torn = r#"{"parentUuid":"b","uu"#.to_owned();
        let (lines, gaps) = mended(&[line("a", "0"), line("b", "a"), torn, line("e", "d")]);
        assert_eq!((&lines[3], gaps), (&line("e", "b"), vec!["e".to_owned()]));
    }

    #[test]
    fn branches_and_parents_that_are_written_later_are_left_alone() {
        let lines = [line("a", "0"), line("c", "b"), line("b", "a"), line("d", "a")];
        assert_eq!(mended(&lines), (lines.to_vec(), Vec::new()));
    }
}
