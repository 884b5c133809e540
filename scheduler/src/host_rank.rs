//! How good a host is for a runner, packed into one integer, because a plan makes tens of millions of such comparisons.

/// A greater rank is better. The fields are compared in the order of the constants below.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HostRank(u128);

/// A bit field of a host rank.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Field {
    shift: u32,
    max: u32,
    less_is_better: bool,
}

/// 0 if several runners have recently failed to start on the host, otherwise 1.
pub(crate) const STARTS_SUCCEED: Field = Field { shift: 127, max: 1, less_is_better: false };
/// How many of the runner's preferences the host meets.
pub(crate) const PREFERENCES: Field = Field { shift: 119, max: 0xff, less_is_better: false };
/// If the runner's group is to be spread out: how many runners of that group are on this host, or in its zone or similar set of hosts.
pub(crate) const GROUP_MEMBERS: Field = Field { shift: 87, max: u32::MAX, less_is_better: true };
/// The score for the host's free capacity and its environments, from `score.rs`.
pub(crate) const SCORE: Field = Field { shift: 65, max: (1 << 22) - 1, less_is_better: false };
/// The number of runners on the host.
pub(crate) const RUNNERS: Field = Field { shift: 33, max: u32::MAX, less_is_better: true };
/// The host's index in the list of hosts, which is sorted by id. It breaks ties.
pub(crate) const HOST_INDEX: Field = Field { shift: 1, max: u32::MAX, less_is_better: true };
/// 1 if the host is known to fit and the other fields are exact. 0 if the rank is still an optimistic estimate.
pub(crate) const CHECKED: Field = Field { shift: 0, max: 1, less_is_better: false };

impl Field {
    /// Inverts the value if less is better. The same operation converts a value to its bits and back.
    const fn orient(self, value: u32) -> u32 {
        if self.less_is_better { self.max - value } else { value }
    }
}

impl HostRank {
    /// The rank of the host at this index, with all other fields 0.
    pub(crate) fn of(host_index: u32) -> Self {
        Self(0).with(GROUP_MEMBERS, 0).with(RUNNERS, 0).with(HOST_INDEX, host_index)
    }

    #[inline]
    pub(crate) fn with(self, field: Field, value: u32) -> Self {
        let bits = u128::from(field.orient(value.min(field.max)));
        Self(self.0 & !(u128::from(field.max) << field.shift) | bits << field.shift)
    }

    #[inline]
    pub(crate) const fn get(self, field: Field) -> u32 {
        field.orient((self.0 >> field.shift) as u32 & field.max)
    }

    pub(crate) const fn host_index(self) -> usize {
        self.get(HOST_INDEX) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_field_outweighs_all_later_fields_and_keeps_its_value() {
        let fields = [STARTS_SUCCEED, PREFERENCES, GROUP_MEMBERS, SCORE, RUNNERS, HOST_INDEX, CHECKED];
        for (at, field) in fields.into_iter().enumerate() {
            let (mut better, mut worse) =
                (HostRank(0).with(field, field.orient(1)), HostRank(0).with(field, field.orient(0)));
            for later in &fields[at + 1..] {
                better = better.with(*later, later.orient(0));
                worse = worse.with(*later, later.orient(later.max));
            }
            assert!(better > worse, "{field:?}");
            assert_eq!((better.get(field), worse.get(field)), (field.orient(1), field.orient(0)));
        }
    }
}
