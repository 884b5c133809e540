//! The replicated command `RemoveHost`, behind `stratavore hosts remove` (rule P18 in docs/protocol.md).
//!
//! When its host loses contact, a `stop` runner stops and may start elsewhere, while a `keep` runner runs on and is never replaced. A
//! runner's hold is how long it may keep running while its host has no contact with the leader. A fence is the leader's declaration that
//! runners on a silent host are dead, so that they may start elsewhere. The fence is said to cover those runners.
//!
//! An epoch is one start of a runner. A host epoch is the period from a host's admission until it reboots or is fenced.
//!
//! After the cluster was restored from a backup, a host is unlisted until it has reported all its runners. A forgotten host is one that
//! joined after that backup was made.

use serde::Serialize;

use super::init_cluster::register;
use crate::audit::Arguments;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::end::version_5;
use crate::event::EventKind;
use crate::host::{HostRecord, HostState};
use crate::identity::{Actor, KeyRecord};
use crate::lease::{effective_policy, update_sole_host_lease, waits_for_reboot};
use crate::lifecycle::{LOST_WITH_HOST, close_epoch, mark_lost};
use crate::query::resolve_host;
use crate::reply::{Code, Rejected};
use crate::restart::{BACKOFF_MAX_MS, RESTART_BACKOFF};
use crate::row::Row;
use crate::runner::{Lost, OnDisconnect, RunnerRecord, RunnerState};
use crate::tx::Tx;

/// Removes a host: its keys stop working immediately.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RemoveHost {
    /// Name or id.
    pub host: String,
    /// Remove it even if it has live runners. `keep` runners then end as `lost_with_host`, and `stop` runners are fenced after their hold.
    pub force: bool,
}

impl CommandHandler for RemoveHost {
    const NAME: &'static str = "remove_host";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("host", [&self.host]);
        audit.add("force", self.force);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let host = resolve_host(tx.state(), &self.host)?.clone();
        let id = host.id;
        let runners: Vec<_> = tx.state().runners_on(id).cloned().collect();
        let live = runners.iter().filter(|runner| runner.is_live()).count();
        let forgotten = tx.state().is_forgotten(&host);
        if forgotten && host.unlisted && !self.force {
            let message = format!(
                "host {} has not reported its runners: it joined after the state that was restored",
                host.name
            );
            let next = "let it join again with `stratavore-agent join --again`, or declare it dead with `stratavore hosts \
                        declare-dead`, or remove it with --force";
            return Err(Rejected::new(Code::HostHasRunners, message, next).field("host"));
        }
        if live > 0 && !self.force {
            let message = format!("host {} has {live} live runners", host.name);
            let next = "stop them first, or end them with --force";
            return Err(Rejected::new(Code::HostHasRunners, message, next).field("host"));
        }
        let is_silent = host.state != HostState::Ready;
        for runner in runners {
            release_from_removed_host(tx, runner, is_silent);
        }
        if forgotten {
            // A forgotten host has no key row. Add one to revoke, so that the host is told of its removal and stops its runners (rule P18).
            register(tx, host.spki, Actor::Host(id), None)?;
        }
        revoke_keys(tx, &Actor::Host(id));
        tx.host_event(EventKind::HostRemoved, &host, "");
        let since = tx.now();
        // Runners still to be fenced are fenced under the host epoch that ends here.
        let fenced = host.host_epoch.or(host.fenced);
        tx.put_host(HostRecord {
            state: HostState::Removed,
            host_epoch: None,
            fenced,
            gateway: None,
            unlisted: false,
            draining: false,
            since,
            ..host
        });
        // If only one host is left, its runners can move nowhere and need no deadlines any more (rule P13).
        update_sole_host_lease(tx);
        Ok(Success::host(id))
    }
}

/// Handles one runner of the removed host (rule P18). If a fence can still cover the runner, it is marked as lost until then.
/// Otherwise it ends now. If the host is `silent`, the operator is trusted that nothing runs there. A connected host needs up to the hold
/// to stop the runner, so a restart is delayed that long.
fn release_from_removed_host(tx: &mut Tx<'_>, runner: RunnerRecord, silent: bool) {
    if !tx.state().is_at(VERSION_6) {
        return version_5::release_from_removed_host(tx, runner);
    }
    let awaits_fence =
        effective_policy(tx.state(), &runner) == OnDisconnect::Stop || waits_for_reboot(tx.state(), &runner);
    if runner.is_live() && awaits_fence {
        return mark_lost(tx, runner, Lost::HostRemoved);
    }
    let (id, was_live) = (runner.id, runner.is_live());
    let hold_ms = runner.hold_ms.min(BACKOFF_MAX_MS);
    close_epoch(tx, runner, LOST_WITH_HOST);
    let queued =
        tx.state().runner(id).filter(|runner| was_live && !silent && runner.state == RunnerState::Pending);
    if let Some(runner) = queued.cloned() {
        let retry = runner.retry.clone().map(|retry| retry.after(tx.now(), hold_ms));
        // A runner that is not admitted waits for its project's quota, and keeps that as its reason.
        let reason = if runner.admitted { RESTART_BACKOFF.into() } else { runner.reason.clone() };
        tx.put_runner(RunnerRecord { retry, reason, ..runner });
    }
}

pub(super) fn revoke_keys(tx: &mut Tx<'_>, identity: &Actor) {
    let keys: Vec<_> = tx.state().keys_of(identity).cloned().collect();
    for key in keys {
        tx.put(Row::Key(KeyRecord { removed: true, ..key }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::lab::{HOLD_NOT_WAITED, HOLD_WAITED, Lab};
    use crate::query::{Admission, admission, desired};

    fn remove(force: bool) -> Command {
        Command::RemoveHost(RemoveHost { host: "a".into(), force })
    }

    #[test]
    fn live_runners_need_force_and_end_with_the_host() {
        let mut lab = Lab::new();
        let host = lab.host("a", 4);
        lab.create_project("web", 1).unwrap();
        let runners = lab.launch("web", 2);
        let epoch = lab.assign(runners[0], host).unwrap();
        lab.report(host, vec![lab.observed(runners[0], epoch, 1, RunnerState::Running)]).unwrap();
        assert_eq!(lab.user(remove(false)).unwrap_err().code, Code::HostHasRunners);
        lab.user(remove(true)).unwrap();
        let record = lab.state.runner(runners[0]).unwrap();
        assert_eq!((record.state, record.reason.as_str()), (RunnerState::Failed, "lost_with_host"));
        assert!(lab.state.runner(runners[1]).unwrap().admitted, "its quota place is free");
        assert!(desired(&lab.state, host).is_empty());
    }

    #[test]
    fn p18_kept_runners_end_with_the_host_and_the_others_by_fence() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, b) = lab.two_hosts(4);
        lab.host("c", 1);
        let (kept, _) = lab.placed(a, OnDisconnect::Keep, true);
        let (stopped, _) = lab.placed(a, OnDisconnect::Stop, true);
        lab.user(remove(true)).unwrap();
        assert_eq!(lab.state.runner(kept).unwrap().reason, "lost_with_host");
        let record = lab.state.runner(stopped).unwrap();
        assert_eq!((record.state, record.lost), (RunnerState::Running, Some(Lost::HostRemoved)));
        assert!(lab.assign(stopped, b).is_err(), "it may live until its deadline");
        assert_eq!(lab.fence(a, HOLD_NOT_WAITED, &[stopped]).unwrap_err().code, Code::NotCoverable);
        lab.fence(a, HOLD_WAITED, &[stopped]).unwrap();
        assert_eq!(lab.state.host(a).unwrap().state, HostState::Removed);
        lab.assign(stopped, b).unwrap();
    }

    #[test]
    fn removal_revokes_the_key_and_frees_the_name() {
        let mut lab = Lab::new();
        let host = lab.host("a", 4);
        let spki = lab.state.host(host).unwrap().spki;
        assert_eq!(admission(&lab.state, &spki, &Actor::Host(host)), Admission::Admitted);
        lab.user(remove(false)).unwrap();
        assert_eq!(admission(&lab.state, &spki, &Actor::Host(host)), Admission::Removed);
        assert_eq!(lab.user(remove(false)).unwrap_err().code, Code::HostNotFound);
        let connect = lab.connect_command(host, "boot-a", 2, None, vec![]);
        let refused = lab.as_host(host, Command::HostConnect(connect)).unwrap_err();
        assert_eq!(refused.code, Code::IdentityRemoved);
        assert_ne!(lab.host("a", 4), host);
    }
}
