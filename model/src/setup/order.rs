//! What a setup task is told, and what hosts report about setups. The API's messages of these names describe the fields.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::apply::reply::Rejected;
use crate::session::assessment::shorten;

const ORDER_BYTES_MAX: usize = 16 << 10;
const FILES_BYTES_MAX: usize = 64 << 10;
const NOTES_BYTES_MAX: usize = 32 << 10;
const LIST_BYTES_MAX: usize = 16 << 10;
const OUTPUT_BYTES_MAX: usize = 8 << 10;
const FAILURE_BYTES_MAX: usize = 1024;
const OUTDATED_BYTES_MAX: usize = 2048;
const NAME_BYTES_MAX: usize = 255;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct SetupOrder {
    pub repair: Repair,
    pub failing_tests: FailingTests,
    pub waive: Vec<String>,
    pub workspace_lines: Vec<String>,
    pub is_automatic: bool,
    /// A proven change of the file gets a pull request.
    pub offers_pull: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub enum Repair {
    #[default]
    WhenNeeded,
    Never,
    Always,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub enum FailingTests {
    #[default]
    Tolerate,
    Refuse,
    Record,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct SetupOrigin {
    pub kind: OriginKind,
    pub sources: String,
    pub outdated: Vec<String>,
    pub branch: String,
    pub commit: String,
    pub has_uncommitted_sources: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub enum OriginKind {
    #[default]
    None,
    Stored,
    Committed,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct SetupReport {
    pub text: String,
    pub files: BTreeMap<String, String>,
    pub failure: String,
    pub output: String,
    pub failed_tests: Vec<String>,
    pub by_agent: bool,
    pub has_tests: bool,
    pub notes: Vec<String>,
    pub open_gates: Vec<String>,
    pub changes_file: bool,
    pub had_committed_file: bool,
    pub refused: Vec<String>,
}

impl Repair {
    pub const ALL: [Self; 3] = [Self::WhenNeeded, Self::Never, Self::Always];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::WhenNeeded => "when_needed",
            Self::Never => "never",
            Self::Always => "always",
        }
    }
}

impl FailingTests {
    pub const ALL: [Self; 3] = [Self::Tolerate, Self::Refuse, Self::Record];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Tolerate => "tolerate",
            Self::Refuse => "refuse",
            Self::Record => "record",
        }
    }
}

impl OriginKind {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Stored => "stored",
            Self::Committed => "committed",
        }
    }

    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        [Self::None, Self::Stored, Self::Committed].into_iter().find(|kind| kind.as_str() == word)
    }
}

impl SetupOrder {
    pub(super) fn check(&self) -> Result<(), Rejected> {
        let bytes: usize = self.waive.iter().chain(&self.workspace_lines).map(|text| text.len() + 1).sum();
        if bytes > ORDER_BYTES_MAX {
            let message = format!("the waivers and workspace lines are longer than {ORDER_BYTES_MAX} bytes");
            return Err(Rejected::bad_argument("order", message, "put them into .stratavore.yaml"));
        }
        Ok(())
    }
}

impl SetupOrigin {
    pub(crate) fn truncate(&mut self) {
        for text in [&mut self.sources, &mut self.branch, &mut self.commit] {
            shorten(text, NAME_BYTES_MAX);
        }
        limit_list(&mut self.outdated, OUTDATED_BYTES_MAX);
    }
}

impl SetupReport {
    /// A file that was cut would be another one, so it does not count as proven.
    pub(crate) fn truncate(&mut self) {
        let bytes: usize = self.files.iter().map(|(name, text)| name.len() + text.len() + 1).sum();
        if self.text.len().max(bytes) > FILES_BYTES_MAX {
            (self.text, self.files) = Default::default();
            self.failure = format!("its files are larger than {FILES_BYTES_MAX} bytes");
        }
        shorten(&mut self.failure, FAILURE_BYTES_MAX);
        shorten(&mut self.output, OUTPUT_BYTES_MAX);
        limit_list(&mut self.notes, NOTES_BYTES_MAX);
        for list in [&mut self.failed_tests, &mut self.open_gates, &mut self.refused] {
            limit_list(list, LIST_BYTES_MAX);
        }
    }

    #[must_use]
    pub const fn is_proven(&self) -> bool {
        self.failure.is_empty()
    }
}

/// Keeps the first entries that fit, and says how many it has left out.
fn limit_list(list: &mut Vec<String>, bytes_max: usize) {
    let mut bytes = 0;
    let first_excess = list.iter().position(|text| {
        bytes += text.len() + 1;
        bytes > bytes_max
    });
    if let Some(at) = first_excess {
        let rest = list.split_off(at);
        list.push(format!("and {} more", rest.len()));
    }
}
