//! Decides whether a failed command ran all of its steps, and failed only because of its tests.

use std::collections::BTreeSet;

use crate::files::{self, Tree};
use crate::output::{Outcome, Run, Section, Workspace};
use crate::plan::{Kind, OnFailure, Runner, Step, StepSettings, Task, TaskRunner};
use crate::test_files::last_node_title;
use crate::{Doubt, Listing, Report, report_files, text};

pub(crate) struct Audit<'a> {
    pub tree: Tree<'a>,
    pub steps: &'a [Step],
    /// Without the lines of `workspaces`.
    pub output: &'a str,
    /// One for each step that runs a script in several packages.
    pub workspaces: &'a [Workspace<'a>],
}

impl Audit<'_> {
    fn last_step(&self) -> Option<&Step> {
        self.steps.iter().rfind(|step| step.kind != Kind::Message)
    }

    /// Matches each summary with a step. The last step must be a runner whose failures give `code`.
    pub(crate) fn of_runs(&self, runs: &[Run], code: i32) -> Option<Doubt> {
        let Some(last) = self.last_step() else { return Some(Doubt::UnknownCommand) };
        let mut summaries: Vec<_> = runs.iter().map(|run| (run, run.summaries.iter())).collect();
        let mut workspaces = self.workspaces.iter();
        let mut is_explained = false;
        for step in self.steps {
            let failed = match step.kind {
                Kind::Test(runner) => {
                    let next = summaries
                        .iter_mut()
                        .filter(|(run, _)| run.runner == runner)
                        .find_map(|(_, left)| left.next());
                    let Some(&failed) = next else { return Some(Doubt::StoppedEarly) };
                    if failed > 0
                        && let Some(doubt) = self.of_step(step)
                    {
                        return Some(doubt);
                    }
                    failed
                }
                Kind::Workspace(_) => match workspaces.next().map(|workspace| self.of_workspace(workspace)) {
                    Some(Ok(failed)) => failed,
                    Some(Err(doubt)) => return Some(doubt),
                    None => return Some(Doubt::UnknownCommand),
                },
                Kind::Program | Kind::Opaque => return Some(Doubt::UnknownCommand),
                _ => continue,
            };
            if std::ptr::eq(step, last) {
                is_explained = self.own_code(step, code).is_some_and(|code| match step.kind {
                    Kind::Test(runner) => runner.explains(failed, code),
                    _ => failed > 0 && (1..124).contains(&code),
                });
            } else if failed > 0
                && (step.on_failure == OnFailure::Stop
                    || !matches!(last.kind, Kind::Test(_) | Kind::Workspace(_)))
            {
                return Some(Doubt::StoppedEarly);
            }
        }
        if summaries.iter().any(|(_, left)| left.len() > 0) {
            return Some(Doubt::ExtraSummary);
        }
        (!is_explained).then_some(Doubt::ExitCode)
    }

    /// Returns the number of failed tasks, if every task ran and each failed one has only failed tests.
    fn of_workspace(&self, workspace: &Workspace<'_>) -> Result<u32, Doubt> {
        if !workspace.step.has_only_tasks() || workspace.is_ambiguous {
            return Err(Doubt::UnknownCommand);
        }
        // Even if everything happened to finish this time, another run of the same command might not.
        let stops = workspace.has_bailed
            || workspace.step.kind == Kind::Workspace(TaskRunner::Turbo) && !workspace.step.continues();
        if workspace.failed_tasks > 0 && stops && workspace.sections.len() > 1 {
            return Err(Doubt::StoppedEarly);
        }
        let mut failed = 0;
        for section in &workspace.sections {
            match section.outcome {
                Outcome::NotStarted | Outcome::Unfinished => return Err(Doubt::StoppedEarly),
                Outcome::Passed if section.runs.iter().any(|run| run.report.counts.failed > 0) => {
                    return Err(Doubt::ExitCode);
                }
                Outcome::Passed if section.runs.is_empty() && section.expects_tests() => {
                    return Err(Doubt::Unfinished);
                }
                Outcome::Passed | Outcome::Replayed => {}
                Outcome::Failed(code) => {
                    self.of_section(section, code).map_or(Ok(()), Err)?;
                    failed += 1;
                }
            }
        }
        if workspace.has_crashed {
            return Err(Doubt::Crashed);
        }
        (workspace.failed_tasks == failed).then_some(failed).ok_or(Doubt::ExitCode)
    }

    fn of_section(&self, section: &Section<'_>, code: i32) -> Option<Doubt> {
        let Some(task) = section.task else { return Some(Doubt::UnknownCommand) };
        let audit = Audit { tree: self.tree, steps: &task.steps(), output: &section.text, workspaces: &[] };
        audit.of_runs(&section.runs, code)
    }

    /// With configured files, the runner can be any program, provided that no other step can have written them.
    pub(crate) fn of_junit(&self, report: &Report, runs: &[Run], code: i32) -> Option<Doubt> {
        let sections = self.workspaces.iter().flat_map(|workspace| &workspace.sections);
        let all_runs = || runs.iter().chain(sections.clone().flat_map(|section| &section.runs));
        let printed = all_runs()
            .filter_map(|run| run.report.doubt.clone())
            .filter(|doubt| *doubt != Doubt::UnnamedFailures)
            .min();
        if printed.is_some() || report.counts.failed == 0 {
            return printed;
        }
        if all_runs().map(|run| u64::from(run.report.counts.failed)).sum::<u64>()
            > u64::from(report.counts.failed)
        {
            return Some(Doubt::UnnamedFailures);
        }
        let is_runner = |step: &&Step| step.may_run_tests();
        let Some(step) = self
            .steps
            .iter()
            .find(is_runner)
            .or_else(|| self.last_step().filter(|step| step.kind == Kind::Script))
        else {
            return Some(Doubt::UnknownCommand);
        };
        if matches!(step.kind, Kind::Opaque | Kind::Workspace(_))
            || self.last_step().is_some_and(|last| !std::ptr::eq(last, step))
        {
            return self.of_runs(runs, code);
        }
        let is_explained = self.own_code(step, code).is_some_and(|code| match step.kind {
            Kind::Test(runner) => runner.explains(report.counts.failed, code),
            // Higher codes come from `timeout`, the shell or a signal.
            _ => (1..124).contains(&code),
        });
        self.of_step(step).or_else(|| (!is_explained).then_some(Doubt::ExitCode))
    }

    /// `node --test` says nothing if a file's process dies after one of its tests has failed. The rest of the file is then missing
    /// from `output`, which has the lines of all packages. The files of `report` are relative to the work tree.
    pub(crate) fn of_node_files(&self, report: &Report, output: &str) -> Option<Doubt> {
        let of_tasks = Vec::from_iter(self.steps.iter().flat_map(Step::tasks).flat_map(Task::steps));
        let runners = Vec::from_iter(
            self.steps.iter().chain(&of_tasks).filter(|step| step.kind == Kind::Test(Runner::Node)),
        );
        let filters_tests = |step: &&Step| {
            text::contains_any(&step.settings(self.tree), &["--test-name-pattern", "--test-skip-pattern"])
                || step.has_option("--test-only")
        };
        if report.doubt.is_some() || runners.is_empty() || runners.iter().any(filters_tests) {
            return None;
        }
        let files = BTreeSet::from_iter(report.failures().filter_map(|test| test.file.as_deref()));
        let mut sources = files.into_iter().filter_map(|file| self.tree.read(&self.tree.top.join(file)));
        let has_died =
            sources.any(|source| last_node_title(&source).is_some_and(|title| !output.contains(title)));
        has_died.then_some(Doubt::Crashed)
    }

    /// Make exits with 2, and prints the code of the step.
    fn own_code(&self, step: &Step, code: i32) -> Option<i32> {
        if !step.scope.is_in_make {
            return Some(code);
        }
        let error = self
            .output
            .lines()
            .find(|line| text::starts_with_any(line, &["make", "gmake"]) && line.contains(": *** ["))?;
        error.rsplit(' ').next()?.parse().ok().filter(|_| matches!(code, 1 | 2))
    }

    /// Looks for options that hide work after a failure without a trace in the output.
    fn of_step(&self, step: &Step) -> Option<Doubt> {
        if step.arguments().iter().any(|word| word.is_dynamic && word.text.starts_with(['$', '`'])) {
            return Some(Doubt::UnknownCommand);
        }
        let settings = step.settings(self.tree);
        let stops = match step.kind {
            Kind::Test(Runner::Pytest) => step.has_option("--lf --last-failed --sw --stepwise"),
            _ if !step.stop_options().is_empty() => true,
            Kind::Test(Runner::Unittest | Runner::Jest) => false,
            Kind::Test(Runner::Mocha) => {
                enables(&settings, "-b")
                    || enables(&step.configuration(self.tree), "b")
                    || self.suite_bails(step)
            }
            Kind::Test(Runner::Java) => return self.of_java(step, &settings),
            _ => {
                step.args().any(|arg| arg.starts_with("--stop-on-"))
                    || step.has_option("nextest") && !step.has_option("--no-fail-fast")
            }
        };
        let flags = [
            "bail",
            "--bail",
            "--test-bail",
            "failfast",
            "-failfast",
            "--failfast",
            "--fail-fast",
            "fail_fast",
        ];
        if stops
            || step.kind != Kind::Test(Runner::Pytest) && flags.iter().any(|flag| enables(&settings, flag))
        {
            return Some(Doubt::StoppedEarly);
        }
        // These check the coverage only if the tests pass.
        let skips_threshold = match step.kind {
            Kind::Test(Runner::Vitest) => {
                self.output.contains("Coverage enabled") && settings.contains("thresholds")
            }
            _ => settings.contains("--no-cov-on-fail"),
        };
        skips_threshold.then_some(Doubt::Coverage)
    }

    /// Whether a test file calls Mocha's `this.bail()`, which skips its suite after any failure.
    fn suite_bails(&self, step: &Step) -> bool {
        let named = step
            .args()
            .filter(|arg| !arg.starts_with('-'))
            .filter_map(|arg| arg.trim_start_matches("./").split(['/', '*', '{']).next());
        let roots: BTreeSet<_> = named
            .chain(["test", "tests", "spec", "src"])
            .map(|root| files::join(&step.scope.dir, root))
            .filter(|root| root.starts_with(self.tree.top))
            .collect();
        roots
            .into_iter()
            .flat_map(|root| report_files::files_under(&root).into_iter().chain([root]))
            .filter(|file| {
                file.extension()
                    .is_some_and(|extension| text::contains_any(&extension.to_string_lossy(), &["js", "ts"]))
            })
            .filter_map(|file| self.tree.read(&file))
            .any(|source| source.contains("this.bail("))
    }

    fn of_java(&self, step: &Step, settings: &str) -> Option<Doubt> {
        let count = |part| self.output.matches(part).count();
        if text::contains_any(self.output, &["COMPILATION ERROR", "Compilation failed"]) {
            return Some(Doubt::LoadError);
        }
        if text::contains_any(
            self.output,
            &[
                "forked VM terminated",
                "error in the forked process",
                "timeout in the fork",
                "non-zero exit value",
            ],
        ) {
            return Some(Doubt::Crashed);
        }
        let values: Vec<_> = step.values("-s --settings -P -pl --projects -T --tests --console").collect();
        let goals: Vec<_> = step
            .args()
            .filter(|arg| !arg.starts_with('-') && *arg != "clean" && !values.contains(arg))
            .collect();
        let (is_whole, is_explained) = if step.program().starts_with("mvn") {
            let skips_module = self.output.lines().any(|line| line.ends_with(" SKIPPED"));
            let hides_modules = settings.contains("<module>") && count("Reactor Summary") == 0;
            let goals_failed = count("Failed to execute goal");
            (
                !skips_module && !hides_modules,
                goals_failed > 0
                    && goals_failed
                        == count("Failed to execute goal org.apache.maven.plugins:maven-surefire-plugin"),
            )
        } else {
            let tasks_failed = count("* What went wrong:");
            (
                !step.skips_gradle_modules(&self.tree),
                tasks_failed > 0 && tasks_failed == count("> There were failing tests"),
            )
        };
        if goals != ["test"]
            || !is_whole
            || ["skipAfterFailureCount", "failFast", "--fail-fast"].iter().any(|flag| enables(settings, flag))
        {
            return Some(Doubt::StoppedEarly);
        }
        (!is_explained).then_some(Doubt::ExitCode)
    }

    /// Adds what only the command can tell: a compile error belongs to tests, or no binary was left after a failure.
    pub(crate) fn adjust_cargo(&self, runs: &mut Vec<Run>) {
        let Some(step) = self.steps.iter().find(|step| step.kind == Kind::Test(Runner::Cargo)) else {
            return;
        };
        if let Some(run) = runs.iter_mut().find(|run| run.runner == Runner::Cargo) {
            if self.was_last_target(step) {
                run.report.doubt.take_if(|doubt| *doubt == Doubt::StoppedEarly);
            }
        } else if self.output.contains("error: could not compile ") {
            let report =
                Report { doubt: Some(Doubt::LoadError), listing: Listing::Failures, ..Report::default() };
            runs.push(Run { runner: Runner::Cargo, report, summaries: vec![0] });
        }
    }

    fn was_last_target(&self, step: &Step) -> bool {
        let dir = &step.scope.dir;
        let Some(manifest) = self.tree.read(&dir.join("Cargo.toml")) else { return false };
        let packages = step.args().filter(|arg| text::starts_with_any(arg, &["-p", "--package"])).count();
        let is_one_package = packages == 1
            || packages == 0 && manifest.contains("[package]") && !manifest.contains("default-members");
        if !is_one_package
            || step.has_option(
                "--workspace --all --manifest-path --all-targets --tests --bins --examples --benches",
            )
            || step.args().any(|arg| arg.contains(['*', '?', '[']))
        {
            return false;
        }
        let targets = step
            .args()
            .filter(|arg| text::is_in(text::before(arg, "="), "--lib --doc --test --bin --example --bench"))
            .count();
        let is_one_binary = packages == 0
            && !text::contains_any(&manifest, &["[[", "[lib]"])
            && !["src/lib.rs", "src/bin", "tests"].iter().any(|path| dir.join(path).exists());
        let last_error = self.output.lines().rfind(|line| line.starts_with("error: "));
        last_error.is_some_and(|error| {
            error.starts_with("error: doctest failed")
                || error.starts_with("error: test failed") && (targets == 1 || targets == 0 && is_one_binary)
        })
    }
}

/// Whether `key` occurs as a word outside comments, and is not plainly switched off.
fn enables(settings: &str, key: &str) -> bool {
    let is_word = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '/');
    settings.lines().filter(|line| !text::starts_with_any(line.trim_start(), &["#", "//"])).any(|line| {
        line.match_indices(key).any(|(at, _)| {
            let rest = &line[at + key.len()..];
            let value = rest.trim_start_matches(['"', '\'', ':', '=', '>', ' ']);
            !line[..at].ends_with(is_word)
                && !rest.starts_with(is_word)
                && !rest.starts_with('.')
                && !text::starts_with_any(value, &["false", "False", "0"])
        })
    })
}
