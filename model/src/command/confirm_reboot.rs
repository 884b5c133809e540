//! The replicated command `ConfirmReboot` ends the runners that ran under a host's earlier boot (rule P8 in docs/protocol.md). A new boot
//! id alone proves nothing, since it may come from a clone of a machine that still runs. So the leader proposes this only when the earlier
//! boot has not renewed its lease for the length of the runners' holds.
//!
//! A runner's hold is how long it may keep running while its host has no contact with the leader. An epoch is one start of a runner. A host
//! epoch is the period from a host's admission until it reboots or is fenced. When its host loses contact, a `stop` runner stops and may
//! start elsewhere, while a `keep` runner runs on and is never replaced. An ended runner is settled once it is proven that none of its
//! processes is left.

use super::fence_host::check_runner_count;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::host::HostRecord;
use crate::id::{Epoch, HostId};
use crate::lease::{
    earlier_boot, earlier_boots, may_run_on_clone, reboot_hold_ms, reboot_waiting, waited_enough,
};
use crate::lifecycle::{HOST_REBOOTED, close_epoch};
use crate::reply::{Code, Covered, RefusedCoverage, Rejected, Reply};
use crate::runner::RunnerRecord;
use crate::tx::Tx;

/// Confirms the reboot for the listed runners.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfirmReboot {
    pub host: HostId,
    /// The host epoch of the earlier boot.
    pub host_epoch: Epoch,
    /// How long the leader has had no renewal of that host epoch, measured by its own clock and within its term.
    pub waited_ms: u64,
    /// The runners to end, each with the epoch that ran under the earlier boot.
    pub runners: Vec<Covered>,
}

impl CommandHandler for ConfirmReboot {
    const NAME: &'static str = "confirm_reboot";
    const ALLOWED_SENDERS: Senders = Senders::System;
    const NEEDS_TERM: bool = true;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        check_runner_count(&self.runners)?;
        let host = tx.state().host(self.host).filter(|host| self.awaits_confirmation(tx, host));
        let Some(host) = host.cloned() else {
            let message = format!("no reboot after host epoch {} waits to be confirmed", self.host_epoch);
            return Err(Rejected::new(Code::Fenced, message, "the leader looks again by itself"));
        };
        let (mut covered, mut refused) = (Vec::new(), Vec::new());
        for listed in &self.runners {
            match self.check_runner(tx, &host, listed) {
                Ok(runner) => {
                    close_epoch(tx, runner, HOST_REBOOTED);
                    covered.push(*listed);
                }
                Err(reason) => refused.push(RefusedCoverage { runner: listed.runner, reason: reason.into() }),
            }
        }
        if reboot_waiting(tx.state(), self.host).is_empty() {
            tx.put_host(HostRecord { rebooted: None, ..host });
        }
        // The reply has the same form as that of a fence: `covered` lists the runners that were ended.
        Ok(Success::done(Reply::Fenced { covered, refused }))
    }
}

impl ConfirmReboot {
    /// Whether `host` has an unconfirmed reboot that ended the host epoch which this command names.
    fn awaits_confirmation(&self, tx: &Tx<'_>, host: &HostRecord) -> bool {
        if tx.state().is_at(VERSION_6) {
            return earlier_boots(tx.state(), host).contains(&self.host_epoch);
        }
        host.rebooted.is_some_and(|reboot| reboot.old == self.host_epoch)
    }

    /// Returns the runner if this confirmation may end it, and otherwise the code that says why not.
    fn check_runner(
        &self,
        tx: &Tx<'_>,
        host: &HostRecord,
        listed: &Covered,
    ) -> Result<RunnerRecord, &'static str> {
        let state = tx.state();
        let runner = state.runner(listed.runner).filter(|runner| {
            runner.epoch == Some(listed.epoch)
                && runner.host == Some(self.host)
                && earlier_boot(state, runner) == Some(self.host_epoch)
        });
        let runner = runner.ok_or("not_current")?;
        if may_run_on_clone(host, runner) {
            return Err("host_cloned");
        }
        if waited_enough(reboot_hold_ms(state, runner), self.waited_ms) {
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
    use crate::lab::{HOLD_NOT_WAITED, HOLD_WAITED, Lab};
    use crate::query::{self, DesiredWant};
    use crate::{Command, EventKind, Exit, Lost, RunnerId, RunnerState};

    /// A cluster with a host that runs one `keep` runner and one `stop` runner. Returns the host and the runners in that order.
    fn lab() -> (Lab, HostId, RunnerId, RunnerId) {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, _) = lab.two_hosts(4);
        let (kept, _) = lab.placed(a, Keep, true);
        let (stopped, _) = lab.placed(a, Stop, true);
        (lab, a, kept, stopped)
    }

    #[test]
    fn p8_a_new_boot_id_places_nothing_again_before_the_hold_has_passed() {
        let (mut lab, a, kept, stopped) = lab();
        lab.connect(a, "boot-a2", 2, vec![]);
        assert_eq!(lab.restart(kept).unwrap_err().code, Code::HostDisconnected);
        for runner in [kept, stopped] {
            let record = lab.state.runner(runner).unwrap();
            assert_eq!((record.state, record.lost), (RunnerState::Running, Some(Lost::HostRebooted)));
        }
        assert!(lab.confirm_reboot(a, HOLD_NOT_WAITED).unwrap().is_empty());
        assert_eq!(lab.confirm_reboot(a, HOLD_WAITED).unwrap().len(), 2);
        let record = lab.state.runner(stopped).unwrap();
        assert_eq!((record.state, record.restarts), (RunnerState::Pending, 1));
        let record = lab.state.runner(kept).unwrap();
        assert_eq!((record.state, record.settled), (RunnerState::Failed, true), "never restarted by itself");
        assert_eq!((lab.state.host(a).unwrap().rebooted, lab.state.host_load(a).runners), (None, 0));
        assert_eq!(lab.events_of(EventKind::RunnerRestarted), 1);
        lab.restart(kept).unwrap();
    }

    #[test]
    fn p8_runners_of_an_earlier_boot_are_not_restarted_from_an_older_disk() {
        let (mut lab, a, kept, stopped) = lab();
        let (starting, _) = lab.placed(a, Stop, false);
        let before_all = Epoch { incarnation: 1, index: 1 };
        lab.connect_seen(a, "boot-a2", 2, Some(before_all), vec![]);
        for runner in [kept, stopped] {
            assert_eq!(lab.state.runner(runner).unwrap().lost, Some(Lost::HostRebooted));
            let (_, desired) = query::desired_of(&lab.state, runner).unwrap();
            assert_eq!(desired.want, DesiredWant::Gone, "P2: nobody executes it again");
        }
        let (_, desired) = query::desired_of(&lab.state, starting).unwrap();
        assert_eq!(desired.want, DesiredWant::Run, "nobody has seen that run");
        assert_eq!(lab.confirm_reboot(a, HOLD_WAITED).unwrap().len(), 2);
    }

    #[test]
    fn p8_an_agents_report_of_a_reboot_does_not_confirm_it() {
        let (mut lab, a, kept, stopped) = lab();
        let rebooted = |lab: &Lab, runner: RunnerId| {
            let epoch = lab.state.runner(runner).unwrap().epoch.unwrap();
            let mut seen = lab.observed(runner, epoch, 9, RunnerState::Failed);
            seen.exit = Some(Exit { reason: HOST_REBOOTED.into(), ..Exit::default() });
            seen
        };
        let (named, other) = (rebooted(&lab, kept), rebooted(&lab, stopped));
        lab.connect(a, "boot-a2", 2, vec![named.clone()]);
        lab.report(a, vec![named, other]).unwrap();
        for runner in [kept, stopped] {
            assert_eq!(lab.state.runner(runner).unwrap().lost, Some(Lost::HostRebooted));
        }
        assert_eq!(lab.confirm_reboot(a, HOLD_WAITED).unwrap().len(), 2);
    }

    #[test]
    fn p8_a_fence_of_the_new_boot_does_not_cover_runners_of_the_old_one() {
        let (mut lab, a, _, stopped) = lab();
        lab.connect(a, "boot-a2", 2, vec![]);
        assert_eq!(lab.fence(a, u64::MAX, &[stopped]).unwrap_err().code, Code::NotCoverable);
    }

    #[test]
    fn p8_keep_runners_of_a_cloned_host_are_not_settled() {
        let (mut lab, a, kept, stopped) = lab();
        lab.connect(a, "boot-a2", 2, vec![]);
        let original = Command::HostConnect(lab.connect_command(a, "boot-a", 3, None, vec![]));
        assert_eq!(lab.as_host(a, original).unwrap_err().code, Code::DuplicateHost);
        assert_eq!(lab.confirm_reboot(a, u64::MAX).unwrap(), [stopped]);
        assert!(lab.state.runner(kept).unwrap().is_live());
        lab.cordon("a", false).unwrap();
        assert_eq!(lab.confirm_reboot(a, u64::MAX).unwrap(), [kept]);
    }

    #[test]
    fn p8_only_the_earlier_host_epoch_is_confirmed() {
        let (mut lab, a, _, stopped) = lab();
        lab.connect(a, "boot-a2", 2, vec![]);
        let host_epoch = lab.state.host(a).unwrap().host_epoch.unwrap();
        let runners = lab.covered(&[stopped]);
        let confirm = ConfirmReboot { host: a, host_epoch, waited_ms: u64::MAX, runners };
        assert_eq!(lab.system(Command::ConfirmReboot(confirm)).unwrap_err().code, Code::Fenced);
    }

    #[test]
    fn a_reboot_ends_a_runner_that_was_asked_to_stop() {
        let (mut lab, a, _, stopped) = lab();
        lab.kill(&[stopped], false).unwrap();
        lab.connect(a, "boot-a2", 2, vec![]);
        assert_eq!(lab.state.runner(stopped).unwrap().state, RunnerState::Failed);
        lab.confirm_reboot(a, HOLD_WAITED).unwrap();
        assert_eq!(lab.state.runner(stopped).unwrap().state, RunnerState::Failed);
    }
}
