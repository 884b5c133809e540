//! The replicated command `RemoveHost`, which implements `stratavore hosts remove` (rule P18 in docs/internals/protocol.md).
//!
//! When a forgotten host tries to connect, the cluster creates a record for it, but does not register its key.

use serde::Serialize;

use super::init_cluster::register_public_key;
use super::recover_task::recover_tasks_of;
use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::host::lease::{awaits_reboot_confirmation, effective_policy, update_sole_host_lease};
use crate::host::{HostRecord, HostState};
use crate::identity::{Actor, KeyRecord};
use crate::migration::{OldRule, first_ends};
use crate::pool::{HostUse, host_uses, is_replaced_by_pool};
use crate::runner::lifecycle::{LOST_WITH_HOST, end_epoch_without_report, mark_lost};
use crate::runner::restart::{BACKOFF_MAX_MS, RESTART_BACKOFF};
use crate::runner::{LostReason, OnDisconnect, RunnerRecord, RunnerState};
use crate::state::State;
use crate::state::canonical::Format;
use crate::state::query::resolve_host;
use crate::state::row::Row;

/// Removes a host. The keys with which it authenticates stop working immediately.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RemoveHost {
    /// Name or id.
    pub host: String,
    /// Remove the host even if it has runners that have not ended. `keep` runners then end with the reason `lost_with_host`, and
    /// `stop` runners are fenced after their hold.
    pub force: bool,
}

impl CommandHandler for RemoveHost {
    const NAME: &'static str = "remove_host";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("host", [&self.host]);
        audit.add("force", self.force);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let host = resolve_host(tx.state(), &self.host)?.clone();
        let id = host.id;
        let runners: Vec<_> = tx.state().runners_on(id).cloned().collect();
        let live_count = runners.iter().filter(|runner| runner.is_live()).count();
        let is_forgotten = tx.state().is_forgotten(&host);
        if is_forgotten && host.is_runner_list_missing && !self.force {
            let message = format!(
                "host {} has not reported its runners: it joined after the restored backup was made",
                host.name
            );
            let advice = "let it join again with `stratavore-agent join --again`, or declare it dead with `stratavore hosts \
                        declare-dead`, or remove it with --force";
            return Err(Rejected::new(Code::HostHasRunners, message, advice).with_field("host"));
        }
        if live_count > 0 && !self.force {
            let message = format!("host {} has {live_count} live runners", host.name);
            let advice = "stop them first, or end them with --force";
            return Err(Rejected::new(Code::HostHasRunners, message, advice).with_field("host"));
        }
        let unsaved =
            tx.state().sessions_last_on(id).find_map(|session| session.unsaved_work(tx.state(), None));
        let unsaved = unsaved.or_else(|| why_machine_must_stay(tx.state(), &host));
        if let Some(reason) = unsaved.filter(|_| !self.force) {
            return Err(Rejected::new(
                Code::UnsavedWork,
                reason,
                "remove the cause, or give that work up with --force",
            ));
        }
        let is_disconnected = host.state != HostState::Ready;
        for runner in runners {
            release_from_removed_host(tx, runner, is_disconnected);
        }
        recover_tasks_of(tx, id);
        if is_forgotten {
            // The restored state lacks the key of a forgotten host. Register the key so that it can be revoked: then the host is
            // told of its removal and stops its runners (rule P18).
            register_public_key(tx, host.spki, Actor::Host(id), None)?;
        }
        revoke_keys(tx, &Actor::Host(id));
        tx.emit_host_event(EventKind::HostRemoved, &host, "");
        // The removal ends the current host epoch. The leader must refer to the ended host epoch when it later fences the host's
        // `stop` runners.
        let last_host_epoch = host.host_epoch.or(host.ended_host_epoch);
        tx.put_host(HostRecord {
            state: HostState::Removed,
            host_epoch: None,
            ended_host_epoch: last_host_epoch,
            gateway: None,
            is_runner_list_missing: false,
            draining: false,
            since: tx.now(),
            ..host
        });
        // If only one host is left, its runners cannot move elsewhere. Its lease then becomes unbounded, which means that its
        // `stop` runners no longer stop after their hold (rule P13).
        update_sole_host_lease(tx);
        Ok(Success::with_host_id(id))
    }
}

/// The removal of a pool's host destroys its machine, so the pool's own caution applies.
fn why_machine_must_stay(state: &State, host: &HostRecord) -> Option<String> {
    if host.state != HostState::Unreachable || !is_replaced_by_pool(state, host.id) {
        return None;
    }
    match host_uses(state, [host], state.now()).remove(&host.id)? {
        HostUse::IdleSince(_) => None,
        HostUse::Busy(why) | HostUse::Stuck(why) => {
            Some(format!("its pool would destroy the machine of host {}, but {why}", host.name))
        }
    }
}

/// Handles one runner of the removed host (rule P18). If the runner can be fenced, it is marked as lost and waits for the fence.
/// Otherwise its epoch ends now.
///
/// Whether a runner can be fenced depends on the policy in force, but whether it restarts depends on the policy that it asked for.
/// So a runner whose epoch ends now might still be queued for a restart. An example is a runner that asked for `stop` and for
/// restarts, on a host that cannot reliably kill it: there, the policy in force is `keep` (rule P11).
///
/// A connected host can take as long as the runner's hold to stop the runner, so the restart is delayed by that hold. (Even a
/// `keep` runner has a value for its hold.) If the host is disconnected, no delay is added: the removal counts as the operator's
/// assurance that nothing runs there.
fn release_from_removed_host(tx: &mut Tx<'_>, runner: RunnerRecord, is_disconnected: bool) {
    if tx.state().has_old_rule(OldRule::FirstEnds) {
        return first_ends::release_from_removed_host(tx, runner);
    }
    // Besides `stop` runners, a runner waits for the fence if the only evidence of its end is that its host has reported a
    // reboot. That report might come from a clone of the machine, while the original still runs the runner (rule P8).
    let awaits_fence = effective_policy(tx.state(), &runner) == OnDisconnect::Stop
        || awaits_reboot_confirmation(tx.state(), &runner);
    if runner.is_live() && awaits_fence {
        return mark_lost(tx, runner, LostReason::HostRemoved);
    }
    let (id, was_live) = (runner.id, runner.is_live());
    let hold_ms = runner.hold_ms.min(BACKOFF_MAX_MS);
    end_epoch_without_report(tx, runner, LOST_WITH_HOST);
    let requeued = tx
        .state()
        .runner(id)
        .filter(|runner| was_live && !is_disconnected && runner.state == RunnerState::Pending);
    if let Some(runner) = requeued.cloned() {
        let retry = runner.retry.clone().map(|retry| retry.with_delay(tx.now(), hold_ms));
        // `reason` tells the user why the runner is pending. An admitted runner waits only for the delay. Any other runner still
        // waits for the quota, so its reason stays.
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
    use crate::lab::{HOLD_EXPIRED_MS, Lab, WAIT_JUST_TOO_SHORT_MS};
    use crate::state::query::{Admission, check_admission, desired_set};

    fn remove_host_a(force: bool) -> Command {
        Command::RemoveHost(RemoveHost { host: "a".into(), force })
    }

    #[test]
    fn removing_a_host_with_live_runners_needs_force_and_ends_them() {
        let mut lab = Lab::new();
        let host = lab.add_connected_host("a", 4);
        lab.create_project("web", 1).unwrap();
        let runners = lab.launch("web", 2);
        let epoch = lab.assign(runners[0], host).unwrap();
        lab.report(host, vec![lab.build_observation(runners[0], epoch, 1, RunnerState::Running)]).unwrap();
        assert_eq!(lab.apply_as_admin(remove_host_a(false)).unwrap_err().code, Code::HostHasRunners);
        lab.apply_as_admin(remove_host_a(true)).unwrap();
        let record = lab.state.runner(runners[0]).unwrap();
        assert_eq!((record.state, record.reason.as_str()), (RunnerState::Failed, "lost_with_host"));
        assert!(
            lab.state.runner(runners[1]).unwrap().admitted,
            "the second runner takes the first one's place in the quota"
        );
        assert!(desired_set(&lab.state, host).is_empty());
    }

    #[test]
    fn p18_keep_runners_end_at_the_removal_and_stop_runners_when_fenced() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, b) = lab.two_hosts(4);
        lab.add_connected_host("c", 1);
        let (keep_runner, _) = lab.place_runner(a, OnDisconnect::Keep, true);
        let (stop_runner, _) = lab.place_runner(a, OnDisconnect::Stop, true);
        lab.apply_as_admin(remove_host_a(true)).unwrap();
        assert_eq!(lab.state.runner(keep_runner).unwrap().reason, "lost_with_host");
        let record = lab.state.runner(stop_runner).unwrap();
        assert_eq!((record.state, record.lost), (RunnerState::Running, Some(LostReason::HostRemoved)));
        assert!(
            lab.assign(stop_runner, b).is_err(),
            "the runner might still be running until its hold has passed"
        );
        assert_eq!(
            lab.fence(a, WAIT_JUST_TOO_SHORT_MS, &[stop_runner]).unwrap_err().code,
            Code::NotCoverable
        );
        lab.fence(a, HOLD_EXPIRED_MS, &[stop_runner]).unwrap();
        assert_eq!(lab.state.host(a).unwrap().state, HostState::Removed);
        lab.assign(stop_runner, b).unwrap();
    }

    #[test]
    fn removal_revokes_the_key_and_frees_the_name() {
        let mut lab = Lab::new();
        let host = lab.add_connected_host("a", 4);
        let spki = lab.state.host(host).unwrap().spki;
        assert_eq!(check_admission(&lab.state, &spki, &Actor::Host(host)), Admission::Admitted);
        lab.apply_as_admin(remove_host_a(false)).unwrap();
        assert_eq!(check_admission(&lab.state, &spki, &Actor::Host(host)), Admission::Removed);
        assert_eq!(lab.apply_as_admin(remove_host_a(false)).unwrap_err().code, Code::HostNotFound);
        let connect = lab.connect_command(host, "boot-a", 2, None, vec![]);
        let refused = lab.as_host(host, Command::HostConnect(connect)).unwrap_err();
        assert_eq!(refused.code, Code::IdentityRemoved);
        assert_ne!(lab.add_connected_host("a", 4), host);
    }
}
