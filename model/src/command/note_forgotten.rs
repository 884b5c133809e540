//! An unknown host presents a certificate of this cluster: it joined after the restored state (P30).

use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who};
use crate::event::EventKind;
use crate::host::HostRecord;
use crate::id::{HostId, HostName, IdError};
use crate::identity::SpkiHash;
use crate::lease::follow_host_count;
use crate::reply::{Rejected, Reply};
use crate::tx::Tx;

/// Does not admit the host. It keeps running its runners, so any runner that may be there waits until the host has rejoined and listed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoteForgotten {
    /// As its certificate says.
    pub host: HostId,
    pub spki: SpkiHash,
}

impl Body for NoteForgotten {
    const NAME: &'static str = "note_forgotten";
    const WHO: Who = Who::Nodes;
    const SINCE: u32 = REVISED_SINCE;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        // A node that lags behind refuses hosts that are known here.
        if !tx.state().has_forgotten(self.host, &self.spki) {
            return Ok(Success::done(Reply::Done));
        }
        let name = free_name(tx, self.host).map_err(|error| Rejected::bad_name("host", &error))?;
        let ttl_ms = tx.state().cluster().map_or(0, |cluster| cluster.lease.ttl_ms);
        let host = HostRecord::new(self.host, name, self.spki, ttl_ms, tx.now());
        tx.host_event(EventKind::SystemAlert, &host, "this host joined in history that is lost");
        tx.put_host(HostRecord { unlisted: true, ..host });
        follow_host_count(tx);
        Ok(Success::done(Reply::Host(self.host)))
    }
}

/// The host's name in lists. Another host that already has that name must not keep this one from being waited for.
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
    use crate::{Actor, Code, Command, Epoch, OnDisconnect, REVISED_SINCE, Role, RunnerId, RunnerState};

    const KEY: SpkiHash = [90; 32];

    fn raise(lab: &mut Lab) {
        let raise = RaiseIncarnation { n: 2, nonce: [9; 16], reason: "restore".into() };
        lab.system(Command::RaiseIncarnation(raise)).unwrap();
    }

    fn note(lab: &mut Lab, host: HostId, spki: SpkiHash) -> Result<Reply, Rejected> {
        lab.as_node(Command::NoteForgotten(NoteForgotten { host, spki }))
    }

    /// One host has listed, the backup has a runner waiting, and a host that joined later has shown itself.
    fn restored() -> (Lab, HostId, HostId, RunnerId) {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let known = lab.host("a", 4);
        let waiting = lab.launch_command("web", 1);
        let runner = waiting.ids[0];
        let spec = crate::RunnerSpec { on_disconnect: OnDisconnect::Stop, ..waiting.spec.clone() };
        lab.user(Command::Launch(crate::command::Launch { spec, ..waiting })).unwrap();
        raise(&mut lab);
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
        // P13: after the restored state it may have been the only host.
        assert_eq!(lab.fence(host, HOLD_WAITED, &[runner]).unwrap_err().code, Code::LeaseUnbounded);
        lab.lease_bounded(host).unwrap();
        lab.fence(host, HOLD_WAITED, &[runner]).unwrap();
    }

    #[test]
    fn p30_an_operator_may_vouch_for_it_and_only_its_key_takes_its_place() {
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
    fn p30_only_who_is_really_forgotten_is_noted() {
        let mut lab = Lab::new();
        let known = lab.host("a", 4);
        let spki = lab.state.host(known).unwrap().spki;
        let (stranger, removed) = (lab.fresh_host_id(), lab.fresh_host_id());
        note(&mut lab, stranger, KEY).unwrap();
        assert_eq!(lab.state.hosts().len(), 1, "nothing was lost");
        raise(&mut lab);
        lab.system(Command::CutKeys(CutKeys { keys: vec![([92; 32], Actor::Host(removed))] })).unwrap();
        for (host, spki) in [(known, spki), (known, KEY), (stranger, spki), (removed, [92; 32])] {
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
    fn p22_before_version_6_nobody_is_noted() {
        let mut lab = founded_at(REVISED_SINCE - 1);
        raise(&mut lab);
        let host = lab.fresh_host_id();
        assert_eq!(note(&mut lab, host, KEY).unwrap_err().code, Code::NotFinalized);
        assert!(!lab.state.has_forgotten(host, &KEY));
    }
}
