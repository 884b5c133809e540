//! Finds the test files that a command leaves out, by the rules of its runners. This is for runners that print no names of tests.

use std::path::Path;

use super::TestFile;
use crate::files::{self, Tree};
use crate::plan::{self, Kind, Runner, Step, StepSettings};
use crate::report_files::Snapshot;
use crate::{Invocation, text};

/// The build tags that can hold on a host without `-tags`.
const IMPLIED_TAGS: &str = "linux unix amd64 arm64 arm 386 riscv64 ppc64le s390x gc gccgo cgo race msan asan";

/// Only `true` is certain.
pub(super) fn is_left_out(file: &TestFile<'_>, invocation: Invocation<'_>, output: &str) -> bool {
    let tree = Tree { top: invocation.top };
    let extension = file.path.rsplit('.').next().unwrap_or_default();
    let leaves_out = |step: &Step| {
        let Kind::Test(runner) = step.kind else { return false };
        match runner {
            Runner::Unittest if extension == "py" => {
                (!has_test_case(file.source) || is_not_loaded(file.path, step, tree))
                    && !may_be_loaded_indirectly(file.path, tree)
            }
            Runner::Go if extension == "go" => {
                needs_other_tag(file.source, step, tree) || has_no_package_result(file.path, output, tree)
            }
            Runner::Unittest | Runner::Pytest => extension != "py",
            Runner::Go => true,
            Runner::Cargo => extension != "rs",
            Runner::Node | Runner::Jest | Runner::Vitest | Runner::Mocha => {
                text::is_in(extension, "py go rs")
            }
            Runner::Java => false,
        }
    };
    let steps = Vec::from_iter(plan::steps(invocation).into_iter().filter(Step::may_run_tests));
    !steps.is_empty() && steps.iter().all(leaves_out)
}

/// unittest ignores functions and plain classes, which pytest would run.
fn has_test_case(source: &str) -> bool {
    text::contains_any(source, &["TestCase", "load_tests", "import *"])
        || source.lines().any(|line| line.trim_start().starts_with("class ") && line.contains('('))
}

/// Whether the arguments of unittest or Django neither name the file nor make discovery find it.
fn is_not_loaded(path: &str, step: &Step, tree: Tree<'_>) -> bool {
    let is_django = text::is_in(step.program(), "manage.py django django-admin");
    let has_attached_value = |arg: &str| arg.len() > 2 && text::starts_with_any(arg, &["-s", "-p"]);
    if !(is_django || step.program() == "unittest")
        || step.arguments().iter().any(|word| word.is_dynamic || has_attached_value(&word.text))
    {
        return false;
    }
    let mut labels = Vec::new();
    let mut args = step.args();
    while let Some(arg) = args.next() {
        if text::is_in(arg, "-s -p -t -k --start-directory --pattern --top-level-directory --durations") {
            args.next();
        } else if !arg.starts_with('-') && arg != "discover" {
            labels.push(arg);
        }
    }
    let module = text::base_name(path).trim_end_matches(".py");
    let may_name_file =
        |label: &&str| label.contains(['*', '?', '[']) || label.split(['.', '/']).any(|part| part == module);
    let mut pattern = step.values("-p --pattern").last();
    let mut starts = Vec::new();
    if step.has_option("discover") {
        let start = step.values("-s --start-directory").last().or_else(|| labels.first().copied());
        let start = files::join(&step.scope.dir, start.unwrap_or("."));
        // It can also be the name of a package.
        if !start.is_dir() {
            return false;
        }
        starts.push(start);
        pattern = pattern.or_else(|| labels.get(1).copied());
    } else if labels.iter().any(may_name_file) {
        return false;
    } else if is_django {
        // A label cannot be told from the value of an option, so it only adds to the places.
        starts.push(step.scope.dir.clone());
        for label in labels {
            let named = tree.top.join(path);
            let package = label.replace('.', "/");
            starts.extend(named.ancestors().find(|dir| dir.ends_with(&package)).map(Path::to_owned));
            starts.push(files::join(&step.scope.dir, label));
        }
    } else if labels.is_empty() {
        starts.push(step.scope.dir.clone());
    }
    let pattern = pattern.unwrap_or("test*.py");
    let may_match = pattern.contains(['?', '[']) || text::is_like(text::base_name(path), pattern);
    !(may_match && starts.iter().any(|start| is_discovered(&tree.top.join(path), start)))
}

/// Discovery only enters packages.
fn is_discovered(file: &Path, start: &Path) -> bool {
    let (Ok(file), Ok(start)) = (file.canonicalize(), start.canonicalize()) else { return false };
    let mut between = file.ancestors().skip(1).take_while(|dir| *dir != start);
    file.starts_with(&start) && between.all(|dir| dir.join("__init__.py").is_file())
}

/// Whether another file imports the module, or the project has its own way to find tests.
fn may_be_loaded_indirectly(path: &str, tree: Tree<'_>) -> bool {
    let module = text::base_name(path).trim_end_matches(".py");
    let own = tree.top.join(path);
    let enters = |dir: &Path| {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        !name.starts_with('.') && name != "site-packages"
    };
    let is_other_module = |file: &Path| file != own && file.extension().is_some_and(|end| end == "py");
    let loads = |line: &str| {
        let mut words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
        (line.contains("import") && words.any(|word| word == module))
            || (line.contains("TEST_RUNNER") && !line.contains("DiscoverRunner"))
            || text::contains_any(line, &[".discover(", "loadTestsFromName"])
    };
    let modules = Snapshot::of_matching(tree.top, enters, is_other_module);
    let none = Snapshot::default();
    let mut sources = modules.compared_with(&none).filter_map(|(file, ..)| tree.read(file));
    sources.any(|source| source.lines().any(loads))
}

/// Only a constraint with a single tag is understood.
fn needs_other_tag(source: &str, step: &Step, tree: Tree<'_>) -> bool {
    let mut header = source.lines().take_while(|line| !line.starts_with("package "));
    header.find_map(|line| line.strip_prefix("//go:build ")).map(str::trim).is_some_and(|tag| {
        tag.chars().all(|c| c.is_alphanumeric() || c == '_')
            && !text::is_in(tag, IMPLIED_TAGS)
            && !step.arguments().iter().any(|word| word.is_dynamic)
            && !step.settings(tree).contains(tag)
    })
}

/// `go test` prints a line for each package, also without `-v`.
fn has_no_package_result(path: &str, output: &str, tree: Tree<'_>) -> bool {
    let Some(package) = go_package(&tree.top.join(path), tree) else { return false };
    let has_run_tests = |line: &str| {
        let mut fields = line.split('\t');
        matches!(fields.next(), Some("ok  " | "FAIL"))
            && fields.next().is_some_and(|name| name == package || name == "command-line-arguments")
            && !line.contains("[no test")
    };
    !output.lines().any(has_run_tests)
}

fn go_package(file: &Path, tree: Tree<'_>) -> Option<String> {
    let dir = file.parent()?;
    let root = tree.ancestors(dir).find(|dir| dir.join("go.mod").is_file())?;
    let manifest = tree.read(&root.join("go.mod"))?;
    let module = manifest.lines().find_map(|line| line.trim().strip_prefix("module "))?;
    let module = module.split_whitespace().next()?.trim_matches('"');
    match dir.strip_prefix(root).ok()?.to_str()? {
        "" => Some(module.to_owned()),
        below => Some(format!("{module}/{below}")),
    }
}
