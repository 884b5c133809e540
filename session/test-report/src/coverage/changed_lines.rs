//! Reads the added and changed lines from a diff.

use std::collections::BTreeMap;
use std::io::{self, BufRead};
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// With these, `git diff` and `git diff-tree` print what [`ChangedLines::read`] expects, whatever their configuration is.
pub const DIFF_OPTIONS: &str = "-U0 --inter-hunk-context=0 -M --no-color --no-ext-diff --no-textconv --no-relative \
    --ignore-submodules --src-prefix=a/ --dst-prefix=b/";

const EXCLUSION_MARKS: [&str; 8] = [
    "pragma: no cover",
    "pragma: nocover",
    "pragma:no cover",
    "istanbul ignore",
    "c8 ignore",
    "v8 ignore",
    "node:coverage ",
    "lcov_excl_",
];

/// The lines that a change has written, by path. They are numbered as in the new files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedLines {
    pub(super) files: BTreeMap<String, Vec<Range<u32>>>,
    /// The first line in each file that tells a coverage tool to leave code out.
    pub(super) exclusions: BTreeMap<String, u32>,
}

impl ChangedLines {
    pub fn read(patch: impl BufRead) -> io::Result<Self> {
        let mut changed = Self::default();
        let mut path: Option<String> = None;
        // An added line can look like a header.
        let mut added = 0..0;
        for line in patch.split(b'\n') {
            let line = line?;
            if !added.is_empty() {
                let number = line.starts_with(b"+").then(|| added.next()).flatten();
                if let Some((path, number)) = path.as_ref().zip(number).filter(|_| excludes_code(&line)) {
                    changed.exclusions.entry(path.clone()).or_insert(number);
                }
            } else if let Some(name) = line.strip_prefix(b"+++ ") {
                path = unquote(name).strip_prefix("b/").map(str::to_owned);
            } else if let Some(lines) = new_side(&line) {
                added = lines.clone();
                if let Some(path) = path.clone().filter(|_| !lines.is_empty()) {
                    changed.files.entry(path).or_default().push(lines);
                }
            }
        }
        Ok(changed)
    }
}

fn excludes_code(line: &[u8]) -> bool {
    crate::text::contains_any(&String::from_utf8_lossy(line).to_lowercase(), &EXCLUSION_MARKS)
}

/// Parses `@@ -1,2 +3,4 @@`.
fn new_side(line: &[u8]) -> Option<Range<u32>> {
    let side = line.strip_prefix(b"@@ -")?.split(|byte| *byte == b' ').nth(1)?.strip_prefix(b"+")?;
    let side = str::from_utf8(side).ok()?;
    let (start, count) = side.split_once(',').unwrap_or((side, "1"));
    let start: u32 = start.parse().ok()?;
    Some(start..start.checked_add(count.parse().ok()?)?)
}

/// Git writes unusual names as C strings, and puts a tab after a name with a space.
fn unquote(name: &[u8]) -> String {
    let name = name.strip_suffix(b"\t").unwrap_or(name);
    let Some(mut rest) = name.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")) else {
        return String::from_utf8_lossy(name).into();
    };
    let mut bytes = Vec::new();
    loop {
        let (byte, after) = match rest {
            [] => return String::from_utf8_lossy(&bytes).into(),
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', after @ ..] => {
                ((high - b'0') << 6 | (middle - b'0') << 3 | (low - b'0'), after)
            }
            [b'\\', b't', after @ ..] => (b'\t', after),
            [b'\\', b'n', after @ ..] => (b'\n', after),
            [b'\\', byte, after @ ..] | [byte, after @ ..] => (*byte, after),
        };
        bytes.push(byte);
        rest = after;
    }
}
