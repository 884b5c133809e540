//! Tests: what the leader answers and proposes, by its clocks alone.

use super::*;

const TTL_MS: u64 = 10_000;
const HOLD_MS: u64 = 60_000;
const EPOCH: Epoch = Epoch { incarnation: 1, index: 5 };

fn host() -> HostId {
    "0123456789".parse().unwrap()
}

fn at(ms: u64) -> Moment {
    Duration::from_millis(ms)
}

struct Fake {
    view: HostView,
    coverable: Vec<Coverable>,
    reboot: Vec<Coverable>,
}

impl Fake {
    fn new() -> Self {
        let (fenced, rebooted) = (None, None);
        let live = Some(EPOCH);
        let view =
            HostView { host: host(), live, ready: true, fenced, rebooted, unlisted: false, ttl_ms: TTL_MS };
        Self { view, coverable: vec![line("abcdefgh01", HOLD_MS)], reboot: Vec::new() }
    }
}

fn line(runner: &str, hold_ms: u64) -> Coverable {
    Coverable { runner: runner.parse().unwrap(), epoch: Epoch { incarnation: 1, index: 9 }, hold_ms }
}

impl World for Fake {
    fn hosts(&self) -> Vec<HostView> {
        vec![self.view]
    }
    fn coverable(&self, _: HostId) -> Vec<Coverable> {
        self.coverable.clone()
    }
    fn reboot_waiting(&self, _: HostId) -> Vec<Coverable> {
        self.reboot.clone()
    }
    fn hold_max_ms(&self) -> u64 {
        600_000
    }
}

fn terms(bound: LeaseBound, lower: bool) -> GrantTerms {
    GrantTerms { host_epoch: EPOCH, ttl_ms: TTL_MS, bound, widen_ms: 0, lower, maintenance: 0 }
}

fn renewal(received_ms: u64) -> Renewal {
    Renewal {
        host: host(),
        host_epoch: EPOCH,
        bounded_phase: 0,
        at: 40,
        received: at(received_ms),
        terms: Some(terms(LeaseBound::Bounded, false)),
    }
}

/// Ticks as the loop does, so that no gap restarts the clocks.
fn run(leases: &mut Leases, world: &Fake, from_ms: u64, to_ms: u64) -> Vec<(u64, Command)> {
    let step = 500;
    let mut due = Vec::new();
    let mut now = from_ms;
    while now <= to_ms {
        due.extend(leases.on_tick(at(now), world).into_iter().map(|command| (now, command)));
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

const GRANT: RenewalAnswer = RenewalAnswer::Grant { unbounded: false, phase: 0, widen_ms: 0 };

#[test]
fn p7_a_host_is_unreachable_after_101_percent_of_its_lease_by_this_terms_clock() {
    let world = Fake::new();
    let mut leases = Leases::new(at(1_000));
    let due = run(&mut leases, &world, 1_000, 11_000);
    assert!(due.is_empty(), "{due:?}");
    assert_eq!(leases.on_renewal(&renewal(11_050)).0, GRANT);
    assert!(run(&mut leases, &world, 11_500, 21_000).is_empty());
    let due = run(&mut leases, &world, 21_500, 21_500);
    assert!(matches!(due[..], [(21_500, Command::HostUnreachable(_))]), "{due:?}");
}

#[test]
fn p7_a_fence_waits_for_101_percent_of_the_hold_and_names_what_it_covers() {
    let mut world = Fake::new();
    world.coverable.push(line("abcdefgh02", 2 * HOLD_MS));
    let mut leases = Leases::new(at(0));
    leases.on_renewal(&renewal(100));
    let due = fences(&run(&mut leases, &world, 0, 61_000));
    let (when, fence) = due.first().expect("a fence").clone();
    assert!(when >= 100 + 60_600, "{when}");
    assert!(waited_enough(HOLD_MS, fence.waited_ms));
    assert_eq!(fence.runners.len(), 1, "the longer hold has not passed");
    assert_eq!(fence.host_epoch, EPOCH);
    // The second entry names the same ended epoch, and its clock keeps running.
    leases.on_proposed(&Command::FenceHost(fence), true);
    world.view = HostView { live: None, ready: false, fenced: Some(EPOCH), ..world.view };
    world.coverable.remove(0);
    let due = fences(&run(&mut leases, &world, 61_500, 121_500));
    assert_eq!(due[0].1.host_epoch, EPOCH);
    assert!(due[0].0 >= 100 + 121_200, "{}", due[0].0);
}

#[test]
fn p7_no_answer_from_the_proposal_of_a_fence_to_its_application_whatever_the_error() {
    let world = Fake::new();
    let mut leases = Leases::new(at(0));
    let due = fences(&run(&mut leases, &world, 0, 61_000));
    let fence = Command::FenceHost(due[0].1.clone());
    assert_eq!(leases.on_renewal(&renewal(61_100)).0, RenewalAnswer::Silence);
    leases.on_proposed(&fence, false);
    assert_eq!(leases.on_renewal(&renewal(61_200)).0, RenewalAnswer::Silence);
    leases.on_proposed(&fence, true);
    assert_eq!(leases.on_renewal(&renewal(61_300)).0, GRANT);
}

#[test]
fn p7_the_silence_of_an_open_fence_does_not_feed_the_clock() {
    let world = Fake::new();
    let mut leases = Leases::new(at(0));
    run(&mut leases, &world, 0, 61_000);
    leases.on_renewal(&renewal(61_100));
    assert_eq!(leases.since(host(), EPOCH), Some(at(0)));
}

#[test]
fn p3_a_renewal_of_an_ended_epoch_is_told_so() {
    let mut leases = Leases::new(at(0));
    let ended = Renewal { terms: None, ..renewal(10) };
    assert_eq!(leases.on_renewal(&ended).0, RenewalAnswer::Fenced);
    let other = Epoch { incarnation: 1, index: 77 };
    let newer = GrantTerms { host_epoch: other, ..terms(LeaseBound::Bounded, false) };
    assert_eq!(leases.on_renewal(&Renewal { terms: Some(newer), ..renewal(10) }).0, RenewalAnswer::Fenced);
    assert_eq!(leases.since(host(), EPOCH), None);
}

#[test]
fn p13_a_leader_that_was_away_restarts_all_clocks() {
    let world = Fake::new();
    let mut leases = Leases::new(at(0));
    run(&mut leases, &world, 0, 5_000);
    let due = leases.on_tick(at(500_000), &world);
    assert!(due.is_empty(), "{due:?}");
    assert_eq!(leases.since(host(), EPOCH), Some(at(500_000)));
    assert!(fences(&run(&mut leases, &world, 500_500, 560_000)).is_empty());
    assert!(!fences(&run(&mut leases, &world, 560_500, 561_000)).is_empty());
}

/// The phase of the grant that a renewal of `phase` gets, and whether it bounds the lease.
fn bounding(leases: &mut Leases, phase: u64, at: u64, bound: LeaseBound, lower: bool) -> (u64, bool) {
    let said = Renewal { bounded_phase: phase, at, terms: Some(terms(bound, lower)), ..renewal(10) };
    match leases.on_renewal(&said) {
        (RenewalAnswer::Grant { phase, .. }, due) => (phase, matches!(due, Some(Command::LeaseBounded(_)))),
        (other, _) => panic!("{other:?}"),
    }
}

#[test]
fn p13_an_unbounded_lease_is_bounded_only_by_a_renewal_that_answers_a_bounding_grant() {
    let mut leases = Leases::new(at(0));
    assert_eq!(bounding(&mut leases, 0, 39, LeaseBound::Unbounded, false), (0, false));
    assert_eq!(bounding(&mut leases, 0, 40, LeaseBound::Bounding, true), (40, false));
    assert_eq!(bounding(&mut leases, 0, 41, LeaseBound::Bounding, true), (40, false), "not every shim yet");
    assert_eq!(bounding(&mut leases, 40, 42, LeaseBound::Bounding, true), (40, true));
}

#[test]
fn p13_a_renewal_of_an_earlier_phase_proves_nothing_in_the_next() {
    let mut leases = Leases::new(at(0));
    assert_eq!(bounding(&mut leases, 0, 40, LeaseBound::Bounded, true).0, 40);
    assert!(bounding(&mut leases, 40, 41, LeaseBound::Bounded, true).1);
    // Maintenance comes and goes, and shims are given extended deadlines; earlier renewals are still in flight.
    assert_eq!(bounding(&mut leases, 40, 50, LeaseBound::Bounded, false), (0, false));
    for _ in 0..2 {
        assert_eq!(bounding(&mut leases, 40, 60, LeaseBound::Bounded, true), (60, false));
    }
    assert!(bounding(&mut leases, 60, 61, LeaseBound::Bounded, true).1);
    let mut of_the_next_term = Leases::new(at(0));
    assert_eq!(bounding(&mut of_the_next_term, 60, 70, LeaseBound::Bounded, true), (70, false));
}

#[test]
fn p13_maintenance_travels_with_the_grant() {
    let mut leases = Leases::new(at(0));
    let wide = GrantTerms { widen_ms: 1_200_000, ..terms(LeaseBound::Bounded, false) };
    let (answer, _) = leases.on_renewal(&Renewal { terms: Some(wide), ..renewal(10) });
    assert_eq!(answer, RenewalAnswer::Grant { unbounded: false, phase: 0, widen_ms: 1_200_000 });
}

#[test]
fn p8_a_reboot_is_confirmed_only_after_the_hold_of_the_earlier_boot() {
    let old = Epoch { incarnation: 1, index: 3 };
    let mut world = Fake::new();
    world.coverable.clear();
    world.view.rebooted = Some(old);
    world.reboot = vec![line("abcdefgh03", HOLD_MS)];
    let mut leases = Leases::new(at(0));
    let mut due = Vec::new();
    for now in (0..=60_500).step_by(500) {
        // The new boot renews all the time; that says nothing about the old one.
        leases.on_renewal(&renewal(now));
        due.extend(leases.on_tick(at(now), &world));
    }
    assert!(due.is_empty(), "{due:?}");
    let due = leases.on_tick(at(61_000), &world);
    assert!(matches!(&due[..], [Command::ConfirmReboot(confirm)] if confirm.host_epoch == old), "{due:?}");
}

#[test]
fn p30_a_list_is_forgone_after_the_longest_hold_and_asked_again_as_late() {
    let mut world = Fake::new();
    world.coverable.clear();
    world.view = HostView { live: None, ready: false, unlisted: true, ..world.view };
    let mut leases = Leases::new(at(0));
    assert!(run(&mut leases, &world, 0, 605_500).is_empty());
    assert_eq!(run(&mut leases, &world, 606_000, 620_000).len(), 1);
    assert_eq!(run(&mut leases, &world, 620_000, 1_205_500).len(), 0);
    assert_eq!(run(&mut leases, &world, 1_205_500, 1_210_000).len(), 1);
}

#[test]
fn a_new_host_epoch_has_a_clock_of_its_own() {
    let mut world = Fake::new();
    let mut leases = Leases::new(at(0));
    run(&mut leases, &world, 0, 40_000);
    world.view.live = Some(Epoch { incarnation: 1, index: 50 });
    let due = run(&mut leases, &world, 40_500, 50_500);
    assert!(due.is_empty(), "{due:?}");
}
