//! Tests that need no test runner.
#![cfg(test)]

mod commands;
mod coverage;
mod damage;
mod identity;
mod ignored_failures;
mod junit;
mod naming;
mod reasons;
mod rust_tests;

use std::fs;

use stratavore_test_report::{Capture, Ending, Invocation, Report};
use tempfile::TempDir;

type Files<'a> = &'a [(&'a str, &'a str)];

struct Project {
    top: TempDir,
    junit: Vec<String>,
}

impl Project {
    fn new(files: Files<'_>) -> Self {
        let project = Self { top: TempDir::new().unwrap(), junit: Vec::new() };
        project.write(files);
        project
    }

    fn write(&self, files: Files<'_>) {
        for (file, content) in files {
            let path = self.top.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
    }

    fn invocation<'a>(&'a self, command: &'a str) -> Invocation<'a> {
        Invocation { command, top: self.top.path(), dir: self.top.path(), junit: &self.junit }
    }

    /// Pretends that `command` wrote `files`, printed `output` and exited with 1.
    fn fail(&self, command: &str, files: Files<'_>, output: &str) -> Option<Report> {
        let capture = Capture::begin(self.invocation(command)).unwrap();
        self.write(files);
        capture.finish(Ending { output, is_cut: false, code: Some(1) })
    }
}
