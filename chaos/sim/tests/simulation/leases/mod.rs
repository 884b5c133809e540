//! An exhaustive model check of leases, fences and leader changes: three nodes, two hosts, one runner, clocks
//! that are as wrong as allowed, crashes, reboots, copied disks, and lost or late messages, in every order
//! and for any length of time. To fence a silent host is to declare its restartable runners dead, so that
//! they can start elsewhere. The first test shows that the runner never runs twice at once. Each other test
//! breaks one rule and finds a shortest path to two concurrent runs; `-- --nocapture` prints them. Test names
//! start with the rule's number in docs/internals/protocol.md.
//!
//! The product's own code makes the leader's decisions (`node/src/leader/lease.rs`, with `has_silence_outlasted` of
//! `model/src/host/lease.rs`) and decides how long a process may run (`agent/src/supervisor/deadline.rs`).
//! Reimplemented here, in a line or two each, are the quorum round before a lease is granted
//! (`node/src/leader/liveness.rs`), the outcome of a term's proposals (`node/src/leader/mod.rs`), what apply
//! does (`model/src/command/{fence_host,confirm_reboot,host_connect}.rs`) and the kernel's timer
//! (`agent/src/shim/countdown.rs`).

mod form;
mod protocol;
mod world;

use stateright::{Checker, HasDiscoveries, Model};

use protocol::{Mistake, ONE_INCARNATION, Protocol};

#[test]
fn p5_p7_p8_p10_p11_no_order_of_events_runs_a_runner_twice() {
    let checker = Protocol { mistake: None }.checker().spawn_bfs().join();
    println!("{} states are all that there are", checker.unique_state_count());
    checker.assert_properties();
}

#[track_caller]
fn two_incarnations_follow_from(mistake: Mistake) {
    let on_violation = HasDiscoveries::AnyOf([ONE_INCARNATION].into());
    let checker = Protocol { mistake: Some(mistake) }.checker().finish_when(on_violation).spawn_bfs().join();
    let path = checker.discovery(ONE_INCARNATION);
    println!("{mistake:?}");
    for action in path.expect("the injected bug should let the runner run twice at once").into_actions() {
        println!("  {action:?}");
    }
}

#[test]
fn p5_a_grant_needs_a_quorum_round() {
    two_incarnations_follow_from(Mistake::GrantWithoutQuorum);
}

#[test]
fn p5_a_lease_counts_from_the_sending_of_its_renewal() {
    two_incarnations_follow_from(Mistake::LeaseFromReceipt);
}

#[test]
fn p7_a_fence_waits_since_the_later_of_renewal_and_first_commit() {
    two_incarnations_follow_from(Mistake::EitherClock);
}

#[test]
fn p7_a_new_leader_waits() {
    two_incarnations_follow_from(Mistake::NoWaitAfterElection);
}

#[test]
fn p7_nothing_is_granted_once_a_fence_is_proposed() {
    two_incarnations_follow_from(Mistake::GrantAfterFenceProposal);
}

#[test]
fn p7_a_fence_is_valid_only_in_the_term_that_proposed_it() {
    two_incarnations_follow_from(Mistake::ForwardedFence);
}

#[test]
fn p13_timers_that_restart_keep_the_fences_in_flight() {
    two_incarnations_follow_from(Mistake::RestartForgetsFence);
}

#[test]
fn p8_a_reboot_is_confirmed_only_after_the_old_boot_has_been_silent() {
    two_incarnations_follow_from(Mistake::NewBootIsDeath);
}

#[test]
fn p10_a_start_order_is_valid_only_in_its_host_epoch() {
    two_incarnations_follow_from(Mistake::LateOrder);
}

#[test]
fn p10_an_order_does_not_renew_the_lease_of_an_idle_host() {
    two_incarnations_follow_from(Mistake::LeaseFromOrder);
}

#[test]
fn p11_a_process_ends_at_its_deadline_even_if_its_agent_is_stopped() {
    two_incarnations_follow_from(Mistake::NoTimer);
}

#[test]
fn p5_a_clock_more_than_one_percent_slow_is_unsafe() {
    two_incarnations_follow_from(Mistake::SlowClock);
}
