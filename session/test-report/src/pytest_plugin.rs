//! Gets the full list of tests from pytest.
//!
//! `--junitxml` would print a line, and `-p` would fail wherever `PYTHONPATH` is reset. A plugin that pytest discovers on
//! `PYTHONPATH` is simply absent in that case.

use std::{env, fs, io};

use tempfile::TempDir;

use crate::plan::{Kind, Runner, Step};
use crate::report::Builder;
use crate::{Counts, Doubt, Listing, Report, Test, files, junit, text};

/// Runs the plugin without a file name, so that coverage does not measure it.
const LOADER: &str = r#"import os
directory = os.path.dirname(__file__)
scope = {"__name__": __name__}
with open(os.path.join(directory, "source"), "rb") as source:
    exec(source.read(), scope)
plugin = scope["Plugin"](directory)
"#;

#[derive(Debug)]
pub(crate) struct Plugin(TempDir);

impl Plugin {
    /// Whether only pytest would notice the plugin. `coverage run` would measure the loader.
    pub(crate) fn suits(steps: &[Step]) -> bool {
        let is_pytest =
            |step: &Step| step.kind == Kind::Test(Runner::Pytest) && !step.has_wrapper("coverage");
        steps.iter().any(is_pytest)
            && steps.iter().all(|step| is_pytest(step) || matches!(step.kind, Kind::Lint | Kind::Message))
    }

    pub(crate) fn install() -> io::Result<Self> {
        let dir = tempfile::Builder::new().prefix("stratavore-report-").tempdir()?;
        let metadata = dir.path().join("stratavore_report-1.dist-info");
        fs::create_dir(&metadata)?;
        fs::write(metadata.join("METADATA"), "Metadata-Version: 2.1\nName: stratavore-report\nVersion: 1\n")?;
        fs::write(
            metadata.join("entry_points.txt"),
            "[pytest11]\nstratavore_report = stratavore_report:plugin\n",
        )?;
        fs::write(dir.path().join("stratavore_report.py"), LOADER)?;
        fs::write(dir.path().join("source"), include_str!("pytest_plugin.py"))?;
        Ok(Self(dir))
    }

    pub(crate) fn variable(&self) -> Option<(String, String)> {
        let own = env::var_os("PYTHONPATH").filter(|paths| !paths.is_empty());
        let paths = own.iter().flat_map(env::split_paths).chain([self.0.path().to_owned()]);
        Some(("PYTHONPATH".to_owned(), env::join_paths(paths).ok()?.into_string().ok()?))
    }

    fn tests(&self) -> Option<Vec<Test>> {
        let bytes = files::read(&self.0.path().join("tests.jsonl"), junit::BYTES_MAX)?;
        Some(serde_json::Deserializer::from_slice(&bytes).into_iter().map_while(Result::ok).collect())
    }

    /// Returns `None` if pytest did not reach its end.
    pub(crate) fn counts(&self) -> Option<Counts> {
        self.tests().map(|tests| Counts::of(&tests))
    }

    /// Replaces the tests of `report`, if the plugin agrees with the printed totals.
    pub(crate) fn complete(&self, report: &mut Report) {
        let Some(tests) = self.tests() else { return };
        let mut listed = Builder::default();
        for test in tests {
            if test.is_failed() && !test.name.contains("::") {
                report.add_doubt(Doubt::LoadError);
            }
            let message = test.message.iter().flat_map(|message| message.lines());
            listed.push(
                Test::new(&test.name, test.status)
                    .with_file(Some(text::before(&test.name, "::")))
                    .with_message(message),
            );
        }
        let counts = Counts::of(&listed.report.tests);
        // The marks of `-qq` leave out files that are skipped as a whole.
        if counts == (Counts { skipped: counts.skipped.max(report.counts.skipped), ..report.counts }) {
            report.counts = counts;
            report.tests = listed.report.tests;
            report.listing = Listing::All;
            report.doubt.take_if(|doubt| *doubt == Doubt::UnnamedFailures);
        } else if counts.failed > report.counts.failed {
            report.add_doubt(Doubt::UnnamedFailures);
        }
    }
}
