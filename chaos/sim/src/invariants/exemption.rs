//! The cases in which a check finds its rule broken and lets that pass. Each is a limit that the manual names, in
//! docs/concepts/never-twice.md or docs/guides/pools.md, and the summary counts each.

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exemption {
    /// An operator has removed the runner's host by force (rule P18).
    RemovedByForce,
    /// The process outlives SIGKILL (rule P12).
    Unkillable,
    /// A copy has passed for a reboot, while the original runs the runner without a deadline (rule P8).
    UnnoticedCopy,
    /// A restored cluster could not know of the host (rule P30).
    UnknownHost,
    /// A restore has lost the order that stopped the runner, which may have been a person's (rule P30).
    LostStopOrder,
    /// A restore has lost the order of a pool's machine.
    LostMachineOrder,
}

impl Exemption {
    pub(crate) const ALL: [Self; 6] = [
        Self::RemovedByForce,
        Self::Unkillable,
        Self::UnnoticedCopy,
        Self::UnknownHost,
        Self::LostStopOrder,
        Self::LostMachineOrder,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::RemovedByForce => "removed-by-force",
            Self::Unkillable => "unkillable",
            Self::UnnoticedCopy => "unnoticed-copy",
            Self::UnknownHost => "unknown-host",
            Self::LostStopOrder => "lost-stop-order",
            Self::LostMachineOrder => "lost-machine-order",
        }
    }
}

/// What some checks have found: broken rules with their descriptions, and the exemptions that others needed.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub(super) broken: Vec<(&'static str, String)>,
    pub(super) exempted: Vec<(Exemption, String)>,
}

impl Found {
    pub(super) fn new() -> Self {
        Self::default()
    }

    pub(super) fn push(&mut self, violation: (&'static str, String)) {
        self.broken.push(violation);
    }

    pub(super) fn push_unless(&mut self, exemption: Option<Exemption>, rule: &'static str, what: String) {
        match exemption {
            Some(exemption) => self.exempted.push((exemption, what)),
            None => self.push((rule, what)),
        }
    }
}
