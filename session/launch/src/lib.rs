//! Decides what a launch means: [`complete`] turns what a person chose, and the project, into the spec that the cluster stores.
//!
//! The node calls it for every request that has choices. The command line calls it too, but only to learn which settings to
//! upload, and for a plain command. [`first_run`] and [`next_run`] build the launches that start and continue a task.

mod command;
mod first_run;
mod mode;
mod next_run;
mod profile;
mod setup;
#[cfg(test)]
mod tests;
mod workflow;

use stratavore_adapter::{AgentChoice, CodingAgent, Kind, Mode, recognise_kind};
use stratavore_proto::v1::{
    LaunchChoices, OnDisconnect, Publishing, RestartPolicy, RunnerSpec, SessionRepository, SessionSpec,
    Workspace,
};

pub use self::command::change_model;
use self::command::{build_command, names_model, takes_task_as_message};
pub use self::first_run::{begin_as_chat, complete_woken, first_run, first_woken_run, needs_an_end};
pub use self::mode::{continue_from, is_agent_task, mode_of};
pub use self::next_run::{changes_settings, is_continuation_prompt, next_run, woken_run};
pub use self::profile::with_profile;
pub use self::setup::{requested_setup, setup_for};
pub use self::workflow::{attempts, is_workflow};

/// As `agent`: the project's coding agent, or the default one if the project has none.
pub const ANY_AGENT: &str = "any";
/// The request of a setup task. Its host tells the model more, if the model is needed.
pub const SETUP_PROMPT: &str = "Set up the project's installation and checks";
const CHECKS_MAX: usize = 16;
const CHECK_BYTES_MAX: usize = 4096;
const CHECK_ROUNDS_MAX: u32 = 20;

/// What a project runs unless the launch says otherwise. All fields can be empty.
#[derive(Debug, Clone, Copy, Default)]
pub struct ProjectDefaults<'a> {
    pub command: &'a [String],
    pub agent: &'a str,
    /// Its directory, if it has a repository, so that launches do not get the directory by default.
    pub path_beside_repository: Option<&'a str>,
}

/// Why the choices make no launch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Refusal {
    /// The field of the request that is at fault.
    pub field: &'static str,
    pub what: &'static str,
    pub why: &'static str,
    pub next: &'static str,
}

impl<'a> From<&'a stratavore_proto::v1::Project> for ProjectDefaults<'a> {
    fn from(project: &'a stratavore_proto::v1::Project) -> Self {
        Self {
            command: &project.command,
            agent: &project.agent,
            path_beside_repository: project.repository.as_ref().map(|_| project.path.as_str()),
        }
    }
}

impl ProjectDefaults<'_> {
    /// The kind that the project runs, or `None` if it names neither a coding agent nor a command.
    #[must_use]
    pub fn kind(self) -> Option<Kind> {
        Kind::parse(self.agent).or_else(|| (!self.command.is_empty()).then(|| recognise_kind(self.command)))
    }

    /// The command that starts this kind in the project.
    #[must_use]
    pub fn command_for(self, kind: Kind) -> Vec<String> {
        let is_own = self.kind() == Some(kind) && !self.command.is_empty();
        if is_own { self.command.to_vec() } else { kind.default_command() }
    }
}

/// Fills in the command, the session and the failover policy of `spec`, which holds only what the person gave.
///
/// # Errors
/// Refuses choices that contradict each other, or that the chosen program cannot follow.
pub fn complete(
    mut spec: RunnerSpec,
    mut choices: LaunchChoices,
    project: ProjectDefaults<'_>,
) -> Result<RunnerSpec, Refusal> {
    check_combination(&spec)?;
    if choices.agent.is_empty() && !choices.instructions.is_empty() {
        choices.agent = ANY_AGENT.into();
    }
    let named = named_kind(&spec, &choices, project)?;
    let kind = named.unwrap_or_else(|| implied_kind(&spec, &choices, project));
    if kind == Kind::Command {
        check_plain_command(&spec, &choices)?;
    }
    spec.command = build_command(spec.command, &choices, kind, project)?;
    check_ending(&spec, &choices, kind, project)?;
    check_plan(&spec, &choices, kind, project)?;
    workflow::check(&spec, &choices, kind, project)?;
    let has_source =
        choices.origin.is_some() || (project.path_beside_repository.is_some() && spec.workdir.is_empty());
    let needs_own_tree =
        choices.pull_request || (choices.plan && choices.workspace() == Workspace::Unspecified);
    if needs_own_tree && !has_source {
        choices.set_workspace(Workspace::Worktree);
    }
    let mut is_session = kind != Kind::Command || has_own_tree(&choices) || choices.checks.is_some();
    // Only a session has a workspace, so a plain command has to name the directory.
    if !is_session && choices.workspace() == Workspace::Path && spec.workdir.is_empty() {
        match project.path_beside_repository {
            // The cluster refuses that, and says why.
            Some("") => is_session = true,
            path => spec.workdir = path.unwrap_or_default().into(),
        }
    }
    if is_session {
        let mode = mode::of_launch(&spec, &choices, kind, project);
        spec.session = Some(session_spec(&spec, choices, kind, mode));
    }
    spec.set_on_disconnect(on_disconnect(&spec));
    Ok(spec)
}

fn session_spec(spec: &RunnerSpec, choices: LaunchChoices, kind: Kind, mode: Mode) -> SessionSpec {
    // Every field is listed, so that a new choice does not compile until it has a meaning.
    let LaunchChoices {
        chat,
        workspace,
        message,
        home,
        origin,
        branch,
        include_commits,
        inputs,
        checks,
        pull_request,
        agent: _,
        model: _,
        task,
        task_if_checked,
        waits_for_busy_host,
        needs_test_reports,
        needs_check_port,
        needs_services,
        plan,
        cost_limit,
        has_agent_settings: _,
        profile,
        instructions,
        // The node takes these out beforehand: they are about several sessions.
        after: _,
        attempts: _,
        choose: _,
    } = choices;
    let (id, agent, program) = (String::new(), kind.name().into(), required_program(spec));
    // Whether a session starts from the project's repository is decided when the launch is applied.
    let repository = (!branch.is_empty()).then(|| SessionRepository { branch, ..Default::default() });
    let message = match &task {
        Some(task) if takes_task_as_message(kind) => format!("{task}\n\n{message}").trim_end().into(),
        _ => message,
    };
    let prompt =
        task.or_else(|| kind.prompt(&spec.command)).filter(|_| mode == Mode::Task && kind != Kind::Command);
    SessionSpec {
        preview: None,
        id,
        agent,
        chat,
        workspace,
        program,
        home,
        message,
        origin,
        repository,
        target: None,
        includes_commits: include_commits,
        inputs,
        checks,
        publishing: pull_request.then(Publishing::default),
        guarded: false,
        threads: String::new(),
        profile,
        instructions,
        mode: mode.name().into(),
        prompt: prompt.unwrap_or_default(),
        cost_limit: cost_limit
            .filter(|limit| !limit.from_file || (mode == Mode::Task && kind != Kind::Command)),
        task_if_checked,
        waits_for_busy_host,
        needs_test_reports,
        needs_check_port,
        needs_services,
        plan,
        approves_plan: None,
        action: None,
        is_fresh: false,
        has_default_hold: false,
        has_personal_sandbox: false,
        setup: None,
        uses_setup: false,
    }
}

/// Whether the launch is a plain command in every project, so that [`complete`] can do without the project.
#[must_use]
pub fn is_plain_anywhere(spec: &RunnerSpec, choices: &LaunchChoices) -> bool {
    let is_plain = match choices.agent.as_str() {
        "" => !spec.command.is_empty() && recognise_kind(&spec.command) == Kind::Command,
        agent => agent == Kind::Command.name(),
    };
    is_plain
        && !asks_for_session(choices)
        && !is_tuned(spec, choices)
        && choices.task.is_none()
        && choices.profile.is_empty()
        && choices.workspace() != Workspace::Path
}

/// Whether the person has asked for a session, as opposed to a command that happens to be a coding agent.
#[must_use]
pub fn asks_for_session(choices: &LaunchChoices) -> bool {
    let names_agent = !choices.agent.is_empty() && choices.agent != Kind::Command.name();
    names_agent || choices.chat || has_own_tree(choices) || choices.checks.is_some()
}

/// The kind of program that a complete spec runs.
#[must_use]
pub fn kind_of(spec: &RunnerSpec) -> Kind {
    spec.session.as_ref().and_then(|session| Kind::parse(&session.agent)).unwrap_or_default()
}

/// The failover policy of a complete spec. Without a choice, work that can start again elsewhere gets `stop`: a coding agent, or
/// a command with a restart policy.
#[must_use]
pub fn on_disconnect(spec: &RunnerSpec) -> OnDisconnect {
    let has_coding_agent = spec.session.as_ref().is_some_and(|session| session.agent != Kind::Command.name());
    match spec.on_disconnect() {
        OnDisconnect::Unspecified if has_coding_agent || restarts(spec) => OnDisconnect::Stop,
        OnDisconnect::Unspecified => OnDisconnect::Keep,
        chosen => chosen,
    }
}

/// The executable that a host must have to be given this spec; empty for no requirement. Hosts report only the known coding
/// agents, and only those on their own `PATH`.
#[must_use]
pub fn required_program(spec: &RunnerSpec) -> String {
    let sets_path = spec.env.iter().any(|var| var.name == "PATH");
    let is_reported = |program: &&String| !sets_path && CodingAgent::of_program(program).is_some();
    spec.command.first().filter(is_reported).cloned().unwrap_or_default()
}

fn restarts(spec: &RunnerSpec) -> bool {
    matches!(spec.restart(), RestartPolicy::OnFailure | RestartPolicy::Always)
}

fn has_own_tree(choices: &LaunchChoices) -> bool {
    choices.origin.is_some()
        || choices.pull_request
        || is_workflow(choices)
        || !choices.branch.is_empty()
        || matches!(choices.workspace(), Workspace::Worktree | Workspace::Scratch)
}

/// Whether there is an option that only a coding agent can use.
fn is_tuned(spec: &RunnerSpec, choices: &LaunchChoices) -> bool {
    !choices.model.is_empty()
        || spec.token_limit > 0
        || !choices.instructions.is_empty()
        || choices.cost_limit.is_some_and(|limit| !limit.from_file)
}

fn check_combination(spec: &RunnerSpec) -> Result<(), Refusal> {
    if spec.session.is_some() {
        return Err(Refusal {
            field: "spec.session",
            what: "a launch cannot have both choices and a session",
            why: "the session is made from the choices",
            next: "leave out one of them",
        });
    }
    if OnDisconnect::try_from(spec.on_disconnect).is_err() {
        return Err(Refusal {
            field: "spec.on_disconnect",
            what: "the choice for on_disconnect is unknown",
            why: "it may be from a later release",
            next: "use a client of the same version as the nodes",
        });
    }
    if spec.on_disconnect() == OnDisconnect::Keep && restarts(spec) {
        return Err(Refusal {
            field: "spec.on_disconnect",
            what: "--on-disconnect keep cannot be used with --restart on-failure or always",
            why: "a runner that restarts by itself must be replaceable when its host is lost",
            next: "leave out --on-disconnect, or --restart",
        });
    }
    Ok(())
}

/// The kind that the person has named, or `None` if the command or the project decides.
fn named_kind(
    spec: &RunnerSpec,
    choices: &LaunchChoices,
    project: ProjectDefaults<'_>,
) -> Result<Option<Kind>, Refusal> {
    match choices.agent.as_str() {
        "" => Ok(None),
        ANY_AGENT => {
            let has_other =
                !spec.command.is_empty() || project.kind().is_some_and(|kind| kind != Kind::Command);
            Ok((!has_other).then_some(Kind::DEFAULT_AGENT))
        }
        name => AgentChoice::parse(name).map(|choice| Some(choice.kind())).ok_or(Refusal {
            field: "choices.agent",
            what: "the coding agent is unknown",
            why: "no adapter has that name",
            next: "leave it out, or take one from `stratavore launch --help`",
        }),
    }
}

fn implied_kind(spec: &RunnerSpec, choices: &LaunchChoices, project: ProjectDefaults<'_>) -> Kind {
    if spec.command.is_empty() {
        // Where nothing says what to run, the options and settings of a coding agent ask for one.
        let wants_agent = is_tuned(spec, choices) || choices.has_agent_settings || choices.task.is_some();
        return project.kind().unwrap_or(if wants_agent { Kind::DEFAULT_AGENT } else { Kind::Command });
    }
    // A project can turn recognition off.
    if project.agent == Kind::Command.name() { Kind::Command } else { recognise_kind(&spec.command) }
}

fn check_plain_command(spec: &RunnerSpec, choices: &LaunchChoices) -> Result<(), Refusal> {
    let (no_messages, no_model) =
        ("a plain command has no messages", "a plain command has no model, and no budget of its own");
    let misplaced = [
        (choices.chat, "choices.chat", "--chat needs an agent", no_messages),
        (!choices.message.is_empty(), "choices.message", "a first message needs an agent", no_messages),
        (!choices.model.is_empty(), "choices.model", "--model needs an agent", no_model),
        (spec.token_limit > 0, "spec.token_limit", "--token-limit needs an agent", no_model),
        (
            choices.cost_limit.is_some_and(|limit| !limit.from_file),
            "choices.cost_limit",
            "--max-cost needs an agent",
            no_model,
        ),
        (
            !choices.instructions.is_empty(),
            "choices.instructions",
            "the instructions of a profile need an agent",
            no_model,
        ),
    ];
    match misplaced.into_iter().find(|(is_given, ..)| *is_given) {
        Some((_, field, what, why)) => Err(Refusal { field, what, why, next: "add --agent claude" }),
        None => Ok(()),
    }
}

const PLANS_IN_PLACE: &str =
    "edits made while planning are discarded, and in the project's own directory they could be yours";

fn check_plan(
    spec: &RunnerSpec,
    choices: &LaunchChoices,
    kind: Kind,
    project: ProjectDefaults<'_>,
) -> Result<(), Refusal> {
    let (why, next) = if !choices.plan {
        return Ok(());
    } else if kind == Kind::Command || mode::of_launch(spec, choices, kind, project) != Mode::Task {
        ("only the task of a coding agent waits for an approval", "give a coding agent a task")
    } else if !choices.attempts.is_empty() {
        ("each attempt would propose a plan of its own", "choose either a plan or several attempts")
    } else if spec.restart() == RestartPolicy::Always {
        ("it would start again instead of waiting for the approval", "leave out --restart")
    } else if choices.workspace() == Workspace::Path {
        (PLANS_IN_PLACE, "leave out --workspace")
    } else {
        return Ok(());
    };
    Err(Refusal { field: "choices.plan", what: "this session cannot plan first", why, next })
}

/// Refuses checks that would never run, and a pull request that could never be made.
fn check_ending(
    spec: &RunnerSpec,
    choices: &LaunchChoices,
    kind: Kind,
    project: ProjectDefaults<'_>,
) -> Result<(), Refusal> {
    if choices.pull_request && matches!(choices.workspace(), Workspace::Path | Workspace::Scratch) {
        return Err(Refusal {
            field: "choices.pull_request",
            what: "--pr cannot be used with this --workspace",
            why: "a pull request is made from the session's own copy of the repository",
            next: "leave out --workspace",
        });
    }
    let Some(checks) = &choices.checks else { return Ok(()) };
    let is_task = mode::of_launch(spec, choices, kind, project) == Mode::Task;
    let commands = &checks.commands;
    let (why, next) = if !is_task && !choices.pull_request {
        (
            "they run when a task ends, and this is a chat, a terminal or a shell",
            "launch a task, such as with --task PROMPT, or add --pr",
        )
    } else if commands.iter().any(|command| command.trim().is_empty() || command.contains('\0')) {
        ("a command is empty, or has a NUL character", "give a shell command, such as --check 'make test'")
    } else if commands.len() > CHECKS_MAX || commands.iter().any(|command| command.len() > CHECK_BYTES_MAX) {
        ("a launch takes at most 16 commands of 4 KiB each", "put them into a script")
    } else if checks.rounds > Some(CHECK_ROUNDS_MAX) {
        ("failures go back to the coding agent at most 20 times", "lower --check-rounds")
    } else {
        return Ok(());
    };
    Err(Refusal { field: "choices.checks", what: "the checks cannot be used", why, next })
}
