//! Measures how full a host is and how large a runner is, each as a fraction of the host's capacity. The resource with the largest
//! fraction counts. A `Need` is what a runner requires of a host.

use stratavore_model::constraints::shortages;
use stratavore_model::{HostLoad, HostRecord, Need};

/// How runners are spread over hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Policy {
    /// Prefer the least loaded host. Sessions then get the most spare capacity, and a host's failure affects few of them.
    #[default]
    Spread,
    /// Prefer the fullest host, so that whole hosts stay free for large runners.
    BinPack,
}

/// The value of 100 %: fractions are counted in millionths.
const WHOLE: u64 = 1_000_000;

/// The score of a host, from 0 to 1,000,000; higher is better. It is the free fraction of the host, or under bin-packing the used
/// fraction.
pub(crate) fn score(policy: Policy, host: &HostRecord, load: &HostLoad) -> u32 {
    let taken = taken(host, load);
    let score = match policy {
        Policy::Spread => WHOLE - taken,
        Policy::BinPack => taken,
    };
    score as u32
}

/// A host that has a session's environment counts as this many slots emptier, but as no more than a quarter emptier. So other
/// hosts get sessions before it is crowded, and then have the environment too.
const ENVIRONMENT_SLOTS: u64 = 4;

/// What is added to the score of a host for having an environment that the runner can use.
pub(crate) fn environment_bonus(host: &HostRecord, need: &Need<'_>) -> u32 {
    let has_one = need.environments.iter().any(|wanted| host.features.contains(wanted));
    if has_one { share(ENVIRONMENT_SLOTS, host.slots.into()).min(WHOLE / 4) as u32 } else { 0 }
}

/// The used fraction of the host, in millionths.
pub(crate) fn taken(host: &HostRecord, load: &HostLoad) -> u64 {
    let named = load.resources().iter().map(|(name, used)| (name.as_str(), *used));
    largest_share(host, [load.slots.into(), load.cpu_milli, load.memory_bytes], named)
}

/// The fraction of the host that a runner would use, in millionths.
pub(crate) fn size(host: &HostRecord, need: &Need<'_>) -> u64 {
    let named = need.constraints.resources.iter().map(|(name, needed)| (name.as_str(), *needed));
    largest_share(host, [need.slots.into(), need.cpu_milli, need.memory_bytes], named)
}

/// The fraction of the host that must become free before the runner fits, in millionths.
pub(crate) fn lacking(host: &HostRecord, load: &HostLoad, need: &Need<'_>) -> u64 {
    let lacks = |need: u64, whole: u64, taken: u64| need.saturating_sub(whole.saturating_sub(taken));
    let missing = [
        lacks(need.slots.into(), host.slots.into(), load.slots.into()),
        lacks(need.cpu_milli, host.cpu_milli, load.cpu_milli),
        lacks(need.memory_bytes, host.memory_bytes, load.memory_bytes),
    ];
    let short = shortages(&need.constraints.resources, &host.resources, load.resources());
    largest_share(host, missing, short.map(|short| (short.name, short.needed - short.free)))
}

fn largest_share<'a>(
    host: &HostRecord,
    [slots, cpu, memory]: [u64; 3],
    named: impl Iterator<Item = (&'a str, u64)>,
) -> u64 {
    let named = named.map(|(name, amount)| share(amount, host.resources.get(name).copied().unwrap_or(0)));
    let built_in =
        [share(slots, host.slots.into()), share(cpu, host.cpu_milli), share(memory, host.memory_bytes)];
    built_in.into_iter().chain(named).max().unwrap_or(0)
}

/// `taken / whole` in millionths. A total of 0 means unknown, and gives 0.
fn share(taken: u64, whole: u64) -> u64 {
    if whole == 0 || taken == 0 {
        return 0;
    }
    let share = u128::from(taken) * u128::from(WHOLE) / u128::from(whole);
    u64::try_from(share).unwrap_or(WHOLE).min(WHOLE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_exact_for_empty_and_full_and_never_overflow() {
        assert_eq!(share(0, 10), 0);
        assert_eq!(share(5, 10), WHOLE / 2);
        assert_eq!(share(10, 10), WHOLE);
        assert_eq!(share(11, 10), WHOLE, "a host may shrink below its load");
        assert_eq!(share(7, 0), 0);
        assert_eq!(share(u64::MAX, 1), WHOLE);
    }
}
