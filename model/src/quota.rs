//! Quotas limit the number of runners, and the CPU and memory that they use. Quotas can be set in three places: in the cluster
//! for one project, in a project's `.stratavore.yaml` ("the file"), and in the cluster globally.
//!
//! Most quotas count placed runners and are checked at placement, so the order of the queue decides who gets freed capacity. The
//! exception is a project's `max_runners`: it counts *admitted* runners. Admission is an earlier step, which gives a runner one
//! of the project's `max_runners` places while it is still in the queue ([`crate::runner::lifecycle`]).
//!
//! `spec.together` means that the runners of a launch must all start at once. [`Usage::exceeded_quota`] returns a quota that
//! would be exceeded if a given number of runners were added.

mod file;
#[cfg(test)]
mod tests;
mod usage;

use serde::Serialize;

pub(crate) use self::file::record_launch;
pub use self::file::{ProjectFile, project_file_scope};
pub use self::usage::{Excess, Usage};
use crate::apply::reply::{Code, Rejected};
use crate::host::fit::{Need, fits_nowhere};
use crate::id::ProjectName;
use crate::project::ProjectRecord;
use crate::runner::{RunnerRecord, RunnerSpec};
use crate::spending::{self, Action, Budget, Period, Unit};
use crate::state::State;

/// The name under which users set a daily limit on model tokens. The limit is implemented as a spending budget, not as a quota.
pub const TOKENS_PER_DAY: &str = "max-tokens-per-day";

const MIB: u64 = 1 << 20;
/// A runner that requests no CPU or memory gets a [`Share`] of the quota. This constant is the lower bound for a share. A coding
/// agent, such as Claude Code, needs this much to start.
const SHARE_MIN: Share = Share { cpu_milli: 100, memory_bytes: 512 * MIB };
/// The [`Share`] of a global CPU or memory quota when there is no global limit on runners to divide that quota by.
const SHARE_DEFAULT: Share = Share { cpu_milli: 1000, memory_bytes: 2048 * MIB };
/// When a launch is checked against the quotas, the runners that are already queued count first. At most this many of them are
/// examined.
const QUEUE_SCAN_MAX: usize = 1000;

/// What a quota limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    Runners,
    Cpu,
    Memory,
}

impl Resource {
    pub const ALL: [Self; 3] = [Self::Runners, Self::Cpu, Self::Memory];

    /// The name of this resource's quota, as users type it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Runners => "max-runners",
            Self::Cpu => "max-cpu",
            Self::Memory => "max-memory",
        }
    }

    /// Formats an amount of this resource for display.
    #[must_use]
    pub fn format_amount(self, amount: u128) -> String {
        let cores = || {
            let exact = format!("{}.{:03}", amount / 1000, amount % 1000);
            exact.trim_end_matches('0').trim_end_matches('.').to_owned()
        };
        match self {
            Self::Runners => amount.to_string(),
            Self::Cpu if amount == 1000 => "1 core".into(),
            Self::Cpu => format!("{} cores", cores()),
            Self::Memory if amount > 0 && amount.is_multiple_of(1 << 30) => format!("{} GiB", amount >> 30),
            Self::Memory => format!("{} MiB", amount.div_ceil(MIB.into())),
        }
    }
}

/// Where a quota is set. The scopes are checked in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    Project,
    /// A quota in the project's file. Each runner is checked against its own copy of the file, made at its launch if the file
    /// existed. The check counts all runners of the project, but only the runner being checked has to wait if it fails.
    File,
    Global,
}

/// The quotas of one scope; 0 means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct Quotas {
    pub runners: u64,
    pub cpu_milli: u64,
    pub memory_bytes: u64,
}

impl Quotas {
    #[must_use]
    pub const fn limit_for(self, resource: Resource) -> u64 {
        match resource {
            Resource::Runners => self.runners,
            Resource::Cpu => self.cpu_milli,
            Resource::Memory => self.memory_bytes,
        }
    }
}

impl ProjectRecord {
    #[must_use]
    pub fn quotas(&self) -> Quotas {
        let (cpu_milli, memory_bytes) = (self.max_cpu_milli, self.max_memory_bytes);
        Quotas { runners: self.max_runners.into(), cpu_milli, memory_bytes }
    }
}

impl State {
    #[must_use]
    pub fn global_quotas(&self) -> Quotas {
        self.cluster().map(|cluster| cluster.quotas).unwrap_or_default()
    }
}

/// The CPU and memory that a runner gets under a quota if its launch requested none; 0 where no quota applies. The runner is
/// limited to its share, and the share counts against the quotas. A share reserves nothing on a host, so it plays no part in
/// choosing the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct Share {
    pub cpu_milli: u32,
    pub memory_bytes: u64,
}

impl Share {
    /// The amounts that one runner with this share counts against the quotas, indexed by [`Resource`].
    pub(crate) fn counted_amounts(self, spec: &RunnerSpec) -> [u128; 3] {
        [1, spec.cpu_milli.max(self.cpu_milli).into(), spec.memory_bytes.max(self.memory_bytes).into()]
    }
}

/// The quotas that apply to one launch.
struct ApplicableQuotas {
    project: Quotas,
    file: Quotas,
    global: Quotas,
}

impl ApplicableQuotas {
    /// Returns `None` if the runner is exempt, or if no quota other than the project's `max_runners` applies.
    fn of(state: &State, project: &ProjectName, spec: &RunnerSpec) -> Option<Self> {
        let applicable = Self {
            project: state.project(project)?.quotas(),
            file: spec.file.as_ref().map(|file| file.quotas).unwrap_or_default(),
            global: state.global_quotas(),
        };
        (spec.exemption.is_empty() && applicable.limits().next().is_some()).then_some(applicable)
    }

    /// The limits checked at placement. A limit from the file is ignored unless it is stricter than the project's own quota.
    fn limits(&self) -> impl Iterator<Item = (Scope, Resource, u64)> {
        let scopes = [(Scope::Project, self.project), (Scope::File, self.file), (Scope::Global, self.global)];
        let all = scopes.into_iter().flat_map(|(scope, quotas)| {
            Resource::ALL.map(|resource| (scope, resource, quotas.limit_for(resource)))
        });
        all.filter(|&(scope, resource, limit)| match scope {
            _ if limit == 0 => false,
            Scope::Project => resource != Resource::Runners,
            Scope::File => !(1..=limit).contains(&self.project.limit_for(resource)),
            Scope::Global => true,
        })
    }

    fn share(&self, spec: &RunnerSpec) -> Share {
        let cpu = self.share_of(Resource::Cpu, SHARE_MIN.cpu_milli.into(), SHARE_DEFAULT.cpu_milli.into());
        let memory = self.share_of(Resource::Memory, SHARE_MIN.memory_bytes, SHARE_DEFAULT.memory_bytes);
        Share {
            cpu_milli: if spec.cpu_milli == 0 { cpu.try_into().unwrap_or(u32::MAX) } else { 0 },
            memory_bytes: if spec.memory_bytes == 0 { memory - memory % MIB } else { 0 },
        }
    }

    /// Returns one runner's share of `resource`: the project's quota divided by the project's limit on runners. If the project
    /// has no quota for `resource`, the global quota and the global limit on runners are used instead. If there is no limit on
    /// runners to divide by, the share is `default`.
    ///
    /// A quota in the file is divided in the same way, and the smaller result is used. The share is at least `minimum`, unless a
    /// whole quota is smaller than that.
    fn share_of(&self, resource: Resource, minimum: u64, default: u64) -> u64 {
        let per_runner = |quotas: Quotas, runners: u64| {
            let limit = Some(quotas.limit_for(resource)).filter(|limit| *limit > 0)?;
            Some(limit.checked_div(runners).unwrap_or(default).max(minimum))
        };
        let base_share = per_runner(self.project, self.project.runners)
            .or_else(|| per_runner(self.global, self.global.runners));
        // The file's limit on runners is used only if it is stricter than the project's.
        let file_runners =
            Some(self.file.runners).filter(|runners| (1..self.project.runners).contains(runners));
        let file_share = per_runner(self.file, file_runners.unwrap_or(self.project.runners));
        let limits = self.limits().filter(|(_, limited, _)| *limited == resource).map(|(.., limit)| limit);
        base_share.into_iter().chain(file_share).chain(limits).min().unwrap_or(0)
    }
}

/// The share that a runner with this spec would get if it were placed now.
#[must_use]
pub fn share_for(state: &State, project: &ProjectName, spec: &RunnerSpec) -> Share {
    ApplicableQuotas::of(state, project, spec).map(|quotas| quotas.share(spec)).unwrap_or_default()
}

/// Whether any quota that is checked at placement applies to a runner with this spec.
#[must_use]
pub fn any_quota_applies(state: &State, project: &ProjectName, spec: &RunnerSpec) -> bool {
    ApplicableQuotas::of(state, project, spec).is_some()
}

/// Whether the runner alone exceeds a quota, which happens if the quota was lowered after its launch.
#[must_use]
pub fn exceeds_quota_alone(state: &State, runner: &RunnerRecord) -> bool {
    Usage::from_state(state)
        .exceeded_quota(&runner.project, &runner.spec, 1)
        .is_some_and(|excess| excess.is_permanent())
}

/// The message for a runner that waits because its project has reached `max_runners`.
#[must_use]
pub fn max_runners_message(state: &State, project: &ProjectName) -> String {
    let max = state.project(project).map_or(0, |project| project.max_runners);
    format!(
        "project {project} has {} of {max} runners (raise it with `stratavore quotas set {project} max-runners N`)",
        state.admitted_runner_count(project)
    )
}

/// The budget that limits the daily model tokens of `scope`, a string such as `project:NAME`. A budget that only warns is
/// ignored.
#[must_use]
pub fn daily_token_budget<'a>(state: &'a State, scope: &str) -> Option<&'a Budget> {
    spending::budgets(state, Some(scope))
        .filter(|budget| (budget.period, budget.unit) == (Period::Daily, Unit::Tokens))
        .find(|budget| budget.action != Action::Warn)
}

/// The quota usage as it would be once the queued runners that fit are placed. The queue is skipped if it cannot affect the
/// launch of `count` runners with this spec.
fn usage_after_queue<'a>(
    state: &'a State,
    project: &ProjectName,
    spec: &RunnerSpec,
    count: usize,
) -> Usage<'a> {
    let mut usage = Usage::from_state(state);
    if count == 0
        || !any_quota_applies(state, project, spec)
        || usage.exceeded_quota(project, spec, 1).is_some()
    {
        return usage;
    }
    let has_global_quota = state.global_quotas() != Quotas::default();
    // Count each queued runner that competes for the same quotas and could be placed now. A runner cannot be placed while it
    // waits for a restart delay or a spending budget, while it exceeds a quota, or if it fits on no host.
    for runner in state.queue().take(QUEUE_SCAN_MAX).filter_map(|id| state.runner(id)) {
        if (has_global_quota || runner.project == *project)
            && runner.backoff_until(state.now()).is_none()
            && !crate::session::parking::waits_for_budget(state, runner)
            && !runner.run_details.is_paused
            && usage.exceeded_quota(&runner.project, &runner.spec, 1).is_none()
            && !fits_nowhere(state.hosts(), &Need::of(runner))
        {
            usage.add_runner(&runner.project, &runner.spec);
        }
    }
    usage
}

/// Refuses a launch with invalid limits, or one that would exceed a quota even if all other runners ended.
pub(crate) fn check_launch(
    state: &State,
    project: &ProjectName,
    spec: &RunnerSpec,
    count: usize,
) -> Result<(), Rejected> {
    // A launch can include a limit on model tokens and a copy of the file. Validate both.
    file::check_token_limit_and_file(spec)?;
    let excess =
        Usage::from_state(state).exceeded_quota(project, spec, if spec.together { count } else { 1 });
    match excess.filter(Excess::is_permanent) {
        Some(excess) => Err(Rejected::new(Code::QuotaReached, excess.cause(), excess.remedy())),
        None => Ok(()),
    }
}

/// How many of `count` admitted runners fit the quotas. With `no_queue`, the launch is refused unless all fit.
pub(crate) fn count_within_quotas(
    state: &State,
    project: &ProjectName,
    spec: &RunnerSpec,
    count: usize,
    no_queue: bool,
) -> Result<usize, Rejected> {
    let usage = usage_after_queue(state, project, spec, count);
    match usage.exceeded_quota(project, spec, count) {
        None => Ok(count),
        Some(excess) if no_queue => {
            let next = format!("{}, or leave out --no-queue", excess.remedy());
            Err(Rejected::new(Code::QuotaReached, excess.cause(), next))
        }
        Some(_) if spec.together => Ok(0),
        Some(_) => Ok((1..count)
            .take_while(|runners| usage.exceeded_quota(project, spec, *runners).is_none())
            .count()),
    }
}

/// Refuses a quota that is so small or so large that it is probably a typo.
pub(crate) fn check_amount(resource: Resource, amount: u64) -> Result<(), Rejected> {
    let (least, most) = match resource {
        Resource::Runners => (1, crate::limits::RUNNERS_LIVE_MAX as u64),
        Resource::Cpu => (10, u32::MAX.into()),
        // 2^53 is the limit up to which all JSON parsers represent integers exactly.
        Resource::Memory => (16 * MIB, 1 << 53),
    };
    if amount == 0 || (least..=most).contains(&amount) {
        return Ok(());
    }
    let [least, most] = [least, most].map(|bound| resource.format_amount(bound.into()));
    let message = format!("the quota {} must be between {least} and {most}", resource.name());
    Err(Rejected::bad_argument(resource.name(), message, "choose an amount in that range"))
}
