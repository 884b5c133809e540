//! The replicated command `CreateToken`, which implements `stratavore token create`.

use std::sync::Arc;

use serde::Serialize;

use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::host::Labels;
use crate::id::TokenId;
use crate::identity::Role;
use crate::identity::bearer::BearerKind;
use crate::identity::role::Roles;
use crate::identity::token::{TTL_MS_DEFAULT, TTL_MS_MAX, TokenRecord, TokenState, Uses};
use crate::limits::{HOSTS_MAX, TOKENS_MAX, check_labels};
use crate::migration::OldRule;
use crate::state::canonical::Format;
use crate::state::query::require_project;
use crate::state::row::Row;

/// Creates a join token. The sender generates the token's secret, and the command carries only the secret's hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CreateToken {
    pub id: TokenId,
    /// The kind of member that is allowed to join with the token: a node, a host or a user.
    pub role: Role,
    /// How long the token is valid. 0 means [`crate::identity::token::TTL_MS_DEFAULT`].
    pub ttl_ms: u64,
    /// The labels that the joining host gets. They must be empty unless the token is for a host.
    pub labels: Labels,
    pub secret_sha256: [u8; 32],
    /// The access roles that a joining user gets, such as the developer role in one project. `None` makes the user an admin.
    /// These are permissions, whereas the field `role` above is the kind of member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub roles: Option<Arc<Roles>>,
    /// How many hosts can join with a token for a fleet. `None` for a token that works once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uses: Option<u32>,
}

impl CommandHandler for CreateToken {
    const NAME: &'static str = "create_token";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    /// This command is refused while the backlog is full.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("token", self.id);
        audit.add("role", self.role.as_str());
        audit.add("ttl_ms", self.ttl_ms);
        // The key is named after the `--as` option of `stratavore token create`, which sets the access roles.
        audit.add_quoted("as", self.roles.as_ref().map(ToString::to_string));
        if let Some(uses) = self.uses {
            audit.add("uses", uses);
        }
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if tx.state().token(self.id).is_some() {
            let message = format!("token {} exists", self.id);
            return Err(Rejected::new(Code::IdTaken, message, "retry").with_field("token_id"));
        }
        if tx.state().tokens().len() >= TOKENS_MAX {
            let message = format!("the limit of {TOKENS_MAX} tokens is reached");
            return Err(Rejected::new(
                Code::TooMany,
                message,
                "try again later; old tokens are removed within a day",
            ));
        }
        let ttl_ms = if self.ttl_ms == 0 { TTL_MS_DEFAULT } else { self.ttl_ms };
        if ttl_ms > TTL_MS_MAX {
            let message = format!("{ttl_ms} ms is longer than {TTL_MS_MAX} ms");
            let advice = "choose a shorter lifetime, and create the token shortly before it is needed";
            return Err(Rejected::bad_argument("ttl_ms", message, advice));
        }
        if !self.labels.is_empty() && self.role != Role::Host {
            let message = format!("a {} has no labels", self.role.as_str());
            return Err(Rejected::bad_argument("labels", message, "leave them out"));
        }
        check_labels("labels", &self.labels)?;
        self.check_uses()?;
        for project in self.roles.iter().flat_map(|roles| roles.projects.keys()) {
            require_project(tx.state(), project)?;
        }
        let created_at = tx.now();
        let mut expires_at = created_at.plus(ttl_ms);
        // What an API token has made ends with it.
        for bearer in tx.state().keys_of(tx.actor).filter_map(|key| key.bearer.as_ref()) {
            if bearer.kind == BearerKind::Token && !tx.state().has_old_rule(OldRule::TokensOutliveBearers) {
                expires_at = expires_at.min(bearer.expires_at);
            }
        }
        tx.put(Row::from(TokenRecord {
            id: self.id,
            role: self.role,
            secret_sha256: self.secret_sha256,
            labels: self.labels.clone(),
            created_at,
            expires_at,
            created_by: tx.actor.clone(),
            state: TokenState::Unused,
            roles: self.roles.clone(),
            uses: self.uses.map(|allowed| Uses { allowed, taken: 0 }),
        }));
        tx.emit_event(EventKind::TokenCreated, &format!("token {} for a {}", self.id, self.role.as_str()));
        Ok(Success::with_token_or_device_id(self.id))
    }
}

impl CreateToken {
    fn check_uses(&self) -> Result<(), Rejected> {
        let Some(uses) = self.uses else { return Ok(()) };
        // A node gets all secrets, and a person gets a name and rights of their own.
        if self.role != Role::Host {
            let message = format!("a token for a {} works only once", self.role.as_str());
            return Err(Rejected::bad_argument("uses", message, "create one token for each"));
        }
        if !usize::try_from(uses).is_ok_and(|uses| (1..=HOSTS_MAX).contains(&uses)) {
            let message =
                format!("{uses} is not between 1 and {HOSTS_MAX}, the most hosts that a cluster takes");
            return Err(Rejected::bad_argument("uses", message, "choose the size of the fleet"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::lab::Lab;

    /// Builds the command for a host token, lets `change` edit it, and applies it to the test cluster `lab`.
    fn create(lab: &mut Lab, change: impl FnOnce(&mut CreateToken)) -> Result<crate::Reply, Rejected> {
        let mut create = lab.token_command(Role::Host);
        change(&mut create);
        lab.apply_as_admin(Command::CreateToken(create))
    }

    #[test]
    fn a_token_lasts_five_minutes_by_default() {
        let mut lab = Lab::new();
        create(&mut lab, |_| {}).unwrap();
        let token = lab.state.tokens().next().unwrap().clone();
        assert_eq!(token.expires_at.since(token.created_at), 300_000);
        assert_eq!(token.state_name(token.created_at), "unused");
        assert_eq!(token.state_name(token.expires_at), "expired");
    }

    #[test]
    fn only_hosts_share_a_token_and_no_more_than_a_cluster_takes() {
        let mut lab = Lab::new();
        for (role, uses) in [(Role::Node, 2), (Role::User, 2), (Role::Host, 0), (Role::Host, u32::MAX)] {
            let refused = create(&mut lab, |command| (command.role, command.uses) = (role, Some(uses)));
            assert_eq!(refused.unwrap_err().field.as_deref(), Some("uses"), "{role:?} {uses}");
        }
    }

    #[test]
    fn refuses_a_used_id_an_excessive_lifetime_and_labels_for_a_user() {
        let mut lab = Lab::new();
        create(&mut lab, |_| {}).unwrap();
        let id = lab.state.tokens().next().unwrap().id;
        assert_eq!(create(&mut lab, |command| command.id = id).unwrap_err().code, Code::IdTaken);
        assert_eq!(
            create(&mut lab, |command| command.ttl_ms = u64::MAX).unwrap_err().code,
            Code::BadArgument
        );
        let labelled = create(&mut lab, |command| {
            command.role = Role::User;
            command.labels.insert("a".into(), "b".into());
        });
        assert_eq!(labelled.unwrap_err().field.as_deref(), Some("labels"));
    }
}
