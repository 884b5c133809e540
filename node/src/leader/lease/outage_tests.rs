//! Plays outages against the lease timers, second by second, with the default lease and the hold of a task.

use std::ops::Range;

use super::*;

const TTL_MS: u64 = 15_000;
const HOLD_MS: u64 = 45_000;
const EPOCH: Epoch = Epoch { incarnation: 1, index: 5 };
const END: u64 = 2000;

// The seconds in which a host does not renew.
const HEALTHY: Range<u64> = 0..0;
const LONG_DEAD: Range<u64> = 1..END;
/// Its last renewal is at second 1000.
const DIES: Range<u64> = 1001..END;
const CUT_OFF: Range<u64> = 1001..1120;
/// It reconnects as late as it can after a quorum that returns at second 1600.
const BACK_LATE: Range<u64> = 1001..1613;

/// Each host has one task, until it is fenced.
struct Farm(Vec<HostView>);

impl Farm {
    fn new(count: usize) -> Self {
        let view = |number| HostView {
            host: HostId::from_random([u8::try_from(number).unwrap(); HostId::LENGTH]),
            current_epoch: Some(EPOCH),
            is_reachable: true,
            fenced_epoch: None,
            earlier_boot_epoch: None,
            is_runner_list_missing: false,
            ttl_ms: TTL_MS,
        };
        Self((0..count).map(view).collect())
    }

    fn number(&self, host: HostId) -> usize {
        self.0.iter().position(|view| view.host == host).unwrap()
    }
}

impl LeaseState for Farm {
    fn hosts(&self) -> Vec<HostView> {
        self.0.clone()
    }
    fn coverable_runners(&self, host: HostId) -> Vec<Coverable> {
        let task = |epoch| Coverable { runner: "abcdefgh01".parse().unwrap(), epoch, hold_ms: HOLD_MS };
        self.0[self.number(host)].current_epoch.map(task).into_iter().collect()
    }
    fn runners_of_earlier_boots(&self, _: HostId) -> Vec<Coverable> {
        Vec::new()
    }
    fn hold_max_ms(&self) -> u64 {
        600_000
    }
}

fn renew(leases: &mut Leases, view: &mut HostView, now: Moment) {
    let Some(host_epoch) = view.current_epoch else { return };
    let terms = GrantTerms {
        host_epoch,
        ttl_ms: TTL_MS,
        bound: LeaseBound::Bounded,
        extension_ms: 0,
        must_shorten_deadlines: false,
        maintenance_index: 0,
    };
    let renewal = Renewal {
        host: view.host,
        host_epoch,
        bounded_phase: 0,
        applied_index: 9,
        received_at: now,
        terms: Some(terms),
    };
    assert!(matches!(leases.on_renewal(&renewal).0, RenewalAnswer::Grant { .. }));
    view.is_reachable = true;
}

/// Returns the second at which each host is fenced, or 0 if it never is.
fn play(hosts: usize, is_silent: impl Fn(usize, u64) -> bool, without_quorum: &Range<u64>) -> Vec<u64> {
    let mut farm = Farm::new(hosts);
    let mut leases = Leases::new(Moment::ZERO);
    let mut last_renewal = vec![0; hosts];
    let mut fenced_at = vec![0; hosts];
    for second in (0..END).filter(|second| !without_quorum.contains(second)) {
        let now = Duration::from_secs(second);
        for number in (0..hosts).filter(|number| !is_silent(*number, second)) {
            renew(&mut leases, &mut farm.0[number], now);
            last_renewal[number] = second;
        }
        for command in leases.on_tick(now, &farm) {
            leases.on_proposal_outcome(&command, true);
            match command {
                Command::HostUnreachable(unreachable) => {
                    let number = farm.number(unreachable.host);
                    farm.0[number].is_reachable = false;
                }
                Command::FenceHost(fence) => {
                    let number = farm.number(fence.host);
                    assert!(has_silence_outlasted(HOLD_MS, (second - last_renewal[number]) * 1000));
                    assert!(!farm.0[number].is_reachable, "a silent host was shown as ready");
                    (farm.0[number].current_epoch, farm.0[number].fenced_epoch) = (None, Some(EPOCH));
                    fenced_at[number] = second;
                }
                other => panic!("{other:?}"),
            }
        }
    }
    fenced_at
}

#[track_caller]
fn assert_fenced_at(case: &str, silences: &[Range<u64>], without_quorum: &Range<u64>, expected: &[u64]) {
    let is_silent = |number: usize, second| silences[number].contains(&second);
    assert_eq!(play(silences.len(), is_silent, without_quorum), expected, "{case}");
}

#[test]
fn p13_one_dead_host_costs_one_hold_in_a_farm_of_any_size() {
    for (case, silences, expected) in [
        ("the only host", &[DIES][..], &[1046][..]),
        ("one of two", &[DIES, HEALTHY], &[1046, 0]),
        ("one of three", &[DIES, HEALTHY, HEALTHY], &[1046, 0, 0]),
        ("half of them", &[DIES, DIES, HEALTHY, HEALTHY], &[1046, 1046, 0, 0]),
        ("one after the other", &[DIES, 1021..END, HEALTHY], &[1046, 1066, 0]),
        ("beside old dead ones", &[DIES, LONG_DEAD, 101..END, HEALTHY], &[1046, 46, 146, 0]),
    ] {
        assert_fenced_at(case, silences, &(0..0), expected);
    }
}

#[test]
fn p13_hosts_that_are_lost_at_once_are_fenced_only_if_they_stay_away() {
    for (case, silences, expected) in [
        ("both of two return", &[CUT_OFF, CUT_OFF][..], &[0, 0][..]),
        ("they leave and return one by one", &[CUT_OFF, 1003..1125, 1010..1133], &[0, 0, 0]),
        ("most return", &[CUT_OFF, CUT_OFF, HEALTHY], &[0, 0, 0]),
        ("one returns long before the others", &[1001..1030, CUT_OFF, CUT_OFF], &[0, 0, 0]),
        ("one has died meanwhile", &[CUT_OFF, CUT_OFF, DIES], &[0, 0, 1166]),
        ("most have died", &[DIES, DIES, HEALTHY], &[1180, 1180, 0]),
        ("all have died", &[DIES, DIES, DIES], &[1180, 1180, 1180]),
        ("the longest wait", &[1001..1180, DIES], &[0, 1226]),
        ("an earlier death is not excused", &[971..END, CUT_OFF, CUT_OFF], &[1016, 0, 0]),
    ] {
        assert_fenced_at(case, silences, &(0..0), expected);
    }
}

#[test]
fn p13_time_without_a_quorum_is_not_the_silence_of_a_host() {
    for (case, silences, without_quorum, expected) in [
        ("one host returns late", &[BACK_LATE][..], 1001..1600, &[0][..]),
        ("one of two is dead", &[BACK_LATE, DIES], 1001..1600, &[0, 1646]),
        ("the hosts stay away for longer", &[1001..1700, 1001..1705], 1001..1600, &[0, 0]),
        ("a short loss delays nothing", &[DIES, HEALTHY], 1030..1035, &[1046, 0]),
    ] {
        assert_fenced_at(case, silences, &without_quorum, expected);
    }
}

#[test]
fn p13_flapping_hosts_cannot_keep_a_dead_one_from_being_fenced() {
    let is_silent = |number: usize, second: u64| second > 1000 && (number == 0 || !second.is_multiple_of(20));
    assert_eq!(play(3, is_silent, &(0..0)), [1066, 0, 0]);
}
