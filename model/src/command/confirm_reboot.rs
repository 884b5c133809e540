//! The replicated command `ConfirmReboot` records that a host's reboot has ended the runners that were running there (rule P8 in
//! docs/internals/protocol.md).
//!
//! A host reports a reboot by connecting with a new kernel boot id. That alone does not prove that the runners have ended: the
//! connection might come from a clone, while the original machine still runs. The Raft leader therefore proposes this command
//! only after it has heard nothing from the earlier boot for longer than the runners' holds.
//!
//! Whatever a runner's disconnect policy, this command ends the runner only if the earlier boot has been silent for longer than
//! its hold.

use super::fence_host::check_runner_count;
use crate::apply::reply::{Code, FenceRefusal, FencedRun, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::host::HostRecord;
use crate::host::lease::{
    earlier_boot_epoch, earlier_boot_epochs, has_silence_outlasted, might_run_on_clone, reboot_hold_ms,
    runners_of_earlier_boots,
};
use crate::id::{Epoch, HostId};
use crate::migration::OldRule;
use crate::runner::RunnerRecord;
use crate::runner::lifecycle::{HOST_REBOOTED, end_epoch_without_report};

/// Confirms the reboot for the listed runners.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfirmReboot {
    pub host: HostId,
    /// The host epoch of the earlier boot.
    pub host_epoch: Epoch,
    /// How long the leader has heard nothing from the earlier boot. The leader counts only the time in its current Raft term.
    pub waited_ms: u64,
    /// The runners to end, each with the epoch that ran under the earlier boot.
    pub runners: Vec<FencedRun>,
}

impl CommandHandler for ConfirmReboot {
    const NAME: &'static str = "confirm_reboot";
    const ALLOWED_SENDERS: Senders = Senders::System;
    // The command is valid only in the Raft term in which the leader decided on it.
    const NEEDS_TERM: bool = true;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        check_runner_count(&self.runners)?;
        let host = tx.state().host(self.host).filter(|host| self.awaits_confirmation(tx, host));
        let Some(host) = host.cloned() else {
            // Despite its name, the code `Fenced` here means only that no reboot after this host epoch awaits confirmation.
            let message = format!("there is no unconfirmed reboot after host epoch {}", self.host_epoch);
            return Err(Rejected::new(Code::Fenced, message, "the leader will check again automatically"));
        };
        let (mut ended, mut refused) = (Vec::new(), Vec::new());
        for listed in &self.runners {
            match self.check_runner(tx, &host, listed) {
                Ok(runner) => {
                    end_epoch_without_report(tx, runner, HOST_REBOOTED);
                    ended.push(*listed);
                }
                Err(reason) => refused.push(FenceRefusal { runner: listed.runner, reason: reason.into() }),
            }
        }
        // Clear the host's unconfirmed reboot once no runner from an earlier boot is left.
        if runners_of_earlier_boots(tx.state(), self.host).is_empty() {
            tx.put_host(HostRecord { rebooted: None, ..host });
        }
        // This command reuses the reply of a fence.
        Ok(Success::done(Reply::Fenced { covered: ended, refused }))
    }
}

impl ConfirmReboot {
    /// Whether `host` has an unconfirmed reboot that ended `self.host_epoch`.
    fn awaits_confirmation(&self, tx: &Tx<'_>, host: &HostRecord) -> bool {
        if tx.state().has_old_rule(OldRule::FirstHellos) {
            return host.rebooted.is_some_and(|reboot| reboot.old == self.host_epoch);
        }
        // Each runner records the boot under which it ran, so several reboots can be unconfirmed at once.
        earlier_boot_epochs(tx.state(), host).contains(&self.host_epoch)
    }

    /// Returns the runner's record if this command is allowed to end the runner. Otherwise returns a code for the reason.
    fn check_runner(
        &self,
        tx: &Tx<'_>,
        host: &HostRecord,
        listed: &FencedRun,
    ) -> Result<RunnerRecord, &'static str> {
        let state = tx.state();
        let runner = state.runner(listed.runner).filter(|runner| {
            runner.epoch == Some(listed.epoch)
                && runner.host == Some(self.host)
                && earlier_boot_epoch(state, runner) == Some(self.host_epoch)
        });
        let runner = runner.ok_or("not_current")?;
        // If two machines have connected as this host, a runner without a deadline might still run on the other one.
        if might_run_on_clone(host, runner) {
            return Err("host_cloned");
        }
        if has_silence_outlasted(reboot_hold_ms(state, runner), self.waited_ms) {
            Ok(runner.clone())
        } else {
            Err("too_early")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OnDisconnect::{Keep, Stop};
    use crate::lab::{HOLD_EXPIRED_MS, Lab, WAIT_FOR_LEASE_MS, WAIT_JUST_TOO_SHORT_MS};
    use crate::state::query::{self, RequiredHostAction};
    use crate::{Command, EventKind, Exit, LostReason, RunnerId, RunnerState};

    /// Creates an in-memory cluster (a `Lab`) whose host "a" has the boot id "boot-a" and two running runners. Returns the
    /// cluster, that host, its `keep` runner and its `stop` runner.
    fn setup() -> (Lab, HostId, RunnerId, RunnerId) {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (host, _) = lab.two_hosts(4);
        let is_running = true;
        let (keep_runner, _) = lab.place_runner(host, Keep, is_running);
        let (stop_runner, _) = lab.place_runner(host, Stop, is_running);
        (lab, host, keep_runner, stop_runner)
    }

    /// Connects the host with a new boot id and without reporting any runners.
    fn report_new_boot(lab: &mut Lab, host: HostId) {
        let connection_number = 2;
        lab.connect(host, "boot-a2", connection_number, vec![]);
    }

    #[test]
    fn p8_a_new_boot_id_restarts_no_runner_before_the_hold_has_passed() {
        let (mut lab, host, keep_runner, stop_runner) = setup();
        report_new_boot(&mut lab, host);
        assert_eq!(lab.restart(keep_runner).unwrap_err().code, Code::HostDisconnected);
        for runner in [keep_runner, stop_runner] {
            let record = lab.state.runner(runner).unwrap();
            // `lost` says why the cluster does not know whether the runner still runs.
            assert_eq!((record.state, record.lost), (RunnerState::Running, Some(LostReason::HostRebooted)));
        }
        assert!(lab.confirm_reboot(host, WAIT_JUST_TOO_SHORT_MS).unwrap().is_empty());
        assert_eq!(lab.confirm_reboot(host, HOLD_EXPIRED_MS).unwrap().len(), 2);
        let record = lab.state.runner(stop_runner).unwrap();
        assert_eq!((record.state, record.restarts), (RunnerState::Pending, 1));
        let record = lab.state.runner(keep_runner).unwrap();
        assert_eq!(
            (record.state, record.settled),
            (RunnerState::Failed, true),
            "a `keep` runner is never restarted automatically"
        );
        assert_eq!((lab.state.host(host).unwrap().rebooted, lab.state.host_load(host).runners), (None, 0));
        assert_eq!(lab.events_of(EventKind::RunnerRestarted), 1);
        lab.restart(keep_runner).unwrap();
    }

    /// A host that boots from an old copy of its disk must not start the runners of its earlier boot again.
    #[test]
    fn p8_runners_of_an_earlier_boot_are_not_restarted_from_an_older_disk() {
        let (mut lab, host, keep_runner, stop_runner) = setup();
        let is_running = false;
        let (starting_runner, _) = lab.place_runner(host, Stop, is_running);
        // According to the old disk, the last Raft log position that the host has seen is from before any runner started.
        let last_seen_by_host = Epoch { incarnation: 1, index: 1 };
        lab.connect_seen(host, "boot-a2", 2, Some(last_seen_by_host), vec![]);
        for runner in [keep_runner, stop_runner, starting_runner] {
            assert_eq!(lab.state.runner(runner).unwrap().lost, Some(LostReason::HostRebooted));
            let (_, desired) = query::host_and_desired_entry(&lab.state, runner).unwrap();
            assert_eq!(
                desired.want,
                RequiredHostAction::Gone,
                "rule P2: the host must not start the same epoch again"
            );
        }
        assert_eq!(lab.confirm_reboot(host, HOLD_EXPIRED_MS).unwrap().len(), 3);
    }

    #[test]
    fn p8_a_hosts_own_report_of_a_reboot_does_not_confirm_the_reboot() {
        let (mut lab, host, keep_runner, stop_runner) = setup();
        let reboot_report = |lab: &Lab, runner: RunnerId| {
            let epoch = lab.state.runner(runner).unwrap().epoch.unwrap();
            let mut report = lab.build_observation(runner, epoch, 9, RunnerState::Failed);
            report.exit = Some(Exit { reason: HOST_REBOOTED.into(), ..Exit::default() });
            report
        };
        let (keep_report, stop_report) = (reboot_report(&lab, keep_runner), reboot_report(&lab, stop_runner));
        lab.connect(host, "boot-a2", 2, vec![keep_report.clone()]);
        lab.report(host, vec![keep_report, stop_report]).unwrap();
        for runner in [keep_runner, stop_runner] {
            assert_eq!(lab.state.runner(runner).unwrap().lost, Some(LostReason::HostRebooted));
        }
        assert_eq!(lab.confirm_reboot(host, HOLD_EXPIRED_MS).unwrap().len(), 2);
    }

    #[test]
    fn p8_a_fence_of_the_new_boot_does_not_cover_runners_of_the_earlier_boot() {
        let (mut lab, host, _, stop_runner) = setup();
        report_new_boot(&mut lab, host);
        assert_eq!(lab.fence(host, u64::MAX, &[stop_runner]).unwrap_err().code, Code::NotCoverable);
    }

    #[test]
    fn p8_keep_runners_of_a_cloned_host_are_not_settled() {
        let (mut lab, host, keep_runner, stop_runner) = setup();
        report_new_boot(&mut lab, host);
        // The earlier boot connects again, which shows that the new boot is a clone.
        let original_connect = Command::HostConnect(lab.connect_command(host, "boot-a", 3, None, vec![]));
        assert_eq!(lab.as_host(host, original_connect).unwrap_err().code, Code::DuplicateHost);
        assert_eq!(lab.confirm_reboot(host, u64::MAX).unwrap(), [stop_runner]);
        assert!(lab.state.runner(keep_runner).unwrap().is_live());
        // Detecting the clone has cordoned the host. By uncordoning it, an operator declares that the second machine is gone.
        lab.cordon("a", false).unwrap();
        assert_eq!(lab.confirm_reboot(host, u64::MAX).unwrap(), [keep_runner]);
    }

    #[test]
    fn p8_only_the_earlier_host_epoch_is_confirmed() {
        let (mut lab, host, _, stop_runner) = setup();
        report_new_boot(&mut lab, host);
        // This is the host epoch of the new boot.
        let host_epoch = lab.state.host(host).unwrap().host_epoch.unwrap();
        let runners = lab.covered(&[stop_runner]);
        let confirm = ConfirmReboot { host, host_epoch, waited_ms: u64::MAX, runners };
        assert_eq!(lab.apply_as_system(Command::ConfirmReboot(confirm)).unwrap_err().code, Code::Fenced);
    }

    #[test]
    fn a_reboot_ends_a_runner_that_was_asked_to_stop() {
        let (mut lab, host, _, stop_runner) = setup();
        // `kill` asks the runner to stop. A killed runner is never restarted, whatever its policy, so it can be marked as ended
        // before the reboot is confirmed.
        lab.kill(&[stop_runner], false).unwrap();
        report_new_boot(&mut lab, host);
        assert_eq!(lab.state.runner(stop_runner).unwrap().state, RunnerState::Failed);
        lab.confirm_reboot(host, HOLD_EXPIRED_MS).unwrap();
        assert_eq!(lab.state.runner(stop_runner).unwrap().state, RunnerState::Failed);
    }

    #[test]
    fn p8_a_copy_does_not_start_a_runner_that_the_original_might_be_starting() {
        for (policy, has_order) in [(Keep, false), (Keep, true), (Stop, false), (Stop, true)] {
            let (mut lab, host, ..) = setup();
            let (runner, epoch) = lab.place_runner(host, policy, false);
            let unstarted = lab.build_observation(runner, epoch, 0, RunnerState::Starting);
            let list = Vec::from_iter(has_order.then_some(unstarted));
            lab.connect_seen(host, "boot-copy", 2, has_order.then_some(epoch), list);
            let order = query::host_and_desired_entry(&lab.state, runner).unwrap().1;
            assert_eq!((order.epoch, order.want), (epoch, RequiredHostAction::Gone));
            assert_eq!(lab.confirm_reboot(host, WAIT_FOR_LEASE_MS - 1).unwrap(), []);
            assert_eq!(lab.confirm_reboot(host, WAIT_FOR_LEASE_MS).unwrap(), [runner]);
            lab.assign(runner, host).unwrap();
        }
    }

    #[test]
    fn p8_a_runner_without_a_deadline_waits_for_a_person_only_once_a_copy_is_noticed() {
        // Whether the runner was reported, whether a second host has just joined, and whether the original speaks up.
        for case in 0..8 {
            let [is_reported, has_second_host, is_noticed] = [1, 2, 4].map(|bit| case & bit != 0);
            let mut lab = Lab::new();
            lab.create_project("web", 9).unwrap();
            let host = lab.add_connected_host("a", 4);
            let (runner, _) = lab.place_runner(host, Stop, is_reported);
            if has_second_host {
                lab.add_connected_host("b", 4);
            }
            lab.connect_seen(host, "boot-copy", 2, None, vec![]);
            assert_eq!(
                query::host_and_desired_entry(&lab.state, runner).unwrap().1.want,
                RequiredHostAction::Gone
            );
            if is_noticed {
                let original = Command::HostConnect(lab.connect_command(host, "boot-a", 3, None, vec![]));
                assert_eq!(lab.as_host(host, original).unwrap_err().code, Code::DuplicateHost);
                assert_eq!(lab.confirm_reboot(host, u64::MAX).unwrap(), [], "case {case}");
                lab.cordon("a", false).unwrap();
            }
            assert_eq!(lab.confirm_reboot(host, HOLD_EXPIRED_MS).unwrap(), [runner], "case {case}");
            assert_eq!(lab.state.runner(runner).unwrap().state, RunnerState::Pending);
        }
    }

    #[test]
    fn p8_in_version_7_the_only_host_starts_an_unreported_runner_in_its_new_boot() {
        let mut lab = crate::lab::lab_at_cluster_version(7);
        lab.create_project("web", 9).unwrap();
        let host = lab.add_connected_host("a", 4);
        let (runner, _) = lab.place_runner(host, Stop, false);
        lab.connect_seen(host, "boot-a2", 2, None, vec![]);
        assert_eq!(
            query::host_and_desired_entry(&lab.state, runner).unwrap().1.want,
            RequiredHostAction::Run
        );
    }
}
