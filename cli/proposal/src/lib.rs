//! Derives a [`Proposal`] from the files of a repository, for `stratavore init`. It translates the CI jobs that gate a pull
//! request, and uses manifests for the packages that those do not test. Nothing here runs a program or asks a model, so a
//! proposal is a guess until it has passed in a sandbox.

mod ci;
mod commands;
mod containers;
mod destinations;
mod dotenv;
mod draft;
mod effects;
mod fallback;
mod gates;
mod inputs;
mod installers;
mod known_failures;
mod layout;
mod omission;
mod packages;
mod pattern;
mod preview;
mod render;
mod reports;
mod revise;
mod script;
mod server_variables;
mod servers;
mod services;
mod shell;
mod sources;
mod stacks;
mod suites;
#[cfg(test)]
mod tests;
mod translate;
mod tree;
mod update;
mod versions;

use std::collections::{BTreeMap, BTreeSet};

use stratavore_settings::project::{SourceVersion, Tool};

pub use self::containers::{Devcontainer, Services, needs_of_compose};
pub use self::draft::{DEFAULT_COST_LIMIT, Draft, NOTHING_FOUND, NewFiles, with_stored_setup};
pub use self::gates::Gate;
pub use self::known_failures::{with_known_failures, with_waivers};
pub use self::omission::{Omission, Reason};
pub use self::packages::{Language, Package};
pub use self::preview::PreviewServer;
pub use self::render::OMISSIONS_HEADING;
pub use self::script::Script;
pub use self::servers::Unapplied;
pub use self::services::{COMPOSE_FILE, unreachable_in};
pub use self::sources::{Comparison, compare, outdated};
pub use self::suites::Suite;
pub use self::tree::{FILE_BYTES_MAX, ReadFile};
use self::tree::{Tree, is_within};
pub use self::update::{Update, UpdateError, with_failing_checks_listed};
pub use self::versions::{Pin, read_version_files};

/// `.stratavore.yaml` takes 16.
const CHECKS_MAX: usize = 16;
/// No text grows beyond this when its variables are expanded.
const TEXT_BYTES_MAX: usize = 16 << 10;

/// Entries for a project's list of destinations, each with the file that needs it.
pub type Destinations = BTreeMap<String, String>;
pub type Variables = BTreeMap<String, String>;

/// What a repository seems to need in `.stratavore.yaml` and of its project.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Proposal {
    /// The value of `checks.port`.
    pub port: Option<bool>,
    pub tools: BTreeMap<Tool, Pin>,
    /// System packages, by their Debian names.
    pub packages: BTreeSet<String>,
    pub browsers: BTreeSet<String>,
    pub setup: Vec<Step>,
    /// The files that decide what the setup makes. It is empty unless all of them are known.
    pub inputs: BTreeSet<String>,
    /// The steps that need the services.
    pub refresh: Vec<Step>,
    pub checks: Vec<Check>,
    /// The checks that were given up, because they fail on the unchanged repository.
    pub failing: Vec<String>,
    /// All gates of CI, whether they run or not. Like `versions`, they stay as they were found when the proposal is revised.
    pub gates: Vec<Gate>,
    pub versions: Vec<SourceVersion>,
    /// What identifies each step of the setup that comes from CI.
    pub installs: Vec<String>,
    /// The file has checks already, so each of these may be given up.
    pub extends_checks: bool,
    /// The gates of CI that no check runs, by name.
    pub not_run: BTreeMap<String, Reason>,
    /// Why the jobs that are tried without their containers cannot have them.
    pub missing_containers: Option<Reason>,
    /// The files of all CI systems, including those that are not translated.
    pub ci_files: Vec<String>,
    /// The repository lints its YAML files with yamllint, whose rules no tool can apply.
    pub has_yamllint: bool,
    /// The repository has a web server, which the proposed setup does not install.
    pub lacks_preview: bool,
    /// The browser opens the first one.
    pub preview: Vec<PreviewServer>,
    pub services: Option<Services>,
    pub devcontainer: Option<Devcontainer>,
    /// Lines of YAML for the end of the `workspace` section, without that section's indentation.
    pub extra_workspace_lines: Vec<String>,
    /// The repository's own packages.
    pub layout: Vec<Package>,
    pub destinations: Destinations,
    /// The files from which it was derived.
    pub sources: BTreeSet<String>,
    /// Problems with those files.
    pub notes: BTreeSet<String>,
    pub omitted: Vec<Omission>,
}

/// The CI job or the manifest that a command comes from.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    pub name: String,
    pub is_job: bool,
    pub needs_services: bool,
    /// The names of its services that cannot run without Docker.
    pub containers: Vec<String>,
    /// Whether it also has a service that can.
    pub has_servers: bool,
    /// What the job does before its last check, and the proposal does not.
    pub lost_steps: Vec<Omission>,
    /// Whether its commands expect a writable Python environment on `PATH`.
    pub needs_virtualenv: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub script: Script,
    pub needed_by: BTreeSet<Origin>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    pub script: Script,
    /// The command as it was before it got options for coverage. It is tried next if the check fails.
    pub without_coverage: Option<String>,
    pub role: Role,
    pub purpose: Purpose,
    pub paths: Vec<String>,
    pub covers: BTreeSet<Package>,
    pub origin: Origin,
    /// `None` if it comes from a manifest.
    pub gate: Option<Gate>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It runs a package's main tests. If it fails, only a coding agent or a person can find another command.
    Test,
    /// A lint, a build or further tests, which often fail only because something differs from CI here.
    Optional,
}

/// From the most important to the least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    Test,
    Build,
    Lint,
    BrowserTest,
}

impl Check {
    fn new(run: impl Into<String>, purpose: Purpose) -> Self {
        let role = if purpose == Purpose::Test { Role::Test } else { Role::Optional };
        Self {
            script: Script::new("", run),
            without_coverage: None,
            role,
            purpose,
            paths: Vec::new(),
            covers: BTreeSet::new(),
            origin: Origin::default(),
            gate: None,
        }
    }

    fn test(run: impl Into<String>) -> Self {
        Self::new(run, Purpose::Test)
    }

    fn is_required(&self) -> bool {
        self.role != Role::Optional
    }

    fn tests(&self, package: &Package) -> bool {
        self.purpose == Purpose::Test && self.covers.contains(package)
    }
}

impl Proposal {
    /// `paths` are those of all files that git does not ignore.
    #[must_use]
    pub fn of(paths: &BTreeSet<String>, read: ReadFile<'_>) -> Self {
        let tree = Tree::new(paths, read);
        let mut proposal = Self::of_ci_and_manifests(&tree);
        proposal.devcontainer = containers::devcontainer(&tree);
        tree.renew_budget();
        proposal.preview = preview::find(&tree, &proposal);
        reports::adapt_checks(&mut proposal, &tree);
        proposal.inputs = inputs::of_setup(&tree, &proposal);
        proposal.has_yamllint = tree.top().files().any(|path| path.starts_with(".yamllint"))
            || proposal.checks.iter().any(|check| check.script.run.contains("yamllint"));
        (proposal.sources, proposal.notes, proposal.omitted) = tree.into_findings();
        proposal.lacks_preview = proposal.notes.iter().any(|note| note.ends_with(preview::NOT_INSTALLED));
        proposal.fit_into_file();
        proposal
    }

    /// The part that finds the commands, the gates and the versions.
    fn of_ci_and_manifests(tree: &Tree<'_>) -> Self {
        let mut proposal = Self { layout: packages::find(tree), ..Self::default() };
        let pins = versions::of_files(tree, &proposal.layout);
        let jobs = ci::jobs(tree, &pins);
        tree.renew_budget();
        let mut installed = translate::add_jobs(&mut proposal, tree, &jobs);
        tree.renew_budget();
        fallback::add_untested(&mut proposal, tree, &mut installed);
        installed.move_pinned_linters_last(&mut proposal);
        proposal.tools = versions::choose(tree, &proposal, &installed.languages, pins, &jobs);
        proposal.versions = proposal.found_versions();
        proposal.installs = proposal.found_installs();
        proposal.ci_files = ci::files(tree, &jobs);
        let mut gates = Vec::from_iter(proposal.checks.iter().filter_map(|check| check.gate.clone()));
        for (gate, reason) in tree.take_unrun_gates() {
            proposal.not_run.entry(gate.suite.clone()).or_insert(reason);
            gates.push(gate);
        }
        if let Some(gate) = ci::pre_commit_ci::gate(tree, &gates) {
            proposal.not_run.insert(gate.suite.clone(), Reason::OtherSystem);
            proposal.ci_files.push(gate.file.clone());
            gates.push(gate);
        }
        proposal.gates = gates::bounded(gates);
        proposal
    }

    #[must_use]
    pub fn has_tests(&self) -> bool {
        self.checks.iter().any(Check::is_test)
    }

    /// The directories of the packages that no check covers.
    #[must_use]
    pub fn unchecked(&self) -> Vec<String> {
        let covered = Vec::from_iter(self.checks.iter().flat_map(|check| &check.covers));
        let dirs = self.layout.iter().map(|package| &package.dir);
        let all =
            unique(dirs.filter(|dir| {
                !dir.is_empty() && !covered.iter().any(|package| is_within(&package.dir, dir))
            }));
        all.iter()
            .filter(|dir| !all.iter().any(|outer| outer != *dir && is_within(dir, outer)))
            .map(|dir| (*dir).clone())
            .collect()
    }
}

/// The data of a YAML text. `None` if it is invalid.
#[must_use]
pub fn yaml_value(text: &str) -> Option<serde_json::Value> {
    serde_saphyr::from_str(text).ok()
}

/// Adds a step unless the list has it, and records who needs it.
fn add_step(steps: &mut Vec<Step>, script: Script, origin: &Origin) {
    match steps.iter_mut().find(|step| step.script.is_same_command(&script)) {
        Some(step) => drop(step.needed_by.insert(origin.clone())),
        None => steps.push(Step { script, needed_by: [origin.clone()].into() }),
    }
}

/// Keeps the first of each.
fn unique<T: Ord + Clone>(all: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    all.into_iter().filter(|item| seen.insert(item.clone())).collect()
}
