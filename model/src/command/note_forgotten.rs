//! The replicated command `NoteForgotten` records a forgotten host: one that joined after the backup from which the cluster was restored
//! (rule P30 in docs/protocol.md). A node proposes it when an unknown host presents a certificate of this cluster. A key is identified by
//! the hash of its SubjectPublicKeyInfo (`spki`).

use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::event::EventKind;
use crate::host::HostRecord;
use crate::id::{HostId, HostName, IdError};
use crate::identity::SpkiHash;
use crate::lease::update_sole_host_lease;
use crate::reply::{Rejected, Reply};
use crate::tx::Tx;

/// Records the host without admitting it. The host may still be running runners from before the restore. So no such runner is placed
/// until the host has joined again and sent its list of runners.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoteForgotten {
    /// The host's id, from its certificate.
    pub host: HostId,
    pub spki: SpkiHash,
}

impl CommandHandler for NoteForgotten {
    const NAME: &'static str = "note_forgotten";
    const ALLOWED_SENDERS: Senders = Senders::Nodes;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        // The proposing node may have lagged behind, so check again that the host is unknown and that another one may be recorded.
        if !tx.state().has_forgotten(self.host, &self.spki) {
            return Ok(Success::done(Reply::Done));
        }
        let name = free_name(tx, self.host).map_err(|error| Rejected::bad_name("host", &error))?;
        let ttl_ms = tx.state().cluster().map_or(0, |cluster| cluster.lease.ttl_ms);
        let host = HostRecord::new(self.host, name, self.spki, ttl_ms, tx.now());
        tx.host_event(EventKind::SystemAlert, &host, "this host joined in history that is lost");
        // `unlisted` means that the cluster waits for the host's list of runners.
        tx.put_host(HostRecord { unlisted: true, ..host });
        // A cluster's only host needs no lease deadlines, and this may be the second host (rule P13).
        update_sole_host_lease(tx);
        Ok(Success::done(Reply::Host(self.host)))
    }
}

/// Finds an unused name for the host. A name clash must not keep it from being recorded.
fn free_name(tx: &Tx<'_>, host: HostId) -> Result<HostName, IdError> {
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
    use crate::command::{CutKeys, DeclareHostDead, Joiner, RaiseIncarnation, RedeemToken, RemoveHost};
    use crate::host::HostState;
    use crate::lab::{HOLD_WAITED, Lab, founded_at};
    use crate::limits::FORGOTTEN_MAX;
    use crate::query::{Admission, admission};
    use crate::{Actor, Code, Command, Epoch, OnDisconnect, Role, RunnerId, RunnerState, VERSION_6};

    const KEY: SpkiHash = [90; 32];

    /// Raises the incarnation, as a restore from a backup does.
    fn simulate_restore(lab: &mut Lab) {
        let raise = RaiseIncarnation { n: 2, nonce: [9; 16], reason: "restore".into() };
        lab.system(Command::RaiseIncarnation(raise)).unwrap();
    }

    fn note(lab: &mut Lab, host: HostId, spki: SpkiHash) -> Result<Reply, Rejected> {
        lab.as_node(Command::NoteForgotten(NoteForgotten { host, spki }))
    }

    /// A restored cluster with a known host that has sent its list, a forgotten host, and a pending runner, returned in that order.
    fn restored() -> (Lab, HostId, HostId, RunnerId) {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let known = lab.host("a", 4);
        let launch = lab.launch_command("web", 1);
        let runner = launch.ids[0];
        let spec = crate::RunnerSpec { on_disconnect: OnDisconnect::Stop, ..launch.spec.clone() };
        lab.user(Command::Launch(crate::command::Launch { spec, ..launch })).unwrap();
        simulate_restore(&mut lab);
        lab.connect(known, "boot-a", 2, vec![]);
        let forgotten = lab.fresh_host_id();
        note(&mut lab, forgotten, KEY).unwrap();
        (lab, known, forgotten, runner)
    }

    fn join_again(lab: &mut Lab, host: HostId, spki: SpkiHash, name: &str) -> Result<Reply, Rejected> {
        let token = lab.token(Role::Host);
        let joiner = Joiner::Host { id: host, name: name.parse().ok(), labels: Default::default(), slots: 4 };
        let redeem = RedeemToken { spki, ..lab.redeem_command(token, joiner) };
        lab.as_node(Command::RedeemToken(redeem))
    }

    #[test]
    fn p30_a_host_that_joined_after_the_backup_is_waited_for_and_adopted_when_it_has_joined_again() {
        let (mut lab, known, host, runner) = restored();
        assert!(lab.assign(runner, known).is_err(), "the other host may have it");
        assert_eq!(admission(&lab.state, &KEY, &Actor::Host(host)), Admission::Unknown, "it is not let in");
        join_again(&mut lab, host, KEY, "b").unwrap();
        assert!(lab.assign(runner, known).is_err(), "it has not listed yet");
        let epoch = Epoch { incarnation: 1, index: 900 };
        lab.connect(host, "boot-b", 7, vec![lab.observed(runner, epoch, 3, RunnerState::Running)]);
        let record = lab.state.runner(runner).unwrap();
        assert_eq!(
            (record.host, record.epoch, record.state),
            (Some(host), Some(epoch), RunnerState::Running)
        );
        // The host may have been the cluster's only one, and then its runners have no deadlines. So it cannot be fenced (have its runners
        // declared dead) until it confirms that they have deadlines (rule P13).
        assert_eq!(lab.fence(host, HOLD_WAITED, &[runner]).unwrap_err().code, Code::LeaseUnbounded);
        lab.lease_bounded(host).unwrap();
        lab.fence(host, HOLD_WAITED, &[runner]).unwrap();
    }

    #[test]
    fn p30_a_forgotten_host_can_be_declared_dead_and_rejoins_only_with_its_key() {
        let (mut lab, known, host, runner) = restored();
        assert_eq!(join_again(&mut lab, host, [91; 32], "b").unwrap_err().code, Code::IdTaken);
        let name = format!("forgotten-{host}");
        lab.user(Command::DeclareHostDead(DeclareHostDead { host: name, seen: None })).unwrap();
        lab.assign(runner, known).unwrap();
        note(&mut lab, host, KEY).unwrap();
        assert_eq!(lab.state.unlisted_hosts().len(), 0, "it was vouched for");
        join_again(&mut lab, host, KEY, "b").unwrap();
    }

    #[test]
    fn p18_a_forgotten_host_that_is_removed_is_told_so() {
        let (mut lab, _, host, _) = restored();
        let remove = |force| Command::RemoveHost(RemoveHost { host: host.to_string(), force });
        assert_eq!(lab.user(remove(false)).unwrap_err().code, Code::HostHasRunners);
        lab.user(remove(true)).unwrap();
        assert_eq!(admission(&lab.state, &KEY, &Actor::Host(host)), Admission::Removed);
        note(&mut lab, host, KEY).unwrap();
        assert_eq!(lab.state.host(host).unwrap().state, HostState::Removed);
    }

    #[test]
    fn p30_only_unknown_hosts_after_a_restore_are_recorded() {
        let mut lab = Lab::new();
        let known = lab.host("a", 4);
        let spki = lab.state.host(known).unwrap().spki;
        let (unknown_host, removed) = (lab.fresh_host_id(), lab.fresh_host_id());
        note(&mut lab, unknown_host, KEY).unwrap();
        assert_eq!(lab.state.hosts().len(), 1, "nothing was lost");
        simulate_restore(&mut lab);
        lab.system(Command::CutKeys(CutKeys { keys: vec![([92; 32], Actor::Host(removed))] })).unwrap();
        for (host, spki) in [(known, spki), (known, KEY), (unknown_host, spki), (removed, [92; 32])] {
            note(&mut lab, host, spki).unwrap();
        }
        assert_eq!(lab.state.hosts().len(), 1, "known here, or removed");
        for number in 0..=FORGOTTEN_MAX {
            let host = lab.fresh_host_id();
            let mut spki = KEY;
            spki[..8].copy_from_slice(&number.to_le_bytes());
            note(&mut lab, host, spki).unwrap();
        }
        assert_eq!(lab.state.hosts().len(), 1 + FORGOTTEN_MAX);
    }

    #[test]
    fn p22_the_command_needs_version_6() {
        let mut lab = founded_at(VERSION_6 - 1);
        simulate_restore(&mut lab);
        let host = lab.fresh_host_id();
        assert_eq!(note(&mut lab, host, KEY).unwrap_err().code, Code::NotFinalized);
        assert!(!lab.state.has_forgotten(host, &KEY));
    }
}
