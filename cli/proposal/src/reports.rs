//! Adapts the commands of tests, so that their reports can excuse known failures and show untested lines.

use std::path::Path;

use stratavore_commands::text::contains_any;
use stratavore_commands::{Amender, Edit, Kind, Plan, Runner, Step, ini_value, without_early_stops};

use crate::pattern::mentions;
use crate::tree::{Tree, absolute, relative};
use crate::{Proposal, Purpose, shell};

const PYTHON_SETTINGS: &str = "pyproject.toml setup.cfg tox.ini pytest.ini .coveragerc .coveragerc.toml";
const GO_PROFILES: [&str; 5] = ["coverage.out", "cover.out", "coverage.txt", "profile.cov", "c.out"];

pub(crate) fn adapt_checks(proposal: &mut Proposal, tree: &Tree<'_>) {
    let setup = proposal.setup_commands().join("\n");
    for check in proposal.checks.iter_mut().filter(|check| check.purpose == Purpose::Test) {
        let dir = absolute(&check.script.dir);
        let plain = with_usable_report(tree, &dir, &check.script.run);
        let coverage = Coverage { tree, setup: &setup, command: &plain };
        let amender = Amender { files: tree, dir: &dir, edit: &|step| coverage.options(step) };
        let wrapped = coverage
            .wrapper(&check.script.dir)
            .map(|wrapper| format!("npx {wrapper} --reporter=lcovonly {plain}"));
        check.script.run = wrapped.unwrap_or_else(|| amender.pass_options(&plain));
        check.without_coverage = (check.script.run != plain).then_some(plain);
    }
}

fn with_usable_report(tree: &Tree<'_>, dir: &Path, command: &str) -> String {
    // Our plugin, which names the passing tests, does not reach pytest through these programs.
    let edit = |step: &Step| {
        let is_indirect = mentions(command, "tox") || step.has_wrapper("coverage");
        let is_verbose = step.args().any(|arg| arg.starts_with("-v") || arg == "--verbose");
        (step.kind == Kind::Test(Runner::Pytest) && is_indirect && !is_verbose).then(|| Edit::adding(["-v"]))
    };
    Amender { files: tree, dir, edit: &edit }.pass_options(&without_early_stops(tree, dir, command))
}

/// Finds a way to write a coverage file with a tool that the project already has. It must leave no file that git would
/// show, and must not switch on a threshold.
struct Coverage<'a> {
    tree: &'a Tree<'a>,
    setup: &'a str,
    command: &'a str,
}

impl Coverage<'_> {
    fn options(&self, step: &Step) -> Option<Edit> {
        let Kind::Test(runner) = step.kind else { return None };
        if step.has_wrapper("coverage nyc c8") {
            return None;
        }
        match runner {
            Runner::Pytest => self.pytest(step),
            Runner::Vitest => self.vitest(step),
            Runner::Jest if step.program() == "jest" => self.jest(step),
            Runner::Go if !step.args().any(|arg| arg.trim_start_matches('-').starts_with("cover")) => {
                let profile = GO_PROFILES.into_iter().find(|name| self.ignores(step, &[name]))?;
                // Without `-coverpkg`, a line counts only if a test of its own package runs it.
                Some(Edit::adding(["-coverpkg=./...", &format!("-coverprofile={profile}")]))
            }
            _ => None,
        }
    }

    fn ignores(&self, step: &Step, files: &[&str]) -> bool {
        relative(&step.scope.dir).is_some_and(|dir| files.iter().all(|file| self.tree.dir(dir).ignores(file)))
    }

    fn depends_on(&self, step: &Step, package: &str) -> bool {
        let dirs = step.scope.dir.ancestors().filter_map(relative);
        dirs.map(|dir| self.tree.dir(dir).data("package.json")).any(|manifest| {
            ["dependencies", "devDependencies"].iter().any(|key| manifest[key].get(package).is_some())
        })
    }

    fn pytest(&self, step: &Step) -> Option<Edit> {
        let files = step.files_around(self.tree, PYTHON_SETTINGS);
        let defaults = ini_value(&files, "addopts").unwrap_or_default();
        let given = format!("{defaults} {} ", Vec::from_iter(step.args()).join(" "));
        let is_on = given.split([' ', '\n', '=', '"', '\'']).any(|word| word == "--cov");
        let dir = self.tree.dir(relative(&step.scope.dir)?);
        let lists = dir.files().filter(|path| {
            path.ends_with(".txt") && path.contains("requirements") && self.setup.contains(path)
        });
        let declared = lists.map(|path| dir.text(path)).collect::<String>()
            + &step.files_around(self.tree, "pyproject.toml setup.py setup.cfg Pipfile");
        let has_tool = is_on || declared.contains("pytest-cov") || self.setup.contains("pytest-cov");
        let conflicts =
            ["--no-cov", "no:cov", "--cov-config", "report=xml", "report xml", "report=lcov", "report lcov"];
        // Without a package's name, `--cov` would miss the copy that tox installs.
        let is_unsuitable = contains_any(&given, &conflicts)
            || files.contains("data_file")
            || (mentions(self.command, "tox") && !is_on);
        if !has_tool || is_unsuitable || !self.ignores(step, &[".coverage", "coverage.xml"]) {
            return None;
        }
        let has_threshold = files.contains("fail_under") || given.contains("fail-under");
        let options = [
            ("--cov", !is_on),
            ("--cov-report=xml:coverage.xml", true),
            ("--cov-fail-under=0", !is_on && has_threshold),
        ];
        Some(Edit::adding(options.into_iter().filter_map(|(option, is_needed)| is_needed.then_some(option))))
    }

    /// The runner's settings and command line, unless some of them are in files that are not read.
    fn javascript_settings(&self, step: &Step, stems: &[&str]) -> Option<String> {
        let names = stems.iter().flat_map(|stem| {
            ["js", "cjs", "mjs", "ts", "cts", "mts", "json"].map(|end| format!("{stem}.{end}"))
        });
        let mut settings = step.files_around(self.tree, &Vec::from_iter(names).join(" "));
        for dir in step.scope.dir.ancestors().filter_map(relative) {
            settings += &self
                .tree
                .dir(dir)
                .data("package.json")
                .get(step.program())
                .map(|own| format!("{own:#}\n"))
                .unwrap_or_default();
        }
        let is_import = |line: &str| {
            mentions(line, "import from require preset")
                && contains_any(line, &["'.", "\".", "-config", "-preset'", "-preset\""])
        };
        let is_complete = !settings.lines().any(is_import) && !step.has_option("-c --config -r --root");
        is_complete.then(|| settings + &Vec::from_iter(step.args()).join(" "))
    }

    fn vitest(&self, step: &Step) -> Option<Edit> {
        let settings = self.javascript_settings(step, &["vitest.config", "vite.config"])?;
        let provider = if settings.contains("istanbul") { "istanbul" } else { "v8" };
        let is_unsuitable = contains_any(
            &settings,
            &["thresholds", "lines:", "reportsDirectory", "root:", "--coverage.reporter"],
        ) || settings.contains("lcov") && step.has_option("--coverage");
        let is_possible = self.depends_on(step, &format!("@vitest/coverage-{provider}"))
            && self.ignores(step, &["coverage/lcov.info", "coverage/.tmp/a"]);
        let switch = (!step.has_option("--coverage --coverage.enabled")).then_some("--coverage.enabled");
        (is_possible && !is_unsuitable).then(|| {
            Edit::adding(
                switch.into_iter().chain(["--coverage.reporter=lcovonly", "--coverage.reportOnFailure"]),
            )
        })
    }

    fn jest(&self, step: &Step) -> Option<Edit> {
        let settings = self.javascript_settings(step, &["jest.config"])?.replace("<rootDir>", "");
        // Jest writes LCOV by default wherever it collects coverage.
        let is_unsuitable = contains_any(
            &settings,
            &["coverageThreshold", "rootDir", "projects", "--coverage", "--no-coverage", "--collectCoverage"],
        );
        let has_usual_dir = settings.lines().all(|line| {
            !line.contains("coverageDirectory") || contains_any(line, &["'coverage'", "\"coverage\""])
        });
        (!is_unsuitable && has_usual_dir && self.ignores(step, &["coverage/lcov.info"]))
            .then(|| Edit::adding(["--coverage", "--coverageReporters=lcovonly"]))
    }

    /// c8 or nyc, for a simple command whose runner has no coverage of its own.
    fn wrapper(&self, dir: &str) -> Option<&'static str> {
        let steps = Plan::of(self.tree, &absolute(dir), self.command).steps();
        let [step] = Vec::from_iter(steps.iter().filter(|step| step.may_run_tests()))[..] else {
            return None;
        };
        let words = shell::simple_words(self.command)?;
        let is_plain = matches!(step.kind, Kind::Test(Runner::Mocha | Runner::Node))
            && step.scope.dir == absolute(dir)
            && words.iter().all(|word| shell::assignment(word).is_none() && !mentions(word, "c8 nyc"));
        let manifest = self.tree.dir(dir).data("package.json");
        let settings = step.files_around(
            self.tree,
            ".c8rc .c8rc.json .nycrc .nycrc.json .nycrc.yml .nycrc.yaml nyc.config.js nyc.config.cjs",
        ) + &format!("{}{}", manifest["c8"], manifest["nyc"])
            + &stratavore_commands::shell::source(&step.words);
        let is_unsuitable = contains_any(
            &settings,
            &["check-coverage", "checkCoverage", "100", "-dir", "Dir", "extends", "lcov", " -o "],
        );
        let tools = [("c8", "coverage/tmp/a.json"), ("nyc", ".nyc_output/a.json")];
        let (tool, _) = tools.into_iter().find(|(tool, data)| {
            self.depends_on(step, tool) && self.ignores(step, &["coverage/lcov.info", data])
        })?;
        // One c8 can read the data of another.
        let is_wrapped = step.has_wrapper(if tool == "c8" { "nyc" } else { "nyc c8" });
        (is_plain && !is_unsuitable && !is_wrapped).then_some(tool)
    }
}
