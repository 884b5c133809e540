//! The replicated command `RevokeToken`, which implements `stratavore token revoke` for join tokens.

use serde::Serialize;

use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::TokenId;
use crate::identity::token::{TokenRecord, TokenState};
use crate::state::canonical::Format;
use crate::state::row::Row;

/// Invalidates an unused join token. Revoking a token that is already revoked succeeds and changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RevokeToken {
    pub id: TokenId,
}

impl CommandHandler for RevokeToken {
    const NAME: &'static str = "revoke_token";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    /// The cluster compares this hash to recognise a retry of the request.
    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("token", self.id);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Some(token) = tx.state().token(self.id).cloned() else {
            let message = format!("there is no token {}", self.id);
            return Err(Rejected::new(Code::TokenUnknown, message, "list them with `stratavore token list`"));
        };
        match &token.state {
            TokenState::Revoked { .. } => {}
            TokenState::Used { identity, .. } => {
                let message = format!("token {} was used already, by {identity}", self.id);
                let advice = "remove the node, host or user that joined with it";
                return Err(Rejected::new(Code::TokenUsed, message, advice));
            }
            TokenState::Unused => {
                tx.emit_event(EventKind::TokenRevoked, &format!("token {}", self.id));
                let state = TokenState::Revoked { at: tx.now() };
                tx.put(Row::from(TokenRecord { state, ..token }));
            }
        }
        Ok(Success::with_token_or_device_id(self.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::Lab;
    use crate::{Command, Role};

    #[test]
    fn a_revoked_token_cannot_be_redeemed() {
        let mut lab = Lab::new();
        let token = lab.create_token(Role::User);
        let revoke = Command::RevokeToken(RevokeToken { id: token });
        lab.apply_as_admin(revoke.clone()).unwrap();
        lab.apply_as_admin(revoke).unwrap();
        assert_eq!(lab.events_of(EventKind::TokenRevoked), 1);
        assert_eq!(lab.join_user(token, "bob").unwrap_err().code, Code::TokenRevoked);
    }

    #[test]
    fn a_used_or_unknown_token_cannot_be_revoked() {
        let mut lab = Lab::new();
        let token = lab.create_token(Role::User);
        lab.join_user(token, "bob").unwrap();
        let revoke = |id| Command::RevokeToken(RevokeToken { id });
        assert_eq!(lab.apply_as_admin(revoke(token)).unwrap_err().code, Code::TokenUsed);
        let unknown = "0000000000".parse().unwrap();
        assert_eq!(lab.apply_as_admin(revoke(unknown)).unwrap_err().code, Code::TokenUnknown);
    }
}
