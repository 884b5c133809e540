//! The choices that concern several sessions: `after`, `attempts` and `choose`.

use stratavore_adapter::{AgentChoice, Kind, Mode};
use stratavore_proto::v1::{AttemptChoices, LaunchChoices, RestartPolicy, RunnerSpec, Workspace};

use crate::{ProjectDefaults, Refusal, mode};

const ATTEMPTS_MAX: usize = 20;

/// Whether the launch waits for other tasks, or makes several attempts.
#[must_use]
pub fn is_workflow(choices: &LaunchChoices) -> bool {
    !choices.after.is_empty() || !choices.attempts.is_empty() || !choices.choose.is_empty()
}

/// The choices of each attempt. A launch without attempts has one.
///
/// # Errors
/// Refuses attempts that cannot be made as they are asked for.
pub fn attempts(spec: &RunnerSpec, choices: &LaunchChoices) -> Result<Vec<LaunchChoices>, Refusal> {
    let refusal = |why, next| {
        Err(Refusal { field: "choices.attempts", what: "the attempts cannot be made", why, next })
    };
    let is_other_program = |attempt: &AttemptChoices| {
        let named = AgentChoice::parse(&attempt.agent).filter(|named| named.name() != choices.agent);
        named.zip(AgentChoice::of("", &spec.command)).is_some_and(|(named, typed)| named.differs_from(typed))
    };
    let of_attempt = |AttemptChoices { agent, model, home }: &AttemptChoices| {
        let either = |own: &String, common: &String| if own.is_empty() { common } else { own }.clone();
        let (agent, model, home) =
            (either(agent, &choices.agent), either(model, &choices.model), either(home, &choices.home));
        LaunchChoices { agent, model, home, ..choices.clone() }
    };
    match choices.attempts.len() {
        0 if choices.choose.is_empty() => Ok(vec![choices.clone()]),
        0 => refusal("--choose has nothing to choose from", "add --attempts N"),
        2..=ATTEMPTS_MAX if choices.attempts.iter().any(is_other_program) => refusal(
            "the command is that of another coding agent",
            "give the prompt with --task, in place of the command",
        ),
        2..=ATTEMPTS_MAX => Ok(choices.attempts.iter().map(of_attempt).collect()),
        _ => refusal("there can be from 2 to 20", "change --attempts"),
    }
}

pub(crate) fn check(
    spec: &RunnerSpec,
    choices: &LaunchChoices,
    kind: Kind,
    project: ProjectDefaults<'_>,
) -> Result<(), Refusal> {
    let (field, what) = if choices.attempts.is_empty() {
        ("choices.after", "--after cannot be used")
    } else {
        ("choices.attempts", "the attempts cannot be made")
    };
    let competes = !choices.attempts.is_empty();
    let (why, next) = if !is_workflow(choices) {
        return Ok(());
    } else if choices.workspace() == Workspace::Path {
        ("each of these sessions works in a tree of its own", "leave out --workspace")
    } else if spec.together {
        ("these sessions start one by one", "leave out --together")
    } else if competes
        && (mode::of_launch(spec, choices, kind, project) != Mode::Task
            || spec.restart() == RestartPolicy::Always)
    {
        (
            "they are compared when they end, and this would not end by itself",
            "give a task, such as --task PROMPT",
        )
    } else {
        return Ok(());
    };
    Err(Refusal { field, what, why, next })
}
