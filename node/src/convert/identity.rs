//! Converts between the [`Identity`] in a certificate and the [`Actor`] that the replicated state records as the sender of a
//! command.

use stratavore_certs::Identity;
use stratavore_model::{Actor, ClusterId, NodeId};

/// Returns the actor for a certificate's identity, or `None` if the host id or user name is malformed. That cannot happen for a
/// certificate that has passed the TLS handshake, because the handshake validates ids and names by the same rules.
pub(crate) fn to_actor(identity: &Identity) -> Option<Actor> {
    match identity {
        Identity::Node { id, .. } => Some(Actor::Node(NodeId(*id))),
        Identity::Host { id, .. } => id.parse().ok().map(Actor::Host),
        Identity::User { name, .. } => name.parse().ok().map(Actor::User),
    }
}

/// Returns the identity to write into a certificate for `actor`, or `None` for the system, which has no certificate.
pub(crate) fn from_actor(cluster: ClusterId, actor: &Actor) -> Option<Identity> {
    let cluster = cluster.to_string();
    match actor {
        Actor::System => None,
        Actor::Node(id) => Some(Identity::Node { cluster, id: id.0 }),
        Actor::Host(id) => Some(Identity::Host { cluster, id: id.to_string() }),
        Actor::User(name) => Some(Identity::User { cluster, name: name.to_string() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities_survive_the_round_trip() {
        let cluster: ClusterId = "0123456789abcdef".parse().unwrap();
        for text in ["node/3", "host/0123456789", "user/alice"] {
            let original: Actor = text.parse().unwrap();
            let certificate_identity = from_actor(cluster, &original).unwrap();
            assert_eq!(certificate_identity.to_string(), format!("spiffe://{cluster}/{text}"));
            assert_eq!(to_actor(&certificate_identity), Some(original));
        }
        assert_eq!(from_actor(cluster, &Actor::System), None);
    }
}
