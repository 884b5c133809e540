//! The replicated command `RedeemToken` lets a node, host or user join the cluster. In one step, it consumes a join token and
//! registers the joiner's public key.
//!
//! A key is identified by the hash of its SubjectPublicKeyInfo (`spki`). Two special cases follow a restore from a backup:
//!
//! - A restored cluster starts with one new node. That node's key and id are *reserved*: they were registered in advance, when
//!   the backup was made. To add the node, the restore creates a token and redeems it for the reserved key.
//! - When a forgotten host tries to connect, the restored cluster creates a row for it with the hash of its key, but does not
//!   register the key. The host is refused until it joins again.

use std::sync::Arc;

use std::collections::BTreeSet;

use super::finalize::check_supports_cluster_version;
use super::init_cluster::register_public_key;
use super::reserve_node::find_reserved_key;
use super::set_node_address::{Reach, check_addresses, find_node_with_other_reach};
use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::cluster::{ClusterRecord, NodeAddresses, NodeRecord};
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::host::lease::update_sole_host_lease;
use crate::host::{HostRecord, HostState, Labels, SLOTS_DEFAULT};
use crate::id::{HostId, HostName, NodeId, TokenId, UserName};
use crate::identity::token::{TokenRecord, TokenState, Uses};
use crate::identity::{Actor, KeyRecord, Role, SpkiHash, UserRecord};
use crate::limits::{HOSTS_MAX, SLOTS_MAX, check_labels, truncate_text, users_max};
use crate::migration::OldRule;
use crate::runner::RunnerRecord;
use crate::state::row::Row;

/// The joining node, host or user, with its details.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Joiner {
    Host {
        /// The host's id, which the node that received the request supplies.
        id: HostId,
        /// Defaults to `host-<id>`.
        name: Option<HostName>,
        /// Merged with the token's labels, which take precedence.
        labels: Labels,
        /// The host's capacity; a runner takes one slot by default. 0 means [`crate::host::SLOTS_DEFAULT`].
        slots: u32,
    },
    /// The command allocates the node's id.
    Node {
        addresses: NodeAddresses,
        /// The release of the node's program.
        version: String,
        /// The newest cluster version that the node's program supports. See rule P22 in docs/internals/protocol.md.
        max_version: u32,
    },
    User {
        /// Defaults to `user-<token id>`.
        name: Option<UserName>,
    },
}

/// Redeems a join token for one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedeemToken {
    pub token: TokenId,
    /// Hash of the secret that the joiner presented.
    pub secret_sha256: [u8; 32],
    /// Hash of the key that the joiner wants a certificate for.
    pub spki: SpkiHash,
    pub joiner: Joiner,
}

impl Joiner {
    const fn role(&self) -> Role {
        match self {
            Self::Host { .. } => Role::Host,
            Self::Node { .. } => Role::Node,
            Self::User { .. } => Role::User,
        }
    }
}

impl CommandHandler for RedeemToken {
    const NAME: &'static str = "redeem_token";
    const ALLOWED_SENDERS: Senders = Senders::Nodes;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let token = self.verified_token(tx)?;
        if let Some(reply) = self.reply_to_retry(tx, &token)? {
            return Ok(Success::done(reply));
        }
        if token.state != TokenState::Unused {
            return Err(unusable_token_error(Code::TokenRevoked, &token, "was revoked"));
        }
        if tx.now() >= token.expires_at {
            return Err(unusable_token_error(Code::TokenExpired, &token, "has expired"));
        }
        let reserved_key = find_reserved_key(tx.state(), &self.spki).cloned();
        let (identity, name) = match &self.joiner {
            Joiner::Host { id, name, labels, slots } => {
                self.add_host(tx, &token, *id, name.clone(), labels, *slots)?
            }
            Joiner::Node { addresses, version, max_version } => {
                self.add_node(tx, addresses, version, *max_version)?
            }
            Joiner::User { name } => self.add_user(tx, &token, name.clone())?,
        };
        match reserved_key {
            // A reserved key is registered already, so only record which token it has used.
            Some(key) if key.identity == identity => {
                tx.put(Row::Key(KeyRecord { token: Some(token.id), ..key }));
            }
            _ => register_public_key(tx, self.spki, identity.clone(), Some(token.id))?,
        }
        tx.emit_event(EventKind::TokenRedeemed, &format!("token {} by {identity}", token.id));
        let uses = token.uses.map(|uses| Uses { taken: uses.taken + 1, ..uses });
        let state = if uses.is_some_and(|uses| uses.taken < uses.allowed) {
            TokenState::Unused
        } else {
            TokenState::Used { spki: self.spki, identity: identity.clone(), at: tx.now() }
        };
        tx.put(Row::from(TokenRecord { state, uses, ..token }));
        Ok(Success::done(Reply::Redeemed { identity, name }))
    }
}

impl RedeemToken {
    /// The token, if the secret matches. A wrong secret gets the same error as a wrong id, so that the error does not reveal
    /// whether the id exists.
    fn verified_token(&self, tx: &Tx<'_>) -> Result<TokenRecord, Rejected> {
        let token = tx.state().token(self.token).filter(|token| token.secret_sha256 == self.secret_sha256);
        let Some(token) = token.cloned() else {
            let advice = "copy it whole, or make a new one with `stratavore token create`";
            return Err(Rejected::new(Code::TokenUnknown, "this cluster has no such token", advice));
        };
        if token.role != self.joiner.role() {
            let (token_role, joiner_role) = (token.role.as_str(), self.joiner.role().as_str());
            let message = format!("the token is for a {token_role}, not for a {joiner_role}");
            let advice = format!("make one with `stratavore token create --role {joiner_role}`");
            return Err(Rejected::new(Code::TokenRole, message, advice));
        }
        Ok(token)
    }

    /// If this key has already used the token, returns the same reply again, even if the token has expired since. This serves a
    /// retry after a lost reply.
    fn reply_to_retry(&self, tx: &Tx<'_>, token: &TokenRecord) -> Result<Option<Reply>, Rejected> {
        let key = tx.state().key(&self.spki);
        // A token for a fleet does not list its hosts, but each key names its token.
        let of_fleet = key.filter(|key| token.uses.is_some() && key.token == Some(token.id));
        let identity = match (of_fleet, &token.state) {
            (Some(key), _) => &key.identity,
            (None, TokenState::Used { spki, identity, .. }) if *spki == self.spki => identity,
            (None, TokenState::Used { .. }) => {
                let times = token.uses.map(|uses| format!(", by all of its {} hosts", uses.allowed));
                let problem = format!("was used already{}", times.unwrap_or_default());
                return Err(unusable_token_error(Code::TokenUsed, token, &problem));
            }
            (None, _) => return Ok(None),
        };
        if key.is_none_or(|key| key.removed) {
            let message = format!("{identity} was removed");
            return Err(Rejected::new(Code::IdentityRemoved, message, "start over with a new token and key"));
        }
        let name = match identity {
            Actor::Host(id) => tx.host_name_or_id(*id),
            Actor::Node(id) => id.to_string(),
            Actor::User(name) => name.to_string(),
            Actor::System => String::new(),
        };
        Ok(Some(Reply::Redeemed { identity: identity.clone(), name }))
    }

    /// Writes the host's row, and returns its identity and name. `add_node` and `add_user` do the same for nodes and users.
    fn add_host(
        &self,
        tx: &mut Tx<'_>,
        token: &TokenRecord,
        id: HostId,
        name: Option<HostName>,
        labels: &Labels,
        slots: u32,
    ) -> Result<(Actor, String), Rejected> {
        let forgotten = match tx.state().host(id).cloned() {
            Some(host) if host.spki == self.spki && tx.state().is_forgotten(&host) => Some(host),
            Some(_) => return Err(Rejected::new(Code::IdTaken, format!("host id {id} exists"), "retry")),
            None => None,
        };
        if forgotten.is_none() {
            check_below_limit("hosts", tx.state().registered_host_count(), HOSTS_MAX)?;
        }
        let name = match name {
            Some(name) => name,
            None => format!("host-{id}").parse().map_err(|error| Rejected::bad_name("name", &error))?,
        };
        if tx.state().host_named(&name).is_some_and(|other| other.id != id) {
            return Err(name_taken_error("host", name.as_str()));
        }
        let mut labels = labels.clone();
        labels.extend(token.labels.clone());
        check_labels("labels", &labels)?;
        if slots > SLOTS_MAX {
            let message = format!("{slots} slots exceed the limit of {SLOTS_MAX}");
            return Err(Rejected::bad_argument("slots", message, "offer fewer"));
        }
        let lease_ttl_ms = tx.state().cluster().map_or(0, |cluster| cluster.lease.ttl_ms);
        let slots = if slots == 0 { SLOTS_DEFAULT } else { slots };
        let now = tx.now();
        // The restored cluster created a row for a forgotten host when that host first tried to connect. Reuse that row, which
        // records that the cluster is still waiting for the host to list its runners (rule P30).
        let host =
            forgotten.unwrap_or_else(|| HostRecord::new(id, name.clone(), self.spki, lease_ttl_ms, now));
        // `since` is when the host entered its current `HostState`.
        let host = HostRecord { name: name.clone(), labels, slots, joined_at: now, since: now, ..host };
        tx.emit_host_event(EventKind::HostJoined, &host, "");
        tx.put_host(host);
        crate::pool::record_join(tx, token.id, id);
        if !tx.state().has_old_rule(OldRule::NoRepinning) {
            repin_runners(tx, id, &name);
        }
        // If the cluster has only one host, the lease never expires, because the runners cannot be started elsewhere. So adding a
        // host can change leases.
        update_sole_host_lease(tx);
        Ok((Actor::Host(id), name.to_string()))
    }

    fn add_node(
        &self,
        tx: &mut Tx<'_>,
        addresses: &NodeAddresses,
        version: &str,
        max_version: u32,
    ) -> Result<(Actor, String), Rejected> {
        let Some(cluster) = tx.state().cluster().cloned() else {
            return Err(Rejected::new(Code::NotInitialized, "there is no cluster here yet", ""));
        };
        check_addresses(addresses)?;
        check_supports_cluster_version(cluster.version, max_version)?;
        check_mutually_reachable(tx, addresses)?;
        let id = match find_reserved_key(tx.state(), &self.spki).map(|key| &key.identity) {
            Some(Actor::Node(id)) => *id,
            _ => cluster.next_node,
        };
        let next_node = cluster.next_node.max(NodeId(id.0.saturating_add(1)));
        tx.put(Row::Cluster(Arc::new(ClusterRecord { next_node, ..cluster })));
        let joined_at = tx.now();
        tx.put(Row::from(NodeRecord {
            is_unreachable: false,
            id,
            addresses: addresses.clone(),
            spki: self.spki,
            version: truncate_text(version),
            max_version,
            joined_at,
            removed: false,
        }));
        tx.emit_event(EventKind::NodeJoined, &format!("node {id}"));
        Ok((Actor::Node(id), id.to_string()))
    }

    fn add_user(
        &self,
        tx: &mut Tx<'_>,
        token: &TokenRecord,
        name: Option<UserName>,
    ) -> Result<(Actor, String), Rejected> {
        check_below_limit("users", tx.state().users().len(), users_max(tx.state()))?;
        let name = match name {
            Some(name) => name,
            None => {
                format!("user-{}", token.id).parse().map_err(|error| Rejected::bad_name("name", &error))?
            }
        };
        if tx.state().user(&name).is_some() {
            return Err(name_taken_error("user", name.as_str()));
        }
        tx.put(Row::User(match token.roles.clone() {
            Some(roles) => UserRecord::new(name.clone(), tx.now(), roles),
            None => UserRecord::admin(tx.state(), name.clone(), tx.now()),
        }));
        tx.emit_event(EventKind::UserJoined, &format!("user {name}"));
        Ok((Actor::User(name.clone()), name.to_string()))
    }
}

/// Pins runners to the new host if they were pinned (restricted) to a removed host of the same name. A reinstalled machine joins
/// under its old name, and the user who pinned a runner meant that machine.
fn repin_runners(tx: &mut Tx<'_>, id: HostId, name: &HostName) {
    let is_predecessor = |host: &&HostRecord| host.state == HostState::Removed && host.name == *name;
    let old_ids: BTreeSet<_> = tx.state().hosts().filter(is_predecessor).map(|host| Some(host.id)).collect();
    if old_ids.is_empty() {
        return;
    }
    let pinned = tx.state().runners().filter(|runner| old_ids.contains(&runner.pinned));
    for runner in pinned.cloned().collect::<Vec<_>>() {
        tx.put_runner(RunnerRecord { pinned: Some(id), ..runner });
    }
}

/// Refuses a joining node if its address is loopback while another node's address is not, or the reverse. The two nodes could not
/// connect to each other (rule P21).
fn check_mutually_reachable(tx: &Tx<'_>, addresses: &NodeAddresses) -> Result<(), Rejected> {
    let reach = Reach::of(addresses);
    let Some(other) = find_node_with_other_reach(tx, reach, None) else { return Ok(()) };
    let (joiner_address, other_address) = (&addresses.raft, &other.addresses.raft);
    let (message, advice) = match reach {
        Reach::Loopback => (
            format!(
                "{joiner_address} is loopback, and node {} at {other_address} could not dial it",
                other.id
            ),
            "join with `--advertise HOST`, a name or address that the others reach".to_owned(),
        ),
        Reach::Remote => (
            format!("node {} advertises {other_address}, which {joiner_address} could not dial", other.id),
            format!("restart node {} with `stratavored run --advertise HOST` first", other.id),
        ),
    };
    Err(Rejected::new(Code::LoopbackAddress, message, advice).with_field("addresses"))
}

fn unusable_token_error(code: Code, token: &TokenRecord, problem: &str) -> Rejected {
    let advice = format!("make a new one with `stratavore token create --role {}`", token.role.as_str());
    Rejected::new(code, format!("token {} {problem}", token.id), advice)
}

fn name_taken_error(kind: &str, name: &str) -> Rejected {
    let message = format!("there is a {kind} called {name}");
    let option = if kind == "user" { "--user" } else { "--name" };
    Rejected::new(Code::NameTaken, message, format!("choose another name with {option}")).with_field("name")
}

fn check_below_limit(plural_noun: &str, count: usize, max: usize) -> Result<(), Rejected> {
    if count < max {
        return Ok(());
    }
    let message = format!("the cluster has {max} {plural_noun}, the most it holds");
    Err(Rejected::new(Code::TooMany, message, format!("remove {plural_noun} that are gone")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::token::TTL_MS_DEFAULT;
    use crate::lab::Lab;
    use crate::limits::USERS_MAX;
    use crate::{Command, NEWEST_CLUSTER_VERSION};

    #[test]
    fn one_token_admits_one_key() {
        let mut lab = Lab::new();
        let token = lab.create_token(Role::User);
        let redeem = lab.redeem_command(token, Joiner::User { name: Some("bob".parse().unwrap()) });
        let first = lab.as_node(Command::RedeemToken(redeem.clone())).unwrap();
        // A retry with the same key gets the same reply, even after the token has expired.
        lab.advance_clock(TTL_MS_DEFAULT * 2);
        assert_eq!(lab.as_node(Command::RedeemToken(redeem.clone())).unwrap(), first);
        let other = RedeemToken { spki: [77; 32], ..redeem };
        assert_eq!(lab.as_node(Command::RedeemToken(other)).unwrap_err().code, Code::TokenUsed);
        assert_eq!(lab.events_of(EventKind::UserJoined), 2, "only the admin and bob have joined");
    }

    #[test]
    fn a_token_for_a_fleet_admits_its_number_of_hosts_and_a_retry_does_not_count() {
        let mut lab = Lab::new();
        let create = crate::command::CreateToken { uses: Some(3), ..lab.token_command(Role::Host) };
        let token = create.id;
        lab.apply_as_admin(Command::CreateToken(create)).unwrap();
        let joins: Vec<_> = (1..=4)
            .map(|number| {
                let id = HostId::from_random([number; 10]);
                let joiner = Joiner::Host { id, name: None, labels: Labels::new(), slots: 0 };
                Command::RedeemToken(lab.redeem_command(token, joiner))
            })
            .collect();
        let first = lab.as_node(joins[0].clone()).unwrap();
        for join in &joins[1..3] {
            assert_eq!(lab.as_node(joins[0].clone()).unwrap(), first);
            lab.as_node(join.clone()).unwrap();
        }
        assert_eq!(lab.as_node(joins[3].clone()).unwrap_err().code, Code::TokenUsed);
        assert_eq!(lab.as_node(joins[0].clone()).unwrap(), first);
        assert_eq!(lab.events_of(EventKind::HostJoined), 3);
    }

    #[test]
    fn a_reinstalled_host_takes_over_runners_pinned_to_its_name() {
        let mut lab = Lab::new();
        lab.add_connected_host("b", 4);
        lab.add_connected_host("a", 4);
        lab.create_project("web", 9).unwrap();
        let mut launch_pinned = || {
            let mut launch = lab.launch_command("web", 1);
            launch.spec.host = "a".into();
            let id = launch.ids[0];
            lab.apply_as_admin(Command::Launch(launch)).unwrap();
            id
        };
        let (waiting, ended) = (launch_pinned(), launch_pinned());
        lab.kill(&[ended], false).unwrap();
        lab.remove_host("a").unwrap();
        let reinstalled = lab.add_connected_host("a", 4);
        lab.assign(waiting, reinstalled).unwrap();
        lab.restart(ended).unwrap();
        lab.assign(ended, reinstalled).unwrap();
    }

    #[test]
    fn p22_cluster_version_6_raises_the_limit_of_users() {
        for (version, limit) in [(5, 10_000), (6, USERS_MAX)] {
            assert_eq!(users_max(&crate::lab::lab_at_cluster_version(version).state), limit);
        }
    }

    #[test]
    fn each_kind_of_invalid_token_has_its_own_error() {
        let mut lab = Lab::new();
        let token = lab.create_token(Role::User);
        let valid = lab.redeem_command(token, Joiner::User { name: None });
        let mut error_code_after = |change: &dyn Fn(&mut RedeemToken)| {
            let mut redeem = valid.clone();
            change(&mut redeem);
            lab.as_node(Command::RedeemToken(redeem)).unwrap_err().code
        };
        assert_eq!(error_code_after(&|r| r.secret_sha256 = [0; 32]), Code::TokenUnknown);
        assert_eq!(error_code_after(&|r| r.token = "0000000000".parse().unwrap()), Code::TokenUnknown);
        let (addresses, version) = (NodeAddresses::default(), String::new());
        let node = Joiner::Node { addresses, version, max_version: NEWEST_CLUSTER_VERSION };
        assert_eq!(error_code_after(&|r| r.joiner = node.clone()), Code::TokenRole);
        // This key already belongs to the first node.
        assert_eq!(error_code_after(&|r| r.spki = [1; 32]), Code::IdTaken);
        lab.advance_clock(TTL_MS_DEFAULT);
        assert_eq!(lab.as_node(Command::RedeemToken(valid)).unwrap_err().code, Code::TokenExpired);
    }

    #[test]
    fn a_refusal_does_not_consume_the_token() {
        let mut lab = Lab::new();
        let token = lab.create_token(Role::User);
        assert_eq!(lab.join_user(token, "admin").unwrap_err().code, Code::NameTaken);
        lab.join_user(token, "bob").unwrap();
    }

    #[test]
    fn labels_of_the_token_override_labels_of_the_host() {
        let mut lab = Lab::new();
        let mut create = lab.token_command(Role::Host);
        create.labels.insert("zone".into(), "trusted".into());
        lab.apply_as_admin(Command::CreateToken(create.clone())).unwrap();
        let id = lab.fresh_host_id();
        let labels = Labels::from([("zone".into(), "claimed".into()), ("gpu".into(), "1".into())]);
        let joiner = Joiner::Host { id, name: None, labels, slots: 0 };
        let redeem = lab.redeem_command(create.id, joiner);
        lab.as_node(Command::RedeemToken(redeem)).unwrap();
        let host = lab.state.host(id).unwrap();
        assert_eq!(host.labels["zone"], "trusted");
        assert_eq!((host.slots, host.name.to_string()), (SLOTS_DEFAULT, format!("host-{id}")));
    }

    #[test]
    fn p21_nodes_that_cannot_reach_each_other_are_refused_with_advice() {
        let mut lab = Lab::new();
        let join = |lab: &mut Lab, raft: &str| {
            let token = lab.create_token(Role::Node);
            let addresses = NodeAddresses { raft: raft.into(), ..NodeAddresses::default() };
            let joiner = Joiner::Node { addresses, version: "1".into(), max_version: NEWEST_CLUSTER_VERSION };
            let redeem = lab.redeem_command(token, joiner);
            lab.as_node(Command::RedeemToken(redeem))
        };
        let set_node_1_address = |lab: &mut Lab, raft: &str| {
            let addresses = NodeAddresses { raft: raft.into(), ..NodeAddresses::default() };
            let command = crate::command::SetNodeAddress {
                node: NodeId(1),
                addresses,
                version: String::new(),
                max_version: NEWEST_CLUSTER_VERSION,
            };
            lab.as_node(Command::SetNodeAddress(command))
        };
        set_node_1_address(&mut lab, "127.0.0.1:50053").unwrap();
        let refused = join(&mut lab, "10.0.0.2:50053").unwrap_err();
        assert_eq!(refused.code, Code::LoopbackAddress);
        assert!(refused.next.contains("restart node 1 with"), "{}", refused.next);
        join(&mut lab, "[::1]:50054").unwrap();
        join(&mut lab, "localhost:50055").unwrap();
        set_node_1_address(&mut lab, "10.0.0.1:50053").unwrap();
        assert_eq!(
            set_node_1_address(&mut lab, "127.0.0.1:50053").map(drop),
            Ok(()),
            "the other nodes still have loopback addresses"
        );
        let mut lab = Lab::new();
        set_node_1_address(&mut lab, "node1.example:50053").unwrap();
        let refused = join(&mut lab, "0.0.0.0:50053").unwrap_err();
        assert_eq!(refused.code, Code::LoopbackAddress);
        assert!(refused.next.contains("--advertise"), "{}", refused.next);
        join(&mut lab, "10.0.0.2:50053").unwrap();
        assert_eq!(set_node_1_address(&mut lab, "127.0.0.1:50053").unwrap_err().code, Code::LoopbackAddress);
    }

    #[test]
    fn node_ids_count_up() {
        let mut lab = Lab::new();
        for expected in ["2", "3"] {
            let token = lab.create_token(Role::Node);
            let addresses = NodeAddresses::default();
            let joiner = Joiner::Node { addresses, version: "1".into(), max_version: NEWEST_CLUSTER_VERSION };
            let redeem = lab.redeem_command(token, joiner);
            let reply = lab.as_node(Command::RedeemToken(redeem)).unwrap();
            assert!(matches!(reply, Reply::Redeemed { name, .. } if name == expected));
        }
    }
}
