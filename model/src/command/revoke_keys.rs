//! The replicated command `RevokeKeys`, which implements `stratavored restore --removed-keys FILE`. Nodes, hosts and users
//! authenticate with public keys. If a key was revoked after a backup was taken, restoring that backup would make the key valid
//! again. This command prevents that by revoking such keys in the restored state (rule P30 in docs/internals/protocol.md).
//!
//! A key is identified by the hash of its SubjectPublicKeyInfo (`spki`). The row of a revoked key stays in the replicated state,
//! marked as `removed`.

use super::RemoveHost;
use super::change_ca::mark_ca_exposed;
use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::host::HostState;
use crate::id::HostId;
use crate::identity::{Actor, KeyRecord, SpkiHash};
use crate::migration::OldRule;
use crate::state::row::Row;

/// The most keys in one command. It limits the size of the Raft entry, in which each key takes about 60 bytes.
pub const REVOKE_KEYS_MAX: usize = 8192;

/// Revokes the keys. A host that has no valid key left is removed from the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevokeKeys {
    /// Each key's hash, with the node, host or user that the key belongs to.
    pub keys: Vec<(SpkiHash, Actor)>,
}

impl CommandHandler for RevokeKeys {
    const NAME: &'static str = "cut_keys";
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if self.keys.len() > REVOKE_KEYS_MAX {
            let message = format!("{} keys exceed the limit of {REVOKE_KEYS_MAX}", self.keys.len());
            return Err(Rejected::new(Code::TooMany, message, "send several entries"));
        }
        let (mut revoked_count, mut revoked_a_node_key) = (0, false);
        for (spki, identity) in &self.keys {
            let stored = tx.state().key(spki).cloned();
            let Some(key) =
                stored.or_else(|| row_for_unknown_key(tx, *spki, identity)).filter(|key| !key.removed)
            else {
                continue;
            };
            let host = host_of(&key.identity);
            revoked_a_node_key |= matches!(key.identity, Actor::Node(_));
            tx.put(Row::Key(KeyRecord { removed: true, ..key }));
            revoked_count += 1;
            if let Some(host) = host {
                remove_if_keyless(tx, host)?;
            }
        }
        if revoked_a_node_key {
            // A node whose key was revoked still knows the private key of the cluster's certificate authority (CA), so the CA
            // must be replaced.
            mark_ca_exposed(tx);
        }
        tx.emit_event(EventKind::KeysRevoked, &format!("{revoked_count} of {}", self.keys.len()));
        Ok(Success::done(Reply::Done))
    }
}

/// Builds the row for a key that was both added and revoked after the backup, so that the key is never accepted again. Returns
/// `None` for the key of an unknown node or user, which is refused even without a row.
///
/// The key of an unknown host does get a row if the cluster version is 6 or higher. Without the row, a restored cluster of that
/// version would take the host for one that joined after the backup and is still a member. The cluster would wait for the host to
/// report its running commands, to avoid starting any of them twice (rule P30). With the row, the host is told that it was
/// removed.
fn row_for_unknown_key(tx: &Tx<'_>, spki: SpkiHash, identity: &Actor) -> Option<KeyRecord> {
    let state = tx.state();
    let needs_row = match identity {
        Actor::System => false,
        Actor::Node(id) => state.node(*id).is_some(),
        Actor::Host(id) => !state.has_old_rule(OldRule::UnknownHostsKeepKeys) || state.host(*id).is_some(),
        Actor::User(name) => state.user(name).is_some(),
    };
    let registered_at = tx.now();
    let identity = identity.clone();
    // The caller marks the key as removed.
    let key = KeyRecord { spki, identity, registered_at, token: None, removed: false, bearer: None };
    needs_row.then_some(key)
}

const fn host_of(identity: &Actor) -> Option<HostId> {
    match identity {
        Actor::Host(id) => Some(*id),
        _ => None,
    }
}

/// Removes the host if all its keys are revoked. Such a host was removed after the backup (rule P18), and the restore has brought
/// it back.
fn remove_if_keyless(tx: &mut Tx<'_>, host: HostId) -> Result<(), Rejected> {
    let is_member = tx.state().host(host).is_some_and(|host| host.state != HostState::Removed);
    if is_member && tx.state().keys_of(&Actor::Host(host)).all(|key| key.removed) {
        RemoveHost { host: host.to_string(), force: true }.apply(tx)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::RegisterKey;
    use crate::lab::Lab;
    use crate::state::query::{Admission, check_admission};
    use crate::{Command, OnDisconnect, RunnerState};

    /// Applies `RevokeKeys` in `lab`, an in-memory cluster state for tests.
    fn revoke(lab: &mut Lab, keys: Vec<(SpkiHash, Actor)>) -> Result<Reply, Rejected> {
        lab.apply_as_system(Command::RevokeKeys(RevokeKeys { keys }))
    }

    #[test]
    fn p30_a_host_whose_keys_were_removed_after_the_backup_is_removed_again() {
        let mut lab = Lab::new();
        let runners_max = 3;
        lab.create_project("web", runners_max).unwrap();
        let slots = 4;
        let (a, b) = lab.two_hosts(slots);
        // Start a runner on host `a`.
        let is_running = true;
        let (runner, _) = lab.place_runner(a, OnDisconnect::Keep, is_running);
        let spki = lab.state.host(a).unwrap().spki;
        revoke(&mut lab, vec![(spki, Actor::Host(a))]).unwrap();
        assert_eq!(lab.state.host(a).unwrap().state, HostState::Removed);
        assert_eq!(check_admission(&lab.state, &spki, &Actor::Host(a)), Admission::Removed);
        let record = lab.state.runner(runner).unwrap();
        assert_eq!((record.state, record.reason.as_str()), (RunnerState::Failed, "lost_with_host"));
        assert_ne!(lab.state.host(b).unwrap().state, HostState::Removed);
        // Revoking the same key again is not an error.
        revoke(&mut lab, vec![(spki, Actor::Host(a))]).unwrap();
    }

    #[test]
    fn p30_revoking_one_old_key_does_not_remove_the_host() {
        let mut lab = Lab::new();
        let slots = 4;
        let a = lab.add_connected_host("a", slots);
        let old = lab.state.host(a).unwrap().spki;
        lab.as_host(a, Command::RegisterKey(RegisterKey { current: old, new: [77; 32] })).unwrap();
        revoke(&mut lab, vec![(old, Actor::Host(a)), ([78; 32], Actor::Host(a))]).unwrap();
        assert_eq!(check_admission(&lab.state, &old, &Actor::Host(a)), Admission::Removed);
        assert_eq!(
            check_admission(&lab.state, &[78; 32], &Actor::Host(a)),
            Admission::Removed,
            "a key that is not in the backup is revoked too"
        );
        assert_eq!(check_admission(&lab.state, &[77; 32], &Actor::Host(a)), Admission::Admitted);
    }

    #[test]
    fn keys_of_unknown_users_are_skipped_and_unauthorized_or_oversized_commands_are_refused() {
        let mut lab = Lab::new();
        let nobody = Actor::User("nobody".parse().unwrap());
        revoke(&mut lab, vec![([79; 32], nobody)]).unwrap();
        assert!(lab.state.key(&[79; 32]).is_none());
        let refused = lab.apply_as_admin(Command::RevokeKeys(RevokeKeys { keys: vec![] })).unwrap_err();
        assert_eq!(refused.code, Code::NotAllowed);
        let many = vec![([79; 32], Actor::System); REVOKE_KEYS_MAX + 1];
        assert_eq!(revoke(&mut lab, many).unwrap_err().code, Code::TooMany);
    }
}
