//! The replicated command `DecideLogin`, with which a person enters the code of `stratavore login`, and then confirms or refuses it.

use super::init_cluster::register_public_key;
use super::set_roles::require_user;
use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::identity::bearer::{DEVICES_MAX, short_id};
use crate::identity::sign_on::{CONFIRMATION_MS, CommandLine, LoginDecision, PendingLogin, pending_login};
use crate::identity::{Actor, SpkiHash, UserRecord};
use crate::state::row::Row;

/// Applying it twice does no harm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecideLogin {
    /// The hash of the cookie with which the person asks.
    pub browser: SpkiHash,
    pub code: String,
    /// `None` only enters the code.
    pub decision: Option<LoginDecision>,
}

impl CommandHandler for DecideLogin {
    const NAME: &'static str = "decide_login";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn audit_arguments(&self, audit: &mut Arguments) {
        let step = match self.decision {
            None => "entered",
            Some(LoginDecision::Confirmed) => "confirmed",
            Some(LoginDecision::Refused) => "refused",
        };
        audit.add("code", step);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let unusable = || {
            Rejected::new(
                Code::TokenUsed,
                "this code was used already, or has expired",
                "run `stratavore login` again",
            )
        };
        let Actor::User(name) = tx.actor else { return Err(unusable()) };
        let browser = tx.state().key(&self.browser).filter(|key| key.identity == *tx.actor);
        browser.ok_or_else(unusable)?.require_recent_sign_in(tx.now())?;
        let mut user = require_user(tx.state(), name)?.clone();
        let login = match pending_login(tx.state(), &self.code, tx.now()) {
            None if self.decision.is_none() => PendingLogin {
                code: self.code.clone(),
                expires_at: tx.now().plus(CONFIRMATION_MS),
                command_line: None,
                decision: None,
            },
            Some((owner, login)) if owner.name == *name && login.decision == self.decision => {
                return Ok(Success::done(Reply::Done));
            }
            Some((owner, login)) if owner.name == *name && login.decision.is_none() => {
                PendingLogin { decision: self.decision, ..login.clone() }
            }
            _ => return Err(unusable()),
        };
        if login.decision == Some(LoginDecision::Confirmed) {
            user = add_command_line(tx, &user, login.command_line.clone().ok_or_else(unusable)?)?;
        }
        tx.put(Row::User(user.with_sign_on(|sign_on| sign_on.pending_login = Some(login))));
        Ok(Success::done(Reply::Done))
    }
}

fn add_command_line(tx: &mut Tx<'_>, user: &UserRecord, new: CommandLine) -> Result<UserRecord, Rejected> {
    register_public_key(tx, new.spki, tx.actor.clone(), None)?;
    tx.emit_event(EventKind::DeviceAdmitted, &format!("device {} of {}", short_id(&new.spki), tx.actor));
    let user = user.with_sign_on(|sign_on| {
        sign_on.command_lines.retain(|known| tx.state().key(&known.spki).is_some_and(|key| !key.removed));
        sign_on.command_lines.push(new);
    });
    if user.sign_on.as_ref().is_some_and(|sign_on| sign_on.command_lines.len() > DEVICES_MAX) {
        let message = format!("you are logged in on {DEVICES_MAX} command lines");
        return Err(Rejected::new(Code::TooMany, message, "remove some under Settings"));
    }
    Ok(user)
}
