//! Single sign-on: this node's dealings with the identity provider. What follows from an answer is decided in the model.

mod checks;

use std::time::Duration;

use parking_lot::Mutex;
use stratavore_model::command::SignIn;
use stratavore_model::identity::role::UserRole;
use stratavore_model::identity::sign_on::{ProviderAccount, SignOn, people};
use stratavore_model::{Actor, Code, Command, Entry, NodeId, Rejected, SecretBytes, SpkiHash, TokenId};
use stratavore_raft::Handle;
use stratavore_signon::{Challenge, Grant, Person, Provider, Registration};
use tokio::sync::Semaphore;
use url::Url;

use crate::config::{self, Config};
use crate::convert::id;
use crate::error::ApiError;
use crate::gate::Gate;
use crate::propose::propose_until_committed;

/// Anybody can begin a sign-in, and each makes requests to the provider.
const SIGN_INS_AT_ONCE: usize = 16;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);
const SHOWN_GROUPS_MAX: usize = 30;

#[derive(Debug, thiserror::Error)]
pub(crate) enum SignOnError {
    #[error("this node's configuration has no section sign_on")]
    Off,
    #[error(transparent)]
    Provider(#[from] stratavore_signon::Error),
    #[error(transparent)]
    Cluster(#[from] ApiError),
}

/// The browser that a sign-in admits.
pub(crate) struct NewDevice {
    pub(crate) key: SpkiHash,
    pub(crate) name: String,
    pub(crate) replaces: Option<TokenId>,
}

pub(crate) struct SignOnService {
    node: NodeId,
    raft: Handle,
    gate: Gate,
    config: config::SignOn,
    registration: Option<Registration>,
    sign_ins: Semaphore,
    /// Why the last round of checks has left people unconfirmed.
    problem: Mutex<Option<String>>,
}

fn stored(grant: &Grant) -> Option<SecretBytes> {
    serde_json::to_vec(grant).ok().map(SecretBytes::new)
}

impl SignOnService {
    pub(crate) fn new(node: NodeId, raft: Handle, gate: Gate, config: &Config) -> Self {
        Self {
            node,
            raft,
            gate,
            config: config.sign_on.clone(),
            registration: config.sign_on.registration(&config.web),
            sign_ins: Semaphore::new(SIGN_INS_AT_ONCE),
            problem: Mutex::default(),
        }
    }

    pub(crate) fn issuer(&self) -> Option<&str> {
        Some(&self.registration.as_ref()?.issuer)
    }

    pub(crate) fn alarm(&self) -> Option<String> {
        Some(format!("sign-on: {}", self.problem.lock().as_ref()?))
    }

    async fn provider(&self) -> Result<Box<Provider>, SignOnError> {
        let registration = self.registration.clone().ok_or(SignOnError::Off)?;
        // A restored copy would use up the refresh tokens of its original.
        self.gate.permit().map_err(ApiError::from)?;
        Ok(Box::pin(Provider::discover(registration)).await?.into())
    }

    fn account_of(&self, person: &Person) -> ProviderAccount {
        let Person { subject, login, email, groups, .. } = person.clone();
        ProviderAccount {
            issuer: self.issuer().unwrap_or_default().into(),
            subject,
            login,
            email,
            roles: self.config.roles_of(&groups),
        }
    }

    /// The command may be applied twice.
    pub(crate) async fn commit(&self, command: Command) -> Result<(), ApiError> {
        let entry =
            Entry { actor: Actor::Node(self.node), request_id: None, at: id::now(), term: None, command };
        let applied = Box::pin(propose_until_committed(&self.raft, entry, COMMIT_TIMEOUT)).await?;
        Ok(applied.reply.into_result().map(drop)?)
    }

    pub(crate) async fn authorization_url(&self, challenge: Challenge) -> Result<Url, SignOnError> {
        let _place = self.sign_ins.acquire().await;
        Ok(self.provider().await?.authorization_url(challenge))
    }

    /// What to tell a person who has just signed in.
    pub(crate) fn warning_for(&self, sign_on: &SignOn) -> Option<String> {
        renewal_warning(sign_on.secret_token.as_ref(), self.config.grace_seconds)
    }

    /// Returns a warning for the person, if there is one.
    pub(crate) async fn sign_in(
        &self,
        code: &str,
        challenge: Challenge,
        device: NewDevice,
    ) -> Result<Option<String>, SignOnError> {
        let _place = self.sign_ins.acquire().await;
        let provider = self.provider().await?;
        let answer = Box::pin(provider.redeem(code, challenge)).await;
        let person = answer.person?;
        let account = self.account_of(&person);
        if !account.roles.has_in_any_project(UserRole::Viewer) {
            return Err(ApiError::from(no_role(&person, &self.config.groups_claim)).into());
        }
        let secret_token = answer.new_grant.as_ref().and_then(stored);
        // Some providers give a refresh token only at the first sign-in.
        let earlier_token = self.raft.read(|state| {
            let (_, known) = people(state).find(|(_, known)| {
                known.account.issuer == account.issuer && known.account.subject == account.subject
            })?;
            known.secret_token.clone()
        });
        let warning =
            renewal_warning(secret_token.as_ref().or(earlier_token.as_ref()), self.config.grace_seconds);
        let sign_in = SignIn {
            account,
            secret_token,
            key: device.key,
            device_name: device.name,
            replaces: device.replaces,
        };
        self.commit(Command::SignIn(sign_in.into())).await?;
        Ok(warning)
    }
}

fn renewal_warning(token: Option<&SecretBytes>, grace_seconds: u64) -> Option<String> {
    let grace = humantime::format_duration(Duration::from_secs(grace_seconds));
    token.is_none().then(|| {
        format!(
            "your access ends {grace} after each sign-in, because the identity provider gave no refresh token with which to check \
             your account. Ask an admin to allow refresh tokens (the scope offline_access) at the provider, then sign in again"
        )
    })
}

/// Names the groups as the provider spells them, which is what the admin needs.
fn no_role(person: &Person, groups_claim: &str) -> Rejected {
    let name = person.login.as_ref().or(person.email.as_ref()).unwrap_or(&person.subject);
    if let Some(claims) = &person.other_claims {
        let claims = Vec::from_iter(claims.iter().map(String::as_str)).join(", ");
        let message = format!(
            "the account {name} has no role in this cluster. The provider did not send the claim `{groups_claim}`, only {claims:.400}"
        );
        let next = "ask an admin to add you to a group, to have the provider send that claim in the ID token, or to correct sign_on.groups_claim";
        return Rejected::new(Code::NotAllowed, message, next);
    }
    let groups = match person.groups.len() {
        0 => "names no group for it".into(),
        1..=SHOWN_GROUPS_MAX => format!("names these groups: {}", person.groups.join(", ")),
        count => format!("names {count} groups"),
    };
    let message = format!("the account {name} has no role in this cluster. The provider {groups}");
    Rejected::new(Code::NotAllowed, message, "ask an admin to add you to a group that has a role")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_person_without_a_refresh_token_is_told_when_access_ends() {
        assert!(renewal_warning(None, 7200).unwrap().contains("ends 2h after"));
        assert_eq!(renewal_warning(Some(&SecretBytes::new(vec![1])), 7200), None);
    }

    #[test]
    fn a_refusal_names_the_missing_claim_or_the_groups_that_came() {
        for (other_claims, groups, words) in [
            (Some(["sub", "email"]), "", "did not send the claim `realm_access.roles`, only email, sub"),
            (None, "", "names no group"),
            (None, "web ops", "names these groups: web, ops"),
        ] {
            let person = Person {
                subject: "1".into(),
                login: None,
                email: None,
                groups: groups.split_whitespace().map(String::from).collect(),
                other_claims: other_claims.map(|names| names.map(String::from).into()),
            };
            let refusal = no_role(&person, "realm_access.roles");
            assert!(refusal.message.contains(words), "{refusal:?}");
        }
    }
}
