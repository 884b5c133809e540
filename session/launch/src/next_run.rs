//! Builds the next run of a session, and its prompt, from the session's last run and from what a person asks for.

#[cfg(test)]
mod tests;

use stratavore_adapter::{Kind, Mode, mail};
use stratavore_proto::v1::continue_task_request::Purpose;
use stratavore_proto::v1::{
    ContinueTaskRequest, InteractionStyle, Isolation, LaunchRunnersRequest, RestartPolicy, ResumeChoices,
    RunnerSpec, Session, SessionOrigin, SessionSpec, Workspace,
};

use crate::{Refusal, continue_from, kind_of, mode_of, required_program};

/// How the next run proceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Style {
    /// It works until it has a result.
    Task,
    /// It checks or updates the files.
    Action,
    Chat,
    /// Like its last run, except that a task without a message becomes a chat.
    AsBefore,
    /// It keeps its mode, and gets no message. It takes those that wait, and ends.
    Woken,
}

/// The launch that resumes or forks `session`.
///
/// # Errors
/// Refuses a message for a plain command, and a run that would have nothing to do.
pub fn next_run(session: &Session, request: &ContinueTaskRequest) -> Result<LaunchRunnersRequest, Refusal> {
    let style = style_of(session, request);
    check(session, kind_of(&session.spec.clone().unwrap_or_default()), style, request)?;
    Ok(build(session, request, style))
}

/// Like [`next_run`], for a run with which the cluster wakes `session` for its pull request. Its messages wait in its mailbox.
#[must_use]
pub fn woken_run(session: &Session, purpose: Option<Purpose>) -> LaunchRunnersRequest {
    let mut launch = build(session, &ContinueTaskRequest { purpose, ..Default::default() }, Style::Woken);
    launch.spec.get_or_insert_default().set_restart(RestartPolicy::Never);
    launch
}

fn build(session: &Session, request: &ContinueTaskRequest, style: Style) -> LaunchRunnersRequest {
    let last = session.spec.clone().unwrap_or_default();
    let mut spec = lasting_settings(last.clone());
    change_settings(&mut spec, request);
    change_isolation(&mut spec, request);
    change_terminal(&mut spec, request);
    let program = required_program(&spec);
    let own = spec.session.get_or_insert_default();
    own.id.clone_from(&session.id);
    // A woken run has the command of the last one, and needs the same of a host.
    if style != Style::Woken {
        own.program = program;
    }
    if let Some(place) = &request.fork {
        own.id.clear();
        own.origin = Some(SessionOrigin { scope: session.id.clone(), ..place.clone() });
        own.set_workspace(Workspace::Worktree);
    }
    let mut action = None;
    match &request.purpose {
        Some(Purpose::Plan(plan)) => own.plan |= plan,
        Some(Purpose::ApprovePlan(id)) => own.approves_plan = Some(id.clone()),
        Some(Purpose::Action(asked)) => action = Some(Box::new(asked.clone())),
        Some(Purpose::Interactive(_) | Purpose::CheckTurn(_)) | None => {}
    }
    set_mode_and_message(&mut spec, &last, session, style, &request.message);
    let choices = ResumeChoices {
        model: request.model.clone(),
        cost_limit_micro_usd: request.cost_limit_micro_usd,
        // A conversation that has not begun is fresh anyway.
        fresh: request.fresh && has_begun(session),
    };
    LaunchRunnersRequest {
        request_id: request.request_id.clone(),
        project: session.project.clone(),
        name: request.name.clone(),
        spec: Some(spec),
        no_queue: request.no_queue,
        action,
        resume: Some(choices).filter(|choices| *choices != ResumeChoices::default()),
        ..Default::default()
    }
}

/// What every further run takes over from the spec of the last one.
fn lasting_settings(mut spec: RunnerSpec) -> RunnerSpec {
    // These need the operator role, which the next person might not have.
    spec.priority = spec.priority.min(0);
    spec.god.clear();
    spec.session = spec.session.map(|last| SessionSpec {
        message: String::new(),
        origin: None,
        approves_plan: None,
        action: None,
        is_fresh: false,
        ..last
    });
    spec
}

/// Whether the request changes a setting that a runner gets when it starts.
#[must_use]
pub fn changes_settings(request: &ContinueTaskRequest) -> bool {
    // Every field is listed, so that a session that runs cannot ignore a new one.
    let ContinueTaskRequest {
        model,
        max_runtime_ms,
        fresh,
        name,
        host,
        env,
        command,
        isolation,
        image,
        unattended,
        request_id: _,
        task: _,
        message: _,
        purpose: _,
        cost_limit_micro_usd: _,
        fork: _,
        home: _,
        no_queue: _,
        god: _,
        only_if_ended: _,
        interrupt: _,
    } = request;
    model.is_some()
        || max_runtime_ms.is_some()
        || *fresh
        || !name.is_empty()
        || !host.is_empty()
        || !env.is_empty()
        || !command.is_empty()
        || *isolation != i32::from(Isolation::Unspecified)
        || image.is_some()
        || unattended.is_some()
}

fn style_of(session: &Session, request: &ContinueTaskRequest) -> Style {
    match &request.purpose {
        None | Some(Purpose::Plan(_) | Purpose::ApprovePlan(_)) => Style::Task,
        Some(Purpose::Action(_) | Purpose::CheckTurn(_)) => Style::Action,
        Some(Purpose::Interactive(interaction)) => match interaction.style() {
            InteractionStyle::Unspecified => Style::AsBefore,
            InteractionStyle::Headless if session.result.is_some() => Style::Task,
            InteractionStyle::Chat | InteractionStyle::HeadlessChat | InteractionStyle::Headless => {
                Style::Chat
            }
        },
    }
}

fn check(session: &Session, kind: Kind, style: Style, request: &ContinueTaskRequest) -> Result<(), Refusal> {
    if kind == Kind::Command && (style == Style::Chat || !request.message.is_empty()) {
        return Err(Refusal {
            field: "message",
            what: "the session takes no messages",
            why: "it is a plain command",
            next: "run `stratavore send` to type into it",
        });
    }
    if matches!(request.purpose, Some(Purpose::Plan(true)))
        && request.fork.is_none()
        && works_in_place(session)
    {
        return Err(Refusal {
            field: "plan",
            what: "this session cannot plan first",
            why: crate::PLANS_IN_PLACE,
            next: "run `stratavore fork`, and ask the fork for a plan",
        });
    }
    let only_changes_limit = request.cost_limit_micro_usd.is_some()
        && request.message.is_empty()
        && request.purpose.is_none()
        && request.model.is_none()
        && !request.fresh;
    let has_succeeded = !session.live && session.result.as_ref().is_some_and(|result| result.succeeded);
    // It would only spend more.
    if only_changes_limit && has_succeeded && session.waiting_messages == 0 {
        return Err(Refusal {
            field: "cost_limit_micro_usd",
            what: "the task has already finished",
            why: "a new cost limit applies to further work",
            next: "add a message that says what to do next",
        });
    }
    Ok(())
}

/// Only a personal sandbox does. With any other, the cluster gives its session another workspace.
fn works_in_place(session: &Session) -> bool {
    let Some(own) = session.spec.as_ref().and_then(|spec| spec.session.as_ref()) else { return false };
    own.repository.is_none()
        && own.origin.is_none()
        && matches!(own.workspace(), Workspace::Unspecified | Workspace::Path)
}

fn change_settings(spec: &mut RunnerSpec, request: &ContinueTaskRequest) {
    spec.env.retain(|old| request.env.iter().all(|new| new.name != old.name));
    spec.env.extend_from_slice(&request.env);
    spec.god.clone_from(&request.god);
    spec.max_runtime_ms = request.max_runtime_ms.unwrap_or(spec.max_runtime_ms);
    if request.fork.is_some() || !request.host.is_empty() {
        spec.host.clone_from(&request.host);
    }
    let own = spec.session.get_or_insert_default();
    if !request.home.is_empty() {
        own.home.clone_from(&request.home);
    }
    if !request.command.is_empty() {
        // The new command decides the mode.
        own.chat = false;
        own.mode.clear();
        spec.command.clone_from(&request.command);
    }
}

fn change_isolation(spec: &mut RunnerSpec, request: &ContinueTaskRequest) {
    let names_image = request.image.as_ref().is_some_and(|image| !image.is_empty());
    if request.isolation != i32::from(Isolation::Unspecified) {
        spec.isolation = request.isolation;
        spec.unattended &= spec.isolation() >= Isolation::Sandbox;
        if spec.isolation() != Isolation::Container {
            spec.image.clear();
        }
    } else if names_image {
        spec.set_isolation(Isolation::Container);
    }
    if let Some(image) = &request.image {
        spec.image.clone_from(image);
    }
    spec.unattended = request.unattended.unwrap_or(spec.unattended);
}

fn change_terminal(spec: &mut RunnerSpec, request: &ContinueTaskRequest) {
    let Some(Purpose::Interactive(interaction)) = &request.purpose else { return };
    if matches!(interaction.style(), InteractionStyle::HeadlessChat | InteractionStyle::Headless) {
        spec.tty = false;
        spec.no_stdin = false;
    }
    if interaction.rows > 0 && interaction.cols > 0 {
        spec.rows = interaction.rows;
        spec.cols = interaction.cols;
    }
}

fn set_mode_and_message(
    spec: &mut RunnerSpec,
    last: &RunnerSpec,
    session: &Session,
    style: Style,
    message: &str,
) {
    if style == Style::Woken {
        return;
    }
    if style == Style::Task || (style == Style::Action && kind_of(spec) != Kind::Command) {
        spec.session.get_or_insert_default().mode = Mode::Task.name().into();
    }
    if style == Style::Chat {
        spec.session.get_or_insert_default().chat = true;
    }
    continue_from(spec, last);
    let is_task = mode_of(spec) == Mode::Task;
    let own = spec.session.get_or_insert_default();
    let lacks_prompt = message.is_empty() && has_begun(session);
    // The cluster writes the message that approves a plan.
    own.message = if style == Style::Task && lacks_prompt && own.approves_plan.is_none() {
        continuation_prompt(session, &own.prompt)
    } else {
        message.into()
    };
    match style {
        Style::Task | Style::Action => own.chat = false,
        Style::Chat => own.task_if_checked = false,
        Style::AsBefore if is_task => own.chat = lacks_prompt,
        Style::AsBefore | Style::Woken => {}
    }
}

/// The coding agent has no id for its conversation until that has begun. Before, the task's own prompt still starts it.
fn has_begun(session: &Session) -> bool {
    session.summary.as_ref().is_some_and(|summary| !summary.own_id.is_empty())
}

fn continuation_prompt(session: &Session, first_prompt: &str) -> String {
    let summary = session.summary.as_ref();
    // A slash command can fail before the model has seen it.
    if summary.is_none_or(|summary| summary.turns == 0) && mail::is_slash_command(first_prompt) {
        return first_prompt.into();
    }
    let result = session.result.as_ref();
    // The reason for a failed request is nothing that the model could act on.
    let has_cause =
        result.and_then(|result| result.report.as_ref()).is_some_and(|report| report.cause.is_some());
    let reason = match result {
        Some(result) if !result.reason.is_empty() && !has_cause => {
            format!(" It has not succeeded ({}).", result.reason)
        }
        _ => String::new(),
    };
    format!("{CONTINUATION_START}{reason} {CONTINUATION_END}")
}

const CONTINUATION_START: &str = "Continue the task.";
const CONTINUATION_END: &str = "End with your whole report on the task.";

/// Whether `message` is the one that a run gets when its person has given none.
#[must_use]
pub fn is_continuation_prompt(message: &str) -> bool {
    message.starts_with(CONTINUATION_START) && message.ends_with(CONTINUATION_END)
}
