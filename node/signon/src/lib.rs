//! Asks an identity provider who a person is, and later whether that still holds. The crate `openidconnect` speaks the protocol and
//! verifies ID tokens. Nothing here knows what a group may do.

mod github;
mod http;
mod oidc;

pub use openidconnect::ClientSecret;
use openidconnect::core::{
    CoreAuthenticationFlow, CoreClient, CoreErrorResponseType, CoreJsonWebKeySet, CoreTokenResponse,
};
use openidconnect::{
    AccessToken, AuthType, AuthUrl, AuthorizationCode, ClientId, CsrfToken, EndpointNotSet, EndpointSet,
    IssuerUrl, Nonce, OAuth2TokenResponse, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RefreshToken,
    RequestTokenError, Scope, StandardErrorResponse, TokenUrl,
};
use serde::{Deserialize, Serialize};
use url::Url;

use crate::http::Http;

type Client = CoreClient<EndpointSet, EndpointNotSet, EndpointNotSet, EndpointNotSet, EndpointSet>;
type ErrorResponse = StandardErrorResponse<CoreErrorResponseType>;
pub type Result<T> = std::result::Result<T, Error>;

/// No text has a token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The provider has said no to this person or code.
    #[error("the provider has refused: {0}")]
    Refused(String),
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
        let mut client = CoreClient::new(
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

/// A wrong secret of the cluster must sign nobody out, so only the errors that concern the person count as a refusal.
fn token_error(error: RequestTokenError<Error, ErrorResponse>) -> Error {
    let response = match error {
        RequestTokenError::Request(error) => return error,
        RequestTokenError::ServerResponse(response) => response,
        // GitHub sends its errors with status 200.
        RequestTokenError::Parse(error, body) => match serde_json::from_slice(&body) {
            Ok(response) => response,
            Err(_) => {
                return Error::Invalid(format!(
                    "the token endpoint's answer is malformed at {}",
                    error.path()
                ));
            }
        },
        RequestTokenError::Other(text) => return Error::Invalid(text),
    };
    let text =
        String::from_iter(response.to_string().chars().filter(|letter| !letter.is_control()).take(200));
    match response.error().as_ref() {
        "invalid_grant"
        | "access_denied"
        | "interaction_required"
        | "bad_refresh_token"
        | "bad_verification_code" => Error::Refused(text),
        // Gitea's words for a token that has expired or was used.
        "unauthorized_client" if text.contains("refresh token") || text.contains("already used") => {
            Error::Refused(text)
        }
        _ => Error::Invalid(text),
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

    #[test]
    fn a_fault_of_the_cluster_or_the_provider_is_no_refusal_of_the_person() {
        for (error, description, is_refusal) in [
            ("invalid_grant", "", true),
            ("bad_refresh_token", "", true),
            ("unauthorized_client", "unable to parse refresh token", true),
            ("unauthorized_client", "invalid client secret", false),
            ("invalid_client", "", false),
            ("incorrect_client_credentials", "", false),
            ("invalid_request", "server error", false),
            ("temporarily_unavailable", "", false),
        ] {
            let response =
                serde_json::from_value(serde_json::json!({"error": error, "error_description": description}))
                    .unwrap();
            assert_eq!(
                matches!(token_error(RequestTokenError::ServerResponse(response)), Error::Refused(_)),
                is_refusal,
                "{error}"
            );
        }
    }
}
