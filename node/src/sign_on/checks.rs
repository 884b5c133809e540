//! The leader's loop that asks the identity provider about everybody, so that whoever leaves loses access.
//!
//! It is no loop of a term. A check that has begun must store its answer even if the node stops leading, because the provider may
//! have replaced the person's token.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use stratavore_model::command::{AccountCheck, RecordAccountCheck};
use stratavore_model::identity::sign_on::{self, SignOn};
use stratavore_model::{Command, SecretBytes, State, UserName, UserRecord};
use stratavore_signon::{Error, Provider};
use tokio_util::sync::CancellationToken;

use super::{SignOnError, SignOnService, stored};
use crate::convert::id;

const TICK: Duration = Duration::from_millis(500);
/// A new leader leaves its predecessor this long to store the answers that were under way.
const TAKEOVER_DELAY: Duration = Duration::from_secs(5);
/// A provider that is down is asked again after this long at most.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
const CHECKS_AT_ONCE: usize = 4;

/// Whoever has neither access nor a token can only come back by signing in.
fn needs_checks(user: &UserRecord, sign_on: &SignOn) -> bool {
    user.is_active() || sign_on.secret_token.is_some()
}

impl SignOnService {
    fn leads(&self) -> bool {
        self.raft.leadership().borrow().is_leader
    }

    pub(crate) async fn run_checks(self: Arc<Self>, stop: CancellationToken) {
        let interval = Duration::from_secs(self.config.check_seconds);
        let mut due = Instant::now();
        while stop.run_until_cancelled(tokio::time::sleep(TICK)).await.is_some() {
            let now = Instant::now();
            if !self.leads() {
                due = now + TAKEOVER_DELAY;
                self.problem.lock().take();
            } else if now >= due && self.raft.linearize().await.is_ok() {
                let provider = stop.run_until_cancelled(self.provider()).await;
                let Some(provider) = provider else { return };
                let problem = Box::pin(self.check_everybody(provider.as_deref(), &stop)).await;
                let is_down = !matches!(provider, Ok(_) | Err(SignOnError::Off));
                due = now + if is_down { interval.min(RETRY_INTERVAL) } else { interval };
                if std::mem::replace(&mut *self.problem.lock(), problem.clone()) != problem
                    && let Some(problem) = problem
                {
                    tracing::warn!("sign-on: {problem}");
                }
            }
        }
    }

    /// Returns what an admin must know.
    async fn check_everybody(
        &self,
        provider: Result<&Provider, &SignOnError>,
        stop: &CancellationToken,
    ) -> Option<String> {
        let names = |state: &State| {
            Vec::from_iter(
                sign_on::people(state)
                    .filter(|(user, sign_on)| needs_checks(user, sign_on))
                    .map(|(user, _)| user.name.clone()),
            )
        };
        let checks =
            Vec::from_iter(self.raft.read(names).into_iter().map(|name| self.check(provider, name, stop)));
        let results: Vec<_> = futures::stream::iter(checks).buffer_unordered(CHECKS_AT_ONCE).collect().await;
        let unconfirmed = Vec::from_iter(results.into_iter().flatten());
        let Some((name, reason)) = unconfirmed.iter().min() else {
            return provider.err().filter(|error| !matches!(error, SignOnError::Off)).map(|error| {
                format!("nobody can sign in, and `stratavore users` shows who is suspended: {error}")
            });
        };
        let others = if unconfirmed.len() > 1 {
            format!(" and {} more", unconfirmed.len() - 1)
        } else {
            String::new()
        };
        let grace = humantime::format_duration(Duration::from_secs(self.config.grace_seconds));
        Some(format!(
            "{name}{others} cannot be confirmed, and will be suspended {grace} after the last confirmation: {reason}"
        ))
    }

    /// Returns the person with the reason, if they have access and stay unconfirmed.
    async fn check(
        &self,
        provider: Result<&Provider, &SignOnError>,
        name: UserName,
        stop: &CancellationToken,
    ) -> Option<(UserName, String)> {
        let user = self
            .raft
            .read(|state| state.user(&name).cloned())
            .filter(|_| self.leads() && !stop.is_cancelled())?;
        let sign_on = user.sign_on.as_deref()?;
        let (check, secret_token) = Box::pin(self.ask(provider, sign_on)).await;
        let grace_ms = self.config.grace_seconds * 1000;
        let is_overdue =
            user.is_active() && self.raft.leader_time_or(id::now()).since(sign_on.confirmed_at) >= grace_ms;
        let mut problem = if let AccountCheck::Unanswered(reason) | AccountCheck::Expired(reason) = &check {
            Some(reason.clone())
        } else {
            None
        };
        if !matches!(check, AccountCheck::Unanswered(_)) || secret_token.is_some() || is_overdue {
            let record = RecordAccountCheck {
                user: name.clone(),
                revision: sign_on.revision,
                secret_token,
                check,
                grace_ms,
            };
            let committed = Box::pin(self.commit(Command::RecordAccountCheck(record.into()))).await;
            problem = committed.err().map(|error| error.to_string()).or(problem);
        }
        Some((name, problem.filter(|_| user.is_active())?))
    }

    async fn ask(
        &self,
        provider: Result<&Provider, &SignOnError>,
        sign_on: &SignOn,
    ) -> (AccountCheck, Option<SecretBytes>) {
        let unanswered = |reason: String| (AccountCheck::Unanswered(reason), None);
        let provider = match provider {
            Err(error) => return unanswered(error.to_string()),
            // Their token must not go to another provider.
            Ok(_) if self.issuer() != Some(&sign_on.account.issuer) => {
                return unanswered(format!(
                    "they have signed in at {}, which is not sign_on.issuer",
                    sign_on.account.issuer
                ));
            }
            Ok(provider) => provider,
        };
        let Some(grant) =
            sign_on.secret_token.as_ref().and_then(|token| serde_json::from_slice(token.reveal()).ok())
        else {
            return unanswered(
                "the provider has given no refresh token; allow those for the application".into(),
            );
        };
        let answer = Box::pin(provider.check(&grant)).await;
        let check = match answer.person {
            Ok(person) => AccountCheck::Found(self.account_of(&person)),
            Err(error @ Error::Refused(_)) => AccountCheck::Refused(error.to_string()),
            Err(error @ Error::Expired(_)) => AccountCheck::Expired(error.to_string()),
            Err(error) => AccountCheck::Unanswered(error.to_string()),
        };
        (check, answer.new_grant.as_ref().and_then(stored))
    }
}
