//! What another try of a task gets from the earlier one: all that a form for a new task has no field for.

use stratavore_adapter::AgentChoice;
use stratavore_journal::names;
use stratavore_model::session::{self, Origin};
use stratavore_model::workflow::ChoiceRule;
use stratavore_model::{Actor, ProjectName, Rejected, SessionRecord, State};
use stratavore_proto::v1::{self, Isolation, OnDisconnect, RestartPolicy, Workspace};
use uuid::Uuid;

use crate::convert::profile;
use crate::persons;

#[derive(Debug, Default)]
pub(super) struct Inheritance {
    /// Has only the fields that are passed on, like the next.
    spec: v1::RunnerSpec,
    choices: v1::LaunchChoices,
    files: Option<Files>,
    /// The model of the earlier task itself, which the form has proposed.
    model: String,
    /// What is not passed on, and why.
    pub(super) notes: Vec<String>,
}

/// The uploaded or forked files with which the earlier task began.
#[derive(Debug)]
struct Files {
    source: FirstFiles,
    inputs: String,
    file: Option<v1::ProjectFile>,
    workdir: String,
    includes_commits: bool,
    includes_uncommitted: bool,
}

/// Where the store has a task's first files.
#[derive(Debug, Clone)]
pub(super) struct FirstFiles {
    pub(super) session: Uuid,
    /// Present until the task has made its own copy.
    pub(super) origin: Option<Origin>,
    pub(super) is_fork: bool,
}

impl Inheritance {
    pub(super) fn read(
        state: &State,
        (person, project): (&Actor, &ProjectName),
        task: &str,
    ) -> Result<Self, Rejected> {
        let found = session::resolve(state, task).ok().filter(|row| row.project == *project && !row.deleted);
        let Some(row) = found else {
            let message = format!("project {project} has no task {task:.255} to try again");
            return Err(Rejected::bad_argument("retry_of", message, "start a new task instead"));
        };
        // Its files and settings are not a person's, and a new task would lack its safeguards (rules G5 and G9).
        if row.spec.parent.is_some() || row.spec.is_guarded() {
            let note = format!(
                "{} was started by an agent or has read text from a forge, so its files and variables are not passed on",
                row.name
            );
            return Ok(Self { notes: vec![note], ..Self::default() });
        }
        let mut earlier = persons::session_for(person, row, state).spec.unwrap_or_default();
        remove_profile(state, (person, project), &mut earlier);
        let mut notes = persons::inherit(state, person, project.as_str(), &mut earlier);
        if !earlier.god.is_empty() {
            notes.push(format!("unlike {}, it is not exempt from quotas and budgets", row.name));
        }
        let own = earlier.session.take().unwrap_or_default();
        let files = files_of(row, &earlier, &own);
        let names_directory = files.is_none()
            && own.repository.is_none()
            && own.workspace() != Workspace::Scratch
            && state.project(project).is_some_and(|project| project.path != earlier.workdir);
        let is_kept = earlier.on_disconnect() == OnDisconnect::Keep;
        let spec = v1::RunnerSpec {
            workdir: if names_directory { earlier.workdir } else { String::new() },
            on_disconnect: if is_kept { earlier.on_disconnect } else { 0 },
            hold_ms: if own.has_default_hold { 0 } else { earlier.hold_ms },
            env: earlier.env,
            slots: earlier.slots,
            cpu_milli: earlier.cpu_milli,
            memory_bytes: earlier.memory_bytes,
            labels: earlier.labels,
            constraints: earlier.constraints,
            restart: earlier.restart,
            priority: earlier.priority,
            token_limit: earlier.token_limit,
            image: earlier.image,
            ..Default::default()
        };
        let attempts = row.attempt().map(|attempt| state.attempts(attempt.task)).unwrap_or_default();
        let mut attempts = Vec::from_iter(attempts.into_iter().map(choices_of_attempt));
        if attempts.windows(2).all(|pair| pair[0] == pair[1]) {
            attempts.clear();
        }
        let rule = row.attempt().map(|attempt| attempt.rule).filter(|rule| *rule != ChoiceRule::default());
        let choices = v1::LaunchChoices {
            workspace: if own.workspace() == Workspace::Path { own.workspace } else { 0 },
            home: own.home,
            instructions: own.instructions,
            checks: own.checks.filter(|checks| checks.rounds.is_some()),
            choose: rule.map(|rule| rule.as_str().into()).unwrap_or_default(),
            attempts,
            ..Default::default()
        };
        Ok(Self { spec, choices, files, model: choices_of_attempt(row).model, notes })
    }

    pub(super) fn variables(&self) -> impl Iterator<Item = &String> {
        self.spec.env.iter().map(|var| &var.name)
    }

    /// In a few words each, for the person who is about to start the task.
    pub(super) fn describe(&self) -> Vec<String> {
        let (spec, choices) = (&self.spec, &self.choices);
        let variables = format!("variables ({})", Vec::from_iter(self.variables().cloned()).join(", "));
        let (directory, image) = (format!("directory {}", spec.workdir), format!("image {}", spec.image));
        let parts = [
            (self.files.is_some(), "first files"),
            (!spec.env.is_empty(), variables.as_str()),
            (!spec.workdir.is_empty(), directory.as_str()),
            (choices.workspace() == Workspace::Path, "work in the directory itself"),
            (!spec.image.is_empty(), image.as_str()),
            (spec.cpu_milli > 0 || spec.memory_bytes > 0 || spec.slots > 1, "resources"),
            (!spec.labels.is_empty() || spec.constraints.is_some(), "requirements for a host"),
            (spec.priority != 0, "priority"),
            (spec.token_limit > 0, "token limit"),
            (spec.restart() == RestartPolicy::OnFailure, "restart after a failure"),
            (spec.restart() == RestartPolicy::Always, "restart after each end"),
            (spec.on_disconnect() == OnDisconnect::Keep || spec.hold_ms > 0, "rules for a lost host"),
            (!choices.home.is_empty(), "personal settings"),
            (!choices.instructions.is_empty(), "instructions"),
            (choices.checks.is_some(), "rounds of checks"),
            (!choices.attempts.is_empty(), "agents and models of the attempts"),
            (!choices.choose.is_empty(), "way to choose an attempt"),
        ];
        parts.into_iter().filter(|(applies, _)| *applies).map(|(_, words)| words.to_owned()).collect()
    }

    /// Completes the first run of the new task. What that says itself wins. Returns the files that have yet to be copied for it.
    pub(super) fn add_to(self, launch: &mut v1::LaunchRunnersRequest) -> Option<FirstFiles> {
        let asked = launch.spec.take().unwrap_or_default();
        let takes_image = matches!(asked.isolation(), Isolation::Unspecified | Isolation::Container);
        let spec = launch.spec.insert(v1::RunnerSpec {
            image: if takes_image { self.spec.image } else { String::new() },
            token_limit: if asked.token_limit > 0 { asked.token_limit } else { self.spec.token_limit },
            workdir: asked.workdir,
            command: asked.command,
            host: asked.host,
            max_runtime_ms: asked.max_runtime_ms,
            god: asked.god,
            file: asked.file,
            isolation: asked.isolation,
            ..self.spec
        });
        let choices = launch.choices.get_or_insert_default();
        choices.instructions = self.choices.instructions;
        if choices.home.is_empty() {
            choices.home = self.choices.home;
        }
        if let Some(earlier) = self.choices.checks {
            let checks = choices.checks.get_or_insert_default();
            checks.rounds = checks.rounds.or(earlier.rounds);
        }
        if choices.choose.is_empty() && !choices.attempts.is_empty() {
            choices.choose = self.choices.choose;
        }
        let alike = vec![v1::AttemptChoices::default(); self.choices.attempts.len()];
        if !alike.is_empty()
            && choices.attempts == alike
            && [self.model.as_str(), ""].contains(&&*choices.model)
        {
            choices.attempts = self.choices.attempts;
            choices.model.clear();
        }
        if choices.origin.is_some() || !choices.after.is_empty() || choices.workspace() == Workspace::Scratch
        {
            return None;
        }
        let Some(files) = self.files else {
            spec.workdir = self.spec.workdir;
            if choices.workspace() == Workspace::Unspecified {
                choices.workspace = self.choices.workspace;
            }
            return None;
        };
        (spec.file, spec.workdir, choices.inputs) = (files.file, files.workdir, files.inputs);
        choices.include_commits |= files.includes_commits;
        launch.include_uncommitted |= files.includes_uncommitted;
        Some(files.source)
    }
}

/// The new task gets its profile as that is now, and not the variables and instructions that it once had.
fn remove_profile(state: &State, owner: (&Actor, &ProjectName), spec: &mut v1::RunnerSpec) {
    let Some(own) = spec.session.as_mut().filter(|own| !own.profile.is_empty()) else { return };
    let mut of_profile = v1::RunnerSpec::default();
    let mut choices = v1::LaunchChoices { profile: own.profile.clone(), ..Default::default() };
    if profile::merge(state, owner, &mut of_profile, &mut choices).is_err() {
        return;
    }
    own.instructions = own.instructions.strip_prefix(&choices.instructions).unwrap_or_default().trim().into();
    // Those of a profile stand before the launch's own.
    for shared in of_profile.env {
        if let Some(at) = spec.env.iter().position(|var| var.name == shared.name) {
            spec.env.remove(at);
        }
    }
}

fn files_of(row: &SessionRecord, spec: &v1::RunnerSpec, own: &v1::SessionSpec) -> Option<Files> {
    let is_fork = !own.origin.as_ref()?.scope.starts_with(names::UPLOAD_PREFIX);
    Some(Files {
        source: FirstFiles { session: row.id, origin: row.uncopied_origin().cloned(), is_fork },
        inputs: own.inputs.clone(),
        file: spec.file.clone(),
        workdir: spec.workdir.clone(),
        includes_commits: own.includes_commits,
        // It could not have asked for a pull request without that.
        includes_uncommitted: own.publishing.is_some()
            || row.attempt().is_some_and(|attempt| attempt.publishes),
    })
}

fn choices_of_attempt(row: &SessionRecord) -> v1::AttemptChoices {
    let (command, kind) = (&row.spec.command, row.spec.session.as_ref().map_or("", |own| &own.agent));
    v1::AttemptChoices {
        agent: AgentChoice::of(kind, command).map(AgentChoice::name).unwrap_or_default().into(),
        model: command.iter().find_map(|word| word.strip_prefix("--model=")).unwrap_or_default().into(),
        home: String::new(),
    }
}
