//! Tests of the leader's lease timers, with a fake state and explicit times.
//!
//! After a time with longer or no deadlines, the leader sends *bounding* grants, numbered by *phase*, until the host
//! confirms the normal deadlines. Prefixes such as `p7_` name rules in docs/internals/protocol.md.

use super::*;

const TTL_MS: u64 = 10_000;
const HOLD_MS: u64 = 60_000;
const EPOCH: Epoch = Epoch { incarnation: 1, index: 5 };

// The outcomes of a proposal, for `Leases::on_proposal_outcome`.
const APPLIED: bool = true;
const NOT_YET_APPLIED: bool = false;

fn host() -> HostId {
    "0123456789".parse().unwrap()
}

fn at(ms: u64) -> Moment {
    Duration::from_millis(ms)
}

/// A cluster with one host.
struct FakeState {
    view: HostView,
    /// The runners that a fence may declare dead.
    coverable: Vec<Coverable>,
    /// The runners from an earlier boot, which count as dead once the reboot is confirmed.
    reboot: Vec<Coverable>,
}

impl FakeState {
    fn new() -> Self {
        let (fenced_epoch, earlier_boot_epoch) = (None, None);
        let current_epoch = Some(EPOCH);
        let view = HostView {
            host: host(),
            current_epoch,
            is_reachable: true,
            fenced_epoch,
            earlier_boot_epoch,
            is_runner_list_missing: false,
            ttl_ms: TTL_MS,
        };
        Self { view, coverable: vec![coverable_runner("abcdefgh01", HOLD_MS)], reboot: Vec::new() }
    }
}

fn coverable_runner(runner: &str, hold_ms: u64) -> Coverable {
    Coverable { runner: runner.parse().unwrap(), epoch: Epoch { incarnation: 1, index: 9 }, hold_ms }
}

impl LeaseState for FakeState {
    fn hosts(&self) -> Vec<HostView> {
        vec![self.view]
    }
    fn coverable_runners(&self, _: HostId) -> Vec<Coverable> {
        self.coverable.clone()
    }
    fn runners_of_earlier_boots(&self, _: HostId) -> Vec<Coverable> {
        self.reboot.clone()
    }
    fn hold_max_ms(&self) -> u64 {
        600_000
    }
}

/// What the host may be granted. `shorten` says that the host must shorten its deadlines to the normal length.
fn terms(bound: LeaseBound, shorten: bool) -> GrantTerms {
    GrantTerms {
        host_epoch: EPOCH,
        ttl_ms: TTL_MS,
        bound,
        extension_ms: 0,
        must_shorten_deadlines: shorten,
        maintenance_index: 0,
    }
}

/// A renewal of a normal lease.
fn renewal(received_ms: u64) -> Renewal {
    Renewal {
        host: host(),
        host_epoch: EPOCH,
        bounded_phase: 0,
        applied_index: 40,
        received_at: at(received_ms),
        terms: Some(terms(LeaseBound::Bounded, false)),
    }
}

/// Ticks every 500 ms, so that the timers detect no stall. Returns each proposed command with its time.
fn tick_through(leases: &mut Leases, state: &FakeState, from_ms: u64, to_ms: u64) -> Vec<(u64, Command)> {
    let step = 500;
    let mut due = Vec::new();
    let mut now = from_ms;
    while now <= to_ms {
        due.extend(leases.on_tick(at(now), state).into_iter().map(|command| (now, command)));
        now += step;
    }
    due
}

fn fences(due: &[(u64, Command)]) -> Vec<(u64, FenceHost)> {
    let fence = |(at, command): &(u64, Command)| match command {
        Command::FenceHost(fence) => Some((*at, fence.clone())),
        _ => None,
    };
    due.iter().filter_map(fence).collect()
}

const GRANT: RenewalAnswer = RenewalAnswer::Grant { unbounded: false, phase: 0, extension_ms: 0 };

#[test]
fn p7_a_host_is_unreachable_after_101_percent_of_its_lease() {
    let state = FakeState::new();
    let mut leases = Leases::new(at(1_000));
    let due = tick_through(&mut leases, &state, 1_000, 11_000);
    assert!(due.is_empty(), "{due:?}");
    assert_eq!(leases.on_renewal(&renewal(11_050)).0, GRANT);
    assert!(tick_through(&mut leases, &state, 11_500, 21_000).is_empty());
    let due = tick_through(&mut leases, &state, 21_500, 21_500);
    assert!(matches!(due[..], [(21_500, Command::HostUnreachable(_))]), "{due:?}");
}

#[test]
fn p7_a_fence_waits_for_101_percent_of_the_hold_and_names_what_it_covers() {
    let mut state = FakeState::new();
    state.coverable.push(coverable_runner("abcdefgh02", 2 * HOLD_MS));
    let mut leases = Leases::new(at(0));
    leases.on_renewal(&renewal(100));
    let due = fences(&tick_through(&mut leases, &state, 0, 61_000));
    let (when, fence) = due.first().expect("a fence").clone();
    assert!(when >= 100 + 60_600, "{when}");
    assert!(has_silence_outlasted(HOLD_MS, fence.waited_ms));
    assert_eq!(fence.runners.len(), 1, "the longer hold has not passed");
    assert_eq!(fence.host_epoch, EPOCH);
    // The second fence names the same host epoch, whose timer keeps running although the epoch has ended.
    leases.on_proposal_outcome(&Command::FenceHost(fence), APPLIED);
    state.view =
        HostView { current_epoch: None, is_reachable: false, fenced_epoch: Some(EPOCH), ..state.view };
    state.coverable.remove(0);
    let due = fences(&tick_through(&mut leases, &state, 61_500, 121_500));
    assert_eq!(due[0].1.host_epoch, EPOCH);
    assert!(due[0].0 >= 100 + 121_200, "{}", due[0].0);
}

#[test]
fn p7_renewals_get_no_answer_until_a_proposed_fence_is_applied() {
    let state = FakeState::new();
    let mut leases = Leases::new(at(0));
    let due = fences(&tick_through(&mut leases, &state, 0, 61_000));
    let fence = Command::FenceHost(due[0].1.clone());
    assert_eq!(leases.on_renewal(&renewal(61_100)).0, RenewalAnswer::NoAnswer);
    leases.on_proposal_outcome(&fence, NOT_YET_APPLIED);
    assert_eq!(leases.on_renewal(&renewal(61_200)).0, RenewalAnswer::NoAnswer);
    leases.on_proposal_outcome(&fence, APPLIED);
    assert_eq!(leases.on_renewal(&renewal(61_300)).0, GRANT);
}

#[test]
fn p7_a_fence_of_unknown_outcome_is_repeated_after_its_runners_have_ended() {
    let mut state = FakeState::new();
    let mut leases = Leases::new(at(0));
    let (_, first) = fences(&tick_through(&mut leases, &state, 0, 61_000)).remove(0);
    leases.on_proposal_outcome(&Command::FenceHost(first.clone()), NOT_YET_APPLIED);
    state.coverable.clear();
    let (_, again) = fences(&tick_through(&mut leases, &state, 61_500, 61_500)).remove(0);
    assert_eq!(again.runners, first.runners);
    assert_eq!(leases.on_renewal(&renewal(61_600)).0, RenewalAnswer::NoAnswer);
    leases.on_proposal_outcome(&Command::FenceHost(again), APPLIED);
    assert_eq!(fences(&tick_through(&mut leases, &state, 62_000, 63_000)), []);
    assert_eq!(leases.on_renewal(&renewal(63_100)).0, GRANT);
}

#[test]
fn p7_an_unanswered_renewal_does_not_restart_the_timer() {
    let state = FakeState::new();
    let mut leases = Leases::new(at(0));
    tick_through(&mut leases, &state, 0, 61_000);
    leases.on_renewal(&renewal(61_100));
    assert_eq!(leases.silent_since(host(), EPOCH), Some(at(0)));
}

#[test]
fn p3_a_renewal_of_an_ended_host_epoch_is_refused() {
    let mut leases = Leases::new(at(0));
    let ended = Renewal { terms: None, ..renewal(10) };
    assert_eq!(leases.on_renewal(&ended).0, RenewalAnswer::Fenced);
    let other = Epoch { incarnation: 1, index: 77 };
    let newer = GrantTerms { host_epoch: other, ..terms(LeaseBound::Bounded, false) };
    assert_eq!(leases.on_renewal(&Renewal { terms: Some(newer), ..renewal(10) }).0, RenewalAnswer::Fenced);
    assert_eq!(leases.silent_since(host(), EPOCH), None);
}

#[test]
fn p13_a_stalled_leader_restarts_all_timers() {
    let state = FakeState::new();
    let mut leases = Leases::new(at(0));
    tick_through(&mut leases, &state, 0, 5_000);
    let due = leases.on_tick(at(500_000), &state);
    assert!(due.is_empty(), "{due:?}");
    assert_eq!(leases.silent_since(host(), EPOCH), Some(at(500_000)));
    assert!(fences(&tick_through(&mut leases, &state, 500_500, 560_000)).is_empty());
    assert!(!fences(&tick_through(&mut leases, &state, 560_500, 561_000)).is_empty());
}

#[test]
fn p7_a_fence_of_unknown_outcome_is_repeated_at_once_when_the_timers_restart() {
    let state = FakeState::new();
    let mut leases = Leases::new(at(0));
    let (_, first) = fences(&tick_through(&mut leases, &state, 0, 61_000)).remove(0);
    leases.on_proposal_outcome(&Command::FenceHost(first.clone()), NOT_YET_APPLIED);
    let (_, again) = fences(&tick_through(&mut leases, &state, 200_000, 200_000)).remove(0);
    assert_eq!((&again.runners, again.waited_ms), (&first.runners, 0));
    assert_eq!(leases.on_renewal(&renewal(200_100)).0, RenewalAnswer::NoAnswer);
    leases.on_proposal_outcome(&Command::FenceHost(again), APPLIED);
    assert_eq!(leases.on_renewal(&renewal(200_200)).0, GRANT);
}

/// Sends a renewal that confirms `phase` (0 for none), at the log index `index`. `bound` and `shorten` are as in
/// [`terms`]. Returns the phase of the grant, and whether the leader proposes `MarkLeaseBounded`.
fn bounding(leases: &mut Leases, phase: u64, index: u64, bound: LeaseBound, shorten: bool) -> (u64, bool) {
    let request = Renewal {
        bounded_phase: phase,
        applied_index: index,
        terms: Some(terms(bound, shorten)),
        ..renewal(10)
    };
    match leases.on_renewal(&request) {
        (RenewalAnswer::Grant { phase, .. }, due) => {
            (phase, matches!(due, Some(Command::MarkLeaseBounded(_))))
        }
        (other, _) => panic!("{other:?}"),
    }
}

#[test]
fn p13_an_unbounded_lease_is_bounded_only_by_a_renewal_that_answers_a_bounding_grant() {
    let mut leases = Leases::new(at(0));
    assert_eq!(bounding(&mut leases, 0, 39, LeaseBound::Unbounded, false), (0, false));
    assert_eq!(bounding(&mut leases, 0, 40, LeaseBound::Bounding, true), (40, false));
    assert_eq!(
        bounding(&mut leases, 0, 41, LeaseBound::Bounding, true),
        (40, false),
        "the host has not confirmed"
    );
    assert_eq!(bounding(&mut leases, 40, 42, LeaseBound::Bounding, true), (40, true));
}

#[test]
fn p13_a_renewal_of_an_earlier_phase_proves_nothing_in_the_next() {
    let mut leases = Leases::new(at(0));
    assert_eq!(bounding(&mut leases, 0, 40, LeaseBound::Bounded, true).0, 40);
    assert!(bounding(&mut leases, 40, 41, LeaseBound::Bounded, true).1);
    // Maintenance starts and ends, which extends the runners' deadlines, while renewals for phase 40 are
    // still in flight.
    assert_eq!(bounding(&mut leases, 40, 50, LeaseBound::Bounded, false), (0, false));
    for _ in 0..2 {
        assert_eq!(bounding(&mut leases, 40, 60, LeaseBound::Bounded, true), (60, false));
    }
    assert!(bounding(&mut leases, 60, 61, LeaseBound::Bounded, true).1);
    let mut next_leader = Leases::new(at(0));
    assert_eq!(bounding(&mut next_leader, 60, 70, LeaseBound::Bounded, true), (70, false));
}

#[test]
fn p13_a_grant_carries_the_maintenance_extension() {
    let mut leases = Leases::new(at(0));
    let extended = GrantTerms { extension_ms: 1_200_000, ..terms(LeaseBound::Bounded, false) };
    let (answer, _) = leases.on_renewal(&Renewal { terms: Some(extended), ..renewal(10) });
    assert_eq!(answer, RenewalAnswer::Grant { unbounded: false, phase: 0, extension_ms: 1_200_000 });
}

#[test]
fn p8_a_reboot_is_confirmed_only_after_the_hold_of_the_earlier_boot() {
    let old = Epoch { incarnation: 1, index: 3 };
    let mut state = FakeState::new();
    state.coverable.clear();
    state.view.earlier_boot_epoch = Some(old);
    state.reboot = vec![coverable_runner("abcdefgh03", HOLD_MS)];
    let mut leases = Leases::new(at(0));
    let mut due = Vec::new();
    for now in (0..=60_500).step_by(500) {
        // The new boot renews all the time; that says nothing about the old one.
        leases.on_renewal(&renewal(now));
        due.extend(leases.on_tick(at(now), &state));
    }
    assert!(due.is_empty(), "{due:?}");
    let due = leases.on_tick(at(61_000), &state);
    assert!(matches!(&due[..], [Command::ConfirmReboot(confirm)] if confirm.host_epoch == old), "{due:?}");
}

#[test]
fn p30_the_wait_for_a_runner_list_outlasts_lost_maintenance_and_is_ended_once_per_longest_hold() {
    let mut state = FakeState::new();
    state.coverable.clear();
    state.view =
        HostView { current_epoch: None, is_reachable: false, is_runner_list_missing: true, ..state.view };
    let mut leases = Leases::new(at(0));
    assert!(tick_through(&mut leases, &state, 0, 2_423_500).is_empty());
    assert_eq!(tick_through(&mut leases, &state, 2_424_000, 2_438_000).len(), 1);
    assert_eq!(tick_through(&mut leases, &state, 2_438_000, 3_023_500).len(), 0);
    assert_eq!(tick_through(&mut leases, &state, 3_023_500, 3_028_000).len(), 1);
}

#[test]
fn a_new_host_epoch_has_its_own_timer() {
    let mut state = FakeState::new();
    let mut leases = Leases::new(at(0));
    tick_through(&mut leases, &state, 0, 40_000);
    state.view.current_epoch = Some(Epoch { incarnation: 1, index: 50 });
    let due = tick_through(&mut leases, &state, 40_500, 50_500);
    assert!(due.is_empty(), "{due:?}");
}
