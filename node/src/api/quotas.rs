//! The steps of a launch that concern quotas. Before the launch, the node reads the project's file `.stratavore.yaml`, which may lower
//! the limits. After the launch, the node explains to the user how quotas affect the new runners.

use stratavore_model::quota::{self, Resource, Usage};
use stratavore_model::runner::QUOTA_REACHED;
use stratavore_model::{ProjectName, RunnerId, RunnerRecord, RunnerState, State, VERSION_6};
use stratavore_proto::v1;
use stratavore_settings::project::NAME;

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::api::error::ApiError;
use crate::convert;
use crate::project_file::{HostReplies, is_on_hosts};

impl Api {
    /// Fetches the project's file from the hosts and adds it to the spec, unless the launch brings its own files. If no host replies, the
    /// last known content is used. Returns warnings for the user.
    pub(super) async fn read_project_file(
        &self,
        who: &Authorized<Operate>,
        request: &mut v1::LaunchRunnersRequest,
    ) -> Result<Vec<String>, ApiError> {
        let wanted = request.spec.get_or_insert_default();
        if wanted.token_limit > 0 {
            self.check_finalized("--token-limit").await?;
        }
        // The launch itself reports problems with the project or role.
        let Ok(project) = request.project.parse::<ProjectName>() else { return Ok(Vec::new()) };
        let may_launch = |state: &State| state.project(&project).is_some() && who.may(state, Some(&project));
        if !self.raft.read(may_launch) {
            // The project may have been created through another node a moment ago.
            self.confirm_read().await.ok();
        }
        // Until the upgrade is finalized, nodes of the first release may be members, and they would drop the spec's `file` (rule P22
        // in docs/protocol.md).
        if !self.raft.read(|state| may_launch(state) && state.is_at(VERSION_6)) {
            wanted.file = None;
            return Ok(Vec::new());
        }
        let spec = convert::runner::spec_of(wanted.clone())?;
        // A launch in an empty directory, or with uploaded or copied files, does not use the project's directory on the hosts.
        if !self.raft.read(|state| is_on_hosts(state, &spec)) {
            return Ok(Vec::new());
        }
        let HostReplies { file, warnings } = match self.project_files.read(who.actor(), &project, &spec).await
        {
            // A launch with `--god` is exempt from quotas, so a refusal here becomes a warning.
            Err(refused) if !spec.god.is_empty() => {
                HostReplies { file: None, warnings: vec![refused.message] }
            }
            read => read?,
        };
        let last_known = |state: &State| {
            let project = state.project(&project)?;
            project.file.clone().filter(|_| spec.workdir.is_empty() || spec.workdir == project.path)
        };
        let file = file.or_else(|| self.raft.read(last_known).or(spec.file).map(|file| *file));
        wanted.file = file.as_ref().map(convert::project::file_to_proto);
        Ok(warnings.into_iter().map(|warning| format!("warning: {warning}")).collect())
    }
}

/// Returns notes on how quotas affect the runners of one launch. There are none for a launch with `--god`, which is exempt from quotas.
pub(super) fn notes(state: &State, runners: &[RunnerId]) -> Vec<String> {
    let runners = || runners.iter().filter_map(|id| state.runner(*id));
    let Some(first) = runners().next().filter(|runner| runner.spec.god.is_empty()) else { return Vec::new() };
    let (project, spec) = (&first.project, &first.spec);
    // A runner whose launch names no memory or CPU amount gets a share of the corresponding quota.
    let share = quota::share(state, project, spec);
    let shares = [
        (Resource::Memory, share.memory_bytes, "--memory"),
        (Resource::Cpu, share.cpu_milli.into(), "--cpu"),
    ];
    let limited = shares.into_iter().filter(|(_, amount, _)| *amount > 0).map(|(resource, amount, flag)| {
        let (name, amount) = (resource.name(), resource.show(amount.into()));
        format!("a runner without {flag} is limited to {amount}, its share of the quota {name}")
    });
    // The pending runners before the first one that a quota blocks are not placed yet, so the usage does not include them. Add them when
    // computing the excess.
    let is_pending = |runner: &&RunnerRecord| runner.state == RunnerState::Pending && runner.admitted;
    let first_blocked = runners().filter(is_pending).position(|runner| runner.reason == QUOTA_REACHED);
    // Runners that were launched `together` start all at once or not at all.
    let count = |first_blocked: usize| if spec.together { runners().count() } else { first_blocked + 1 };
    let excess =
        first_blocked.and_then(|first_blocked| Usage::of(state).excess(project, spec, count(first_blocked)));
    ineffective_limit_warnings(state, first)
        .into_iter()
        .chain(limited)
        .chain(excess.map(|excess| excess.to_string()))
        .collect()
}

/// Returns a warning for each limit in the project's file that is above the project's quota or the global one.
fn ineffective_limit_warnings(state: &State, runner: &RunnerRecord) -> Vec<String> {
    let (Some(file), Some(project)) = (&runner.spec.file, state.project(&runner.project)) else {
        return Vec::new();
    };
    let warning = |name: &str, limit: String| {
        format!("warning: {NAME} cannot raise {name}, which stays at {limit}; `stratavore quotas set` can")
    };
    // The lowest of the limits that are below the one in the file. A limit of 0 is not set.
    let lowest = |limits: [u64; 2], in_file: u64| {
        limits.into_iter().filter(|limit| (1..in_file).contains(limit)).min()
    };
    let resources = Resource::ALL.into_iter().filter_map(|resource| {
        let quotas = [project.quotas().of(resource), state.global_quotas().of(resource)];
        let limit = lowest(quotas, file.quotas.of(resource))?;
        Some(warning(resource.name(), resource.show(limit.into())))
    });
    let budgets = [format!("project:{}", project.name), stratavore_model::spending::GLOBAL.into()]
        .map(|scope| quota::tokens_per_day(state, &scope).map_or(0, |budget| budget.amount));
    let tokens =
        lowest(budgets, file.tokens_per_day).map(|limit| warning(quota::TOKENS_PER_DAY, limit.to_string()));
    resources.chain(tokens).collect()
}
