//! Whether a runner fits on a host. The scheduler's planning, its explanations and the final check when a placement is applied all use
//! these predicates, so they cannot disagree.
//!
//! A slot is a unit of a host's capacity; a runner takes one by default. A group is a named set of runners that are placed with regard to
//! each other. A taint is a tag on a host that keeps away runners that do not tolerate it.

use std::hash::{DefaultHasher, Hash, Hasher};

use serde::Serialize;

use crate::constraints::{Constraints, shortages};
use crate::host::{HostRecord, HostState, Labels};
use crate::id::HostId;
use crate::load::HostLoad;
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
    /// The only host it may run on.
    pub pinned: Option<HostId>,
    /// The feature that the host must report, such as `program:claude`; only sessions need one.
    pub feature: Option<&'a String>,
    pub isolation: crate::Isolation,
}

impl<'a> Need<'a> {
    /// The needs of a runner.
    #[must_use]
    pub fn of(runner: &'a RunnerRecord) -> Self {
        Self::of_spec(&runner.spec, runner.pinned)
    }

    /// The need of a spec; `pinned` is the host that the spec names, if any.
    #[must_use]
    pub fn of_spec(spec: &'a RunnerSpec, pinned: Option<HostId>) -> Self {
        Self {
            constraints: spec.constraints.as_deref().unwrap_or_else(|| Constraints::none()),
            slots: spec.slots.max(1),
            cpu_milli: spec.cpu_milli.into(),
            memory_bytes: spec.memory_bytes,
            labels: &spec.labels,
            pinned,
            feature: spec.session.as_ref().map(|session| &session.needs),
            isolation: spec.isolation,
        }
    }

    /// A hash that is equal for two needs that the same hosts satisfy, apart from conditions on groups. It is never stored.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

/// A reason why a runner does not fit a host. The variants are in the order of checking: cheap and lasting reasons come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Misfit {
    Removed,
    NotReady,
    /// An operator has closed the host to new runners.
    Cordoned,
    /// The runner is pinned to another host.
    OtherHost,
    Labels,
    Tainted,
    /// The host fails a `--require` or `--forbid` condition that does not name a group.
    Condition,
    /// The host does not report [`Need::feature`].
    Program,
    /// The host does not offer the isolation that the runner asks for.
    Isolation,
    Slots,
    Cpu,
    Memory,
    /// The host has too little left of a named, countable resource.
    Resource,
    /// The runner forbids a group that is on the host, or a runner there forbids its group.
    AntiAffinity,
    /// The runner requires a group that has no runner on the host.
    Affinity,
    /// The host is under memory pressure.
    Pressure,
}

impl Misfit {
    /// Every reason, in the order of checking.
    pub const ALL: [Self; 16] = [
        Self::Removed,
        Self::NotReady,
        Self::Cordoned,
        Self::OtherHost,
        Self::Labels,
        Self::Tainted,
        Self::Condition,
        Self::Program,
        Self::Isolation,
        Self::Slots,
        Self::Cpu,
        Self::Memory,
        Self::Resource,
        Self::AntiAffinity,
        Self::Affinity,
        Self::Pressure,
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
            Self::Slots => "slots",
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Tainted => "tainted",
            Self::Condition => "condition",
            Self::Resource => "resource",
            Self::AntiAffinity => "anti_affinity",
            Self::Affinity => "affinity",
            Self::Pressure => "memory_pressure",
        }
    }

    /// Whether the misfit goes away when other runners end.
    #[must_use]
    pub const fn is_resource(self) -> bool {
        matches!(
            self,
            Self::Slots | Self::Cpu | Self::Memory | Self::Resource | Self::AntiAffinity | Self::Pressure
        )
    }

    /// Whether this reason keeps a runner with `need` off `host`, whose runners already use `load`.
    #[must_use]
    #[inline]
    pub fn applies(self, host: &HostRecord, load: &HostLoad, need: &Need<'_>) -> bool {
        let Constraints { group, resources, tolerations, require, forbid, .. } = need.constraints;
        match self {
            Self::Tainted => host.taints.iter().any(|taint| !tolerations.contains(taint)),
            Self::Condition => need
                .constraints
                .requirements()
                .any(|(rule, required)| rule.group().is_none() && rule.holds(host, load) != required),
            Self::Resource => shortages(resources, &host.resources, load.resources()).next().is_some(),
            Self::AntiAffinity => {
                group.as_ref().is_some_and(|own| load.forbids(own))
                    || forbid.iter().any(|rule| rule.group().is_some() && rule.holds(host, load))
            }
            Self::Affinity => require.iter().any(|rule| rule.group().is_some() && !rule.holds(host, load)),
            Self::Removed => host.state == HostState::Removed,
            Self::NotReady => host.state != HostState::Ready,
            Self::Cordoned => host.cordoned,
            Self::OtherHost => need.pinned.is_some_and(|pinned| pinned != host.id),
            Self::Labels => need.labels.iter().any(|(key, value)| host.labels.get(key) != Some(value)),
            Self::Program => need.feature.is_some_and(|feature| !host.features.contains(feature)),
            Self::Isolation => !need.isolation.is_offered_by(host),
            Self::Slots => need.slots > host.slots.saturating_sub(load.slots),
            Self::Cpu => need.cpu_milli > 0 && need.cpu_milli > host.cpu_milli.saturating_sub(load.cpu_milli),
            Self::Memory => {
                need.memory_bytes > 0
                    && need.memory_bytes > host.memory_bytes.saturating_sub(load.memory_bytes)
            }
            Self::Pressure => host.memory_pressure,
        }
    }
}

/// The first reason why the runner does not fit the host, none if it fits.
#[must_use]
pub fn misfit(host: &HostRecord, load: &HostLoad, need: &Need<'_>) -> Option<Misfit> {
    Misfit::ALL.into_iter().find(|misfit| misfit.applies(host, load, need))
}

/// Whether no host could take the runner even if it were ready and empty. Such a runner must not block those behind it in the queue.
#[must_use]
pub fn fits_nowhere<'a>(hosts: impl IntoIterator<Item = &'a HostRecord>, need: &Need<'_>) -> bool {
    let lasting = |misfit: &Misfit| !matches!(misfit, Misfit::NotReady | Misfit::Cordoned | Misfit::Pressure);
    let empty = HostLoad::default();
    hosts
        .into_iter()
        .all(|host| Misfit::ALL.into_iter().filter(lasting).any(|reason| reason.applies(host, &empty, need)))
}

/// All reasons why the runner does not fit the host.
#[must_use]
pub fn misfits(host: &HostRecord, load: &HostLoad, need: &Need<'_>) -> Vec<Misfit> {
    Misfit::ALL.into_iter().filter(|misfit| misfit.applies(host, load, need)).collect()
}
