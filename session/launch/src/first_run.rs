//! Turns a request to start a task into the launch that makes its first run.

use stratavore_proto::v1::{LaunchChoices, LaunchRunnersRequest, RunnerSpec, StartTaskRequest, Upload};

use crate::{ProjectDefaults, Refusal};

/// The launch of a task, without a terminal. Its agent, its isolation and `unattended` are still only what the person has named.
///
/// # Errors
/// Refuses an empty prompt.
pub fn first_run(request: StartTaskRequest) -> Result<LaunchRunnersRequest, Refusal> {
    if request.prompt.trim().is_empty() {
        return Err(Refusal {
            field: "prompt",
            what: "the task is empty",
            why: "the coding agent would have nothing to do",
            next: "give it a prompt",
        });
    }
    Ok(build(request))
}

/// Like [`first_run`], for a task that the cluster wakes. It gets its prompt as a message, and has a terminal for the person who
/// resumes it.
#[must_use]
pub fn first_woken_run(request: StartTaskRequest) -> LaunchRunnersRequest {
    let mut launch = build(request);
    launch.spec.get_or_insert_default().tty = true;
    launch.choices.get_or_insert_default().task = None;
    launch
}

/// [`crate::complete`] for a [`first_woken_run`], which can plan although it has no prompt.
///
/// # Errors
/// The same.
pub fn complete_woken(
    spec: RunnerSpec,
    mut choices: LaunchChoices,
    project: ProjectDefaults<'_>,
) -> Result<RunnerSpec, Refusal> {
    let plan = std::mem::take(&mut choices.plan);
    let mut spec = crate::complete(spec, choices, project)?;
    if let Some(session) = &mut spec.session {
        session.plan = plan;
    }
    Ok(spec)
}

fn build(request: StartTaskRequest) -> LaunchRunnersRequest {
    // Every field is listed, so that a new one does not compile until it has a meaning.
    let StartTaskRequest {
        request_id,
        project,
        prompt,
        name,
        agent,
        model,
        profile,
        branch,
        checks,
        pull_request,
        plan,
        cost_limit,
        max_runtime_ms,
        token_limit,
        isolation,
        attempts,
        choose,
        after,
        host,
        command,
        workspace,
        upload,
        home,
        no_queue,
        god,
        include_uncommitted,
        include_commits,
        // These depend on the profile or on another task, so the node decides them.
        retry_of: _,
        unattended: _,
        chat_if_unchecked: _,
    } = request;
    let Upload { origin, inputs, file, workdir } = upload.unwrap_or_default();
    let spec = RunnerSpec {
        command,
        workdir,
        host,
        max_runtime_ms,
        god,
        token_limit,
        file,
        isolation,
        ..Default::default()
    };
    let choices = LaunchChoices {
        agent,
        workspace,
        model,
        task: Some(prompt),
        home,
        origin,
        branch,
        include_commits,
        inputs,
        checks,
        pull_request,
        profile,
        after,
        attempts,
        choose,
        cost_limit,
        waits_for_busy_host: no_queue,
        plan,
        ..Default::default()
    };
    LaunchRunnersRequest {
        request_id,
        project,
        name,
        spec: Some(spec),
        no_queue,
        choices: Some(choices),
        include_uncommitted,
        ..Default::default()
    }
}

/// Whether the choices ask for something that happens when a task ends, which a chat never does by itself.
#[must_use]
pub fn needs_an_end(choices: &LaunchChoices) -> bool {
    choices.checks.is_some() || choices.pull_request || choices.plan || crate::is_workflow(choices)
}

/// Makes the task the first message of a chat. Its host still runs it as a task if `.stratavore.yaml` has checks.
pub fn begin_as_chat(choices: &mut LaunchChoices) {
    choices.message = choices.task.take().unwrap_or_default();
    choices.chat = true;
    choices.task_if_checked = true;
    choices.waits_for_busy_host = false;
}
