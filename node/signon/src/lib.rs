//! Asks an identity provider who a person is, and later whether that still holds. The crate `openidconnect` speaks the protocol and
//! verifies ID tokens. Nothing here knows what a group may do.

mod github;
mod http;
mod oidc;
mod token_error;

pub use openidconnect::ClientSecret;
use openidconnect::core::{self as standard, CoreAuthenticationFlow, CoreJsonWebKeySet, CoreTokenResponse};
use openidconnect::{
    AccessToken, AuthType, AuthUrl, AuthorizationCode, ClientId, CsrfToken, EndpointNotSet, EndpointSet,
    IssuerUrl, Nonce, OAuth2TokenResponse, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RefreshToken,
    Scope, TokenUrl,
};
use serde::{Deserialize, Serialize};
use url::Url;

use crate::http::Http;
use crate::token_error::{ErrorResponse, token_error};

/// The library's `CoreClient`, with our own type for errors.
type Client<Endpoints = EndpointSet> = openidconnect::Client<
    openidconnect::EmptyAdditionalClaims,
    standard::CoreAuthDisplay,
    standard::CoreGenderClaim,
    standard::CoreJweContentEncryptionAlgorithm,
    standard::CoreJsonWebKey,
    standard::CoreAuthPrompt,
    ErrorResponse,
    CoreTokenResponse,
    standard::CoreTokenIntrospectionResponse,
    standard::CoreRevocableToken,
    standard::CoreRevocationErrorResponse,
    Endpoints,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    Endpoints,
    EndpointNotSet,
>;
pub type Result<T> = std::result::Result<T, Error>;

/// No text has a token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The provider has said no to this person or code.
    #[error("the provider has refused: {0}")]
    Refused(String),
    /// The sign-in is too old for the provider's policy. That says nothing about the account.
    #[error("the sign-in has expired, and a new one is needed: {0}")]
    Expired(String),
    #[error("the provider does not answer: {0}")]
    Unavailable(String),
    /// It fails a check, or says that the cluster is not set up correctly.
    #[error("the provider's answer cannot be used: {0}")]
    Invalid(String),
}

impl Error {
    fn invalid(error: impl std::error::Error) -> Self {
        Self::Invalid(http::with_causes(&error))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    Oidc,
    /// GitHub issues no ID tokens.
    GitHub,
}

/// How the cluster is registered at the provider.
#[derive(Debug, Clone)]
pub struct Registration {
    pub protocol: Protocol,
    /// Without a last slash.
    pub issuer: String,
    pub client_id: String,
    pub client_secret: Option<ClientSecret>,
    pub redirect_url: String,
    /// `None` chooses them from what the provider offers.
    pub scopes: Option<Vec<String>>,
    /// A name, or a path with dots.
    pub groups_claim: String,
}

/// The random values that bind one sign-in to one browser.
#[derive(Debug, Clone)]
pub struct Challenge {
    pub state: String,
    pub nonce: String,
    /// For PKCE, of 43 to 128 characters.
    pub verifier: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Person {
    pub subject: String,
    pub login: Option<String>,
    pub email: Option<String>,
    pub groups: Vec<String>,
    /// The names of the claims that came, if the one for groups is not among them.
    pub other_claims: Option<std::collections::BTreeSet<String>>,
}

/// That with which the provider can be asked about a person again. The cluster stores it as JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Grant {
    #[serde(rename = "refresh_token")]
    Refresh(RefreshToken),
    /// The token of GitHub's OAuth apps, which does not expire.
    #[serde(rename = "access_token")]
    Access(AccessToken),
}

#[derive(Debug)]
pub struct Answer {
    pub person: Result<Person>,
    /// It must be stored even if `person` is an error, since the provider may have voided the former one.
    pub new_grant: Option<Grant>,
}

/// A provider with its endpoints and keys of this moment. Make a new one for each job, so that rotated keys count at once.
#[derive(Debug)]
pub struct Provider {
    registration: Registration,
    http: Http,
    client: Client,
    /// `None` for GitHub.
    discovery: Option<oidc::Discovery>,
}

impl Provider {
    pub async fn discover(registration: Registration) -> Result<Self> {
        let issuer = IssuerUrl::new(registration.issuer.clone()).map_err(Error::invalid)?;
        let http = Http::new(issuer.url())?;
        let discovery = match registration.protocol {
            Protocol::Oidc => Some(oidc::Discovery::fetch(&http, &registration.issuer).await?),
            Protocol::GitHub => None,
        };
        let [authorization_url, token_url] = match &discovery {
            Some(discovery) => discovery.endpoints()?,
            None => github::endpoints(&registration.issuer),
        };
        let mut client = Client::<EndpointNotSet>::new(
            ClientId::new(registration.client_id.clone()),
            issuer,
            CoreJsonWebKeySet::default(),
        )
        .set_auth_uri(AuthUrl::new(authorization_url).map_err(Error::invalid)?)
        .set_token_uri(TokenUrl::new(token_url).map_err(Error::invalid)?)
        .set_redirect_uri(RedirectUrl::new(registration.redirect_url.clone()).map_err(Error::invalid)?)
        .set_auth_type(discovery.as_ref().map_or(AuthType::RequestBody, oidc::Discovery::auth_type));
        if let Some(secret) = registration.client_secret.clone() {
            client = client.set_client_secret(secret);
        }
        if discovery.is_none() {
            client = client.disable_openid_scope();
        }
        Ok(Self { registration, http, client, discovery })
    }

    /// Where the browser goes.
    #[must_use]
    pub fn authorization_url(&self, challenge: Challenge) -> Url {
        let Challenge { state, nonce, verifier } = challenge;
        let usual =
            || self.discovery.as_ref().map_or_else(|| vec![github::SCOPE.into()], oidc::Discovery::scopes);
        let scopes = self.registration.scopes.clone().unwrap_or_else(usual);
        let mut request = self
            .client
            .authorize_url(
                CoreAuthenticationFlow::AuthorizationCode,
                || CsrfToken::new(state),
                || Nonce::new(nonce),
            )
            .set_pkce_challenge(PkceCodeChallenge::from_code_verifier_sha256(&PkceCodeVerifier::new(
                verifier,
            )));
        for (name, value) in oidc::offline_parameters(&self.registration.issuer, &scopes) {
            request = request.add_extra_param(*name, *value);
        }
        request.add_scopes(scopes.into_iter().filter(|scope| scope != "openid").map(Scope::new)).url().0
    }

    /// Redeems the code with which the browser has come back. The caller has compared the state.
    pub async fn redeem(&self, code: &str, challenge: Challenge) -> Answer {
        let request = self
            .client
            .exchange_code(AuthorizationCode::new(code.into()))
            .set_pkce_verifier(PkceCodeVerifier::new(challenge.verifier));
        let tokens = request.request_async(&self.http).await.map_err(token_error);
        self.answer(tokens, Some(Nonce::new(challenge.nonce))).await
    }

    /// Asks about a person who has signed in before.
    pub async fn check(&self, grant: &Grant) -> Answer {
        match grant {
            Grant::Access(token) => Answer {
                person: github::person(&self.http, &self.registration.issuer, token).await,
                new_grant: None,
            },
            Grant::Refresh(token) => {
                let tokens = self
                    .client
                    .exchange_refresh_token(token)
                    .request_async(&self.http)
                    .await
                    .map_err(token_error);
                self.answer(tokens, None).await
            }
        }
    }

    async fn answer(&self, tokens: Result<CoreTokenResponse>, nonce: Option<Nonce>) -> Answer {
        let tokens = match tokens {
            Ok(tokens) => tokens,
            Err(error) => return Answer { person: Err(error), new_grant: None },
        };
        let new_grant =
            tokens.refresh_token().filter(|token| !token.secret().is_empty()).cloned().map(Grant::Refresh);
        match &self.discovery {
            Some(discovery) => Answer {
                person: discovery.person(&self.http, &self.registration, &tokens, nonce).await,
                new_grant,
            },
            None => Answer {
                person: github::person(&self.http, &self.registration.issuer, tokens.access_token()).await,
                new_grant: new_grant.or_else(|| Some(Grant::Access(tokens.access_token().clone()))),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_grants_keep_their_form() {
        for stored in [r#"{"refresh_token":"secret"}"#, r#"{"access_token":"secret"}"#] {
            let grant: Grant = serde_json::from_str(stored).unwrap();
            assert_eq!(serde_json::to_string(&grant).unwrap(), stored);
            assert!(!format!("{grant:?}").contains("secret"));
        }
    }
}
