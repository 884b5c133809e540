//! The replicated command `RegisterKey` registers a new public key for a node, host or user that renews its certificate. A key is
//! identified by the hash of its SubjectPublicKeyInfo (`spki`).

use super::init_cluster::register_public_key;
use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::cluster::NodeRecord;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::host::HostRecord;
use crate::identity::{Actor, KeyRecord, SpkiHash};
use crate::state::row::Row;

/// Registers another key for the sender of this command. Afterwards only `current` and `new` are valid: the sender's other keys
/// are marked as removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterKey {
    /// The key that the sender authenticated with.
    pub current: SpkiHash,
    /// The key to register.
    pub new: SpkiHash,
}

impl CommandHandler for RegisterKey {
    const NAME: &'static str = "register_key";
    const ALLOWED_SENDERS: Senders = Senders::Custom;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor != Actor::System
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let identity = tx.actor.clone();
        let is_valid_for_sender = |key: &KeyRecord| key.identity == identity && !key.removed;
        if !tx.state().key(&self.current).is_some_and(is_valid_for_sender) {
            let message = format!("the current key is not valid for {identity}");
            return Err(Rejected::new(Code::IdentityRemoved, message, "join again with a new token"));
        }
        // The new key might already be registered, for example if this command is a retry. Then there is nothing to do.
        if tx.state().key(&self.new).is_some_and(is_valid_for_sender) {
            return Ok(Success::done(Reply::Done));
        }
        let other_keys = tx.state().keys_of(&identity).filter(|key| key.spki != self.current && !key.removed);
        let other_keys: Vec<_> = other_keys.cloned().collect();
        for key in other_keys {
            tx.put(Row::Key(KeyRecord { removed: true, ..key }));
        }
        let join_token = None;
        register_public_key(tx, self.new, identity.clone(), join_token)?;
        match identity {
            Actor::Host(id) => {
                if let Some(host) = tx.state().host(id).cloned() {
                    tx.put_host(HostRecord { spki: self.new, ..host });
                }
            }
            Actor::Node(id) => {
                if let Some(node) = tx.state().node(id).cloned() {
                    tx.put(Row::from(NodeRecord { spki: self.new, ..node }));
                }
            }
            Actor::User(_) | Actor::System => {}
        }
        Ok(Success::done(Reply::Done))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::Lab;
    use crate::state::query::{Admission, check_admission};
    use crate::{Code, Command};

    #[test]
    fn the_two_newest_keys_are_valid() {
        // `Lab` is a state machine for tests. The host is named "a" and has a capacity of 4. `as_host` sends a command as that host.
        let mut lab = Lab::new();
        let host = lab.add_connected_host("a", 4);
        let first = lab.state.host(host).unwrap().spki;
        let renew = |current, new| Command::RegisterKey(RegisterKey { current, new });
        lab.as_host(host, renew(first, [81; 32])).unwrap();
        // A retry succeeds too.
        lab.as_host(host, renew(first, [81; 32])).unwrap();
        lab.as_host(host, renew([81; 32], [82; 32])).unwrap();
        let admission_of = |spki: &SpkiHash| check_admission(&lab.state, spki, &Actor::Host(host));
        assert_eq!(admission_of(&first), Admission::Removed);
        assert_eq!(admission_of(&[81; 32]), Admission::Admitted);
        assert_eq!(admission_of(&[82; 32]), Admission::Admitted);
        assert_eq!(lab.state.host(host).unwrap().spki, [82; 32]);
        let refused = lab.as_host(host, renew(first, [83; 32])).unwrap_err();
        assert_eq!(refused.code, Code::IdentityRemoved);
    }

    #[test]
    fn an_identity_cannot_use_the_key_of_another() {
        let mut lab = Lab::new();
        let (a, b) = (lab.add_connected_host("a", 4), lab.add_connected_host("b", 4));
        let key_of = |lab: &Lab, id| lab.state.host(id).unwrap().spki;
        let (key_a, key_b) = (key_of(&lab, a), key_of(&lab, b));
        let refused =
            lab.as_host(a, Command::RegisterKey(RegisterKey { current: key_a, new: key_b })).unwrap_err();
        assert_eq!(refused.code, Code::IdTaken);
        let with_key_of_b = RegisterKey { current: key_b, new: [84; 32] };
        let refused = lab.as_host(a, Command::RegisterKey(with_key_of_b)).unwrap_err();
        assert_eq!(refused.code, Code::IdentityRemoved);
    }
}
