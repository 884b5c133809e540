//! The steps of a launch that concern quotas. Before the launch, the node reads the project's file `.stratavore.yaml`, which can
//! lower the project's quotas. After the launch, the node explains to the user how quotas affect the new runners.

use stratavore_model::quota::{self, Resource, Usage};
use stratavore_model::runner::QUOTA_REACHED;
use stratavore_model::{ProjectName, RunnerId, RunnerRecord, RunnerState, State};
use stratavore_proto::v1;
use stratavore_settings::project::NAME as PROJECT_FILE_NAME;

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::convert;
use crate::error::ApiError;
use crate::project_file::{FetchedProjectFile, starts_from_repository, uses_project_dir_on_hosts};

impl Api {
    /// Fetches the project's file from its repository or its directory on the hosts, and adds it to the spec in `request`. Without
    /// an answer, the last known content is used. Returns warnings for the user.
    pub(super) async fn read_project_file(
        &self,
        caller: &Authorized<Operate>,
        request: &mut v1::LaunchRunnersRequest,
    ) -> Result<Vec<String>, ApiError> {
        let requested_spec = request.spec.get_or_insert_default();
        // If the project is invalid or the caller lacks permission, do nothing here. A later step of the launch reports the
        // error.
        let Ok(project) = request.project.parse::<ProjectName>() else { return Ok(Vec::new()) };
        let is_launch_allowed =
            |state: &State| state.project(&project).is_some() && caller.is_allowed(state, Some(&project));
        if !self.raft.read(is_launch_allowed) {
            // The project might have been created through another node a moment ago, so let this node's state catch up.
            self.confirm_state_is_current().await.ok();
        }
        if !self.raft.read(is_launch_allowed) {
            requested_spec.file = None;
            return Ok(Vec::new());
        }
        let spec = convert::runner::spec_from_proto(requested_spec.clone())?;
        if self.raft.read(|state| starts_from_repository(state, &project, &spec)) {
            let FetchedProjectFile { file, warnings, .. } =
                Box::pin(self.sessions.repository_file(&project)).await;
            if let Some(file) = file {
                requested_spec.file = Some(convert::project::file_to_proto(&file));
            }
            return Ok(warnings.into_iter().map(|warning| format!("warning: {warning}")).collect());
        }
        // A launch in an empty directory, or with uploaded or copied files, does not use the project's directory on the hosts.
        if !self.raft.read(|state| uses_project_dir_on_hosts(state, &project, &spec)) {
            return Ok(Vec::new());
        }
        let FetchedProjectFile { file, warnings, is_missing } =
            match self.project_files.read(caller.actor(), &project, &spec).await {
                // A host has reported that the file cannot be used, which normally fails the launch. A launch with `--god=REASON`
                // is exempt from quotas, so it only gets a warning.
                Err(refused) if !spec.exemption.is_empty() => {
                    FetchedProjectFile { warnings: vec![refused.message], ..Default::default() }
                }
                result => result?,
            };
        // The project's record keeps the last known content of the file. That copy applies only to a launch that runs in the
        // project's own directory.
        let last_known = |state: &State| {
            let project = state.project(&project)?;
            project.file.clone().filter(|_| spec.workdir.is_empty() || spec.workdir == project.path)
        };
        // If no host has supplied the file, use the last known content, or else the file that the client sent with the request.
        let file = file.or_else(|| self.raft.read(last_known).or(spec.file).map(|file| *file));
        requested_spec.file =
            file.map(|file| v1::ProjectFile { is_missing, ..convert::project::file_to_proto(&file) });
        Ok(warnings.into_iter().map(|warning| format!("warning: {warning}")).collect())
    }
}

/// Returns notes for the user on how quotas affect the runners of one launch. There are none for a launch with `--god`, which is
/// exempt from quotas.
pub(super) fn launch_notes(state: &State, runners: &[RunnerId]) -> Vec<String> {
    let runners = || runners.iter().filter_map(|id| state.runner(*id));
    let Some(first) = runners().next().filter(|runner| runner.spec.exemption.is_empty()) else {
        return Vec::new();
    };
    let (project, spec) = (&first.project, &first.spec);
    // If the launch does not request an amount of memory or CPU, each runner is limited to a share of the corresponding quota.
    // The share is 0 where this does not apply.
    let share = quota::share_for(state, project, spec);
    let shares = [
        (Resource::Memory, share.memory_bytes, "--memory"),
        (Resource::Cpu, share.cpu_milli.into(), "--cpu"),
    ];
    let share_notes =
        shares.into_iter().filter(|(_, amount, _)| *amount > 0).map(|(resource, amount, flag)| {
            let (name, amount) = (resource.name(), resource.format_amount(amount.into()));
            format!("a runner without {flag} is limited to {amount}, its share of the quota {name}")
        });
    // If a resource quota blocks a runner, name that quota. A runner that is not `admitted` is skipped, because it waits for a
    // different limit: the project's maximum number of runners.
    let is_waiting = |runner: &&RunnerRecord| runner.state == RunnerState::Pending && runner.admitted;
    let first_blocked = runners().filter(is_waiting).position(|runner| runner.reason == QUOTA_REACHED);
    // To find that quota, work out what the usage would be if the blocked runner and the waiting ones before it started. Runners
    // that were launched `together` start all at once, so in that case all of them are counted.
    let additional_runners =
        |first_blocked: usize| if spec.together { runners().count() } else { first_blocked + 1 };
    let excess = first_blocked.and_then(|first_blocked| {
        Usage::from_state(state).exceeded_quota(project, spec, additional_runners(first_blocked))
    });
    ineffective_limit_warnings(state, first)
        .into_iter()
        .chain(share_notes)
        .chain(excess.map(|excess| excess.to_string()))
        .collect()
}

/// Returns a warning for each limit in the project's file that has no effect, because the project's quota or the global quota is
/// lower.
fn ineffective_limit_warnings(state: &State, runner: &RunnerRecord) -> Vec<String> {
    let (Some(file), Some(project)) = (&runner.spec.file, state.project(&runner.project)) else {
        return Vec::new();
    };
    let warning = |name: &str, limit: String| {
        format!(
            "warning: {PROJECT_FILE_NAME} cannot raise {name}, which stays at {limit}; run `stratavore quotas set` to raise it"
        )
    };
    // Returns the lowest of `limits`, if it is below the limit in the file. A value of 0 means "no limit".
    let stricter_limit = |limits: [u64; 2], in_file: u64| {
        limits.into_iter().filter(|limit| (1..in_file).contains(limit)).min()
    };
    let resource_warnings = Resource::ALL.into_iter().filter_map(|resource| {
        let quotas = [project.quotas().limit_for(resource), state.global_quotas().limit_for(resource)];
        let limit = stricter_limit(quotas, file.quotas.limit_for(resource))?;
        Some(warning(resource.name(), resource.format_amount(limit.into())))
    });
    // The daily budgets for model tokens.
    let budgets = [format!("project:{}", project.name), stratavore_model::spending::GLOBAL.into()]
        .map(|scope| quota::daily_token_budget(state, &scope).map_or(0, |budget| budget.amount));
    let token_warning = stricter_limit(budgets, file.tokens_per_day)
        .map(|limit| warning(quota::TOKENS_PER_DAY, limit.to_string()));
    resource_warnings.chain(token_warning).collect()
}
