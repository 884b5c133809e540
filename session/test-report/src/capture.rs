//! Gathers the report of one run of a command.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};

use stratavore_commands::Files;

use crate::audit::Audit;
use crate::files::{self, Tree};
use crate::output::{self, Run, Section};
use crate::plan::{self, Kind, Runner, Step};
use crate::pytest_plugin::Plugin;
use crate::report_files::Snapshot;
use crate::{Doubt, Ending, Invocation, Listing, Report, ignored_failures, text};

/// How many directories of one level are searched for packages.
const DIRS_MAX: usize = 2000;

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

    /// Returns `None` if no runner was recognised. After exit code 0, the report has only failures that the command has ignored.
    pub fn finish(self, ending: Ending<'_>) -> Option<Report> {
        let whole = output::without_colours(ending.output);
        let (output, workspaces) = output::separate(&whole, &self.steps);
        let audit = Audit {
            tree: Tree { top: self.invocation.top },
            steps: &self.steps,
            output: &output,
            workspaces: &workspaces,
        };
        let mut runs = self.parse(&output);
        audit.adjust_cargo(&mut runs);
        let failure = ending.code.filter(|&code| code != 0);
        let after = snapshot(self.invocation, &self.steps);
        let mut are_failures_own = true;
        let mut is_complete_despite_exit = false;
        let mut report = if self.invocation.junit.is_empty() {
            if after.has_new_files(&self.before) {
                // Gradle keeps the files of tasks that are up to date, and Maven those of deleted classes.
                let report = after.read(&self.before, None);
                runs.push(Run { runner: Runner::Java, summaries: vec![report.counts.failed], report });
            }
            let doubt = failure.and_then(|code| audit.of_runs(&runs, code));
            is_complete_despite_exit = ending.code == Some(0) && self.only_ignores_tests(&audit, &runs);
            let mut runs = self.own_runs(runs, &self.steps, self.invocation.dir);
            for section in workspaces.iter().flat_map(|workspace| &workspace.sections) {
                runs.extend(self.runs_of_package(section));
            }
            are_failures_own = runs
                .iter()
                .any(|run| ignored_failures::are_own(run, self.invocation.command, &self.steps, &output));
            let mut report = output::merge(runs)?;
            report.add_doubt(doubt);
            report.add_doubt(audit.of_node_files(&report, &whole));
            if ending.is_cut {
                report.listing = Listing::Failures;
            }
            report
        } else {
            let mut report = after.read(&self.before, Some(&Doubt::StaleFile));
            report.add_doubt(failure.and_then(|code| audit.of_junit(&report, &runs, code)));
            let dirs = self.steps.iter().map(|step| &step.scope.dir);
            let of_tasks = self.steps.iter().flat_map(Step::tasks).map(|task| &task.dir);
            let dirs = dirs.chain(of_tasks).map(PathBuf::as_path).chain([self.invocation.dir]);
            self.locate(&mut report, dirs.collect(), &[]);
            report
        };
        let mut sections = workspaces.iter().flat_map(|workspace| &workspace.sections);
        report.add_doubt(sections.any(Section::has_replayed_tests).then_some(Doubt::Replayed));
        report.add_doubt(ending.is_cut.then_some(Doubt::TooLarge));
        report.add_doubt(match ending.code {
            None => Some(Doubt::Killed),
            Some(_) if is_complete_despite_exit => None,
            Some(code) => ((code == 0) != (report.counts.failed == 0)).then_some(Doubt::ExitCode),
        });
        let has_failures = report.counts.failed > 0 || report.failures().next().is_some();
        if ending.code == Some(0) && has_failures {
            let were_retried = report.failures().next().is_some() && ignored_failures::were_retried(&report);
            if !are_failures_own || were_retried {
                ignored_failures::disown(&mut report);
            }
        }
        Some(report)
    }

    /// Whether the command ends with `|| true`, and all that comes before has run to its end.
    fn only_ignores_tests(&self, audit: &Audit<'_>, runs: &[Run]) -> bool {
        let Some(command) = ignored_failures::without_ignoring(self.invocation.command) else { return false };
        let steps = plan::steps(Invocation { command, ..self.invocation });
        let audit =
            Audit { tree: audit.tree, steps: &steps, output: audit.output, workspaces: audit.workspaces };
        matches!(audit.of_runs(runs, 1), None | Some(Doubt::ExitCode))
    }

    fn parse(&self, output: &str) -> Vec<Run> {
        let mut runs = output::parse(output);
        let Some(plugin) = &self.plugin else { return runs };
        // With `-qq -s`, pytest prints nothing from which its tests could be counted.
        if runs.iter().all(|run| run.runner != Runner::Pytest)
            && let Some(totals) = plugin.counts().and_then(|counts| output::totals_line(output, counts))
        {
            runs = output::parse(&format!("{output}\n{totals}"));
        }
        for run in runs.iter_mut().filter(|run| run.runner == Runner::Pytest) {
            plugin.complete(&mut run.report);
        }
        runs
    }

    /// Keeps the runs that `steps` can have printed, and finds their files.
    fn own_runs(&self, mut runs: Vec<Run>, steps: &[Step], dir: &Path) -> Vec<Run> {
        runs.retain(|run| steps.iter().any(|step| step.may_run(run.runner)));
        for run in &mut runs {
            let steps = steps.iter().filter(|step| step.kind == Kind::Test(run.runner));
            let dirs: Vec<_> = steps.map(|step| step.scope.dir.as_path()).chain([dir]).collect();
            let crates = if run.runner == Runner::Cargo {
                crates(Tree { top: self.invocation.top }, dirs[0])
            } else {
                Vec::new()
            };
            self.locate(&mut run.report, dirs, &crates);
        }
        runs
    }

    /// Puts the package's directory before each name, because packages often have tests of the same name.
    fn runs_of_package(&self, section: &Section<'_>) -> Vec<Run> {
        let Some(task) = section.task else { return section.runs.clone() };
        let package = task
            .dir
            .strip_prefix(self.invocation.top)
            .ok()
            .and_then(Path::to_str)
            .filter(|dir| !dir.is_empty());
        let mut runs = self.own_runs(section.runs.clone(), &task.steps(), &task.dir);
        for test in runs.iter_mut().flat_map(|run| &mut run.report.tests) {
            test.name = text::nested(package, &test.name);
        }
        runs
    }

    /// Makes files relative to the tree, and removes the tree's location from names.
    fn locate(&self, report: &mut Report, mut dirs: Vec<&Path>, crates: &[Crate]) {
        let top = self.invocation.top;
        let real_top = top.canonicalize().unwrap_or_else(|_| top.to_owned());
        let prefixes = [&real_top, top].map(|top| top.join("").to_string_lossy().into_owned());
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
                    .or_insert_with_key(|file| match in_crate(crates, file) {
                        Some(path) => find(path.to_str()?),
                        None => find(file).or_else(|| find(file.rsplit_once(' ')?.1)),
                    })
                    .clone()
            });
        }
    }
}

/// A package of a cargo workspace.
struct Crate {
    dir: PathBuf,
    /// The names of its library and programs, as their test binaries have them.
    names: Vec<String>,
}

/// The packages up to three levels below the outermost `Cargo.toml` around `dir`.
fn crates(tree: Tree<'_>, dir: &Path) -> Vec<Crate> {
    let root = tree.ancestors(dir).filter(|dir| dir.join("Cargo.toml").is_file()).last();
    let mut level = Vec::from_iter(root.map(Path::to_owned));
    let mut found = Vec::new();
    for _ in 0..=3 {
        found.extend(level.iter().filter_map(|dir| {
            let manifest = tree.read(&dir.join("Cargo.toml"))?;
            let values = manifest.lines().filter_map(|line| plan::ini_value(line, "name"));
            let names = values.filter_map(|value| Some(value.split(['"', '\'']).nth(1)?.replace('-', "_")));
            Some(Crate { dir: dir.clone(), names: names.collect() })
        }));
        let children = level.iter().flat_map(|dir| {
            let names = tree.entries(dir).into_iter();
            names
                .filter(|name| !name.starts_with('.') && !text::is_in(name, "target node_modules src"))
                .map(|name| dir.join(name))
        });
        level = children.filter(|child| child.is_dir()).take(DIRS_MAX).collect();
    }
    found
}

/// Finds `shop tests/cart.rs` in the package of the crate `shop`, or else in the only package that has that file.
fn in_crate(crates: &[Crate], file: &str) -> Option<PathBuf> {
    let (owner, file) = file.split_once(' ').unwrap_or(("", file));
    let candidates: Vec<_> = crates.iter().filter(|package| package.dir.join(file).is_file()).collect();
    let is_meant =
        |package: &&&Crate| candidates.len() == 1 || package.names.iter().any(|name| name == owner);
    candidates.iter().find(is_meant).map(|package| package.dir.join(file))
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
