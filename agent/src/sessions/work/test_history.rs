//! Adds each round of checks to the task's [`stratavore_test_report::TestHistory`], and hands that to the host agent.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::Path;

use stratavore_adapter::Reader;
use stratavore_journal::names::with_content_hash;
use stratavore_test_report::{Observation, Sources, TestEdits, names_test};

use super::Steward;
use super::git::Git;
use crate::isolation::say;
use crate::sessions::core::request::own_words;
use crate::sessions::core::verdict::Finding;

/// In the folder of the private home that each run begins without.
pub const TEST_HISTORY_FILE: &str = "run/test-history.json";
const SOURCE_BYTES_MAX: u64 = 1 << 20;
/// Of all changed files that are searched for the names of tests.
const SEARCHED_BYTES_MAX: usize = 4 << 20;

struct ChangedFiles<'a, F, G> {
    top: &'a Path,
    /// Paths and their texts.
    texts: LazyCell<Vec<(String, String)>, F>,
    edits: LazyCell<TestEdits, G>,
}

pub(super) fn read_source(path: &Path) -> Option<String> {
    path.metadata().ok().filter(|found| found.is_file() && found.len() <= SOURCE_BYTES_MAX)?;
    stratavore_settings::file::read(path).ok()?
}

fn read_sources(top: &Path, changed: &BTreeSet<String>) -> Vec<(String, String)> {
    let mut paths = Vec::from_iter(changed);
    paths.sort_by_key(|path| !(path.contains("test") || path.contains("spec")));
    let mut bytes = 0;
    let texts = paths.into_iter().filter_map(|path| Some((path.clone(), read_source(&top.join(path))?)));
    texts
        .take_while(|(_, text)| {
            bytes += text.len();
            bytes <= SEARCHED_BYTES_MAX
        })
        .collect()
}

impl<F: FnOnce() -> Vec<(String, String)>, G: FnOnce() -> TestEdits> Sources for ChangedFiles<'_, F, G> {
    fn find(&self, text: &str) -> Option<String> {
        self.texts.iter().find(|(_, source)| source.contains(text)).map(|(path, _)| path.clone())
    }

    fn contains(&self, file: &str, text: &str) -> bool {
        read_source(&self.top.join(file)).is_some_and(|source| source.contains(text))
    }

    fn edits(&self) -> &TestEdits {
        &self.edits
    }
}

impl Steward<'_> {
    fn read_test_edits(&self, top: &Path, changed: &BTreeSet<String>) -> TestEdits {
        let mut edits = TestEdits::default();
        let base = self.base_files().or_else(|| self.any_branch().fork_point());
        let checks = self.work.all_checks();
        let may_have_tests =
            |path: &&String| path.ends_with(".rs") || stratavore_checkpoint::is_test(path, &checks);
        for path in changed.iter().filter(may_have_tests) {
            let file = top.join(path);
            let new = if file.exists() { read_source(&file) } else { Some(String::new()) };
            let old = base.as_ref().and_then(|base| Git(top).file(base, path).ok());
            match (old.map(Option::unwrap_or_default), new) {
                (Some(old), Some(new)) if old.len() as u64 <= SOURCE_BYTES_MAX => {
                    edits.add(path, &String::from_utf8_lossy(&old), &new);
                }
                _ => edits.add_unreadable(),
            }
        }
        edits
    }

    /// Equal for the same change on the same base, whether or not it is committed.
    fn digest_of(&self, top: &Path, changed: &BTreeSet<String>) -> String {
        let is_by_product =
            |path: &str| self.strays.by_products.iter().any(|made| Path::new(path).starts_with(made));
        let mut listing = self.any_branch().fork_point().unwrap_or_default();
        for name in changed.iter().filter(|path| !is_by_product(path)) {
            let path = top.join(name);
            let content = match path.symlink_metadata() {
                Ok(found) if found.is_file() && found.len() <= stratavore_checkpoint::FILE_BYTES_MAX => {
                    let hash = with_content_hash("", &fs::read(path).unwrap_or_default());
                    format!("{hash} {:?}", found.permissions())
                }
                Ok(found) => format!("{:?}", found.modified().ok()),
                Err(_) => String::new(),
            };
            listing += &format!("\0{name}\0{content}");
        }
        with_content_hash("", listing.as_bytes())
    }

    /// Call it after [`Self::choose_checks`], with the final findings of the round.
    pub(super) fn observe_tests(&mut self, findings: &[Finding]) {
        let baseline = self.work.terms.baseline.as_ref();
        let top = &stratavore_checkpoint::work_directory(&self.start.tree, baseline)
            .unwrap_or_else(|_| self.start.tree.clone());
        let changed = self.changed.take();
        let digest = changed.as_ref().map(|changed| self.digest_of(top, changed));
        let changed = changed.unwrap_or_default();
        let mut history = std::mem::take(&mut self.test_history);
        let base = self.base_files();
        // Outside a stack, a base can also lose the tests of a predecessor, which then belong to this change.
        if let Some(base) = base.as_ref().filter(|_| super::stack::has_foundation(Git(top))) {
            let first = self.work.first_files.as_deref().or(self.work.terms.first_commit.as_deref());
            history.follow_base(first, base, |commit, path| {
                String::from_utf8_lossy(&Git(top).file(commit, path).ok().flatten().unwrap_or_default())
                    .into()
            });
        }
        let sources = ChangedFiles {
            top,
            texts: LazyCell::new(|| read_sources(top, &changed)),
            edits: LazyCell::new(|| self.read_test_edits(top, &changed)),
        };
        let mut round = Vec::new();
        for found in findings.iter().filter(|found| found.check.is_some()) {
            // A timeout, a missing program or a failure of the base says nothing about these files.
            let is_telling = !found.has_failed() || (found.is_conclusive && !found.is_red_on_base);
            let seen = Observation {
                check: found.label(),
                files: digest.as_deref().filter(|_| is_telling),
                has_failed: Some(found.has_failed()),
                report: found.report.as_ref(),
                judgement: found.judgement.as_ref(),
            };
            round.push(seen);
        }
        for check in &self.skipped {
            round.push(Observation { check, files: None, has_failed: None, report: None, judgement: None });
        }
        round.iter().for_each(|seen| history.observe(*seen, &sources));
        if round.len() >= self.work.planned_checks().count() {
            history.retire_other_checks(&round);
        }
        base.iter().for_each(|base| history.note_base(base));
        drop(sources);
        self.test_history = history;
    }

    /// Sets [`Finding::named`].
    pub(super) fn find_named_failures(&mut self, findings: &mut [Finding]) {
        // The request of a setup's repair quotes the failing tests, and asks nobody to fix them.
        let is_offering_setup = self.work.is_after_setup && self.start.is_woken;
        if is_offering_setup || findings.iter().all(|found| found.excused_tests().next().is_none()) {
            return;
        }
        let request = self.read_request();
        for found in findings {
            let mut named = Vec::new();
            for judged in found.excused_tests() {
                let name = &judged.test.name;
                if self.test_history.is_requested(found.label(), name) || names_test(&request, name) {
                    self.test_history.mark_requested(found.label(), name);
                    named.push(name.clone());
                }
            }
            found.named = named;
        }
    }

    /// All that people have said to the model.
    fn read_request(&self) -> String {
        let mut messages = Vec::from_iter(self.start.prompt());
        let mut reader = Reader::new(self.start.kind);
        for path in self.start.kind.transcripts(&self.start.dir) {
            let Ok(file) = File::open(self.start.dir.join(&path)) else { continue };
            for line in BufReader::new(file).split(b'\n').map_while(Result::ok) {
                for entry in reader.read(&path, &line) {
                    if entry.role == "person" {
                        messages.push(entry.text);
                    }
                }
            }
        }
        Vec::from_iter(messages.iter().flat_map(|message| own_words(message))).join("\n\n")
    }

    /// The host agent reads it with the next verdict.
    pub(super) fn save_test_history(&self) {
        let content = serde_json::to_vec(&self.test_history).unwrap_or_default();
        if let Err(error) = self.hand_over(TEST_HISTORY_FILE, &content) {
            say(&format!("the results of this round are not remembered: {error}"));
        }
    }
}
