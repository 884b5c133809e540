//! OpenID Connect: discovery, the ID token, and the claims from which a person is read.

use openidconnect::core::{
    CoreClientAuthMethod, CoreGenderClaim, CoreIdToken, CoreIdTokenVerifier,
    CoreJweContentEncryptionAlgorithm, CoreJwsSigningAlgorithm, CoreProviderMetadata, CoreTokenResponse,
};
use openidconnect::{
    AdditionalClaims, AuthType, ClientId, IdToken, Nonce, NonceVerifier, OAuth2TokenResponse, TokenResponse,
};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::http::Http;
use crate::{Error, Person, Registration, Result};

const OFFLINE_SCOPE: &str = "offline_access";
/// The standard's limit for a subject.
const TEXT_BYTES_MAX: usize = 255;

type Claims = Map<String, Value>;

#[derive(Debug, Serialize, Deserialize)]
struct OtherClaims {
    #[serde(flatten)]
    all: Claims,
}

impl AdditionalClaims for OtherClaims {}

#[derive(Debug)]
pub(crate) struct Discovery(Box<CoreProviderMetadata>);

impl Discovery {
    /// Unlike the library's own discovery, this forgives a last slash in the issuer.
    pub(crate) async fn fetch(http: &Http, issuer: &str) -> Result<Self> {
        let metadata: Box<CoreProviderMetadata> =
            http.get(&format!("{issuer}/.well-known/openid-configuration"), None).await?;
        let own_name = metadata.issuer().as_str();
        if own_name.trim_end_matches('/') != issuer {
            return Err(Error::Invalid(format!(
                "it calls itself {own_name}, but sign_on.issuer is {issuer}"
            )));
        }
        let keys = http.get(metadata.jwks_uri(), None).await?;
        Ok(Self(metadata.set_jwks(keys).into()))
    }

    /// For authorization, and for tokens.
    pub(crate) fn endpoints(&self) -> Result<[String; 2]> {
        let for_tokens =
            self.0.token_endpoint().ok_or_else(|| Error::Invalid("it names no token endpoint".into()))?;
        Ok([self.0.authorization_endpoint().to_string(), for_tokens.to_string()])
    }

    pub(crate) fn auth_type(&self) -> AuthType {
        let methods = self.0.token_endpoint_auth_methods_supported();
        if methods.is_none_or(|methods| methods.contains(&CoreClientAuthMethod::ClientSecretBasic)) {
            AuthType::BasicAuth
        } else {
            AuthType::RequestBody
        }
    }

    /// The address of the site, if it is Gitea or Forgejo.
    fn gitea(&self) -> Option<&str> {
        self.0.jwks_uri().strip_suffix("/login/oauth/keys")
    }

    pub(crate) fn scopes(&self) -> Vec<String> {
        let is_offered = |name: &&str| {
            self.0
                .scopes_supported()
                .map_or(*name != "groups", |all| all.iter().any(|scope| scope.as_str() == *name))
        };
        let usual = ["profile", "email", "groups", OFFLINE_SCOPE].into_iter().filter(is_offered);
        // Without a scope of its own API, Gitea gives a token all of the person's rights.
        usual.chain(self.gitea().map(|_| "read:user")).map(String::from).collect()
    }

    fn verify(
        &self,
        registration: &Registration,
        token: &CoreIdToken,
        nonce: Option<&Nonce>,
    ) -> Result<Claims> {
        let id = ClientId::new(registration.client_id.clone());
        let issuer = self.0.issuer().clone();
        let keys = self.0.jwks().clone();
        let verifier = match registration.client_secret.clone() {
            Some(secret) => CoreIdTokenVerifier::new_confidential_client(id, secret, issuer, keys),
            None => CoreIdTokenVerifier::new_public_client(id, issuer, keys),
        };
        // Some providers add audiences of their own. The token must then say that it was issued to us.
        let verifier = verifier
            .set_allowed_algs(self.0.id_token_signing_alg_values_supported().clone())
            .set_other_audience_verifier_fn(|_| true);
        let token: IdToken<
            OtherClaims,
            CoreGenderClaim,
            CoreJweContentEncryptionAlgorithm,
            CoreJwsSigningAlgorithm,
        > = token.to_string().parse().map_err(Error::invalid)?;
        let check_nonce = |found: Option<&Nonce>| nonce.map_or(Ok(()), |expected| expected.verify(found));
        let claims = token.claims(&verifier, check_nonce).map_err(Error::invalid)?;
        if claims
            .authorized_party()
            .map_or_else(|| claims.audiences().len() > 1, |party| **party != registration.client_id)
        {
            return Err(Error::Invalid("the ID token was issued to another audience".into()));
        }
        serde_json::to_value(claims).and_then(serde_json::from_value).map_err(Error::invalid)
    }

    /// `nonce` is set at a sign-in. A later answer need not have an ID token.
    pub(crate) async fn person(
        &self,
        http: &Http,
        registration: &Registration,
        tokens: &CoreTokenResponse,
        nonce: Option<Nonce>,
    ) -> Result<Person> {
        let of_token =
            tokens.id_token().map(|token| self.verify(registration, token, nonce.as_ref())).transpose()?;
        if nonce.is_some() && of_token.is_none() {
            return Err(Error::Invalid("it has sent no ID token".into()));
        }
        let access = Some(tokens.access_token());
        // Gitea goes on renewing the tokens of a disabled account, and only its API refuses them.
        if let Some(site) = self.gitea() {
            http.get::<IgnoredAny>(&format!("{site}/api/v1/user"), access).await?;
        }
        // Okta and GitLab name the groups only there.
        let of_user_info = match self.0.userinfo_endpoint() {
            Some(url) => Some(http.get(url, access).await?),
            None => None,
        };
        read_person(of_token, of_user_info, &registration.groups_claim)
    }
}

/// What a provider needs to hear before it gives a refresh token.
pub(crate) fn offline_parameters(issuer: &str, scopes: &[String]) -> &'static [(&'static str, &'static str)] {
    match issuer {
        "https://accounts.google.com" => &[("access_type", "offline"), ("prompt", "consent")],
        // Entra would send everybody to ask an admin for a consent that was given already.
        _ if issuer.starts_with("https://login.microsoftonline.") => &[],
        _ if scopes.iter().any(|scope| scope == OFFLINE_SCOPE) => &[("prompt", "consent")],
        _ => &[],
    }
}

fn read_person(of_token: Option<Claims>, of_user_info: Option<Claims>, groups_claim: &str) -> Result<Person> {
    let has_token = of_token.is_some();
    let sources = Vec::from_iter(of_user_info.into_iter().chain(of_token).map(Value::Object));
    let is_plain =
        |text: &&str| !text.is_empty() && text.len() <= TEXT_BYTES_MAX && !text.contains(char::is_control);
    let text = |name: &str| {
        sources.iter().find_map(|claims| claims[name].as_str().filter(is_plain)).map(String::from)
    };
    let subject = text("sub").filter(|subject| sources.iter().all(|claims| claims["sub"] == *subject));
    let subject =
        subject.ok_or_else(|| Error::Invalid("its answers do not name one and the same subject".into()))?;
    let found = sources.iter().find_map(|claims| {
        let nested = || groups_claim.split('.').try_fold(claims, Value::get);
        claims.get(groups_claim).or_else(nested).filter(|groups| !groups.is_null())
    });
    let groups = match found {
        Some(Value::String(one)) => vec![one.clone()],
        Some(Value::Object(named)) => named.keys().cloned().collect(),
        Some(list) => Vec::deserialize(list)
            .map_err(|_| Error::Invalid(format!("the claim {groups_claim} is no list of names")))?,
        None if sources.iter().any(|claims| claims["_claim_names"].get(groups_claim).is_some()) => {
            return Err(Error::Invalid("the person has too many groups for a token; use roles of the application, and sign_on.groups_claim".into()));
        }
        None if !has_token => {
            return Err(Error::Invalid(format!(
                "it has sent neither an ID token nor the claim {groups_claim}"
            )));
        }
        None => Vec::new(),
    };
    let names = sources.iter().filter_map(Value::as_object).flat_map(|claims| claims.keys().cloned());
    Ok(Person {
        subject,
        login: text("preferred_username").or_else(|| text("nickname")),
        email: text("email"),
        groups,
        other_claims: found.is_none().then(|| names.collect()),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn groups_are_read_where_each_provider_has_them_and_unknown_is_not_empty() {
        for (token, user_info, claim, expected) in [
            (json!({"groups": ["a", "b"]}), json!({}), "groups", Ok("a b")),
            (json!({}), json!({"groups": ["okta"]}), "groups", Ok("okta")),
            (
                json!({"realm_access": {"roles": ["keycloak"]}}),
                json!(null),
                "realm_access.roles",
                Ok("keycloak"),
            ),
            (
                json!({"https://example.org/groups": ["auth0"]}),
                json!({}),
                "https://example.org/groups",
                Ok("auth0"),
            ),
            (json!({"hd": "example.org"}), json!({}), "hd", Ok("example.org")),
            (json!({"roles": {"zitadel": {}}}), json!({}), "roles", Ok("zitadel")),
            (json!({}), json!({"groups": null}), "groups", Ok("")),
            (json!({"_claim_names": {"groups": "src1"}}), json!({}), "groups", Err("too many groups")),
            (json!(null), json!({}), "groups", Err("neither an ID token")),
            (json!({"groups": [7]}), json!({}), "groups", Err("no list")),
            (json!({}), json!({"sub": "2", "groups": ["a"]}), "groups", Err("same subject")),
        ] {
            let [token, user_info] = [token, user_info].map(|claims| {
                let mut claims = claims.as_object()?.clone();
                claims.entry("sub").or_insert_with(|| "1".into());
                Some(claims)
            });
            match (read_person(token, user_info, claim), expected) {
                (Ok(person), Ok(groups)) => assert_eq!(person.groups.join(" "), groups),
                (Err(error), Err(words)) => assert!(error.to_string().contains(words), "{error}"),
                other => panic!("{other:?}"),
            }
        }
    }
}
