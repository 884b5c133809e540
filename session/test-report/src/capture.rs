//! Gathers the report of one run of a command.

use std::collections::HashMap;
use std::io;
use std::path::Path;

use crate::audit::Audit;
use crate::files::{self, Tree};
use crate::output::{self, Run};
use crate::plan::{self, Kind, Runner, Step};
use crate::pytest_plugin::Plugin;
use crate::report_files::Snapshot;
use crate::{Doubt, Ending, Invocation, Listing, Report};

/// Call [`Capture::begin`] before the command starts, and [`Capture::finish`] after it has ended.
#[derive(Debug)]
pub struct Capture<'a> {
    invocation: Invocation<'a>,
    steps: Vec<Step>,
    before: Snapshot,
    plugin: Option<Plugin>,
    variables: Vec<(String, String)>,
}

impl<'a> Capture<'a> {
    pub fn begin(invocation: Invocation<'a>) -> io::Result<Self> {
        let steps = plan::steps(invocation);
        let wants_plugin = invocation.junit.is_empty()
            && Plugin::suits(&steps)
            && !std::env::temp_dir().starts_with(invocation.top);
        let plugin = wants_plugin.then(Plugin::install).transpose()?;
        let variables = plugin.iter().filter_map(Plugin::variable).collect();
        Ok(Self { invocation, before: snapshot(invocation, &steps), steps, plugin, variables })
    }

    /// Variables to add to the command's environment. They extend the values that this process has.
    pub fn variables(&self) -> &[(String, String)] {
        &self.variables
    }

    /// Returns `None` if no runner was recognised.
    pub fn finish(self, ending: Ending<'_>) -> Option<Report> {
        let output = output::without_colours(ending.output);
        let audit = Audit { tree: Tree { top: self.invocation.top }, steps: &self.steps, output: &output };
        let mut runs = output::parse(&output);
        audit.adjust_cargo(&mut runs);
        for run in &mut runs {
            if run.runner == Runner::Pytest
                && let Some(plugin) = &self.plugin
            {
                plugin.complete(&mut run.report);
            }
        }
        let failure = ending.code.filter(|&code| code != 0);
        let after = snapshot(self.invocation, &self.steps);
        let mut report = if self.invocation.junit.is_empty() {
            if after.has_new_files(&self.before) {
                // Gradle keeps the files of tasks that are up to date, and Maven those of deleted classes.
                let report = after.read(&self.before, None);
                runs.push(Run { runner: Runner::Java, summaries: vec![report.counts.failed], report });
            }
            let doubt = failure.and_then(|code| audit.of_runs(&runs, code));
            runs.retain(|run| self.steps.iter().any(|step| step.may_run(run.runner)));
            for run in &mut runs {
                let steps = self.steps.iter().filter(|step| step.kind == Kind::Test(run.runner));
                self.locate(&mut run.report, steps);
            }
            let mut report = output::merge(runs)?;
            report.add_doubt(doubt);
            if ending.is_cut {
                report.listing = Listing::Failures;
            }
            report
        } else {
            let mut report = after.read(&self.before, Some(&Doubt::StaleFile));
            report.add_doubt(failure.and_then(|code| audit.of_junit(&report, &runs, code)));
            self.locate(&mut report, self.steps.iter());
            report
        };
        report.add_doubt(ending.is_cut.then_some(Doubt::TooLarge));
        report.add_doubt(match ending.code {
            None => Some(Doubt::Killed),
            Some(code) => ((code == 0) != (report.counts.failed == 0)).then_some(Doubt::ExitCode),
        });
        Some(report)
    }

    /// Makes files relative to the tree, and removes the tree's location from names.
    fn locate<'s>(&self, report: &mut Report, steps: impl Iterator<Item = &'s Step>) {
        let top = self.invocation.top;
        let real_top = top.canonicalize().unwrap_or_else(|_| top.to_owned());
        let prefixes = [&real_top, top].map(|top| top.join("").to_string_lossy().into_owned());
        let mut dirs: Vec<_> =
            steps.map(|step| step.scope.dir.as_path()).chain([self.invocation.dir]).collect();
        dirs.dedup();
        let find = |file: &str| {
            let path = dirs.iter().map(|dir| files::join(dir, file)).find(|path| path.is_file())?;
            path.strip_prefix(top)
                .or_else(|_| path.strip_prefix(&real_top))
                .ok()
                .and_then(Path::to_str)
                .map(str::to_owned)
        };
        let mut found = HashMap::new();
        for test in &mut report.tests {
            for prefix in &prefixes {
                if test.name.contains(prefix) {
                    test.name = test.name.replace(prefix, "");
                }
            }
            // Jest and Vitest can put the name of a project before the file.
            test.file = test.file.take().and_then(|file| {
                found
                    .entry(file)
                    .or_insert_with_key(|file| find(file).or_else(|| find(file.rsplit_once(' ')?.1)))
                    .clone()
            });
        }
    }
}

fn snapshot(invocation: Invocation<'_>, steps: &[Step]) -> Snapshot {
    if !invocation.junit.is_empty() {
        return Snapshot::of_globs(invocation.dir, invocation.junit);
    }
    let manifests = ["pom.xml", "build.gradle", "build.gradle.kts", "settings.gradle", "settings.gradle.kts"];
    let java = steps.iter().find(|step| {
        step.kind == Kind::Test(Runner::Java)
            || step.may_run(Runner::Java) && manifests.iter().any(|name| step.scope.dir.join(name).exists())
    });
    java.map(|step| Snapshot::of_java(&step.scope.dir)).unwrap_or_default()
}
