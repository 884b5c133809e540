//! Brings an existing project file up to date. It changes only what CI and the version files have changed since the file's record, so
//! repairs and people's edits stay.

use std::collections::BTreeSet;

use stratavore_settings::project::{self, CheckSettings, Settings, SourceJob, SourceVersion, Sources, Tool};

use crate::gates::{self, Gate};
use crate::layout::Layout;
use crate::render::{check_item, command, excerpt, scalar, tool_value, unrun_item};
use crate::sources::{Difference, install_identity, own_version};
use crate::suites::{Suite, unrun_entry};
use crate::{CHECKS_MAX, Check, Proposal, Reason, Variables, shell};

const COMMANDS: [&str; 2] = ["checks", "commands"];
const SETUP: [&str; 2] = ["workspace", "setup"];
const NOT_RUN: [&str; 2] = ["checks", "not_run"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Update {
    pub text: String,
    /// What was out of date and what became of it, for a person.
    pub changes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UpdateError {
    #[error("{0}")]
    Invalid(String),
    /// A source cannot be read, so its gates are unknown.
    #[error("{0}")]
    Unreadable(String),
    #[error("its layout is too unusual for these edits: {}", .0.join("; "))]
    Layout(Vec<String>),
}

/// What an update may change, and all else.
#[derive(Debug, PartialEq)]
struct Meaning {
    checks: Vec<project::Check>,
    not_run: Vec<project::UnrunSuite>,
    setup: Vec<String>,
    rest: (CheckSettings, Settings),
}

impl Meaning {
    fn of(workspace: &Settings, checks: &CheckSettings) -> Self {
        let mut rest = (checks.clone(), workspace.clone());
        (rest.0.commands, rest.0.details, rest.0.not_run) = Default::default();
        (rest.1.setup, rest.1.steps, rest.1.tools, rest.1.version_files) = Default::default();
        rest.1.servers.values_mut().for_each(|server| server.version = None);
        let setup = workspace.setup_commands().iter().map(|step| step.trim().to_owned()).collect();
        Self { checks: checks.checks().collect(), not_run: checks.not_run.clone(), setup, rest }
    }
}

struct Editor<'a> {
    proposal: &'a Proposal,
    /// `None` for a file that a person or an earlier release wrote.
    record: Option<&'a Sources>,
    workspace: &'a Settings,
    checks: &'a CheckSettings,
    layout: Layout,
    /// What the edited text has to mean.
    expected: Meaning,
    versions: Vec<&'a SourceVersion>,
    added: Vec<&'a Check>,
    changes: Vec<String>,
}

fn parse(text: &str) -> Result<(Settings, CheckSettings), UpdateError> {
    let workspace = Settings::parse(text.as_bytes()).map_err(|error| UpdateError::Invalid(error.why))?;
    Ok((workspace, CheckSettings::parse(text.as_bytes()).map_err(UpdateError::Invalid)?))
}

/// Whether a check is this command of CI, apart from the variables before it.
fn is_unedited(check: &project::Check, command: &str) -> bool {
    if let Some((dir, rest)) = command.strip_prefix("npm --prefix ").and_then(|rest| rest.split_once(' '))
        && is_unedited(check, &format!("cd {dir} && npm {rest}"))
    {
        return true;
    }
    let (dir, run) = gates::split_command(command);
    let own = gates::one_line(&check.run);
    let is_variables = |start: &str| {
        let mut words = start.split(' ').filter(|word| !word.is_empty());
        (start.is_empty() || start.ends_with(' ')) && words.all(|word| shell::assignment(word).is_some())
    };
    check.command() == command
        || check.dir.as_deref().unwrap_or_default() == dir && own.strip_suffix(run).is_some_and(is_variables)
}

/// Whether a check has this command of CI among its words, in the same directory.
fn has_words(check: &project::Check, command: &str) -> bool {
    let (dir, run) = gates::split_command(command);
    let own = format!(" {} ", gates::one_line(&check.command()));
    gates::split_command(own.trim()).0 == dir && own.contains(&format!(" {run} "))
}

/// Replaces checks, each given by its place, with entries for their suites under `not_run`. `None` if the layout is too unusual.
#[must_use]
pub fn with_failing_checks_listed(text: &str, failing: &[(usize, String)]) -> Option<String> {
    let (workspace, checks) = parse(text).ok()?;
    let mut expected = Meaning::of(&workspace, &checks);
    let mut layout = Layout::new(text);
    layout.nest_list(COMMANDS[0], COMMANDS[1]);
    for at in (0..expected.checks.len()).rev() {
        let Some((_, suite)) = failing.iter().find(|(place, _)| *place == at) else { continue };
        layout.remove_item(&COMMANDS, at);
        expected.checks.remove(at);
        if expected.not_run.iter().all(|entry| entry.suite != *suite) {
            let (entry, list) = (unrun_entry(suite, &Reason::Fails), layout.entry(&NOT_RUN));
            layout.append(list, &unrun_item(&entry));
            expected.not_run.push(entry);
        }
    }
    let new = layout.text();
    let (workspace, checks) = parse(&new).ok()?;
    (Meaning::of(&workspace, &checks) == expected).then_some(new)
}

impl Proposal {
    /// The `existing` file with the sections that it lacks, the differences from its record, and a new record.
    pub fn update(&self, existing: &str) -> Result<Update, UpdateError> {
        let text = self.render(existing);
        let (workspace, checks) = parse(&text)?;
        let read = Sources::parse(text.as_bytes());
        let (record, nothing) = (read.as_ref().ok().and_then(Option::as_ref), Sources::default());
        let differences = self.differences(record.unwrap_or(&nothing), &workspace);
        let is_new = !project::has_setup(existing.as_bytes());
        let needs_record = match &read {
            Ok(Some(_)) => !differences.is_empty(),
            Ok(None) if is_new => project::has_setup(text.as_bytes()),
            Ok(None) => self.record(&workspace) != nothing,
            Err(_) => true,
        };
        if !needs_record {
            return Ok(Update { text, changes: Vec::new() });
        }
        let mut editor = Editor {
            proposal: self,
            record,
            workspace: &workspace,
            checks: &checks,
            layout: Layout::new(&text),
            expected: Meaning::of(&workspace, &checks),
            versions: Vec::new(),
            added: Vec::new(),
            changes: Vec::new(),
        };
        if is_new {
            return editor.finish();
        }
        editor.apply(&differences)?;
        if record.is_none() {
            editor.changes.push("it has no valid record of its sources; one is added, so that results can tell when they change".into());
        }
        editor.finish()
    }

    /// This proposal's commands for the `failed` checks of a file with these variables, which may spell them differently.
    #[must_use]
    pub fn own_commands(&self, failed: &[String], variables: &Variables) -> Vec<String> {
        let checks = self.checks.iter().zip(self.check_commands());
        let has_failed = |(check, own): &(&Check, String)| {
            failed.contains(own) || failed.contains(&check.written(variables).command())
        };
        checks.filter(has_failed).map(|(_, own)| own).collect()
    }
}

impl<'a> Editor<'a> {
    fn apply(&mut self, differences: &[Difference<'a>]) -> Result<(), UpdateError> {
        // Removals come first, to make room for checks.
        let (removals, others): (Vec<_>, Vec<_>) =
            differences.iter().partition(|one| matches!(one, Difference::RemovedGate { .. }));
        for difference in removals.into_iter().chain(others) {
            let outcome = match *difference {
                Difference::Unreadable(why) => return Err(UpdateError::Unreadable(why.into())),
                Difference::NewGate(gate) => self.add_gate(gate),
                Difference::RemovedGate { job, command } => self.remove_gate(job, command),
                Difference::Version(found) => self.change_version(found),
                Difference::NewInstall(_) | Difference::RemovedInstall(_) => continue,
            };
            // Without a record, most of what seems new has always been there.
            match outcome {
                "" if self.record.is_none() => {}
                "" => self.changes.push(format!("{difference}; only the record changes")),
                _ => self.changes.push(format!("{difference}; {outcome}")),
            }
        }
        let unrecorded = if self.record.is_none() { &self.proposal.versions[..] } else { &[] };
        for found in unrecorded {
            let is_referable =
                Tool::from_key(&found.name).is_some_and(|tool| tool.has_version_file(&found.file));
            if is_referable
                && own_version(self.workspace, &found.name).as_ref() == Some(&found.version)
                && self.is_copy(&found.name)
            {
                self.set_version(found);
                self.changes.push(format!(
                    "the version of {} is a copy; it now refers to {}",
                    found.name, found.file
                ));
            }
        }
        self.add_setup();
        // A file without a record may install in any way.
        let has_record = self.record.is_some();
        for difference in differences.iter().filter(|_| has_record) {
            let outcome = match *difference {
                Difference::NewInstall(identity) => self.add_install(identity),
                Difference::RemovedInstall(identity) => self.remove_install(identity),
                _ => "",
            };
            if !outcome.is_empty() {
                self.changes.push(format!("{difference}; {outcome}"));
            }
        }
        Ok(())
    }

    /// The place in the file's setup of the step that is this command of CI.
    fn find_step(&self, identity: &str) -> Option<usize> {
        self.expected.setup.iter().position(|run| {
            let own = install_identity(run);
            let (dir, run) = gates::split_command(&own);
            let run = run
                .strip_prefix("export ")
                .and_then(|rest| rest.split_once(" && "))
                .map_or(run, |(_, run)| run);
            is_unedited(&project::Check { dir: Some(dir.into()), ..project::Check::plain(run) }, identity)
        })
    }

    /// The new step follows the one that it follows in CI.
    fn add_install(&mut self, identity: &str) -> &'static str {
        let steps = &self.proposal.setup;
        let Some(at) = steps.iter().position(|step| step.identity() == identity) else { return "" };
        let run = self.proposal.step_commands_with(&steps[at..=at], &self.workspace.env).concat();
        if self.find_step(identity).is_some() || self.expected.setup.iter().any(|old| old.contains(&run)) {
            return "";
        }
        let after = steps[..at].iter().filter_map(|step| self.find_step(&step.identity())).max();
        let place = after.map_or(if at == 0 { 0 } else { self.expected.setup.len() }, |after| after + 1);
        self.layout.insert_item(&SETUP, place, &command("-", &run));
        self.expected.setup.insert(place, run);
        "it is added to the setup"
    }

    fn remove_install(&mut self, identity: &str) -> &'static str {
        // The manifests may ask for the same step, and so may a check that stays.
        let keeps_checks = self.proposal.gates.is_empty();
        if keeps_checks || self.proposal.setup.iter().any(|step| step.identity() == identity) {
            return "its step stays";
        }
        let Some(at) = self.find_step(identity) else {
            return "no step of the setup is exactly that command, so remove its step yourself if it has one";
        };
        self.layout.remove_item(&SETUP, at);
        self.expected.setup.remove(at);
        "its step is removed"
    }

    /// Whether a file without a record already runs or lists a gate.
    fn accounts_for(&self, gate: &Gate) -> bool {
        let names = gates::suite_names(&gate.file, gate.job.as_deref(), &gate.command);
        // A job's name stands only for its tests.
        let is_main_test = gate.is_test && !gate.command.starts_with(gates::ON_DATABASE);
        let is_its_name = |name: &&String| **name == gate.suite || (is_main_test && names.contains(name));
        let is_named = |name: &String| {
            !Suite { name: name.clone(), command: None, is_test: true }.checks_in(self.checks).is_empty()
        };
        self.checks.not_run.iter().any(|entry| is_its_name(&&entry.suite))
            || names.iter().filter(is_its_name).any(is_named)
            || self.checks.checks().any(|check| has_words(&check, &gate.command))
    }

    /// This and the next two return what they have done, or nothing.
    fn add_gate(&mut self, gate: &Gate) -> &'static str {
        if self.record.is_none() && self.accounts_for(gate) {
            return "";
        }
        let proposal = self.proposal;
        let mut reason = proposal.not_run.get(&gate.suite);
        let mut outcome = "";
        for (check, own) in proposal.checks.iter().zip(proposal.check_commands()) {
            let written = check.written(&self.workspace.env);
            let is_same = |old: &project::Check| [&own, &written.command()].contains(&&old.command());
            if check.gate.as_ref() != Some(gate)
                || self.expected.checks.iter().any(is_same)
                || self.checks.checks().any(|old| is_unedited(&old, &gate.command))
            {
                continue;
            }
            if self.expected.checks.len() >= CHECKS_MAX {
                reason = Some(&Reason::TooManyChecks);
                continue;
            }
            self.append(COMMANDS, &check_item(&written));
            self.expected.checks.push(written);
            self.added.push(check);
            outcome = "it is added as a check";
        }
        if let Some(reason) =
            reason.filter(|_| self.expected.not_run.iter().all(|entry| entry.suite != gate.suite))
        {
            let entry = unrun_entry(&gate.suite, reason);
            self.append(NOT_RUN, &unrun_item(&entry));
            self.expected.not_run.push(entry);
            outcome = "it is listed as not run";
        }
        outcome
    }

    fn remove_gate(&mut self, job: &SourceJob, command: &str) -> &'static str {
        let names = gates::suite_names(&job.file, job.job.as_deref(), command);
        let is_current = |name: &String| self.proposal.not_run.contains_key(name);
        // A job's name stays while the job has other gates, because it may stand for those.
        let has_others = job
            .commands
            .iter()
            .any(|other| self.proposal.gates.iter().any(|gate| gate.is_test && gate.command == *other));
        let names = &names[usize::from(has_others)..];
        let listed = self
            .expected
            .not_run
            .iter()
            .position(|entry| names.contains(&entry.suite) && !is_current(&entry.suite));
        if let Some(at) = listed {
            self.layout.remove_item(&NOT_RUN, at);
            self.expected.not_run.remove(at);
            return "its entry under not_run is removed";
        }
        // Without CI, the manifests may ask for the same check.
        let is_still_wanted = self
            .proposal
            .checks
            .iter()
            .any(|check| is_unedited(&check.written(&self.workspace.env), command));
        let has_successor =
            self.expected.checks.len() > 1 || self.proposal.checks.iter().any(|check| check.gate.is_some());
        match self.expected.checks.iter().position(|check| is_unedited(check, command)) {
            Some(at) if !is_still_wanted && has_successor => {
                self.layout.nest_list(COMMANDS[0], COMMANDS[1]);
                self.layout.remove_item(&COMMANDS, at);
                self.expected.checks.remove(at);
                "its check is removed"
            }
            Some(_) => "its check stays",
            None if job.job.is_none() => "",
            None => "no check has exactly that command, so remove its check yourself if it has one",
        }
    }

    fn change_version(&mut self, found: &'a SourceVersion) -> &'static str {
        let own = own_version(self.workspace, &found.name);
        let tool = Tool::from_key(&found.name);
        let is_unedited =
            match self.record.map(|record| record.versions.iter().find(|old| old.name == found.name)) {
                Some(Some(old)) => own.as_ref() == Some(&old.version),
                Some(None) => {
                    tool.is_some_and(|tool| own.is_none() || self.workspace.version_files.contains_key(&tool))
                }
                None => self.is_copy(&found.name),
            };
        if is_unedited {
            self.set_version(found);
            "the version is updated"
        } else if own.is_some() {
            "the file names another version, which stays unless you change it"
        } else {
            "the file names no version of it, and stays so unless you add one"
        }
    }

    /// Release 0.6.0 wrote the source of each version in a comment.
    fn is_copy(&self, name: &str) -> bool {
        let mut layout = Layout::new(&self.layout.text());
        let Some((tool, at)) = Tool::from_key(name).zip(layout.find(&["workspace", "tools", name])) else {
            return false;
        };
        let source = layout.comment(at);
        tool.has_version_file(source) || crate::pattern::is_in(source, ".*.yml .*.yaml")
    }

    fn set_version(&mut self, found: &'a SourceVersion) {
        let name = found.name.as_str();
        let (at, value) = match Tool::from_key(name) {
            Some(tool) => (
                self.layout.entry(&["workspace", "tools", name]),
                tool_value(tool, &found.file, &found.version),
            ),
            None => {
                // The version is either the server's value or one of its keys.
                let has_keys = Layout::new(&self.layout.text())
                    .find(&["workspace", "services", name, "version"])
                    .is_some();
                let path = ["workspace", "services", name, "version"];
                (self.layout.entry(&path[..3 + usize::from(has_keys)]), scalar(&found.version))
            }
        };
        at.into_iter().for_each(|at| self.layout.set(at, &value));
        self.versions.push(found);
    }

    /// Adds the steps that only new jobs need. A file that shares no gate with CI has a setup of its own.
    fn add_setup(&mut self) {
        let (new, old): (Vec<_>, Vec<_>) =
            self.proposal.checks.iter().partition(|check| self.added.contains(check));
        if self.record.is_none() && old.iter().all(|check| check.gate.is_none()) {
            return;
        }
        let recorded = BTreeSet::from_iter(
            self.record.iter().flat_map(|record| &record.gates).filter_map(|job| job.job.as_ref()),
        );
        let is_recorded = |check: &Check| {
            check.gate.as_ref().and_then(|gate| gate.job.as_ref()).is_some_and(|job| recorded.contains(job))
        };
        let mut origins =
            BTreeSet::from_iter(new.iter().filter(|check| !is_recorded(check)).map(|check| &check.origin));
        origins.retain(|origin| old.iter().all(|check| check.origin != **origin));
        let proposal = self.proposal;
        for step in
            proposal.setup.iter().filter(|step| step.needed_by.iter().all(|origin| origins.contains(origin)))
        {
            let run = proposal.step_commands_with(std::slice::from_ref(step), &self.workspace.env).concat();
            if !self.expected.setup.iter().any(|old| old.contains(&run)) {
                let list = self.layout.entry(&SETUP);
                self.layout.append(list, &command("-", &run));
                self.changes
                    .push(format!("a new job needs `{}`; it is added to the setup", excerpt(&run, 70)));
                self.expected.setup.push(run);
            }
        }
    }

    fn append(&mut self, path: [&str; 2], lines: &[String]) {
        self.layout.nest_list(COMMANDS[0], COMMANDS[1]);
        let list = self.layout.entry(&path);
        self.layout.append(list, lines);
    }

    fn finish(self) -> Result<Update, UpdateError> {
        let has_version = |workspace: &Settings, found: &SourceVersion| {
            own_version(workspace, &found.name).is_some_and(|own| own == found.file || own == found.version)
        };
        let is_as_expected = |(workspace, checks): (Settings, CheckSettings)| {
            Meaning::of(&workspace, &checks) == self.expected
                && self.versions.iter().all(|found| has_version(&workspace, found))
        };
        match self
            .proposal
            .with_record(&self.layout.text())
            .filter(|text| parse(text).is_ok_and(is_as_expected))
        {
            Some(text) => Ok(Update { text, changes: crate::unique(self.changes) }),
            None => Err(UpdateError::Layout(self.changes)),
        }
    }
}
