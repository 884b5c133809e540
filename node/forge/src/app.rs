//! The login of a GitHub App: its key signs a JWT, for which GitHub gives tokens that last an hour.

use std::collections::HashMap;
use std::time::Duration;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use data_encoding::BASE64URL_NOPAD;
use reqwest::Method;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::api::{Api, Request};
use crate::wire::Stamp;
use crate::{Error, Result, Time};

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Purpose {
    /// It never leaves the process. It is not narrowed, because only a token can learn the name of a renamed repository.
    Api,
    Git {
        repository: u64,
        writes: bool,
    },
}

pub(crate) struct App {
    id: String,
    key: RsaKeyPair,
    /// Each with the time to renew it.
    tokens: Mutex<HashMap<Purpose, (String, Instant)>>,
}

#[derive(Deserialize)]
struct Token {
    token: String,
    expires_at: Stamp,
}

#[derive(Deserialize)]
pub(crate) struct Installation {
    pub(crate) id: u64,
    pub(crate) app_slug: String,
    pub(crate) permissions: HashMap<String, String>,
}

impl Installation {
    pub(crate) fn may(&self, permission: &str, level: &str) -> bool {
        self.permissions.get(permission).is_some_and(|granted| granted == level || granted == "write")
    }
}

impl App {
    pub(crate) fn new(id: &str, key_pem: &str) -> Result<Self> {
        let key = match PrivateKeyDer::from_pem_slice(key_pem.as_bytes()) {
            Ok(PrivateKeyDer::Pkcs1(key)) => RsaKeyPair::from_der(key.secret_pkcs1_der()).ok(),
            Ok(PrivateKeyDer::Pkcs8(key)) => RsaKeyPair::from_pkcs8(key.secret_pkcs8_der()).ok(),
            _ => None,
        };
        let key = key.ok_or_else(|| {
            Error::Login("the App's key is not a private RSA key; use the .pem file as GitHub gave it".into())
        })?;
        Ok(Self { id: id.to_owned(), key, tokens: Mutex::default() })
    }

    fn jwt(&self, now: Time) -> Result<String> {
        let issuer = self.id.parse::<u64>().map_or_else(|_| json!(self.id), Value::from);
        // GitHub allows ten minutes. This leaves a minute for the clocks on either side.
        let parts = [
            json!({"alg": "RS256", "typ": "JWT"}),
            json!({"iat": now - 60, "exp": now + 540, "iss": issuer}),
        ];
        let signed = parts.map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes())).join(".");
        let mut signature = vec![0; self.key.public_modulus_len()];
        self.key
            .sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), signed.as_bytes(), &mut signature)
            .map_err(|_| Error::Login("the App's key cannot sign".into()))?;
        Ok(format!("{signed}.{}", BASE64URL_NOPAD.encode(&signature)))
    }

    /// Never kept, because installing the App again changes its id.
    pub(crate) async fn installation(&self, api: &Api) -> Result<Installation> {
        let repository = api.repository();
        let url = api.url(&format!("/repos/{repository}/installation"))?;
        let mut answer = api.follow(url.clone(), &self.jwt(api.now())?).await?;
        if answer.status == 401 {
            // Our clock may be wrong, and the answer has told the forge's time.
            answer = api.follow(url, &self.jwt(api.now())?).await?;
        }
        match answer.ok() {
            Err(Error::Gone(_)) => {
                Err(Error::Login(format!("the App {} is not installed in {repository}", self.id)))
            }
            answer => answer?.parse(),
        }
    }

    pub(crate) async fn token(&self, api: &Api, purpose: Purpose) -> Result<String> {
        let mut tokens = self.tokens.lock().await;
        if let Some((token, _)) = tokens.get(&purpose).filter(|(_, renewal)| *renewal > Instant::now()) {
            return Ok(token.clone());
        }
        // A new token voids all ETags, so that of the API is used for longer. Git may need its token for a long clone.
        let (mut body, tenths_used) = match purpose {
            Purpose::Api => (json!({}), 9),
            Purpose::Git { repository, writes } => {
                let contents = if writes { "write" } else { "read" };
                (json!({"repository_ids": [repository], "permissions": {"contents": contents}}), 5)
            }
        };
        let installation = self.installation(api).await?;
        // Without it, GitHub refuses a change to a workflow even after a person has allowed it.
        if body["permissions"]["contents"] == "write" && installation.may("workflows", "write") {
            body["permissions"]["workflows"] = json!("write");
        }
        let url = api.url(&format!("/app/installations/{}/access_tokens", installation.id))?;
        let answer =
            match api.send(url, &Request::Send(Method::POST, &body), &self.jwt(api.now())?).await?.ok() {
                Err(Error::Gone(why) | Error::Refused(why)) => {
                    Err(Error::Login(format!("the App gets no token: {why}")))
                }
                answer => answer,
            }?;
        let Token { token, expires_at } = answer.parse()?;
        let life = Duration::from_secs((expires_at.0 - answer.now()).clamp(0, 3600).unsigned_abs());

        tokens.insert(purpose, (token.clone(), Instant::now() + life / 10 * tenths_used));
        Ok(token)
    }

    pub(crate) async fn forget_tokens(&self) {
        self.tokens.lock().await.clear();
    }
}
