//! A *draft* is a valid `.stratavore.yaml` that has not been proved or written yet.

use std::collections::BTreeMap;

use stratavore_settings::project::{
    CheckSettings, NAME, PreviewSettings, ProjectFile, Settings, Sources, has_setup,
};

use crate::layout::Layout;
use crate::{Proposal, UpdateError, yaml_value};

pub const NOTHING_FOUND: &str = "no known manifest, lock file or test script was found";
/// Only a new file gets a limit.
const COST_LIMIT: &str =
    "quotas:\n  # A task pauses and asks when it has spent this many dollars.\n  max_cost_per_task: 25\n";

/// In millionths of a dollar: the limit that a new file names.
pub const DEFAULT_COST_LIMIT: u64 = 25_000_000;

/// The contents of files to create beside `.stratavore.yaml`, by name.
pub type NewFiles = BTreeMap<String, String>;

#[derive(Debug, Clone, Default)]
pub struct Draft {
    pub text: String,
    pub project: ProjectFile,
    pub workspace: Settings,
    pub checks: CheckSettings,
    pub preview: Option<PreviewSettings>,
    pub sources: Option<Sources>,
    pub new_files: NewFiles,
}

/// The repository's `own` file, which may be empty, completed with the project's `stored` setup unless it has one itself.
#[must_use]
pub fn with_stored_setup(own: &str, stored: &str) -> String {
    if own.trim().is_empty() {
        return stored.into();
    }
    if stored.is_empty() || has_setup(own.as_bytes()) {
        return own.into();
    }
    // The stored file may have been made from an earlier version of the repository's.
    let mut setup = Layout::new(stored);
    for section in ["project", "quotas", "claude"] {
        if let Some(at) = setup.find(&[section]) {
            setup.remove(at);
        }
    }
    let is_repeated = |line: &str| !line.starts_with(' ') && own.lines().any(|other| other == line);
    let mut text = format!("{}\n", own.trim_end());
    for line in setup.text().lines().filter(|line| !is_repeated(line)) {
        text += line;
        text.push('\n');
    }
    text
}

impl Draft {
    /// The `existing` file, which may be empty, with what the proposal adds to it.
    pub fn of(proposal: &Proposal, existing: &str, mut new_files: NewFiles) -> Result<Self, UpdateError> {
        Self::parse(existing.into(), NewFiles::new()).map_err(UpdateError::Invalid)?;
        if let Some(services) = proposal.compose()
            && let Some(content) = &services.new_content
        {
            new_files.entry(services.file.clone()).or_insert_with(|| content.clone());
        }
        let mut text = proposal.update(existing)?.text;
        if existing.is_empty() && !text.is_empty() {
            text += COST_LIMIT;
        }
        Self::parse(text, new_files).map_err(UpdateError::Invalid)
    }

    /// Reads it as a node and a host will. The error says what they would refuse.
    pub fn parse(text: String, mut new_files: NewFiles) -> Result<Self, String> {
        let workspace = Settings::parse(text.as_bytes()).map_err(|error| error.to_string())?;
        let mut project = ProjectFile::from_bytes(text.as_bytes())?;
        project.warnings.clear();
        new_files.retain(|name, _| {
            workspace.ca_file.as_ref() == Some(name)
                || workspace.services.iter().any(|services| services.files.contains(name))
        });
        let preview = PreviewSettings::parse(text.as_bytes()).map_err(|error| error.to_string())?;
        Ok(Self {
            project,
            preview,
            checks: CheckSettings::parse(text.as_bytes())?,
            sources: Sources::parse(text.as_bytes()).ok().flatten(),
            new_files,
            workspace,
            text,
        })
    }

    /// All its files by name, including the project file.
    #[must_use]
    pub fn files(&self) -> NewFiles {
        let mut files = self.new_files.clone();
        files.insert(NAME.into(), self.text.clone());
        files
    }

    /// Adds the default cost limit, if the `original` had that or was empty. A model often writes the file anew.
    #[must_use]
    pub fn with_cost_limit_of(self, original: &Self) -> Self {
        if self.project.cost_per_task.is_some()
            || !(original.text.is_empty() || original.text.contains(COST_LIMIT))
        {
            return self;
        }
        Self::parse(format!("{}\n{COST_LIMIT}", self.text.trim_end()), self.new_files.clone()).unwrap_or(self)
    }

    /// Gives a repaired file its record again, because a model may not choose what counts as out of date.
    pub fn with_record_of(self, proposal: &Proposal, original: &Self) -> Result<Self, String> {
        if original.sources.is_none() && self.sources.is_none() && has_setup(original.text.as_bytes()) {
            return Ok(self);
        }
        let text = proposal
            .with_record(&self.text)
            .ok_or("its sections do not each begin at the start of a line")?;
        Self::parse(text, self.new_files)
    }

    /// Whether both mean the same, whatever their layout.
    #[must_use]
    pub fn is_equivalent(&self, other: &Self) -> bool {
        let data = |draft: &Self| Vec::from_iter(draft.new_files.values().map(|text| yaml_value(text)));
        (&self.project, &self.workspace, &self.checks, &self.preview, &self.sources)
            == (&other.project, &other.workspace, &other.checks, &other.preview, &other.sources)
            && data(self) == data(other)
    }

    /// Whether there is nothing to prove.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let Settings { setup, refresh, devcontainer, services, servers, .. } = &self.workspace;
        self.checks.commands.is_empty()
            && services.is_none()
            && servers.is_empty()
            && self.checks.not_run.is_empty()
            && [setup, refresh, devcontainer].iter().all(|key| key.is_none())
    }
}

impl Proposal {
    /// Whether the draft neither runs a test, nor lists a suite of tests as not run.
    #[must_use]
    pub fn finds_no_tests(&self, draft: &Draft) -> bool {
        let proposed =
            Draft::of(self, "", NewFiles::new()).map(|own| own.checks.commands).unwrap_or_default();
        let runs_none =
            draft.checks.commands.is_empty() || (proposed == draft.checks.commands && !self.has_tests());
        let suites = self.suites_of(&draft.checks, &|_| false);
        runs_none && !suites.iter().any(|suite| suite.is_test && suite.command.is_none())
    }

    /// Tells a person what the draft does not cover. An entry can have several lines.
    #[must_use]
    pub fn gaps(&self, draft: &Draft) -> Vec<String> {
        let mut all = Vec::new();
        for entry in draft.checks.open_suites() {
            let option = shlex::try_quote(&entry.suite).unwrap_or_default();
            all.push(format!(
                "warning: {entry} does not run, so a task can break what it checks; every result warns of that until you run \
                 `stratavore init` with --repair or --waive {option}"
            ));
        }
        if self.finds_no_tests(draft) {
            all.push(format!(
                "warning: no tests were found, so nothing will test a task's work; add their command under `checks` in {NAME}"
            ));
        }
        if !draft.checks.unchecked.is_empty() {
            all.push(format!(
                "warning: no check covers {}, so a task can break that and still succeed",
                draft.checks.unchecked.join(", ")
            ));
        }
        let left_out = self.servers_left_out();
        if !left_out.is_empty()
            && Draft::of(self, "", NewFiles::new()).is_ok_and(|own| own.preview == draft.preview)
        {
            all.push(format!(
                "warning: the preview does not start the server in {}, so the application may not work in it; add that under `preview.servers`",
                left_out.join(" or ")
            ));
        }
        let suggested = self.preview_lines();
        if draft.preview.is_none() && !suggested.is_empty() {
            all.push(format!(
                "note: to open a task's result in a browser, add a section like this to {NAME}:"
            ));
            all.push(format!("preview:\n  {}", suggested.join("\n  ")));
        }
        all
    }

    /// Says what CI's services have that the draft's built-in servers lack.
    #[must_use]
    pub fn unapplied_notes(&self, draft: &Draft) -> Vec<String> {
        let mut all = Vec::new();
        for (&engine, server) in &draft.workspace.servers {
            if let Some(unapplied) = self.unapplied(engine, server) {
                all.push(format!(
                    "note: the built-in {engine} replaces the service {}, and does not apply:",
                    unapplied.service
                ));
                all.extend(unapplied.parts.iter().map(|part| format!("  {part}")));
            }
        }
        all
    }
}
