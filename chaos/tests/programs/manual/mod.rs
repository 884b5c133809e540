//! Checks the README and `docs/` against the programs: commands parse and run, links resolve, and lists are complete.
//! `make manual` runs the same tests to write the generated lists and the examples' output.

mod lists;
mod operator;
mod output;
mod project_file;
mod reader;
mod reference;
mod tables;
mod text;
mod tutorial;
mod user;

use std::fs;
use std::path::{Path, PathBuf};

use stratavore_chaos::farm::{self, LocalFarm};

/// Resolves a path relative to the repository root. Tests run in their package's directory.
fn path(name: &str) -> PathBuf {
    Path::new("..").join(name)
}

fn read(name: &str) -> String {
    fs::read_to_string(path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Whether this is `make manual`, in which the tests write the generated parts of the pages instead of checking them.
fn is_writing() -> bool {
    std::env::var_os("STRATAVORE_WRITE_MANUAL").is_some()
}

/// Changes a page. Tests run in separate processes, so writers take turns, and a reader never sees half a page.
fn edit(name: &str, change: impl FnOnce(&mut String)) {
    let lock = fs::File::open(path("docs")).unwrap();
    lock.lock().unwrap();
    let (mut text, draft) = (read(name), path(&format!("{name}.new")));
    change(&mut text);
    fs::write(&draft, text).unwrap();
    fs::rename(draft, path(name)).unwrap();
}

/// Returns the files below `dir` that end in `suffix`, as paths relative to the repository root.
fn files(dir: &str, suffix: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in path(dir).read_dir().unwrap().map(Result::unwrap) {
        let name = format!("{dir}/{}", entry.file_name().display());
        if entry.file_type().unwrap().is_dir() {
            found.extend(files(&name, suffix));
        } else if name.ends_with(suffix) {
            found.push(name);
        }
    }
    found.sort();
    found
}

fn pages() -> Vec<String> {
    let at_the_root = ["README.md", "ARCHITECTURE.md", "SECURITY.md", "CHANGELOG.md", "CONTRIBUTING.md"];
    at_the_root.into_iter().map(str::to_owned).chain(files("docs", ".md")).collect()
}

/// The lines of a page's `sh` blocks.
fn shell_lines(page: &str) -> Vec<String> {
    let blocks = page.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let blocks = blocks.collect::<String>().replace("\\\n", "");
    let lines = blocks.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(str::to_owned).collect()
}

/// Returns a page's text without its code blocks.
fn prose(page: &str) -> String {
    page.split("```").step_by(2).collect()
}

/// Returns the code spans, which are the texts between backticks.
fn spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Returns the id of the runner with this name.
#[track_caller]
fn id_of(farm: &LocalFarm, name: &str) -> String {
    farm::text(farm.runners().iter().find(|runner| runner["name"] == name).unwrap(), "id")
}

#[track_caller]
fn assert_none(faults: &[String]) {
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}
