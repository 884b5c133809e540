//! Converts projects, their quotas, and the settings in their `.stratavore.yaml` files between API messages (`v1`) and the types
//! of the replicated state.
//!
//! The API also shows a daily budget of language-model tokens as a quota.

use stratavore_launch::ProjectDefaults;
use stratavore_model::project::ProjectRecord;
use stratavore_model::quota::{self, Resource};
use stratavore_model::spending::GLOBAL;
use stratavore_model::{ProjectFile, ProjectName, Quotas, State};
use stratavore_proto::v1;

use crate::convert::id;

pub(crate) fn to_proto(record: &ProjectRecord, state: &State) -> v1::Project {
    let (name, file) = (&record.name, record.file.as_deref().cloned().unwrap_or_default());
    // What the project's runners reserve on their hosts.
    let [slots, cpu_milli, memory_bytes] = state.reserved(name).map(saturating_u64);
    let runners_on_hosts = saturating_u64(state.quota_use(Some(name))[Resource::Runners as usize]);
    // A quota's scope says where the quota is set: `project` for the project's own settings, and `file` for its
    // `.stratavore.yaml`.
    let mut all_quotas = quotas_to_proto(state, "project", Some(name), record.quotas());
    // Correct `used` in the first quota, which limits the number of runners. A runner counts against this quota as soon as it is
    // admitted, even while it still waits for a host. `quotas_to_proto` has counted only runners that have a host.
    all_quotas.iter_mut().take(1).for_each(|quota| quota.used = state.admitted_runner_count(name).into());
    all_quotas.extend(token_budget_as_quota(state, "project", &format!("project:{name}")));
    all_quotas.extend(quotas_to_proto(state, "file", Some(name), file.quotas));
    all_quotas.extend(
        token_budget_as_quota(state, "file", &quota::project_file_scope(name.as_str()))
            .filter(|_| file.tokens_per_day > 0),
    );
    v1::Project {
        name: record.name.to_string(),
        path: record.path.clone(),
        command: record.command.clone(),
        agent: record.agent.clone(),
        default_agent: defaults(record).kind().map(|kind| kind.name().into()).unwrap_or_default(),
        max_runners: record.max_runners,
        // The project's share of a busy cluster, relative to other projects. A stored 0 counts as 1.
        weight: record.weight.max(1),
        isolation: super::isolation::to_proto(record.isolation),
        sandbox: Some(super::sandbox::rules_to_proto(record.sandbox_rules())),
        repository: record.repository.as_deref().map(super::repository::to_proto),
        tells_overlaps: record.tells_overlaps,
        gathers_evidence: record.gathers_evidence,
        reviewer: record.reviewer.clone(),
        unsandboxed_tasks: record.unsandboxed_tasks,
        runners: u32::try_from(state.live_runner_count_of(&record.name)).unwrap_or(u32::MAX),
        created_at_unix_ms: id::millis_to_proto(record.created_at),
        time_zone: record.time_zone.clone(),
        description: file.description,
        quotas: all_quotas,
        reserved: Some(v1::Resources { runners: runners_on_hosts, slots, cpu_milli, memory_bytes }),
    }
}

pub(crate) fn defaults(record: &ProjectRecord) -> ProjectDefaults<'_> {
    ProjectDefaults {
        command: &record.command,
        agent: &record.agent,
        path_beside_repository: record.repository.as_ref().map(|_| record.path.as_str()),
    }
}

pub(crate) fn global_quotas(state: &State) -> Vec<v1::Quota> {
    quotas_to_proto(state, GLOBAL, None, state.global_quotas())
        .into_iter()
        .chain(token_budget_as_quota(state, GLOBAL, GLOBAL))
        .collect()
}

/// Converts the quotas that are set in `limits`. Each result includes how much of the quota `project` uses, or how much all
/// projects use if `project` is `None`.
fn quotas_to_proto(
    state: &State,
    scope: &str,
    project: Option<&ProjectName>,
    limits: Quotas,
) -> Vec<v1::Quota> {
    let used = state.quota_use(project).map(saturating_u64);
    let quota = |resource: Resource| v1::Quota {
        name: resource.name().into(),
        scope: scope.into(),
        limit: limits.limit_for(resource),
        used: used[resource as usize],
    };
    Resource::ALL.into_iter().map(quota).filter(|quota| quota.limit > 0).collect()
}

/// Presents a daily token budget as a quota with the scope `scope`. `budget_key` identifies the budget in `state`, for example
/// `project:NAME`. Returns `None` if there is no such budget.
fn token_budget_as_quota(state: &State, scope: &str, budget_key: &str) -> Option<v1::Quota> {
    let budget = quota::daily_token_budget(state, budget_key)?;
    Some(v1::Quota {
        name: quota::TOKENS_PER_DAY.into(),
        scope: scope.into(),
        limit: budget.amount,
        used: budget.spent,
    })
}

fn saturating_u64(sum: u128) -> u64 {
    sum.try_into().unwrap_or(u64::MAX)
}

pub(crate) fn file_to_proto(file: &ProjectFile) -> v1::ProjectFile {
    v1::ProjectFile {
        max_runners: file.quotas.runners,
        max_cpu_milli: file.quotas.cpu_milli,
        max_memory_bytes: file.quotas.memory_bytes,
        max_tokens_per_day: file.tokens_per_day,
        description: file.description.clone(),
        model: file.model.clone(),
        max_tokens: file.max_tokens,
        is_missing: false,
    }
}

pub(crate) fn project_file_from_proto(file: v1::ProjectFile) -> ProjectFile {
    ProjectFile {
        quotas: Quotas {
            runners: file.max_runners,
            cpu_milli: file.max_cpu_milli,
            memory_bytes: file.max_memory_bytes,
        },
        tokens_per_day: file.max_tokens_per_day,
        description: file.description,
        model: file.model,
        max_tokens: file.max_tokens,
    }
}

/// Converts the settings in the `claude` section of `.stratavore.yaml` to the environment variables that Claude Code reads.
pub(crate) fn claude_env_vars(file: &ProjectFile) -> impl Iterator<Item = v1::EnvVar> {
    let model = Some(file.model.clone()).filter(|model| !model.is_empty());
    let max_tokens =
        Some(file.max_tokens).filter(|max_tokens| *max_tokens > 0).map(|max_tokens| max_tokens.to_string());
    let all = [("ANTHROPIC_MODEL", model), ("CLAUDE_CODE_MAX_OUTPUT_TOKENS", max_tokens)];
    all.into_iter().filter_map(|(name, value)| Some(v1::EnvVar { name: name.into(), value: value? }))
}
