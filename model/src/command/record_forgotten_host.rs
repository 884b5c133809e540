//! The replicated command `RecordForgottenHost` records a forgotten host (rule P30 in docs/internals/protocol.md). A node proposes the
//! command when an unknown host presents a certificate of this cluster.

use crate::apply::reply::{Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::host::HostRecord;
use crate::host::lease::update_sole_host_lease;
use crate::id::{HostId, HostName, IdError};
use crate::identity::SpkiHash;

/// Records the host, but does not allow it to connect. The host might still be running runners, and those must not be started a
/// second time. So the cluster waits until this host has joined again and has reported which runners it has. Until then, runners
/// that were launched before the restore are not assigned to any host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordForgottenHost {
    /// The host's id, from its certificate.
    pub host: HostId,
    /// The hash of the public key (SubjectPublicKeyInfo) in the host's certificate.
    pub spki: SpkiHash,
}

impl CommandHandler for RecordForgottenHost {
    const NAME: &'static str = "note_forgotten";
    const ALLOWED_SENDERS: Senders = Senders::Nodes;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        // The proposing node's state might have been out of date. Check again that the host is unknown, and that the limits on
        // the number of hosts are not reached.
        if !tx.state().should_record_as_forgotten(self.host, &self.spki) {
            return Ok(Success::done(Reply::Done));
        }
        let name = unused_name(tx, self.host).map_err(|error| Rejected::bad_name("host", &error))?;
        let lease_ttl_ms = tx.state().cluster().map_or(0, |cluster| cluster.lease.ttl_ms);
        let host = HostRecord::new(self.host, name, self.spki, lease_ttl_ms, tx.now());
        // In the alert, "history that is lost" means the changes after the backup, which the restore has undone.
        tx.emit_host_event(EventKind::SystemAlert, &host, "this host joined in history that is lost");
        // The cluster now waits for the host's list of runners.
        tx.put_host(HostRecord { is_runner_list_missing: true, ..host });
        // If a host loses contact with the leader, its runners stop at a deadline, so that they can be started on another host.
        // The host of a single-host cluster needs no deadlines, so its lease is unlimited. If the forgotten host is the cluster's second
        // host, this call limits the first host's lease, which makes that host set deadlines (rule P13).
        update_sole_host_lease(tx);
        Ok(Success::done(Reply::Host(self.host)))
    }
}

/// Finds an unused name for the host, so that a name clash cannot prevent the host from being recorded.
fn unused_name(tx: &Tx<'_>, host: HostId) -> Result<HostName, IdError> {
    let mut name: HostName = format!("forgotten-{host}").parse()?;
    for number in 2.. {
        if tx.state().host_named(&name).is_none() {
            break;
        }
        name = format!("forgotten-{host}-{number}").parse()?;
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{DeclareHostDead, Joiner, RaiseIncarnation, RedeemToken, RemoveHost, RevokeKeys};
    use crate::host::HostState;
    use crate::lab::{HOLD_EXPIRED_MS, Lab, lab_at_cluster_version};
    use crate::limits::FORGOTTEN_HOSTS_MAX;
    use crate::state::query::{Admission, check_admission};
    use crate::{Actor, Code, Command, Epoch, OnDisconnect, Role, RunnerId, RunnerState};

    /// The hash of the forgotten host's public key.
    const KEY: SpkiHash = [90; 32];

    /// Raises the incarnation. `Lab` is a cluster state for tests.
    fn simulate_restore(lab: &mut Lab) {
        let raise = RaiseIncarnation { n: 2, nonce: [9; 16], reason: "restore".into() };
        lab.apply_as_system(Command::RaiseIncarnation(raise)).unwrap();
    }

    fn record_forgotten(lab: &mut Lab, host: HostId, spki: SpkiHash) -> Result<Reply, Rejected> {
        lab.as_node(Command::RecordForgottenHost(RecordForgottenHost { host, spki }))
    }

    /// Returns a restored cluster, a known host that has sent its list of runners, a forgotten host, and a runner that has no
    /// host yet.
    fn restored_cluster() -> (Lab, HostId, HostId, RunnerId) {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let known = lab.add_connected_host("a", 4);
        let launch = lab.launch_command("web", 1);
        let runner = launch.ids[0];
        let spec = crate::RunnerSpec { on_disconnect: OnDisconnect::Stop, ..launch.spec.clone() };
        lab.apply_as_admin(Command::Launch(crate::command::Launch { spec, ..launch })).unwrap();
        simulate_restore(&mut lab);
        // The arguments are the host, its boot id, the number of this connection, and its list of runners.
        lab.connect(known, "boot-a", 2, vec![]);
        let forgotten = lab.fresh_host_id();
        record_forgotten(&mut lab, forgotten, KEY).unwrap();
        (lab, known, forgotten, runner)
    }

    fn join_again(lab: &mut Lab, host: HostId, spki: SpkiHash, name: &str) -> Result<Reply, Rejected> {
        let token = lab.create_token(Role::Host);
        let joiner = Joiner::Host { id: host, name: name.parse().ok(), labels: Default::default(), slots: 4 };
        let redeem = RedeemToken { spki, ..lab.redeem_command(token, joiner) };
        lab.as_node(Command::RedeemToken(redeem))
    }

    #[test]
    fn p30_the_cluster_waits_for_a_forgotten_host_and_accepts_its_runners_when_it_rejoins() {
        let (mut lab, known, host, runner) = restored_cluster();
        assert!(lab.assign(runner, known).is_err(), "the forgotten host might be running the runner");
        assert_eq!(
            check_admission(&lab.state, &KEY, &Actor::Host(host)),
            Admission::Unknown,
            "the forgotten host is not admitted"
        );
        join_again(&mut lab, host, KEY, "b").unwrap();
        assert!(
            lab.assign(runner, known).is_err(),
            "the forgotten host has not sent its list of runners yet"
        );
        // The host reports that it runs the runner, in an epoch from before the restore.
        let epoch = Epoch { incarnation: 1, index: 900 };
        lab.connect(host, "boot-b", 7, vec![lab.build_observation(runner, epoch, 3, RunnerState::Running)]);
        let record = lab.state.runner(runner).unwrap();
        assert_eq!(
            (record.host, record.epoch, record.state),
            (Some(host), Some(epoch), RunnerState::Running)
        );
        // Fencing relies on the host stopping its runners at a deadline. `HOLD_EXPIRED_MS` is a silence long enough to exceed the
        // hold. But the host of a single-host cluster sets no deadlines. This host might have been the only one, because host "a"
        // could have been removed after the backup. So it cannot be fenced until it has confirmed that its runners have deadlines
        // (rule P13).
        assert_eq!(lab.fence(host, HOLD_EXPIRED_MS, &[runner]).unwrap_err().code, Code::LeaseUnbounded);
        lab.confirm_normal_deadlines(host).unwrap();
        lab.fence(host, HOLD_EXPIRED_MS, &[runner]).unwrap();
    }

    #[test]
    fn p30_a_forgotten_host_can_be_declared_dead_and_rejoins_only_with_its_key() {
        let (mut lab, known, host, runner) = restored_cluster();
        assert_eq!(join_again(&mut lab, host, [91; 32], "b").unwrap_err().code, Code::IdTaken);
        let name = format!("forgotten-{host}");
        lab.apply_as_admin(Command::DeclareHostDead(DeclareHostDead { host: name, seen: None })).unwrap();
        lab.assign(runner, known).unwrap();
        record_forgotten(&mut lab, host, KEY).unwrap();
        assert_eq!(
            lab.state.hosts_without_runner_list().len(),
            0,
            "the cluster does not wait again for a host that was declared dead"
        );
        join_again(&mut lab, host, KEY, "b").unwrap();
    }

    #[test]
    fn p18_a_forgotten_host_that_is_removed_is_refused_as_removed() {
        let (mut lab, _, host, _) = restored_cluster();
        let remove = |force| Command::RemoveHost(RemoveHost { host: host.to_string(), force });
        assert_eq!(lab.apply_as_admin(remove(false)).unwrap_err().code, Code::HostHasRunners);
        lab.apply_as_admin(remove(true)).unwrap();
        assert_eq!(check_admission(&lab.state, &KEY, &Actor::Host(host)), Admission::Removed);
        record_forgotten(&mut lab, host, KEY).unwrap();
        assert_eq!(lab.state.host(host).unwrap().state, HostState::Removed);
    }

    #[test]
    fn p30_hosts_are_recorded_only_after_a_restore_only_if_unknown_and_up_to_a_limit() {
        let mut lab = Lab::new();
        let known = lab.add_connected_host("a", 4);
        let spki = lab.state.host(known).unwrap().spki;
        let (unknown_host, removed) = (lab.fresh_host_id(), lab.fresh_host_id());
        record_forgotten(&mut lab, unknown_host, KEY).unwrap();
        assert_eq!(lab.state.hosts().len(), 1, "without a restore, no host is recorded as forgotten");
        simulate_restore(&mut lab);
        lab.apply_as_system(Command::RevokeKeys(RevokeKeys { keys: vec![([92; 32], Actor::Host(removed))] }))
            .unwrap();
        for (host, spki) in [(known, spki), (known, KEY), (unknown_host, spki), (removed, [92; 32])] {
            record_forgotten(&mut lab, host, spki).unwrap();
        }
        assert_eq!(lab.state.hosts().len(), 1, "a known id, a known key or a revoked key is not recorded");
        for number in 0..=FORGOTTEN_HOSTS_MAX {
            let host = lab.fresh_host_id();
            let mut spki = KEY;
            spki[..8].copy_from_slice(&number.to_le_bytes());
            record_forgotten(&mut lab, host, spki).unwrap();
        }
        assert_eq!(lab.state.hosts().len(), 1 + FORGOTTEN_HOSTS_MAX);
    }

    #[test]
    fn p22_the_command_needs_cluster_version_6() {
        let mut lab = lab_at_cluster_version(5);
        simulate_restore(&mut lab);
        let host = lab.fresh_host_id();
        assert_eq!(record_forgotten(&mut lab, host, KEY).unwrap_err().code, Code::NotFinalized);
    }
}
