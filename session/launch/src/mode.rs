//! Decides whether a session is a task, a chat or a terminal. That happens once for each command, and the spec keeps the answer.

use stratavore_adapter::{Kind, Mode};
use stratavore_proto::v1::{LaunchChoices, RunnerSpec};

use crate::{ProjectDefaults, kind_of};

pub(crate) fn of_launch(
    spec: &RunnerSpec,
    choices: &LaunchChoices,
    kind: Kind,
    project: ProjectDefaults<'_>,
) -> Mode {
    match kind {
        _ if choices.chat => Mode::Chat,
        _ if choices.task.is_some() => Mode::Task,
        Kind::Command if !project.command.is_empty() => Mode::Task,
        _ => of_command(spec, kind),
    }
}

fn of_command(spec: &RunnerSpec, kind: Kind) -> Mode {
    match kind {
        Kind::Command if spec.command.is_empty() => Mode::Terminal,
        Kind::Command => Mode::Task,
        _ => kind.mode(&spec.command, false, spec.tty),
    }
}

/// The mode of a complete spec. One from an earlier release lacks the field, so its command has to tell.
#[must_use]
pub fn mode_of(spec: &RunnerSpec) -> Mode {
    let session = spec.session.as_ref();
    session.and_then(|session| Mode::parse(&session.mode)).unwrap_or_else(|| {
        match of_command(spec, kind_of(spec)) {
            Mode::Terminal if session.is_some_and(|session| session.chat) => Mode::Chat,
            mode => mode,
        }
    })
}

/// Whether a complete spec is that of a coding agent's task, or of a chat that its host may run as one.
#[must_use]
pub fn is_agent_task(spec: &RunnerSpec) -> bool {
    let Some(session) = &spec.session else { return false };
    kind_of(spec) != Kind::Command && (mode_of(spec) == Mode::Task || session.task_if_checked)
}

/// Gives a spec that resumes or forks the session with the spec `earlier` its mode and its prompt. Only a new command ends a task.
pub fn continue_from(spec: &mut RunnerSpec, earlier: &RunnerSpec) {
    let kind = kind_of(spec);
    let is_same_command = spec.command == earlier.command;
    let by_command = of_command(spec, kind);
    let Some(session) = &mut spec.session else { return };
    let is_task = session.mode == Mode::Task.name()
        || Mode::Task == if is_same_command { mode_of(earlier) } else { by_command };
    let mode = match (is_task, session.chat) {
        (true, _) => Mode::Task,
        (false, true) => Mode::Chat,
        (false, false) => by_command,
    };
    let kept = earlier
        .session
        .as_ref()
        .map(|earlier| earlier.prompt.clone())
        .filter(|prompt| !prompt.is_empty() && (is_same_command || kind.prompt(&spec.command).is_none()));
    session.mode = mode.name().into();
    session.prompt =
        kept.or_else(|| kind.prompt(&spec.command)).filter(|_| mode == Mode::Task).unwrap_or_default();
}
