//! Mends transcripts from which the program has dropped lines, as Claude Code does while the disk is full.
//!
//! Claude Code resumes a conversation by following each line's `parentUuid` back from the last line, and stops at one that it
//! cannot find. Everything before such a gap would be forgotten, so the line after it is joined to the line before it.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde::de::IgnoredAny;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Link {
    uuid: String,
    parent_uuid: Option<String>,
    #[serde(default)]
    is_sidechain: bool,
}

/// The whole line at the end of `line`, if a torn one stands before it. A write that fills the disk leaves no line end, so the next line
/// that the program writes, however much later, continues it.
pub(crate) fn after_torn_line(line: &[u8]) -> Option<&[u8]> {
    let is_whole = |text: &[u8]| serde_json::from_slice::<Link>(text).is_ok();
    if serde_json::from_slice::<IgnoredAny>(line).is_ok() {
        return None;
    }
    // Quotes within a string are escaped, so only objects begin like this.
    (1..line.len()).map(|at| &line[at..]).filter(|rest| rest.starts_with(b"{\"")).find(|rest| is_whole(rest))
}

/// The link of `line`, or of the whole line after a torn one, and the number of bytes before that line.
fn parse(line: &str) -> Option<(Link, usize)> {
    if let Ok(link) = serde_json::from_str(line) {
        return Some((link, 0));
    }
    let rest = after_torn_line(line.as_bytes())?;
    Some((serde_json::from_slice(rest).ok()?, line.len() - rest.len()))
}

/// What identifies a line even if the program writes it again with other details.
pub fn line_identity(line: &str) -> String {
    parse(line).map_or_else(|| line.into(), |(link, _)| link.uuid)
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
        self.known.extend(parse(line).map(|(link, _)| link.uuid));
    }

    /// Returns the line as it is written back. Its length never changes, since the journal counts the file's bytes.
    pub fn mend(&mut self, file: &str, mut line: String) -> String {
        let Some((Link { uuid, parent_uuid, is_sidechain }, torn_bytes)) = parse(&line) else { return line };
        line.drain(..torn_bytes);
        line.extend(std::iter::repeat_n(' ', torn_bytes));
        if is_sidechain {
            return line;
        }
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
    fn a_whole_line_that_continues_a_torn_one_is_kept() {
        let joined = format!(r#"{{"parentUuid":"a","message":{{"id":"{}"#, line("c", "b"));
        let (lines, gaps) = mended(&[line("a", "0"), joined.clone(), line("d", "c")]);
        assert_eq!((lines[1].trim_end(), lines[1].len()), (line("c", "a").as_str(), joined.len()));
        assert_eq!((&lines[2], gaps), (&line("d", "c"), vec!["c".to_owned()]));
        assert_eq!(line_identity(&joined), line_identity(&lines[1]));
    }

    #[test]
    fn branches_and_parents_that_are_written_later_are_left_alone() {
        let lines = [line("a", "0"), line("c", "b"), line("b", "a"), line("d", "a")];
        assert_eq!(mended(&lines), (lines.to_vec(), Vec::new()));
    }
}
