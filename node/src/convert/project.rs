//! Converts projects, their quotas, and the settings of their `.stratavore.yaml` file between API messages and the model.

use stratavore_model::project::ProjectRecord;
use stratavore_model::quota::{self, Resource};
use stratavore_model::spending::GLOBAL;
use stratavore_model::{ProjectFile, ProjectName, Quotas, State};
use stratavore_proto::v1;

use crate::convert::id;

pub(crate) fn to_proto(record: &ProjectRecord, state: &State) -> v1::Project {
    let (name, file) = (&record.name, record.file.as_deref().cloned().unwrap_or_default());
    let [slots, cpu_milli, memory_bytes] = state.reserved(name).map(saturating_u64);
    let runners = saturating_u64(state.quota_use(Some(name))[Resource::Runners as usize]);
    // A quota's scope says where it is set: on the project, or in the project's file.
    let mut all_quotas = quotas(state, "project", Some(name), record.quotas());
    // The first quota in the list is the project's number of runners. It counts every admitted runner, even one that has no host yet.
    all_quotas.iter_mut().take(1).for_each(|quota| quota.used = state.admitted(name).into());
    all_quotas.extend(token_quota(state, "project", &format!("project:{name}")));
    all_quotas.extend(quotas(state, "file", Some(name), file.quotas));
    all_quotas.extend(
        token_quota(state, "file", &quota::file_scope(name.as_str())).filter(|_| file.tokens_per_day > 0),
    );
    v1::Project {
        name: record.name.to_string(),
        path: record.path.clone(),
        command: record.command.clone(),
        agent: record.agent.clone(),
        max_runners: record.max_runners,
        weight: record.weight.max(1),
        isolation: super::isolation::to_proto(record.isolation),
        runners: u32::try_from(state.live(&record.name)).unwrap_or(u32::MAX),
        created_at_unix_ms: id::millis(record.created_at),
        time_zone: record.time_zone.clone(),
        description: file.description,
        quotas: all_quotas,
        reserved: Some(v1::Resources { runners, slots, cpu_milli, memory_bytes }),
    }
}

pub(crate) fn global_quotas(state: &State) -> Vec<v1::Quota> {
    quotas(state, GLOBAL, None, state.global_quotas())
        .into_iter()
        .chain(token_quota(state, GLOBAL, GLOBAL))
        .collect()
}

/// The quotas in `limits` that are set, each with its use by `project`, or by all projects if that is `None`.
fn quotas(state: &State, scope: &str, project: Option<&ProjectName>, limits: Quotas) -> Vec<v1::Quota> {
    let used = state.quota_use(project).map(saturating_u64);
    let quota = |resource: Resource| v1::Quota {
        name: resource.name().into(),
        scope: scope.into(),
        limit: limits.of(resource),
        used: used[resource as usize],
    };
    Resource::ALL.into_iter().map(quota).filter(|quota| quota.limit > 0).collect()
}

/// The daily token budget of `budget_scope`, if there is one, presented as a quota of `scope`.
fn token_quota(state: &State, scope: &str, budget_scope: &str) -> Option<v1::Quota> {
    let budget = quota::tokens_per_day(state, budget_scope)?;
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
    }
}

pub(crate) fn file_of(file: v1::ProjectFile) -> ProjectFile {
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

/// Returns the file's section `claude` as the environment variables that Claude Code reads.
pub(crate) fn variables(file: &ProjectFile) -> impl Iterator<Item = v1::EnvVar> {
    let model = Some(file.model.clone()).filter(|model| !model.is_empty());
    let max_tokens =
        Some(file.max_tokens).filter(|max_tokens| *max_tokens > 0).map(|max_tokens| max_tokens.to_string());
    let all = [("ANTHROPIC_MODEL", model), ("CLAUDE_CODE_MAX_OUTPUT_TOKENS", max_tokens)];
    all.into_iter().filter_map(|(name, value)| Some(v1::EnvVar { name: name.into(), value: value? }))
}
