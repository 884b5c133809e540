//! Limits and delays for restarting a runner. Whether a runner is restarted at all is decided in [`crate::runner::end`]. A runner's
//! restart policy is `never`, `on-failure` or `always`.
//!
//! All times are cluster time, so that every node computes the same result.

use std::sync::Arc;

use serde::Serialize;

use crate::id::{Epoch, HostId};
use crate::runner::{Exit, RestartPolicy, RunnerRecord};
use crate::time::Millis;

/// The policy `on-failure` restarts a runner at most this many times in a row. If the command fails again, the runner is marked
/// as failed. The policy `always` has no limit.
pub const RESTARTS_MAX: u32 = 3;

/// A start is *stable* if it lasts this long from its placement. A stable start resets the restart counts.
pub const STABLE_MS: u64 = 10 * 60 * 1000;

/// The back-off before the first restart. It doubles with each further restart in a row.
pub const BACKOFF_FIRST_MS: u64 = 1000;

/// The longest back-off.
pub const BACKOFF_MAX_MS: u64 = 5 * 60 * 1000;

/// The `reason` of a runner that is waiting for its back-off to end.
pub const RESTART_BACKOFF: &str = "restart_backoff";

/// The `reason` of a runner whose command failed too many times in a row.
pub const RESTART_LIMIT: &str = "restart_limit";

/// A runner's automatic-restart state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Retry {
    /// The number of restarts in a row that the restart policy has made. It is reset by a stable start, and when a person runs
    /// `stratavore restart`.
    pub attempts: u32,
    /// The time before which the runner must not be placed. It is 0 if there is no back-off, and while the runner is on a host.
    pub not_before: Millis,
    /// The time of the runner's last placement, or 0 if it was never placed.
    pub placed_at: Millis,
    /// The runner's previous start.
    pub last: Option<PastStart>,
    /// The number of restarts in a row that neither the command nor a person caused, for example after host failures. It is reset
    /// by a stable start, when the command exits, and when a person runs `stratavore restart`.
    ///
    /// Nodes compare hashes of their serialized state. The field is omitted while it is 0, so that records from before the field
    /// existed keep their hash.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    #[serde(rename = "setbacks")]
    pub involuntary_restarts: u32,
}

/// The maximum length of `RunnerRecord::earlier`, the list of a runner's ended starts.
pub const EARLIER_STARTS_MAX: usize = 16;

/// A start that has ended. Its output is stored on `host`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PastStart {
    pub epoch: Epoch,
    pub host: HostId,
    pub exit: Arc<Exit>,
}

impl Retry {
    /// The restart state of a new runner, or `None` if the policy is `never`.
    #[must_use]
    pub fn for_policy(policy: RestartPolicy) -> Option<Self> {
        (policy != RestartPolicy::Never).then(Self::default)
    }

    /// The state after the runner is placed at `now`.
    pub(crate) fn after_placement(self, now: Millis) -> Self {
        Self { not_before: Millis(0), placed_at: now, ..self }
    }

    /// Resets the restart counts and the back-off. This is used when a person restarts or kills the runner.
    pub(crate) fn reset_counts(self) -> Self {
        Self { attempts: 0, involuntary_restarts: 0, not_before: Millis(0), ..self }
    }

    /// Delays the next placement until `delay_ms` after `now`.
    pub(crate) fn with_delay(self, now: Millis, delay_ms: u64) -> Self {
        Self { not_before: if delay_ms == 0 { Millis(0) } else { now.plus(delay_ms) }, ..self }
    }
}

/// The back-off after this many consecutive restarts, in milliseconds.
pub(crate) fn backoff_ms(restarts: u32) -> u64 {
    let doubled = 1_u64.checked_shl(restarts).and_then(|factor| BACKOFF_FIRST_MS.checked_mul(factor));
    doubled.unwrap_or(BACKOFF_MAX_MS).min(BACKOFF_MAX_MS)
}

/// How many restarts in a row the policy allows. `None` if it has no limit, or never restarts.
#[must_use]
pub fn max_restarts(policy: RestartPolicy) -> Option<u32> {
    (policy == RestartPolicy::OnFailure).then_some(RESTARTS_MAX)
}

/// Formats a restart count, such as `restart 2 of 3` or `restart 7`.
#[must_use]
pub fn format_restart_count(policy: RestartPolicy, attempts: u32) -> String {
    match max_restarts(policy) {
        Some(limit) => format!("restart {attempts} of {limit}"),
        None => format!("restart {attempts}"),
    }
}

impl Exit {
    /// Describes for a person how the command ended, such as `exited with 3` or `ended by signal 9 (oom)`.
    #[must_use]
    pub fn describe(&self) -> String {
        let how = match (self.code, self.signal) {
            (_, Some(signal)) => format!("ended by signal {signal}"),
            (Some(code), None) => format!("exited with {code}"),
            (None, None) if self.reason.is_empty() => return "ended".into(),
            (None, None) => return self.reason.clone(),
        };
        match self.reason.as_str() {
            "" | "exited" | "signaled" => how,
            reason => format!("{how} ({reason})"),
        }
    }
}

impl RunnerRecord {
    /// Returns when the runner's back-off ends, or `None` if the runner can be placed at `now`. If the end is more than
    /// `BACKOFF_MAX_MS` away, the clock must have been set back (rule P4 in docs/internals/protocol.md), and the back-off is ignored.
    #[must_use]
    pub fn backoff_until(&self, now: Millis) -> Option<Millis> {
        let until = self.retry.as_ref()?.not_before;
        (until > now && until.since(now) <= BACKOFF_MAX_MS).then_some(until)
    }

    /// The number of restarts in a row, and their limit. If the latest restarts were involuntary, only those are counted, and
    /// they have no limit. Otherwise the restart policy's count and limit are returned.
    #[must_use]
    pub fn restarts_in_a_row(&self) -> (u32, Option<u32>) {
        match &self.retry {
            Some(retry) if retry.involuntary_restarts > 0 => (retry.involuntary_restarts, None),
            Some(retry) => (retry.attempts, max_restarts(self.spec.restart)),
            None => (0, None),
        }
    }

    /// The hosts that could not start the runner's command, most recent first. A start that ended in any other way clears the
    /// list. The scheduler prefers hosts that are not in this list.
    pub fn hosts_that_failed_to_start(&self) -> impl Iterator<Item = HostId> + '_ {
        let never_ran = |start: &&PastStart| {
            let prefix = start.exit.reason.split(':').next().unwrap_or_default();
            START_FAILURES.contains(&prefix)
        };
        self.earlier.iter().rev().take_while(never_ran).map(|start| start.host)
    }
}

/// An exit reason that begins with one of these means that the host could not start the command.
pub(crate) const START_FAILURES: [&str; 3] = ["start_failed", "workdir_missing", "program_missing"];

#[cfg(test)]
mod tests {
    //! A prefix such as `p8` in a test's name is the rule in docs/internals/protocol.md that the test checks. An *observation* is a host's
    //! report of a runner's state. The number passed to `build_observation` is its revision, which is higher in later reports.

    use super::*;
    use crate::lab::{HOLD_EXPIRED_MS, Lab};
    use crate::state::query::{RequiredHostAction, desired_set};
    use crate::{EventKind, RunnerId, RunnerState, ShownState};

    /// Returns a `Lab`, which simulates a cluster for tests. It has two hosts, and a project `web` with a quota of two runners.
    fn lab_with_two_hosts() -> (Lab, HostId, HostId) {
        let mut lab = Lab::new();
        lab.create_project("web", 2).unwrap();
        let (a, b) = lab.two_hosts(4);
        (lab, a, b)
    }

    fn exit_with_code(code: i32) -> Exit {
        Exit { code: Some(code), reason: "exited".into(), ..Exit::default() }
    }

    /// Places the runner on `host`, and reports that it ran and then exited.
    fn place_and_exit(lab: &mut Lab, runner: RunnerId, host: HostId, exit: Exit) -> Epoch {
        let epoch = lab.assign(runner, host).unwrap();
        lab.report(host, vec![lab.build_observation(runner, epoch, 1, RunnerState::Running)]).unwrap();
        report_exit(lab, runner, host, epoch, exit);
        epoch
    }

    fn report_exit(lab: &mut Lab, runner: RunnerId, host: HostId, epoch: Epoch, exit: Exit) {
        let mut ended = lab.build_observation(runner, epoch, 5, RunnerState::Terminated);
        ended.exit = Some(exit);
        lab.report(host, vec![ended]).unwrap();
    }

    fn state_and_reason(lab: &Lab, runner: RunnerId) -> (ShownState, String) {
        let record = lab.state.runner(runner).unwrap();
        (record.shown_state(), record.reason.clone())
    }

    /// The reasons of all restart events so far.
    fn restart_reasons(lab: &Lab) -> Vec<String> {
        let events = lab.changes.events().iter();
        events.filter(|e| e.kind == EventKind::RunnerRestarted).map(|e| e.reason.clone()).collect()
    }

    #[test]
    fn on_failure_restarts_three_times_in_a_row_and_then_fails() {
        let (mut lab, a, b) = lab_with_two_hosts();
        let runner = lab.launch_with_policy(RestartPolicy::OnFailure).unwrap();
        let mut previous_epoch = place_and_exit(&mut lab, runner, a, exit_with_code(7));
        for wait in [1000, 2000, 4000] {
            assert_eq!(state_and_reason(&lab, runner), (ShownState::Pending, RESTART_BACKOFF.into()));
            lab.advance_clock(wait - 1);
            assert_eq!(lab.assign(runner, b).unwrap_err(), RESTART_BACKOFF);
            lab.advance_clock(1);
            let epoch = place_and_exit(&mut lab, runner, b, exit_with_code(7));
            assert!(epoch > previous_epoch, "a restart is a new epoch");
            previous_epoch = epoch;
        }
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.state, record.reason.as_str()), (RunnerState::Failed, RESTART_LIMIT));
        assert_eq!((record.restarts, record.exit.as_ref().unwrap().code), (3, Some(7)));
        assert_eq!(
            restart_reasons(&lab),
            [
                "on-failure: exited with 7; restart 1 of 3 in 1 s",
                "on-failure: exited with 7; restart 2 of 3 in 2 s",
                "on-failure: exited with 7; restart 3 of 3 in 4 s"
            ]
        );
        lab.restart(runner).unwrap();
        place_and_exit(&mut lab, runner, a, exit_with_code(1));
        assert_eq!(
            lab.state.runner(runner).unwrap().retry.as_ref().unwrap().attempts,
            1,
            "a manual restart resets the count"
        );
    }

    #[test]
    fn success_ends_an_on_failure_runner_while_always_restarts_without_limit() {
        let (mut lab, a, _) = lab_with_two_hosts();
        let on_failure = lab.launch_with_policy(RestartPolicy::OnFailure).unwrap();
        place_and_exit(&mut lab, on_failure, a, exit_with_code(0));
        assert_eq!(state_and_reason(&lab, on_failure), (ShownState::Terminated, "exited".into()));
        let always = lab.launch_with_policy(RestartPolicy::Always).unwrap();
        for attempt in 0..12 {
            place_and_exit(&mut lab, always, a, exit_with_code(attempt % 2));
            let record = lab.state.runner(always).unwrap();
            let wait = record.backoff_until(lab.state.now()).unwrap().since(lab.state.now());
            assert_eq!(
                wait,
                [1000, 2000, 4000, 8000, 16_000, 32_000, 64_000, 128_000, 256_000]
                    .get(attempt as usize)
                    .copied()
                    .unwrap_or(BACKOFF_MAX_MS)
            );
            lab.advance_clock(wait);
        }
    }

    #[test]
    fn a_stable_start_resets_the_restart_count() {
        let (mut lab, a, _) = lab_with_two_hosts();
        let runner = lab.launch_with_policy(RestartPolicy::OnFailure).unwrap();
        for _ in 0..5 {
            let epoch = lab.assign(runner, a).unwrap();
            lab.advance_clock(STABLE_MS);
            report_exit(&mut lab, runner, a, epoch, exit_with_code(1));
            assert_eq!(lab.state.runner(runner).unwrap().retry.as_ref().unwrap().attempts, 1);
            lab.advance_clock(BACKOFF_FIRST_MS);
        }
        let epoch = lab.assign(runner, a).unwrap();
        lab.advance_clock(STABLE_MS - 1);
        report_exit(&mut lab, runner, a, epoch, exit_with_code(1));
        assert_eq!(lab.state.runner(runner).unwrap().retry.as_ref().unwrap().attempts, 2);
    }

    #[test]
    fn a_runner_that_a_person_ended_is_not_restarted() {
        // "host_stopped" means that a person stopped all runners on the host. An unknown reason might also mean that a person
        // ended the runner, so it is treated in the same way.
        for reason in ["host_stopped", "killed", "something new"] {
            let (mut lab, a, _) = lab_with_two_hosts();
            let runner = lab.launch_with_policy(RestartPolicy::Always).unwrap();
            place_and_exit(
                &mut lab,
                runner,
                a,
                Exit { signal: Some(15), reason: reason.into(), ..Exit::default() },
            );
            assert_eq!(state_and_reason(&lab, runner), (ShownState::Terminated, reason.into()));
        }
        let (mut lab, a, _) = lab_with_two_hosts();
        let runner = lab.launch_with_policy(RestartPolicy::Always).unwrap();
        let epoch = lab.assign(runner, a).unwrap();
        lab.kill(&[runner], false).unwrap();
        // The command exits by itself before the kill reaches it.
        report_exit(&mut lab, runner, a, epoch, exit_with_code(1));
        assert_eq!(state_and_reason(&lab, runner).0, ShownState::Terminated);
        lab.restart(runner).unwrap();
        place_and_exit(&mut lab, runner, a, exit_with_code(1));
        lab.kill(&[runner], false).unwrap();
        assert_eq!(
            state_and_reason(&lab, runner),
            (ShownState::Terminated, "killed".into()),
            "a kill during the back-off also ends the runner"
        );
    }

    #[test]
    fn p8_leftovers_hold_the_restart_back_until_they_are_gone() {
        let (mut lab, a, _) = lab_with_two_hosts();
        let runner = lab.launch_with_policy(RestartPolicy::Always).unwrap();
        // Leftovers are processes of the runner that its host could not kill.
        let leftovers = vec!["12 sleep".to_owned()];
        let epoch = place_and_exit(&mut lab, runner, a, Exit { leftovers, ..exit_with_code(1) });
        assert_eq!(state_and_reason(&lab, runner).0, ShownState::Terminated);
        let mut without_leftovers = lab.build_observation(runner, epoch, 6, RunnerState::Terminated);
        without_leftovers.exit = Some(exit_with_code(1));
        lab.report(a, vec![without_leftovers.clone()]).unwrap();
        assert_eq!(state_and_reason(&lab, runner), (ShownState::Pending, RESTART_BACKOFF.into()));
        lab.report(a, vec![without_leftovers]).unwrap();
        assert_eq!(
            lab.state.runner(runner).unwrap().restarts,
            1,
            "the repeated report causes no second restart"
        );
    }

    #[test]
    fn p15_a_runner_that_was_force_killed_on_an_unreachable_host_is_not_restarted() {
        let (mut lab, a, _) = lab_with_two_hosts();
        let runner = lab.launch_with_policy(RestartPolicy::Always).unwrap();
        let epoch = lab.assign(runner, a).unwrap();
        lab.mark_unreachable(a).unwrap();
        let force = true;
        lab.kill(&[runner], force).unwrap();
        // The desired set says what the host must do with each runner. `Gone` means that no process of the runner may remain.
        assert_eq!(desired_set(&lab.state, a)[0].want, RequiredHostAction::Gone);
        let mut ended = lab.build_observation(runner, epoch, 5, RunnerState::Terminated);
        ended.exit = Some(exit_with_code(1));
        lab.report(a, vec![ended]).unwrap();
        assert_eq!(state_and_reason(&lab, runner).0, ShownState::Failed);
        assert!(lab.state.runner(runner).unwrap().settled);
    }

    #[test]
    fn p9_a_fence_and_an_expired_lease_do_not_count_against_the_policy() {
        let (mut lab, a, b) = lab_with_two_hosts();
        let runner = lab.launch_with_policy(RestartPolicy::OnFailure).unwrap();
        place_and_exit(&mut lab, runner, a, exit_with_code(1));
        lab.advance_clock(1000);
        lab.assign(runner, a).unwrap();
        lab.fence(a, HOLD_EXPIRED_MS, &[runner]).unwrap();
        let epoch = lab.assign(runner, b).unwrap();
        // A host that has been out of contact with the cluster for too long kills the runner, with the reason "lease_expired".
        let expired = Exit { signal: Some(9), reason: "lease_expired".into(), ..Exit::default() };
        report_exit(&mut lab, runner, b, epoch, expired);
        let record = lab.state.runner(runner).unwrap();
        let retry = record.retry.clone().unwrap();
        assert_eq!((retry.attempts, record.restarts_in_a_row()), (1, (2, None)));
        lab.advance_clock(1000);
        lab.assign(runner, b).unwrap();
        let expected_reasons = [
            "on-failure: exited with 1; restart 1 of 3 in 1 s",
            "host_fenced",
            "lease_expired; again in 1 s",
        ];
        assert_eq!(restart_reasons(&lab)[..3], expected_reasons);
    }

    #[test]
    fn a_runner_in_back_off_keeps_its_place_in_the_quota_and_a_manual_restart_ends_the_back_off() {
        let (mut lab, a, _) = lab_with_two_hosts();
        let runner = lab.launch_with_policy(RestartPolicy::Always).unwrap();
        let others = lab.launch("web", 2);
        place_and_exit(&mut lab, runner, a, exit_with_code(0));
        assert!(lab.state.runner(runner).unwrap().admitted);
        assert!(!lab.state.runner(others[1]).unwrap().admitted);
        assert_eq!(lab.state.runners_in_back_off(lab.state.now()).count(), 1);
        lab.restart(runner).unwrap();
        assert_eq!(lab.state.runners_in_back_off(lab.state.now()).count(), 0);
        assert_eq!(state_and_reason(&lab, runner), (ShownState::Pending, String::new()));
        lab.assign(runner, a).unwrap();
    }

    #[test]
    fn p4_setting_the_clock_back_does_not_prolong_a_back_off() {
        let (mut lab, a, _) = lab_with_two_hosts();
        let runner = lab.launch_with_policy(RestartPolicy::Always).unwrap();
        lab.advance_clock(365 * crate::DAY_MS);
        place_and_exit(&mut lab, runner, a, exit_with_code(0));
        let to = lab.state.now().minus(300 * crate::DAY_MS);
        lab.now = to;
        lab.apply_as_admin(crate::Command::ResetClock(crate::command::ResetClock { to })).unwrap();
        assert_eq!(lab.state.runners_in_back_off(to).count(), 0);
        lab.assign(runner, a).unwrap();
    }
}
