//! How often a runner is restarted, and after what back-off; [`crate::end`] decides whether it is. All times are cluster time, the
//! replicated clock, so that every node computes the same result. An epoch is one start of a runner. To place a runner is to assign
//! it to a host.

use std::sync::Arc;

use serde::Serialize;

use crate::id::{Epoch, HostId};
use crate::runner::{Exit, RestartPolicy, RunnerRecord};
use crate::time::Millis;

/// `on-failure` restarts this many times in a row; then the runner has failed. `always` never gives up.
pub const RESTARTS_MAX: u32 = 3;

/// A start that has run this long since its placement counts as stable, and resets the restart counts.
pub const STABLE_MS: u64 = 10 * 60 * 1000;

/// The wait before the first restart in a row; every further one is twice as long.
pub const BACKOFF_FIRST_MS: u64 = 1000;

/// The longest wait.
pub const BACKOFF_MAX_MS: u64 = 5 * 60 * 1000;

/// Reason of a pending runner that waits before it is started again.
pub const RESTART_BACKOFF: &str = "restart_backoff";

/// Reason of a runner whose command failed too often in a row.
pub const RESTART_LIMIT: &str = "restart_limit";

/// A runner's automatic-restart state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Retry {
    /// Consecutive restarts by the policy. A stable start and `stratavore restart` reset it.
    pub attempts: u32,
    /// Cluster time before which the runner is not placed. It is 0 if there is no wait, and while the runner is placed.
    pub not_before: Millis,
    /// Cluster time of its last placement; 0 = never placed.
    pub placed_at: Millis,
    /// The previous start; before cluster version 6, the last start after which the policy restarted it.
    pub last: Option<LastStart>,
    /// Consecutive restarts after ends that neither the command nor a person caused, such as a host failure. A stable start, an exit of the
    /// command and `stratavore restart` reset it. It is not serialized while 0, so that the hash of older rows stays the same.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    #[serde(rename = "setbacks")]
    pub involuntary_restarts: u32,
}

/// How many earlier starts a runner's row remembers.
pub const EARLIER_STARTS_MAX: usize = 16;

/// A start that has ended. Its output is stored on `host`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LastStart {
    pub epoch: Epoch,
    pub host: HostId,
    pub exit: Arc<Exit>,
}

impl Retry {
    /// The retry state of a new runner; none if its policy needs none.
    #[must_use]
    pub fn of(policy: RestartPolicy) -> Option<Self> {
        (policy != RestartPolicy::Never).then(Self::default)
    }

    /// The state after the runner is placed at `now`.
    pub(crate) fn placed(self, now: Millis) -> Self {
        Self { not_before: Millis(0), placed_at: now, ..self }
    }

    /// Resets the counts and the back-off, as a request by a person does.
    pub(crate) fn reset_counts(self) -> Self {
        Self { attempts: 0, involuntary_restarts: 0, not_before: Millis(0), ..self }
    }

    /// Delays the next placement by this long.
    pub(crate) fn after(self, now: Millis, delay_ms: u64) -> Self {
        Self { not_before: if delay_ms == 0 { Millis(0) } else { now.plus(delay_ms) }, ..self }
    }
}

/// The back-off after this many consecutive restarts, in milliseconds.
pub(crate) fn backoff(restarts: u32) -> u64 {
    let doubled = 1_u64.checked_shl(restarts).and_then(|times| BACKOFF_FIRST_MS.checked_mul(times));
    doubled.unwrap_or(BACKOFF_MAX_MS).min(BACKOFF_MAX_MS)
}

/// How many restarts in a row the policy allows. `None` if it has no limit, or never restarts.
#[must_use]
pub fn limit(policy: RestartPolicy) -> Option<u32> {
    (policy == RestartPolicy::OnFailure).then_some(RESTARTS_MAX)
}

/// Formats a restart count, such as `restart 2 of 3` or `restart 7`.
#[must_use]
pub fn format_restart_count(policy: RestartPolicy, attempts: u32) -> String {
    match limit(policy) {
        Some(limit) => format!("restart {attempts} of {limit}"),
        None => format!("restart {attempts}"),
    }
}

impl Exit {
    /// How a command ended, for people: `exited with 3`, `ended by signal 9 (oom)`.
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
    /// The end of the runner's back-off, at cluster time `now`; none if it may be placed. A time beyond the longest back-off means that the
    /// clock has since been set back (rule P4 in docs/protocol.md), and is ignored.
    #[must_use]
    pub fn backoff_until(&self, now: Millis) -> Option<Millis> {
        let until = self.retry.as_ref()?.not_before;
        (until > now && until.since(now) <= BACKOFF_MAX_MS).then_some(until)
    }

    /// The number of consecutive restarts, and their limit. There is no limit if the restarts were not caused by the runner's command.
    #[must_use]
    pub fn restarts_in_a_row(&self) -> (u32, Option<u32>) {
        match &self.retry {
            Some(retry) if retry.involuntary_restarts > 0 => (retry.involuntary_restarts, None),
            Some(retry) => (retry.attempts, limit(self.spec.restart)),
            None => (0, None),
        }
    }

    /// The hosts on which the runner's latest starts failed, one after another. The scheduler prefers any other host.
    pub fn failed_on(&self) -> impl Iterator<Item = HostId> + '_ {
        let never_ran = |start: &&LastStart| {
            let prefix = start.exit.reason.split(':').next().unwrap_or_default();
            START_FAILURES.contains(&prefix)
        };
        self.earlier.iter().rev().take_while(never_ran).map(|start| start.host)
    }
}

/// Prefixes of the reasons for a start that its host could not execute.
pub(crate) const START_FAILURES: [&str; 3] = ["start_failed", "workdir_missing", "program_missing"];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::{HOLD_WAITED, Lab};
    use crate::query::{DesiredWant, desired};
    use crate::{EventKind, RunnerId, RunnerState, ShownState};

    fn lab() -> (Lab, HostId, HostId) {
        let mut lab = Lab::new();
        lab.create_project("web", 2).unwrap();
        let (a, b) = lab.two_hosts(4);
        (lab, a, b)
    }

    fn exit(code: i32) -> Exit {
        Exit { code: Some(code), reason: "exited".into(), ..Exit::default() }
    }

    /// Places the runner, and then reports its exit.
    fn run(lab: &mut Lab, runner: RunnerId, host: HostId, exit: Exit) -> Epoch {
        let epoch = lab.assign(runner, host).unwrap();
        lab.report(host, vec![lab.observed(runner, epoch, 1, RunnerState::Running)]).unwrap();
        report_exit(lab, runner, host, epoch, exit);
        epoch
    }

    fn report_exit(lab: &mut Lab, runner: RunnerId, host: HostId, epoch: Epoch, exit: Exit) {
        let mut ended = lab.observed(runner, epoch, 5, RunnerState::Terminated);
        ended.exit = Some(exit);
        lab.report(host, vec![ended]).unwrap();
    }

    fn shown(lab: &Lab, runner: RunnerId) -> (ShownState, String) {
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
        let (mut lab, a, b) = lab();
        let runner = lab.launch_policy(RestartPolicy::OnFailure).unwrap();
        let mut last = run(&mut lab, runner, a, exit(7));
        for wait in [1000, 2000, 4000] {
            assert_eq!(shown(&lab, runner), (ShownState::Pending, RESTART_BACKOFF.into()));
            lab.pass(wait - 1);
            assert_eq!(lab.assign(runner, b).unwrap_err(), RESTART_BACKOFF);
            lab.pass(1);
            let next = run(&mut lab, runner, b, exit(7));
            assert!(next > last, "a restart is a new epoch");
            last = next;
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
        run(&mut lab, runner, a, exit(1));
        assert_eq!(lab.state.runner(runner).unwrap().retry.as_ref().unwrap().attempts, 1, "it begins anew");
    }

    #[test]
    fn success_ends_an_on_failure_runner_while_always_restarts_without_limit() {
        let (mut lab, a, _) = lab();
        let once = lab.launch_policy(RestartPolicy::OnFailure).unwrap();
        run(&mut lab, once, a, exit(0));
        assert_eq!(shown(&lab, once), (ShownState::Terminated, "exited".into()));
        let always = lab.launch_policy(RestartPolicy::Always).unwrap();
        for attempt in 0..12 {
            run(&mut lab, always, a, exit(attempt % 2));
            let record = lab.state.runner(always).unwrap();
            let wait = record.backoff_until(lab.state.now()).unwrap().since(lab.state.now());
            assert_eq!(
                wait,
                [1000, 2000, 4000, 8000, 16_000, 32_000, 64_000, 128_000, 256_000]
                    .get(attempt as usize)
                    .copied()
                    .unwrap_or(BACKOFF_MAX_MS)
            );
            lab.pass(wait);
        }
    }

    #[test]
    fn a_stable_start_sets_the_count_back() {
        let (mut lab, a, _) = lab();
        let runner = lab.launch_policy(RestartPolicy::OnFailure).unwrap();
        for _ in 0..5 {
            let epoch = lab.assign(runner, a).unwrap();
            lab.pass(STABLE_MS);
            report_exit(&mut lab, runner, a, epoch, exit(1));
            assert_eq!(lab.state.runner(runner).unwrap().retry.as_ref().unwrap().attempts, 1);
            lab.pass(BACKOFF_FIRST_MS);
        }
        let epoch = lab.assign(runner, a).unwrap();
        lab.pass(STABLE_MS - 1);
        report_exit(&mut lab, runner, a, epoch, exit(1));
        assert_eq!(lab.state.runner(runner).unwrap().retry.as_ref().unwrap().attempts, 2);
    }

    #[test]
    fn a_runner_that_a_person_ended_is_not_restarted() {
        for reason in ["host_stopped", "killed", "something new"] {
            let (mut lab, a, _) = lab();
            let runner = lab.launch_policy(RestartPolicy::Always).unwrap();
            run(&mut lab, runner, a, Exit { signal: Some(15), reason: reason.into(), ..Exit::default() });
            assert_eq!(shown(&lab, runner), (ShownState::Terminated, reason.into()));
        }
        let (mut lab, a, _) = lab();
        let runner = lab.launch_policy(RestartPolicy::Always).unwrap();
        let epoch = lab.assign(runner, a).unwrap();
        lab.kill(&[runner], false).unwrap();
        // The command exits by itself before the kill reaches it.
        report_exit(&mut lab, runner, a, epoch, exit(1));
        assert_eq!(shown(&lab, runner).0, ShownState::Terminated);
        lab.restart(runner).unwrap();
        run(&mut lab, runner, a, exit(1));
        lab.kill(&[runner], false).unwrap();
        assert_eq!(shown(&lab, runner), (ShownState::Terminated, "killed".into()), "while it backs off");
    }

    #[test]
    fn p8_leftovers_hold_the_restart_back_until_they_are_gone() {
        let (mut lab, a, _) = lab();
        let runner = lab.launch_policy(RestartPolicy::Always).unwrap();
        // Leftovers are processes of the runner that its host could not kill.
        let leftovers = vec!["12 sleep".to_owned()];
        let epoch = run(&mut lab, runner, a, Exit { leftovers, ..exit(1) });
        assert_eq!(shown(&lab, runner).0, ShownState::Terminated);
        let mut gone = lab.observed(runner, epoch, 6, RunnerState::Terminated);
        gone.exit = Some(exit(1));
        lab.report(a, vec![gone.clone()]).unwrap();
        assert_eq!(shown(&lab, runner), (ShownState::Pending, RESTART_BACKOFF.into()));
        lab.report(a, vec![gone]).unwrap();
        assert_eq!(lab.state.runner(runner).unwrap().restarts, 1, "once");
    }

    #[test]
    fn p15_a_record_that_was_closed_while_lost_is_not_started_again() {
        let (mut lab, a, _) = lab();
        let runner = lab.launch_policy(RestartPolicy::Always).unwrap();
        let epoch = lab.assign(runner, a).unwrap();
        lab.unreachable(a).unwrap();
        lab.kill(&[runner], true).unwrap();
        assert_eq!(desired(&lab.state, a)[0].want, DesiredWant::Gone);
        let mut ended = lab.observed(runner, epoch, 5, RunnerState::Terminated);
        ended.exit = Some(exit(1));
        lab.report(a, vec![ended]).unwrap();
        assert_eq!(shown(&lab, runner).0, ShownState::Failed);
        assert!(lab.state.runner(runner).unwrap().settled);
    }

    #[test]
    fn p9_a_fence_and_an_expired_lease_do_not_count_against_the_policy() {
        let (mut lab, a, b) = lab();
        let runner = lab.launch_policy(RestartPolicy::OnFailure).unwrap();
        run(&mut lab, runner, a, exit(1));
        lab.pass(1000);
        lab.assign(runner, a).unwrap();
        lab.fence(a, HOLD_WAITED, &[runner]).unwrap();
        let epoch = lab.assign(runner, b).unwrap();
        let expired = Exit { signal: Some(9), reason: "lease_expired".into(), ..Exit::default() };
        report_exit(&mut lab, runner, b, epoch, expired);
        let record = lab.state.runner(runner).unwrap();
        let retry = record.retry.clone().unwrap();
        assert_eq!((retry.attempts, record.restarts_in_a_row()), (1, (2, None)));
        lab.pass(1000);
        lab.assign(runner, b).unwrap();
        let expected_reasons = [
            "on-failure: exited with 1; restart 1 of 3 in 1 s",
            "host_fenced",
            "lease_expired; again in 1 s",
        ];
        assert_eq!(restart_reasons(&lab)[..3], expected_reasons);
    }

    #[test]
    fn the_quota_place_is_kept_and_asking_for_a_restart_ends_the_wait() {
        let (mut lab, a, _) = lab();
        let runner = lab.launch_policy(RestartPolicy::Always).unwrap();
        let others = lab.launch("web", 2);
        run(&mut lab, runner, a, exit(0));
        assert!(lab.state.runner(runner).unwrap().admitted);
        assert!(!lab.state.runner(others[1]).unwrap().admitted);
        assert_eq!(lab.state.backing_off(lab.state.now()).count(), 1);
        lab.restart(runner).unwrap();
        assert_eq!(lab.state.backing_off(lab.state.now()).count(), 0);
        assert_eq!(shown(&lab, runner), (ShownState::Pending, String::new()));
        lab.assign(runner, a).unwrap();
    }

    #[test]
    fn p4_setting_the_clock_back_does_not_prolong_a_back_off() {
        let (mut lab, a, _) = lab();
        let runner = lab.launch_policy(RestartPolicy::Always).unwrap();
        lab.pass(365 * crate::DAY_MS);
        run(&mut lab, runner, a, exit(0));
        let to = lab.state.now().minus(300 * crate::DAY_MS);
        lab.now = to;
        lab.user(crate::Command::ResetClock(crate::command::ResetClock { to })).unwrap();
        assert_eq!(lab.state.backing_off(to).count(), 0);
        lab.assign(runner, a).unwrap();
    }
}
