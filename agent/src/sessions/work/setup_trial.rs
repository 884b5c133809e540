//! What the entry point of a fresh sandbox does for the proof of a setup task, beside the checks and the preview.

use std::fs;
use std::path::Path;
use std::time::Duration;

use stratavore_journal::setup::Files;
use stratavore_proposal::{COMPOSE_FILE, Draft};
use stratavore_settings::project::NAME;
use stratavore_test_report::Invocation;

use super::git::Git;
use super::strays::list;
use super::{Steward, checks};
use crate::isolation::say;
use crate::isolation::start_log::StartLog;
use crate::sessions::core::check_runs::{RunOrder, Scope};
use crate::sessions::core::evidence::Trial;
use crate::sessions::core::project_setup::proof::{Extent, Facts, with_layout};
use crate::sessions::core::verdict::Finding;

/// The formatters of YAML that a setup installs. `"$@"` are the files.
const FORMATTERS: &str = r#"PATH=$PWD/node_modules/.bin:$PATH
if [ -e .pnp.cjs ]; then yarn prettier --write "$@"; fi
if command -v prettier; then prettier --write "$@"; fi
if command -v oxfmt; then oxfmt "$@"; fi
if command -v dprint; then dprint fmt "$@"; fi"#;
const REMOVE_SOURCES: &str =
    "git ls-files -z -- . ':!.stratavore.yaml' ':!*.gitignore' ':!*compose*' | xargs -0 rm -rf --";
const SCRIPT_TIMEOUT: Duration = Duration::from_mins(5);
const PATHS_MAX: usize = 200;

fn read_draft(tree: &Path) -> Files {
    let read = |name: &str| Some((name.to_owned(), fs::read_to_string(tree.join(name)).ok()?));
    [NAME, COMPOSE_FILE].into_iter().filter_map(read).collect()
}

impl Steward<'_> {
    pub(super) fn run_proof(&self, extent: &Extent, log: StartLog) -> Trial {
        let tree = &self.start.tree;
        let role = |check: stratavore_settings::project::Check| {
            let dir = tree.join(check.dir.as_deref().unwrap_or_default());
            stratavore_test_report::role(Invocation {
                command: &check.run,
                top: tree,
                dir: &dir,
                junit: &check.junit,
            })
        };
        let mut trial = Trial {
            proof: Facts {
                roles: self.work.terms.checks.checks().map(role).collect(),
                tools: log.tools,
                is_installed: log.is_installed,
                ..Facts::default()
            },
            setup_failure: log.setup_failure,
            setup_output: log.setup_output.unwrap_or_default(),
            shortfalls: log.shortfalls,
            ..Trial::default()
        };
        if trial.setup_failure.is_some() {
            return trial;
        }
        if extent.formats {
            self.format_draft(&mut trial.proof);
        }
        trial.findings = self.run_checks(tree, &self.work.order);
        let has_git = tree.join(".git").is_dir();
        if has_git {
            let paths = |words| list(tree, words).into_iter().take(PATHS_MAX).collect();
            trial.proof.added_files =
                paths("ls-files -zo --exclude-standard --directory --no-empty-directory");
            trial.proof.changed_files = paths("diff -z --name-only --no-renames HEAD --");
        }
        if let Some(preview) = &self.work.tried_preview {
            say("starting the preview");
            match self.try_preview(preview) {
                Ok(answers) => trial.proof.preview_answers = answers,
                Err(failure) => trial.preview_failure = Some(failure),
            }
        }
        // A failure may still be excused, unless no report explains it.
        let may_pass = trial.findings.iter().all(|found| !found.has_failed() || found.report.is_some());
        trial.proof.passes_without_files =
            extent.has_control && has_git && may_pass && self.passes_without_files(extent, &trial.findings);
        trial
    }

    fn format_draft(&self, facts: &mut Facts) {
        let tree = &self.start.tree;
        let before = read_draft(tree);
        let names = Vec::from_iter(before.keys().map(String::as_str)).join(" ");
        checks::run(&format!("set +e; set -- {names}\n{FORMATTERS}"), tree, SCRIPT_TIMEOUT, &self.secrets);
        let after = read_draft(tree);
        if after == before {
            return;
        }
        let mut others = before.clone();
        let draft = Draft::parse(others.remove(NAME).unwrap_or_default(), others);
        facts.is_format_refused = draft.ok().and_then(|draft| with_layout(&draft, after.clone())).is_none();
        if facts.is_format_refused {
            for (name, content) in before {
                fs::write(tree.join(name), content).ok();
            }
            return;
        }
        // A check may ask git whether anything has changed.
        let names = Vec::from_iter(after.keys().map(String::as_str));
        Git(tree)
            .run_as_author(
                "commit -q --amend --no-verify --no-gpg-sign --no-edit --allow-empty-message --",
                &names,
            )
            .ok();
        facts.formatted = after;
    }

    /// It ends at the first failure. A refresh would fail without the files too, so the servers stay as they are.
    fn passes_without_files(&self, extent: &Extent, with_files: &[Finding]) -> bool {
        say("trying it without the repository's files, where a check must fail");
        let tree = &self.start.tree;
        checks::run(REMOVE_SOURCES, tree, SCRIPT_TIMEOUT, &self.secrets);
        let has_tests =
            |found: &Finding| found.report.as_ref().is_some_and(|report| report.counts.passed > 0);
        (0..self.work.planned_checks().count()).all(|index| {
            let Some(found) = self.run_check(tree, index, Scope::Whole, &RunOrder::default()) else {
                return true;
            };
            // Some runners exit with 0 when they find no test. A command that hides its exit code gets no such excuse.
            let had_tests = extent.settled_with_tests.contains(&index)
                || with_files.iter().any(|old| old.result.command == found.result.command && has_tests(old));
            let has_lost_tests = had_tests && !has_tests(&found) && !found.result.command.contains("||");
            !found.has_failed() && !has_lost_tests
        })
    }
}
