//! Tells whether a run has executed the tests in a file that a change has added or edited.

mod reach;

use serde::{Deserialize, Serialize};

use crate::identity::Identity;
use crate::{Invocation, Listing, Report, Status, text};

const TITLES_MAX: usize = 50;
/// A shorter start of a generated title would match other tests.
const TITLE_BYTES_MIN: usize = 3;
const DATA_DIRS: &str = "fixtures __fixtures__ fixture testdata __mocks__ templates template examples";

/// In the order in which the answers of several checks override each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Execution {
    NotRun,
    Unknown,
    Ran,
}

/// A file that declares tests.
#[derive(Debug)]
pub struct TestFile<'a> {
    path: &'a str,
    source: &'a str,
    /// The first few. A title that is generated has only its start here.
    titles: Vec<&'a str>,
}

impl<'a> TestFile<'a> {
    /// `None` for a helper, for test data, and for a language that is not known.
    #[must_use]
    pub fn read(path: &'a str, source: &'a str) -> Option<Self> {
        let name = text::base_name(path);
        let (stem, extension) = name.rsplit_once('.')?;
        let is_named = |words: &str| stem.split(['_', '.', '-']).any(|word| text::is_in(word, words));
        let is_below = |dirs: &str| path.split('/').rev().skip(1).any(|dir| text::is_in(dir, dirs));
        let lines = source.lines().map(str::trim_start);
        let titles: Vec<&str> = match extension {
            _ if is_below(DATA_DIRS) => return None,
            "py" if is_named("test tests") => {
                lines.filter_map(|line| function(line.trim_start_matches("async "), "def ", "test")).collect()
            }
            "go" if stem.ends_with("_test") => lines
                .filter_map(|line| function(line, "func ", "Test"))
                .filter(|name| *name != "TestMain")
                .collect(),
            "rs" if is_below("tests") => source.split("test]").skip(1).filter_map(rust_function).collect(),
            // A file such as `a.test-d.ts` is for the type checker.
            "js" | "jsx" | "mjs" | "cjs" | "ts" | "tsx" | "mts" | "cts"
                if !stem.ends_with("-d")
                    && (is_named("test spec") || is_below("test tests __tests__ spec")) =>
            {
                lines.filter_map(javascript_title).collect()
            }
            _ => return None,
        };
        (!titles.is_empty()).then(|| Self {
            path,
            source,
            titles: titles.into_iter().take(TITLES_MAX).collect(),
        })
    }

    /// `output` is all that the command has printed.
    #[must_use]
    pub fn execution(&self, invocation: Invocation<'_>, report: &Report, output: &str) -> Execution {
        let ran = || report.tests.iter().filter(|test| test.status != Status::Skipped);
        if ran().any(|test| test.file.as_deref() == Some(self.path)) {
            return Execution::Ran;
        }
        if report.doubt.is_some() {
            return Execution::Unknown;
        }
        let output = crate::output::without_colours(output);
        // With configured JUnit files, the output can be in any form.
        if invocation.junit.is_empty() && reach::is_left_out(self, invocation, &output) {
            return Execution::NotRun;
        }
        if report.listing == Listing::Failures {
            return self.execution_by_output(&output);
        }
        let is_declared = |title: &str, name: &str| {
            let own = Identity::of(name).title;
            own == title || (!own.is_empty() && name.contains(title) && title.contains(' '))
        };
        // The tests of a base class run under the names of other files.
        let is_inherited =
            || self.titles.iter().all(|title| ran().any(|test| is_declared(title, &test.name)));
        let unplaced = || ran().filter(|test| test.file.is_none());
        let is_unplaced = || unplaced().any(|test| self.titles.iter().any(|title| test.name.contains(title)));
        if is_inherited() || is_unplaced() { Execution::Ran } else { Execution::NotRun }
    }

    /// By default, Jest and Vitest print a line for each file instead of the names of its tests.
    fn execution_by_output(&self, output: &str) -> Execution {
        let is_file_line = |line: &&str| {
            text::starts_with_any(line, &["PASS ", "FAIL "]) && line.contains('.') && !line.contains('\t')
                || line.contains(" test") && text::starts_with_any(line, &["✓ ", "❯ "]) && line.contains(" (")
        };
        let name = text::base_name(self.path);
        let names_file =
            |word: &str| word.ends_with(name) && (self.path.ends_with(word) || word.ends_with(self.path));
        // A monorepo's runner puts the package before each line.
        let mut lines =
            output.lines().flat_map(|line| [Some(line), line.split_once(": ").map(|(_, rest)| rest)]);
        let mut execution = Execution::Unknown;
        while let Some(line) = lines.by_ref().flatten().map(str::trim_start).find(is_file_line) {
            if line.split(' ').any(names_file) || (self.path.contains(' ') && line.contains(name)) {
                return Execution::Ran;
            }
            execution = Execution::NotRun;
        }
        execution
    }
}

/// The title of the last test or suite that a file of `node --test` is sure to report, if its process lives long enough.
pub(crate) fn last_node_title(source: &str) -> Option<&str> {
    if !source.contains("node:test") || text::contains_any(source, &[".only(", "only:"]) {
        return None;
    }
    let mut last = None;
    let mut is_in_comment = false;
    let mut is_in_template = false;
    for line in source.lines() {
        // One that is indented may depend on a condition.
        if !is_in_comment
            && !is_in_template
            && let Some((callee, arguments)) = line.split_once('(')
            && text::is_in(callee.trim_start_matches("await "), "test it describe suite")
        {
            last = first_argument(arguments).or(last);
        }
        if line.contains("/*") || line.contains("*/") {
            is_in_comment = line.rfind("/*") > line.rfind("*/");
        }
        is_in_template ^= line.matches('`').count() % 2 == 1;
    }
    last
}

fn function<'a>(line: &'a str, keyword: &str, prefix: &str) -> Option<&'a str> {
    Some(line.strip_prefix(keyword)?.split_once('(')?.0).filter(|name| name.starts_with(prefix))
}

fn rust_function(after_attribute: &str) -> Option<&str> {
    Some(text::cut(after_attribute, 400).split_once("fn ")?.1.split_once('(')?.0)
}

fn javascript_title(line: &str) -> Option<&str> {
    let (callee, arguments) = line.split_once('(')?;
    let callee = callee.rsplit([' ', ';']).next()?;
    text::is_in(
        callee.trim_end_matches(".only").trim_end_matches(".skip").trim_end_matches(".concurrent"),
        "it test",
    )
    .then_some(())?;
    first_argument(arguments)
}

/// The literal start of a string.
fn first_argument(arguments: &str) -> Option<&str> {
    let quote = arguments.chars().next().filter(|c| "'\"`".contains(*c))?;
    let title = arguments[1..].split([quote, '\\', '$', '#']).next()?.trim();
    Some(title).filter(|title| title.len() >= TITLE_BYTES_MIN)
}
