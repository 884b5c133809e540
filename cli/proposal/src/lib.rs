//! Derives a [`Proposal`] from the files of a repository, for `stratavore init`. Nothing here runs a program or asks a model, so a
//! proposal is a guess until it has passed in a sandbox.

mod ci;
mod containers;
mod destinations;
mod known_failures;
mod render;
mod stacks;
#[cfg(test)]
mod tests;
mod tree;

use std::collections::{BTreeMap, BTreeSet};

pub use self::containers::{Devcontainer, Services};
pub use self::known_failures::with_known_failures;
use self::stacks::Stack;
use self::tree::{Dir, Tree};
pub use self::tree::{FILE_BYTES_MAX, ReadFile};

/// `.stratavore.yaml` takes 16.
const CHECKS_MAX: usize = 16;
const PACKAGES_MAX: usize = 4;

/// Entries for a project's list of destinations, each with the file that needs it.
pub type Destinations = BTreeMap<String, String>;

/// What a repository seems to need in `.stratavore.yaml` and of its project.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Proposal {
    /// The lines of `workspace.setup`.
    pub setup: Vec<String>,
    pub checks: Vec<Check>,
    /// The checks that were given up, because they fail on the unchanged repository.
    pub failing: Vec<String>,
    pub services: Option<Services>,
    pub devcontainer: Option<Devcontainer>,
    pub destinations: Destinations,
    /// The files from which it was derived.
    pub sources: BTreeSet<String>,
    /// What was found and could not be used.
    pub notes: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    pub command: String,
    pub role: Role,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// It runs the tests. `simpler` takes its place if it fails.
    Test { simpler: Option<String> },
    /// A lint or a build, which often fails only because a tool has another version here.
    Optional,
}

impl Check {
    fn test(command: impl Into<String>) -> Self {
        Self { command: command.into(), role: Role::Test { simpler: None } }
    }

    /// `preferred` if there is one, and otherwise or after its failure `usual`.
    fn test_or(preferred: Option<String>, usual: impl Into<String>) -> Self {
        let usual = usual.into();
        match preferred.filter(|command| *command != usual) {
            Some(command) => Self { command, role: Role::Test { simpler: Some(usual) } },
            None => Self::test(usual),
        }
    }

    fn optional(command: impl Into<String>) -> Self {
        Self { command: command.into(), role: Role::Optional }
    }

    fn is_test(&self) -> bool {
        self.role != Role::Optional
    }

    fn prefix(&mut self, prefix: &str) {
        self.command.insert_str(0, prefix);
        if let Role::Test { simpler: Some(simpler) } = &mut self.role {
            simpler.insert_str(0, prefix);
        }
    }
}

impl Proposal {
    /// `paths` are those of all files that git does not ignore.
    #[must_use]
    pub fn of(paths: &BTreeSet<String>, read: ReadFile<'_>) -> Self {
        let tree = Tree::new(paths, read);
        let jobs = ci::jobs(&tree);
        let mut proposal = Self::default();
        for (dir, stack) in packages(&tree, &jobs) {
            proposal.add(dir, stack);
        }
        if !proposal.has_tests() {
            proposal.checks.extend(stacks::test_script(tree.top()));
        }
        proposal.devcontainer = containers::devcontainer(&tree);
        let with_services = jobs.iter().find(|job| !job.services.is_empty());
        proposal.services = containers::of_compose_file(&tree);
        if let Some(job) = with_services.filter(|_| proposal.services.is_none()) {
            proposal.services = containers::of_job(&tree, job);
            let tests = proposal.checks.iter_mut().filter(|check| check.is_test());
            tests.for_each(|check| check.prefix(&job.exports()));
        }
        for check in proposal.checks.split_off(proposal.checks.len().min(CHECKS_MAX)) {
            tree.note(format!(
                "`{}` is left out, since a file has at most {CHECKS_MAX} checks",
                check.command
            ));
        }
        ci::note_system_packages(&tree, &jobs);
        (proposal.sources, proposal.notes) = tree.into_findings();
        proposal
    }

    fn add(&mut self, dir: Dir<'_>, mut stack: Stack) {
        if !dir.path.is_empty() {
            let prefix = format!("cd {} && ", quote(&format!("./{}", dir.path)));
            stack.setup.iter_mut().for_each(|line| *line = format!("({prefix}{line})"));
            stack.checks.iter_mut().for_each(|check| check.prefix(&prefix));
        }
        self.setup = unique([std::mem::take(&mut self.setup), stack.tools, stack.setup].concat());
        self.checks.extend(stack.checks);
        self.destinations.insert(stack.registry.into(), dir.join(stack.manifest));
        self.destinations.extend(destinations::named_in(dir));
    }

    #[must_use]
    pub fn has_tests(&self) -> bool {
        self.checks.iter().any(Check::is_test)
    }

    /// The proposal to try after these checks have failed. There is none if that would give up tests, or the last check.
    #[must_use]
    pub fn without(&self, failed: &[String]) -> Option<Self> {
        let mut next = Self { checks: Vec::new(), ..self.clone() };
        for check in &self.checks {
            if !failed.contains(&check.command) {
                next.checks.push(check.clone());
                continue;
            }
            if let Role::Test { simpler } = &check.role {
                next.checks.push(Check::test(simpler.as_ref()?));
            }
            next.failing.push(check.command.clone());
        }
        (next != *self && !next.checks.is_empty()).then_some(next)
    }
}

/// The stacks at the top. Only if they have no tests, those of the directories below count too.
fn packages<'a>(tree: &'a Tree<'a>, jobs: &[ci::Job]) -> Vec<(Dir<'a>, Stack)> {
    let of =
        |dir: Dir<'a>| stacks::detect(dir, &ci::commands_in(jobs, dir.path)).map(move |stack| (dir, stack));
    let has_tests = |(_, stack): &(Dir<'a>, Stack)| stack.checks.iter().any(Check::is_test);
    let mut all = Vec::from_iter(of(tree.top()));
    let below = tree.directories_with(&stacks::MANIFESTS);
    if all.iter().any(has_tests) {
        let is_other =
            |dir: &Dir<'_>| stacks::MANIFESTS.iter().any(|name| dir.has(name) && !tree.top().has(name));
        for dir in below.into_iter().filter(is_other).take(PACKAGES_MAX) {
            tree.note(format!("{} is a package of its own, and gets no setup and no checks", dir.path));
        }
    } else {
        if below.len() > PACKAGES_MAX {
            tree.note(format!("only the first {PACKAGES_MAX} of {} packages are set up", below.len()));
        }
        all.extend(below.into_iter().take(PACKAGES_MAX).flat_map(of));
    }
    // A manifest without tests beside one with tests is mostly for a formatter or the documents.
    let tested = BTreeSet::from_iter(all.iter().filter(|found| has_tests(found)).map(|(dir, _)| dir.path));
    all.retain(|found| {
        let is_kept = has_tests(found) || !tested.contains(found.0.path);
        if !is_kept {
            tree.note(format!("{} is not installed, since it has no tests", found.0.join(found.1.manifest)));
        }
        is_kept
    });
    all
}

/// One word of a shell command, on one line.
fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=@,+".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.into();
    }
    format!("'{}'", word.replace(render::is_unprintable, " ").replace('\'', r"'\''"))
}

fn join(words: &[impl AsRef<str>]) -> String {
    Vec::from_iter(words.iter().map(|word| quote(word.as_ref()))).join(" ")
}

/// Keeps the first of each.
fn unique<T: Ord + Clone>(all: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    all.into_iter().filter(|item| seen.insert(item.clone())).collect()
}
