//! Builds the launch of a setup task.

use stratavore_proto::v1::{
    CostLimit, Isolation, LaunchChoices, LaunchRunnersRequest, RunnerSpec, StartSetupRequest,
    StartTaskRequest, Workspace,
};

use crate::{ProjectDefaults, Refusal, SETUP_PROMPT, complete, first_run};

/// Tasks wait for it, so it must end even if nothing else stops it.
const RUNTIME_MS_MAX: u64 = 2 * 60 * 60 * 1000;

/// A limit that cannot be enforced, as with a subscription, does not refuse the launch.
const fn cost_limit(micro_usd: u64) -> CostLimit {
    CostLimit { micro_usd, from_file: true, only_lowers: false }
}

/// The launch that a person has asked for, like a [`first_run`]. It lacks the order.
///
/// # Errors
/// As for that.
pub fn requested_setup(
    request: StartSetupRequest,
    default_limit: u64,
) -> Result<LaunchRunnersRequest, Refusal> {
    let isolation = match request.isolation() {
        Isolation::Unspecified => Isolation::Sandbox,
        named => named,
    };
    first_run(StartTaskRequest {
        request_id: request.request_id,
        project: request.project,
        prompt: SETUP_PROMPT.into(),
        agent: request.agent,
        model: request.model,
        cost_limit: Some(cost_limit(request.cost_limit_micro_usd.unwrap_or(default_limit))),
        max_runtime_ms: RUNTIME_MS_MAX,
        isolation: isolation.into(),
        host: request.host,
        upload: request.upload,
        home: request.home,
        god: request.god,
        ..Default::default()
    })
}

/// The spec of the setup that `task` causes. It has the task's coding agent, variables and requirements, but nothing of its request. Its
/// files are the project's base branch, or else those that the task begins with. It lacks the order.
///
/// # Errors
/// As for [`complete`].
pub fn setup_for(task: RunnerSpec, project: ProjectDefaults<'_>, limit: u64) -> Result<RunnerSpec, Refusal> {
    let own = task.session.unwrap_or_default();
    let command = match &task.command[..] {
        [options @ .., dashes, prompt] if dashes == "--" && *prompt == own.prompt => options.to_vec(),
        // The request is somewhere among the options, so the project's command is used.
        words if !own.prompt.is_empty() && words.contains(&own.prompt) => Vec::new(),
        words => words.to_vec(),
    };
    let has_repository = project.path_beside_repository.is_some();
    let spec = RunnerSpec {
        command,
        env: task.env,
        workdir: if has_repository { String::new() } else { task.workdir },
        slots: task.slots,
        cpu_milli: task.cpu_milli,
        memory_bytes: task.memory_bytes,
        labels: task.labels,
        host: task.host,
        constraints: task.constraints,
        priority: task.priority,
        god: task.god,
        token_limit: task.token_limit,
        file: task.file,
        isolation: task.isolation,
        image: task.image,
        unattended: true,
        max_runtime_ms: RUNTIME_MS_MAX,
        ..Default::default()
    };
    let choices = LaunchChoices {
        agent: own.agent,
        task: Some(SETUP_PROMPT.into()),
        workspace: Workspace::Worktree.into(),
        home: own.home,
        origin: own.origin.filter(|_| !has_repository),
        cost_limit: Some(cost_limit(limit)),
        ..Default::default()
    };
    let mut spec = complete(spec, choices, project)?;
    spec.session.get_or_insert_default().guarded = own.guarded;
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1::{SessionOrigin, SessionSpec};

    use super::*;

    fn task(command: &str, prompt: &str) -> RunnerSpec {
        let session = SessionSpec {
            agent: "claude".into(),
            prompt: prompt.into(),
            origin: Some(SessionOrigin::default()),
            instructions: "of the task".into(),
            guarded: true,
            ..Default::default()
        };
        RunnerSpec {
            command: command.split(' ').map(String::from).collect(),
            session: Some(session),
            ..Default::default()
        }
    }

    #[test]
    fn a_setup_has_the_options_of_its_task_but_never_its_request() {
        for (command, prompt, options) in [
            ("claude --model=m -p -- fix", "fix", "claude --model=m -p --"),
            ("claude --model=m", "", "claude --model=m -p --"),
            ("claude -p fix --model=m", "fix", "claude -p --"),
        ] {
            let spec = setup_for(task(command, prompt), ProjectDefaults::default(), 1).unwrap();
            assert_eq!(spec.command.join(" "), format!("{options} {SETUP_PROMPT}"));
            let session = spec.session.unwrap();
            assert!(session.guarded && session.instructions.is_empty() && session.origin.is_some());
        }
    }

    #[test]
    fn with_a_repository_a_setup_never_starts_from_the_files_of_its_task() {
        let project = ProjectDefaults { path_beside_repository: Some(""), ..Default::default() };
        let spec = setup_for(RunnerSpec { workdir: "/w".into(), ..task("claude", "") }, project, 1).unwrap();
        assert_eq!((spec.workdir.as_str(), spec.session.unwrap().origin), ("", None));
    }
}
