//! How good a host is for a runner, as one number: a plan compares these tens of millions of times.

/// The best host has the greatest rank. Fields take precedence in the order of the constants below.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HostRank(u128);

/// A bit field of a host rank.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Field {
    shift: u32,
    max: u32,
    less_is_better: bool,
}

/// 1 if starts succeed there.
pub(crate) const STARTS: Field = Field { shift: 127, max: 1, less_is_better: false };
/// How many of the runner's preferences it meets.
pub(crate) const PREFERENCES: Field = Field { shift: 119, max: 0xff, less_is_better: false };
/// Runners of a spread group in the host's domain.
pub(crate) const GROUP_MEMBERS: Field = Field { shift: 87, max: u32::MAX, less_is_better: true };
pub(crate) const SCORE: Field = Field { shift: 65, max: (1 << 22) - 1, less_is_better: false };
pub(crate) const RUNNERS: Field = Field { shift: 33, max: u32::MAX, less_is_better: true };
/// The host's index in the view, which is ordered by id.
pub(crate) const PLACE: Field = Field { shift: 1, max: u32::MAX, less_is_better: true };
/// 1 if the host is known to fit, and to be no worse than this says.
pub(crate) const CHECKED: Field = Field { shift: 0, max: 1, less_is_better: false };

impl Field {
    /// From a value to its bits, and back.
    const fn turn(self, value: u32) -> u32 {
        if self.less_is_better { self.max - value } else { value }
    }
}

impl HostRank {
    /// The rank of the host at this index, with all other fields 0.
    pub(crate) fn of(place: u32) -> Self {
        Self(0).with(GROUP_MEMBERS, 0).with(RUNNERS, 0).with(PLACE, place)
    }

    #[inline]
    pub(crate) fn with(self, field: Field, value: u32) -> Self {
        let bits = u128::from(field.turn(value.min(field.max)));
        Self(self.0 & !(u128::from(field.max) << field.shift) | bits << field.shift)
    }

    #[inline]
    pub(crate) const fn get(self, field: Field) -> u32 {
        field.turn((self.0 >> field.shift) as u32 & field.max)
    }

    pub(crate) const fn at(self) -> usize {
        self.get(PLACE) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_field_outweighs_all_behind_it_and_keeps_its_value() {
        let fields = [STARTS, PREFERENCES, GROUP_MEMBERS, SCORE, RUNNERS, PLACE, CHECKED];
        for (at, field) in fields.into_iter().enumerate() {
            let (mut better, mut worse) =
                (HostRank(0).with(field, field.turn(1)), HostRank(0).with(field, field.turn(0)));
            for behind in &fields[at + 1..] {
                better = better.with(*behind, behind.turn(0));
                worse = worse.with(*behind, behind.turn(behind.max));
            }
            assert!(better > worse, "{field:?}");
            assert_eq!((better.get(field), worse.get(field)), (field.turn(1), field.turn(0)));
        }
    }
}
