//! Checks whether a runner fits on a host. The scheduler uses these checks to choose a host and to explain its choice, and the
//! replicated state machine uses them again before it assigns the runner. Sharing the checks keeps these decisions consistent.

use std::hash::{DefaultHasher, Hash, Hasher};

use serde::Serialize;

use crate::constraints::{Constraints, shortages};
use crate::host::load::HostLoad;
use crate::host::{HostRecord, HostState, Labels};
use crate::id::HostId;
use crate::migration::RequiredFeatures;
use crate::runner::{RunnerRecord, RunnerSpec};

/// What a runner needs of its host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Need<'a> {
    pub constraints: &'a Constraints,
    pub slots: u32,
    /// In thousandths of a CPU.
    pub cpu_milli: u64,
    pub memory_bytes: u64,
    /// The labels that the host must have.
    pub labels: &'a Labels,
    /// The only host on which the runner is allowed to run.
    pub pinned: Option<HostId>,
    /// The feature that the host must report. A runner needs one only if it runs a coding agent: `program:claude`, for example,
    /// means that Claude Code is installed.
    pub feature: Option<&'a String>,
    /// How the runner must be isolated from other runners, for example by a separate Unix user.
    pub isolation: crate::Isolation,
    /// See [`RunnerSpec::needs_docker`].
    pub needs_docker: bool,
    pub required_features: RequiredFeatures,
    /// It is a setup task, or relies on what one has stored.
    pub needs_setups: bool,
    /// A host with one of these features is preferred.
    pub environments: &'a [String],
    /// Whether it counts towards [`HostRecord::busy_tasks_max`].
    pub is_busy_task: bool,
}

impl<'a> Need<'a> {
    /// What `runner` needs of its host.
    #[must_use]
    pub fn of(runner: &'a RunnerRecord) -> Self {
        Self::of_spec(&runner.spec, runner.pinned)
    }

    /// For deciding whether to refuse or give up, for which a busy host is no reason.
    #[must_use]
    pub const fn ignoring_busy(self) -> Self {
        Self { is_busy_task: false, ..self }
    }

    /// What `runner` takes of the host that it is on.
    #[must_use]
    pub fn on(host: &HostRecord, runner: &'a RunnerRecord) -> Self {
        let need = Self::of(runner);
        Self {
            is_busy_task: need.is_busy_task && host.quiet_tasks.binary_search(&runner.id).is_err(),
            ..need
        }
    }

    /// What a runner with this specification would need. `pinned` is the id of the host that `spec` names, if any.
    #[must_use]
    pub fn of_spec(spec: &'a RunnerSpec, pinned: Option<HostId>) -> Self {
        Self {
            constraints: spec.constraints.as_deref().unwrap_or_else(|| Constraints::none()),
            slots: spec.slots.max(1),
            cpu_milli: spec.cpu_milli.into(),
            memory_bytes: spec.memory_bytes,
            labels: &spec.labels,
            pinned,
            // Only a runner of a coding agent has a `session`. Its field `needs` is the name of one feature.
            feature: spec
                .session
                .as_ref()
                .filter(|session| session.run.coding_agent == crate::session::run::AgentNeed::Required)
                .map(|session| &session.needs),
            isolation: spec.isolation,
            needs_docker: spec.needs_docker,
            is_busy_task: is_paced(spec),
            needs_setups: spec.session.as_ref().is_some_and(|own| own.uses_setup || own.setup.is_some()),
            required_features: spec.session.as_deref().map(RequiredFeatures::of).unwrap_or_default(),
            environments: spec
                .session
                .as_ref()
                .map(|session| session.environments.as_slice())
                .unwrap_or_default(),
        }
    }

    /// A hash of the requirements. The scheduler uses it to recognise runners with equal needs, and to cache which hosts suit them. The
    /// hash is never stored, so it does not have to be stable between releases.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        Self { environments: &[], ..*self }.hash(&mut hasher);
        hasher.finish()
    }
}

/// Whether a runner waits for a host that is not busy. Nobody sits in front of a task. One that reserves cores has said what it needs, and a
/// batch must start at once.
pub(crate) fn is_paced(spec: &RunnerSpec) -> bool {
    spec.session.as_ref().is_some_and(|session| {
        session.mode == Some(crate::session::Mode::Task)
            && !session.chat
            && session.run.busy_host != crate::session::run::BusyHost::DoesNotWait
    }) && spec.cpu_milli == 0
        && !spec.together
}

/// A reason why a runner does not fit a host. The variants are in the order of checking: reasons that are cheap to check and
/// unlikely to change come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Misfit {
    /// The host has been removed from the cluster.
    Removed,
    /// The host is not connected and ready.
    NotReady,
    /// An operator has closed the host to new runners.
    Cordoned,
    /// The runner is pinned to another host.
    OtherHost,
    /// The host lacks a label that the runner needs.
    Labels,
    /// The host has a taint that the runner does not tolerate.
    Tainted,
    /// The host violates one of the runner's `--require` or `--forbid` conditions. Conditions on groups are reported as
    /// [`Self::Affinity`] or [`Self::AntiAffinity`] instead.
    Condition,
    /// The coding agent's program is missing: the host does not report [`Need::feature`].
    Program,
    /// The host does not offer the isolation that the runner asks for, or no Docker engine beside it.
    Isolation,
    /// The host's agent has not reported a feature that the session needs.
    Repository,
    Slots,
    Cpu,
    Memory,
    /// The host has too little left of a named, countable resource, such as GPUs.
    Resource,
    /// The runner forbids a group that has a member on the host. Or the reverse: one of the host's runners forbids the group of
    /// the runner that is being placed.
    AntiAffinity,
    /// The runner requires a group that has no runner on the host.
    Affinity,
    /// The host is under memory pressure.
    Pressure,
    /// The runner is a task, and the host has as many busy ones as it can carry.
    Busy,
}

impl Misfit {
    /// Every reason, in the order of checking.
    pub const ALL: [Self; 18] = [
        Self::Removed,
        Self::NotReady,
        Self::Cordoned,
        Self::OtherHost,
        Self::Labels,
        Self::Tainted,
        Self::Condition,
        Self::Program,
        Self::Isolation,
        Self::Repository,
        Self::Slots,
        Self::Cpu,
        Self::Memory,
        Self::Resource,
        Self::AntiAffinity,
        Self::Affinity,
        Self::Pressure,
        Self::Busy,
    ];

    /// The stable name that messages and JSON use.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Removed => "removed",
            Self::NotReady => "not_ready",
            Self::Cordoned => "cordoned",
            Self::OtherHost => "other_host",
            Self::Labels => "labels",
            Self::Program => "program_missing",
            Self::Isolation => "isolation",
            Self::Repository => "repository",
            Self::Slots => "slots",
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Tainted => "tainted",
            Self::Condition => "condition",
            Self::Resource => "resource",
            Self::AntiAffinity => "anti_affinity",
            Self::Affinity => "affinity",
            Self::Pressure => "memory_pressure",
            Self::Busy => "busy",
        }
    }

    /// Whether this reason can go away when other runners on the host end.
    #[must_use]
    pub const fn is_caused_by_load(self) -> bool {
        matches!(
            self,
            Self::Slots
                | Self::Cpu
                | Self::Memory
                | Self::Resource
                | Self::AntiAffinity
                | Self::Pressure
                | Self::Busy
        )
    }

    /// Whether this reason prevents a runner with `need` from running on `host`. `load` describes the runners that are already
    /// there.
    #[must_use]
    #[inline]
    pub fn applies(self, host: &HostRecord, load: &HostLoad, need: &Need<'_>) -> bool {
        let Constraints { group, resources, tolerations, require, forbid, .. } = need.constraints;
        match self {
            Self::Tainted => host.taints.iter().any(|taint| !tolerations.contains(taint)),
            // `required` is true for a `--require` condition, and false for a `--forbid` condition.
            Self::Condition => need.constraints.requirements().any(|(condition, required)| {
                condition.group().is_none() && condition.holds(host, load) != required
            }),
            Self::Resource => shortages(resources, &host.resources, load.resources()).next().is_some(),
            Self::AntiAffinity => {
                group.as_ref().is_some_and(|group| load.is_group_forbidden(group))
                    || forbid
                        .iter()
                        .any(|condition| condition.group().is_some() && condition.holds(host, load))
            }
            Self::Affinity => {
                require.iter().any(|condition| condition.group().is_some() && !condition.holds(host, load))
            }
            Self::Removed => host.state == HostState::Removed,
            Self::NotReady => host.state != HostState::Ready,
            Self::Cordoned => host.cordoned,
            Self::OtherHost => need.pinned.is_some_and(|pinned| pinned != host.id),
            Self::Labels => need.labels.iter().any(|(key, value)| host.labels.get(key) != Some(value)),
            Self::Program => need.feature.is_some_and(|feature| !host.features.contains(feature)),
            Self::Isolation => {
                !need.isolation.is_offered_by(host)
                    || (need.needs_docker && !need.isolation.has_docker_on(host))
            }
            Self::Repository => {
                !need.required_features.are_offered_by(host)
                    || (need.needs_setups
                        && !host.features.iter().any(|own| own == crate::setup::SETUP_FEATURE))
            }
            Self::Slots => need.slots > host.slots.saturating_sub(load.slots),
            Self::Cpu => need.cpu_milli > 0 && need.cpu_milli > host.cpu_milli.saturating_sub(load.cpu_milli),
            Self::Memory => {
                need.memory_bytes > 0
                    && need.memory_bytes > host.memory_bytes.saturating_sub(load.memory_bytes)
            }
            Self::Pressure => host.memory_pressure,
            Self::Busy => {
                need.is_busy_task
                    && load.busy_tasks > 0
                    && host.busy_tasks_max().is_some_and(|max| load.busy_tasks >= max)
            }
        }
    }
}

/// The first reason why the runner does not fit the host, or `None` if it fits.
#[must_use]
pub fn first_misfit_reason(host: &HostRecord, load: &HostLoad, need: &Need<'_>) -> Option<Misfit> {
    Misfit::ALL.into_iter().find(|misfit| misfit.applies(host, load, need))
}

/// Whether the runner would fit no host, even if every host were empty, ready and open to new runners. The scheduler must not let
/// such a runner block the runners behind it in the queue.
#[must_use]
pub fn fits_nowhere<'a>(hosts: impl IntoIterator<Item = &'a HostRecord>, need: &Need<'_>) -> bool {
    let is_lasting =
        |misfit: &Misfit| !matches!(misfit, Misfit::NotReady | Misfit::Cordoned | Misfit::Pressure);
    let no_load = HostLoad::default();
    hosts.into_iter().all(|host| {
        Misfit::ALL.into_iter().filter(is_lasting).any(|reason| reason.applies(host, &no_load, need))
    })
}

/// All reasons why the runner does not fit the host.
#[must_use]
pub fn all_misfit_reasons(host: &HostRecord, load: &HostLoad, need: &Need<'_>) -> Vec<Misfit> {
    Misfit::ALL.into_iter().filter(|misfit| misfit.applies(host, load, need)).collect()
}
