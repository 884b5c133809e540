//! The plan of one seed: the shape of the cluster, what people do, and which faults happen when. Everything here derives from the seed,
//! so that one part can be left out without changing the rest.

use stratavore_model::{LeaseSettings, NEWEST_CLUSTER_VERSION, OLDEST_CLUSTER_VERSION};

use super::acts::{Act, ActKind};
use super::clock::{Ns, SECOND};
use super::faults::{Fault, FaultKind};
use super::mutant::Mutant;
use super::random::Random;

/// The largest clock rate error that the protocol allows, in parts per million.
pub(super) const CLOCK_PPM_MAX: i64 = 10_000;

/// The share of fault kinds that happen in one seed: a few kinds together find more bugs than all at once.
const KINDS_PER_MILLE: u64 = 350;

/// The properties of one host.
#[derive(Debug, Clone, Copy)]
pub(super) struct HostPlan {
    pub(super) slots: u32,
    /// The host cannot make a runner's processes die with the process that supervises them (rule P11 in
    /// docs/internals/protocol.md).
    pub(super) weak: bool,
    /// The clock's rate error, in parts per million.
    pub(super) ppm: i64,
}

/// Everything that one seed decides in advance.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) seed: u64,
    /// When the faults end and everything heals.
    pub(super) heals_at: Ns,
    /// Each node's clock rate error, in parts per million.
    pub(super) nodes: Vec<i64>,
    pub(super) hosts: Vec<HostPlan>,
    pub(super) lease: LeaseSettings,
    /// The version at which the cluster was founded (rule P22).
    pub(super) version: u32,
    /// The newest version that the founding nodes support until they are upgraded.
    pub(super) max_version: u32,
    pub(super) faults: Vec<Fault>,
    pub(super) acts: Vec<Act>,
    /// The deliberate bug to inject, if any.
    pub(super) mutant: Option<Mutant>,
}

impl Plan {
    /// The nodes' limit on lease renewals by hosts without runners. For one seed in three it is 0, so that
    /// those hosts renew as seldom as in a large cluster.
    pub(super) const fn idle_renewals_per_second(&self) -> u32 {
        if self.seed % 3 == 2 { 0 } else { 1000 }
    }

    /// A plan with `minutes` virtual minutes of faults. If `only` is not empty, no other kinds of faults
    /// happen.
    pub(super) fn new(seed: u64, minutes: u64, only: &[FaultKind]) -> Self {
        let mut random = Random::new(seed, "plan");
        let heals_at = minutes * 60 * SECOND;
        let nodes = match random.below(10) {
            0 => 1,
            1..=7 => 3,
            _ => 5,
        };
        let nodes = (0..nodes).map(|_| clock_error(&mut random)).collect();
        let hosts = (0..random.between(1, 5)).map(|_| host(&mut random)).collect();
        let lease = lease(&mut random);
        let (version, max_version) = match (random.chance(200), random.chance(200)) {
            (true, _) => (OLDEST_CLUSTER_VERSION, OLDEST_CLUSTER_VERSION),
            // Few seeds upgrade every node, so in these only `Finalize` is left to do.
            (false, true) => (OLDEST_CLUSTER_VERSION, NEWEST_CLUSTER_VERSION),
            (false, false) => (NEWEST_CLUSTER_VERSION, NEWEST_CLUSTER_VERSION),
        };
        let faults = faults(seed, heals_at, only);
        let acts = acts(seed, heals_at);
        Self { seed, heals_at, nodes, hosts, lease, version, max_version, faults, acts, mutant: None }
    }
}

fn clock_error(random: &mut Random) -> i64 {
    match random.below(4) {
        0 => CLOCK_PPM_MAX,
        1 => -CLOCK_PPM_MAX,
        _ => i64::try_from(random.below(2000)).unwrap_or(0) - 1000,
    }
}

fn host(random: &mut Random) -> HostPlan {
    let slots = u32::try_from(random.between(2, 9)).unwrap_or(2);
    HostPlan { slots, weak: random.chance(80), ppm: clock_error(random) }
}

/// Mostly short leases, so that they expire many times in ten minutes; sometimes the defaults.
fn lease(random: &mut Random) -> LeaseSettings {
    if random.chance(100) {
        return LeaseSettings::default();
    }
    let ttl_ms = *random.pick(&[3_000, 5_000, 8_000]).unwrap_or(&5_000);
    let hold_ms = *random.pick(&[ttl_ms, 2 * ttl_ms, 20_000, 40_000]).unwrap_or(&20_000);
    LeaseSettings {
        ttl_ms,
        renew_ms: ttl_ms / 7,
        kill_grace_ms: random.between(200, 1_000),
        hold_ms,
        hold_max_ms: hold_ms * random.between(1, 4),
    }
}

fn faults(seed: u64, heals_at: Ns, only: &[FaultKind]) -> Vec<Fault> {
    let mut faults = Vec::new();
    for kind in FaultKind::ALL {
        let mut random = Random::new(seed, kind.name());
        let wanted = if only.is_empty() {
            random.chance(KINDS_PER_MILLE * kind.weight_percent() / 100)
        } else {
            only.contains(kind)
        };
        if !wanted {
            continue;
        }
        let every = random.between(15, 120) * SECOND;
        let mut at = random.below(every);
        while at < heals_at {
            let (whom, other) = (random.next(), random.next());
            let scale = *random.pick(&[1, 1, 3, 10, 40]).unwrap_or(&1);
            let lasts = random.between(SECOND / 10, SECOND) * scale;
            faults.push(Fault { at, lasts, kind: *kind, whom, other });
            if kind.happens_once() {
                break;
            }
            at += every / 2 + random.below(every);
        }
    }
    faults.sort_by_key(|fault| (fault.at, fault.kind));
    faults
}

fn acts(seed: u64, heals_at: Ns) -> Vec<Act> {
    let mut acts = Vec::new();
    for kind in ActKind::ALL {
        let mut random = Random::new(seed, kind.name());
        let every = random.between(kind.seconds(), kind.seconds() * 4) * SECOND;
        let mut at = random.below(every);
        while at < heals_at {
            acts.push(Act { at, kind: *kind, whom: random.next(), how: random.next() });
            at += every / 2 + random.below(every);
        }
    }
    acts.sort_by_key(|act| (act.at, act.kind));
    acts
}
