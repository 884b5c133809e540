//! The versions of a merge request's diff. A comment on a line refers to one of them, and does not have the code itself.

use serde::Deserialize;
use serde_json::{Value, json};

use super::wire::{ExactStamp, Line, Position};
use crate::api::Api;
use crate::{Place, Result, Side};

/// Of a hunk, no more than this is kept before a comment's lines.
const CONTEXT_LINES: usize = 20;
/// Each reply has a copy.
const HUNK_BYTES_MAX: usize = 16 << 10;

#[derive(Deserialize)]
pub(super) struct Version {
    id: u64,
    pub(super) created_at: ExactStamp,
    pub(super) head_commit_sha: Option<String>,
    base_commit_sha: Option<String>,
    start_commit_sha: Option<String>,
    /// Empty until [`Self::load`].
    #[serde(default)]
    diffs: Vec<File>,
}

#[derive(Deserialize)]
struct File {
    old_path: String,
    new_path: String,
    diff: String,
}

impl Line {
    const fn on(self, side: Side) -> Option<u64> {
        match side {
            Side::New => self.new_line,
            Side::Old => self.old_line,
        }
    }
}

impl Position {
    pub(super) fn place(&self) -> Place {
        let side =
            if self.line.new_line.is_none() && self.line.old_line.is_some() { Side::Old } else { Side::New };
        let first = self.line_range.as_ref().and_then(|range| range.start?.on(side));
        Place {
            path: self.new_path.clone().or_else(|| self.old_path.clone()).unwrap_or_default(),
            lines: self.line.on(side).map(|last| (first.unwrap_or(last).min(last), last)),
            side,
        }
    }
}

impl File {
    /// Both numbers of a line, and its hunk up to there.
    fn find(&self, side: Side, number: u64) -> Option<(Line, Vec<&str>)> {
        let mut old = 0..u64::MAX;
        let mut new = 0..u64::MAX;
        let mut hunk = Vec::new();
        for text in self.diff.lines() {
            if text.starts_with("@@") {
                let start = |sign: char| text.split(sign).nth(1)?.split([',', ' ']).next()?.parse().ok();
                old.start = start('-')?;
                new.start = start('+')?;
                hunk.clear();
            }
            hunk.push(text);
            let line = Line {
                old_line: text.strip_prefix([' ', '-']).and_then(|_| old.next()),
                new_line: text.strip_prefix([' ', '+']).and_then(|_| new.next()),
            };
            if line.on(side) == Some(number) {
                return Some((line, hunk));
            }
        }
        None
    }
}

impl Version {
    /// The oldest first.
    pub(super) async fn list(api: &Api, number: u64) -> Result<Vec<Self>> {
        api.list(&format!("/merge_requests/{number}/versions")).await
    }

    pub(super) async fn load(&mut self, api: &Api, number: u64) -> Result<()> {
        *self = api.get(&format!("/merge_requests/{number}/versions/{}", self.id)).await?;
        Ok(())
    }

    fn file(&self, place: &Place) -> Option<&File> {
        self.diffs.iter().find(|file| file.new_path == place.path)
    }

    pub(super) fn hunk(&self, place: &Place) -> Option<String> {
        let (first, last) = place.lines?;
        let (_, hunk) = self.file(place)?.find(place.side, last)?;
        let wanted = ((last - first) as usize).saturating_mul(2).saturating_add(CONTEXT_LINES);
        let code = hunk[hunk.len().saturating_sub(wanted)..].join("\n");
        Some(code[code.ceil_char_boundary(code.len().saturating_sub(HUNK_BYTES_MAX))..].into())
    }

    /// For a new discussion at the last of the lines. `None` if the diff does not show that.
    pub(super) fn position(&self, place: &Place) -> Option<Value> {
        let file = self.file(place)?;
        let mut position = json!({
            "base_sha": self.base_commit_sha, "start_sha": self.start_commit_sha, "head_sha": self.head_commit_sha,
            "old_path": file.old_path, "new_path": file.new_path, "position_type": "file",
        });
        if let Some((_, last)) = place.lines {
            let (line, _) = file.find(place.side, last)?;
            position["position_type"] = json!("text");
            position["old_line"] = json!(line.old_line);
            position["new_line"] = json!(line.new_line);
        }
        Some(position)
    }
}
