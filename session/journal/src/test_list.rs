//! The tests of a run's last checks. The cluster's state has only their summaries.

use serde::{Deserialize, Serialize};
use stratavore_proto::v1;
use stratavore_test_report::{Status, TestVerdict};

/// Every reader of the conversation has to fetch the list.
pub const BYTES_MAX: usize = 8 << 20;
/// What an entry takes beside its texts.
const ENTRY_BYTES: usize = 40;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TestList {
    /// The names of the checks, or else their commands.
    pub checks: Vec<String>,
    /// Those with a verdict come first.
    pub tests: Vec<ListedTest>,
    /// How many did not fit.
    pub omitted: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedTest {
    /// A place in [`TestList::checks`].
    pub check: usize,
    pub name: String,
    pub status: Status,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<TestVerdict>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

impl ListedTest {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.name.len() + self.message.as_ref().map_or(0, String::len)
    }
}

fn fitting(tests: &[ListedTest], bytes_max: usize) -> usize {
    let mut bytes = 0;
    tests
        .iter()
        .take_while(|test| {
            let has_room = bytes < bytes_max;
            bytes += test.bytes();
            has_room
        })
        .count()
}

impl TestList {
    #[must_use]
    pub fn new(checks: Vec<String>, mut tests: Vec<ListedTest>) -> Self {
        tests.sort_by_key(|test| (test.verdict.is_none(), test.verdict));
        let omitted = tests.drain(fitting(&tests, BYTES_MAX)..).count().try_into().unwrap_or(u32::MAX);
        Self { checks, tests, omitted }
    }

    /// The tests after the first `skip`, as many as one response takes.
    #[must_use]
    pub fn page(&self, skip: u32) -> v1::ListTestsResponse {
        const PAGE_BYTES: usize = 512 << 10;
        const PAGE_TESTS: usize = 1000;
        let rest = self.tests.get(skip as usize..).unwrap_or_default();
        let convert = |test: &ListedTest| v1::TestResult {
            check: self.checks.get(test.check).map(|check| format!("{check:.200}")).unwrap_or_default(),
            name: test.name.clone(),
            status: match test.status {
                Status::Passed => "passed",
                Status::Failed => "failed",
                Status::Skipped => "skipped",
            }
            .into(),
            verdict: test.verdict.map(|verdict| verdict.as_str().into()),
            message: test.message.clone(),
        };
        v1::ListTestsResponse {
            tests: rest.iter().take(fitting(rest, PAGE_BYTES).min(PAGE_TESTS)).map(convert).collect(),
            total: self.tests.len().try_into().unwrap_or(u32::MAX),
            omitted: self.omitted,
        }
    }
}
