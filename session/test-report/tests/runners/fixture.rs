//! A tiny project for each runner.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use stratavore_commands::Files;
use stratavore_needs as needs;
use stratavore_test_report::{Capture, Ending, Invocation, Report, Status, select};
use tempfile::TempDir;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Runner {
    Pytest,
    Unittest,
    Django,
    Node20,
    Node,
    Tape,
    Jest,
    Vitest,
    Mocha,
    MochaDot,
    Cargo,
    Go,
}

/// Turns a function that takes a [`Runner`] into one test for each runner.
macro_rules! for_each_runner {
    ($test:ident) => {
        for_each_runner!($test: Pytest as pytest, Unittest as unittest, Django as django, Node20 as node20, Node as node, Tape as tape,
            Jest as jest, Vitest as vitest, Mocha as mocha, MochaDot as mocha_dot, Cargo as cargo, Go as go);
    };
    ($test:ident: $($runner:ident as $name:ident),*) => {
        mod $test {
            $(#[test]
            fn $name() {
                super::$test(crate::fixture::Runner::$runner);
            })*
        }
    };
}
pub(crate) use for_each_runner;

impl Runner {
    pub(crate) fn command(self) -> &'static str {
        match self {
            Self::Pytest => "pytest tests",
            Self::Unittest => "python -m unittest",
            Self::Django => "python manage.py test",
            Self::Cargo => "cargo test --no-fail-fast",
            Self::Go => "go test ./...",
            _ => "npm test",
        }
    }

    pub(crate) fn package_script(self) -> Option<&'static str> {
        match self {
            Self::Node20 => Some("node --test --test-concurrency=1 test/"),
            Self::Node => Some("node --test"),
            Self::Tape => Some("tape 'test/*.js'"),
            Self::Jest => Some("jest"),
            Self::Vitest => Some("vitest"),
            Self::Mocha => Some("mocha test/"),
            Self::MochaDot => Some("mocha -R dot"),
            _ => None,
        }
    }

    pub(crate) fn file(self, stem: &str) -> String {
        match self {
            Self::Pytest | Self::Unittest | Self::Django => format!("tests/test_{stem}.py"),
            Self::Cargo => format!("tests/{stem}.rs"),
            Self::Go => format!("{stem}_test.go"),
            _ => format!("test/{stem}.test.js"),
        }
    }

    /// The name that reports give to a test from [`Fixture::write_tests`].
    pub(crate) fn name(self, stem: &str, title: &str) -> String {
        let file = self.file(stem);
        match self {
            Self::Pytest => format!("{file}::test_{title}"),
            Self::Unittest | Self::Django => format!("tests.test_{stem}.Suite.test_{title}"),
            Self::Jest | Self::Vitest => format!("{file} > suite > {title}"),
            Self::Cargo => format!("{file} > {title}"),
            Self::Go => format!("demo > Test_{title}"),
            _ => format!("suite > {title}"),
        }
    }

    /// The text before and after the tests of a file.
    fn frame(self) -> (&'static str, &'static str) {
        match self {
            Self::Pytest => ("import pytest", ""),
            Self::Unittest | Self::Django => ("import unittest\nclass Suite(unittest.TestCase):\n  pass", ""),
            Self::Node20 | Self::Node => {
                ("const {describe, it} = require('node:test');\ndescribe('suite', () => {", "});")
            }
            Self::Tape => ("require('tape')('suite', t => {", "t.end() });"),
            Self::Vitest => ("import {describe, it} from 'vitest';\ndescribe('suite', () => {", "});"),
            Self::Jest | Self::Mocha | Self::MochaDot => ("describe('suite', () => {", "});"),
            Self::Cargo => ("", ""),
            Self::Go => ("package demo\nimport \"testing\"\nvar _ testing.T", ""),
        }
    }

    fn source(self, title: &str, status: Status) -> String {
        let pick = |passed, failed, skipped| match status {
            Status::Passed => passed,
            Status::Failed => failed,
            Status::Skipped => skipped,
        };
        match self {
            Self::Pytest => {
                format!("def test_{title}(): {}", pick("pass", "assert 0, 'boom'", "pytest.skip()"))
            }
            Self::Unittest | Self::Django => format!(
                "  def test_{title}(self): {}",
                pick("pass", "self.fail('boom')", "self.skipTest('no')")
            ),
            Self::Tape => format!(
                "t.equal({}, 1, '{title}', {{{}}});",
                pick("1", "'boom'", "1"),
                pick("", "", "skip: true")
            ),
            Self::Cargo => format!(
                "#[test] {} fn {title}() {{ {} }}",
                pick("", "", "#[ignore]"),
                pick("", "panic!(\"boom\")", "")
            ),
            Self::Go => {
                format!("func Test_{title}(t *testing.T) {{ {} }}", pick("", "t.Fatal(\"boom\")", "t.Skip()"))
            }
            _ => format!(
                "{}('{title}', () => {{ {} }});",
                pick("it", "it", "it.skip"),
                pick("", "throw Error('boom')", "")
            ),
        }
    }
}

const MANAGE: &str = "from django.conf import settings\nfrom django.core import management\n\
    settings.configure()\nmanagement.execute_from_command_line()\n";

pub(crate) struct Fixture {
    runner: Runner,
    tools: PathBuf,
    top: PathBuf,
    home: TempDir,
    pub junit: Vec<String>,
    /// The major version of pnpm on `PATH`.
    pub pnpm: u32,
}

impl Fixture {
    /// A project without tests.
    pub(crate) fn new(runner: Runner) -> Self {
        let tools =
            needs::require(needs::tool("the set of test runners", "reports/installed")).with_file_name("");
        let home = TempDir::new().unwrap();
        let fixture =
            Self { runner, tools, top: home.path().join("my project"), home, junit: Vec::new(), pnpm: 10 };
        if let Some(script) = runner.package_script() {
            fixture.write("package.json", &serde_json::json!({"scripts": {"test": script}}).to_string());
            fixture.write("test/.keep", "");
            std::os::unix::fs::symlink(fixture.tools.join("node_modules"), fixture.top.join("node_modules"))
                .unwrap();
        } else if runner == Runner::Cargo {
            fixture.write("Cargo.toml", "[package]\nname = 'demo'\nedition = '2021'\n");
            fixture.write("src/lib.rs", "");
        } else if runner == Runner::Go {
            fixture.write("go.mod", "module demo\ngo 1.20\n");
            fixture.write("demo.go", "package demo\n");
        } else {
            fixture.write("tests/__init__.py", "");
            fixture.write("manage.py", MANAGE);
        }
        fixture
    }

    /// A workspace whose packages `packages/NAME` use the runner. Each depends on the one before it.
    pub(crate) fn workspace(runner: Runner, names: &[&str]) -> Self {
        let fixture = Self::new(runner);
        // pnpm 12 refuses a link in the workspace itself.
        fs::rename(fixture.top.join("node_modules"), fixture.home.path().join("node_modules")).unwrap();
        fixture.write("package.json", r#"{"name": "root", "workspaces": ["packages/*"], "scripts": {"test": "pnpm -r --no-bail --no-sort test"}}"#);
        fixture.write("pnpm-workspace.yaml", "packages: ['packages/*']");
        for (index, name) in names.iter().enumerate() {
            let earlier = names[..index].last().map(|name| (format!("@shop/{name}"), "workspace:*".into()));
            let manifest = serde_json::json!({
                "name": format!("@shop/{name}"),
                "version": "1.0.0",
                "scripts": {"test": runner.package_script()},
                "dependencies": serde_json::Map::from_iter(earlier),
            });
            fixture.write(&format!("packages/{name}/package.json"), &manifest.to_string());
        }
        fixture
    }

    /// Moves the file from [`Fixture::write_tests`] into a package.
    pub(crate) fn write_package_tests(&self, dir: &str, stem: &str, tests: &[(&str, Status)]) {
        let file = self.runner.file(stem);
        self.write_tests(stem, tests);
        self.write(&format!("{dir}/{file}"), &self.read(&file));
        self.remove(&file);
    }

    pub(crate) fn edit(&self, file: &str, old: &str, new: &str) {
        let text = self.read(file);
        assert!(text.contains(old), "{text}");
        self.write(file, &text.replace(old, new));
    }

    pub(crate) fn write(&self, file: &str, content: &str) {
        let path = self.top.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    pub(crate) fn read(&self, file: &str) -> String {
        fs::read_to_string(self.top.join(file)).unwrap()
    }

    pub(crate) fn remove(&self, file: &str) {
        fs::remove_file(self.top.join(file)).unwrap();
    }

    /// Writes a test file with `body` inside its suite.
    pub(crate) fn write_suite(&self, stem: &str, body: &str) {
        let (start, end) = self.runner.frame();
        self.write(&self.runner.file(stem), &format!("{start}\n{body}\n{end}\n"));
    }

    /// Writes a file of tests with these outcomes. Failures say `boom`.
    pub(crate) fn write_tests(&self, stem: &str, tests: &[(&str, Status)]) {
        let lines: Vec<_> = tests.iter().map(|&(title, status)| self.runner.source(title, status)).collect();
        self.write_suite(stem, &lines.join("\n"));
    }

    pub(crate) fn invocation<'a>(&'a self, command: &'a str) -> Invocation<'a> {
        Invocation { command, top: &self.top, dir: &self.top, junit: &self.junit }
    }

    pub(crate) fn select(&self, command: &str, stem: &str) -> Option<String> {
        select(self.invocation(command), &[self.runner.file(stem), "README.md".to_owned()])
    }

    /// Runs the runner's usual command.
    pub(crate) fn report(&self) -> Report {
        self.run(self.runner.command()).unwrap()
    }

    pub(crate) fn run(&self, command: &str) -> Option<Report> {
        self.capture(command).0
    }

    pub(crate) fn capture(&self, command: &str) -> (Option<Report>, String) {
        let capture = Capture::begin(self.invocation(command)).unwrap();
        let (output, code) = self.execute(command, capture.variables());
        (capture.finish(Ending { output: &output, is_cut: false, code }), output)
    }

    pub(crate) fn execute(&self, command: &str, variables: &[(String, String)]) -> (String, Option<i32>) {
        let node = if self.runner == Runner::Node20 { "node20/bin" } else { "bin" };
        let path = [
            self.tools.join(node),
            self.tools.join("bin"),
            self.tools.join("python/bin"),
            self.tools.join(format!("pnpm{}/bin", self.pnpm)),
            self.tools.join("node_modules/.bin"),
            Path::new(env!("CARGO")).with_file_name(""),
            "/usr/bin".into(),
            "/bin".into(),
        ];
        let output = Command::new("sh")
            .args(["-c", &format!("exec 2>&1\n{command}")])
            .current_dir(&self.top)
            .env_clear()
            .env("PATH", env::join_paths(path).unwrap())
            .env("HOME", self.home.path())
            .env("GOCACHE", self.tools.join("go-cache"))
            .envs([("CGO_ENABLED", "0"), ("GOPROXY", "off"), ("PYTHONDONTWRITEBYTECODE", "1")])
            .envs([("npm_config_offline", "true"), ("npm_config_update_notifier", "false")])
            .envs([("pnpm_config_verify_deps_before_run", "false"), ("pnpm_config_update_notifier", "false")])
            .envs([
                ("pnpm_config_pm_on_fail", "ignore"),
                ("npm_config_manage_package_manager_versions", "false"),
            ])
            .envs([("TURBO_TELEMETRY_DISABLED", "1"), ("TURBO_NO_UPDATE_NOTIFIER", "1")])
            .envs(variables.iter().cloned())
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        println!("$ {command}\n{text}{}", output.status);
        (text, output.status.code())
    }
}

impl Files for Fixture {
    fn top(&self) -> &Path {
        &self.top
    }

    fn read(&self, path: &Path) -> Option<String> {
        fs::read_to_string(path).ok()
    }

    fn is_file(&self, path: &Path) -> bool {
        path.is_file()
    }

    fn entries(&self, dir: &Path) -> Vec<String> {
        let entries = dir.read_dir().into_iter().flatten();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn has_variable(&self, _: &str) -> bool {
        false
    }
}
