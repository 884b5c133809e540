//! Tokens, and the one App.

use std::collections::HashMap;

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{KeyPair, RSA_PKCS1_2048_8192_SHA256, RsaKeyPair, UnparsedPublicKey};
use data_encoding::{BASE64, BASE64URL_NOPAD};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Call, Outcome, date, new_id, require};
use crate::{OWNER, Request, USERS, now, text};

pub(super) const APP_USER: &str = "bot[bot]";
const APP_ID: u64 = 4711;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Login {
    pub(super) user: String,
    pub(super) is_jwt: bool,
    /// Of a classic token.
    pub(super) scopes: Option<String>,
    /// Each is `null` if the token is not narrowed by it.
    permissions: Value,
    pub(super) repository_ids: Value,
    expires_at: Option<i64>,
}

impl Login {
    pub(super) fn may(&self, permission: &str, writes: bool) -> bool {
        self.permissions.is_null()
            || permission == "metadata"
            || allows(&self.permissions[permission], writes)
    }
}

fn allows(level: &Value, writes: bool) -> bool {
    level == "write" || (level == "read" && !writes)
}

pub(crate) struct Logins {
    pub(super) tokens: HashMap<String, Login>,
    key: Option<RsaKeyPair>,
    pub(super) installation: u64,
    /// By user and hour.
    pub(super) requests: HashMap<(String, i64), u64>,
}

/// The token with which a test acts as a user. It is never revoked.
pub(crate) fn own_token(user: &str) -> String {
    format!("made-up-for-{user}")
}

impl Logins {
    pub(super) fn new() -> Self {
        let users = USERS.map(|(user, _)| user).into_iter().chain([OWNER]);
        let tokens =
            users.map(|user| (own_token(user), Login { user: user.into(), ..Login::default() })).collect();
        Self { tokens, key: None, installation: new_id(), requests: HashMap::new() }
    }

    fn add(&mut self, login: Login) -> String {
        let token = format!("made-up-token-{}", new_id());
        self.tokens.insert(token.clone(), login);
        token
    }

    pub(crate) fn new_token(&mut self, user: &str, scopes: &[&str]) -> String {
        let mut login = Login { user: user.into(), ..Login::default() };
        if scopes.iter().all(|scope| scope.starts_with('-')) {
            let all = ["contents", "issues", "pull_requests", "statuses", "actions"];
            login.permissions = all
                .into_iter()
                .filter(|name| !scopes.contains(&format!("-{name}").as_str()))
                .map(|name| (name, "write"))
                .collect();
        } else {
            login.scopes = Some(scopes.join(", "));
        }
        self.add(login)
    }

    pub(crate) fn revoke(&mut self, user: &str) {
        self.tokens.retain(|token, login| login.user != user || *token == own_token(user));
    }

    pub(crate) fn reinstall(&mut self) {
        self.revoke(APP_USER);
        self.installation = new_id();
    }

    pub(crate) fn app(&mut self) -> (String, String) {
        let key = self.key.get_or_insert_with(|| RsaKeyPair::generate(KeySize::Rsa2048).expect("a key"));
        let pkcs8 = key.as_der().expect("PKCS#8");
        // GitHub hands out PKCS#1, which follows a header of fixed length in PKCS#8.
        let lines: Vec<_> = pkcs8.as_ref()[26..].chunks(48).map(|line| BASE64.encode(line)).collect();
        let label = "RSA PRIVATE KEY";
        (
            APP_ID.to_string(),
            format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n")),
        )
    }

    pub(super) fn of(&self, request: &Request) -> Option<Login> {
        let (scheme, given) = request.header("authorization").split_once(' ')?;
        let token = if scheme.eq_ignore_ascii_case("basic") {
            String::from_utf8(BASE64.decode(given.as_bytes()).ok()?).ok()?.split_once(':')?.1.to_owned()
        } else {
            given.to_owned()
        };
        let known = self.tokens.get(&token).filter(|login| login.expires_at.is_none_or(|end| now() < end));
        known.cloned().or_else(|| self.of_jwt(&token))
    }

    fn of_jwt(&self, jwt: &str) -> Option<Login> {
        let decode = |part: &str| BASE64URL_NOPAD.decode(part.as_bytes()).ok();
        let parse = |part| serde_json::from_slice::<Value>(&decode(part)?).ok();
        let (signed, signature) = jwt.rsplit_once('.')?;
        let key = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, self.key.as_ref()?.public_key());
        key.verify(signed.as_bytes(), &decode(signature)?).ok()?;
        let (header, claims) = signed.split_once('.')?;
        let claims = parse(claims)?;
        let is_valid = parse(header)?["alg"] == "RS256"
            && (claims["iss"] == APP_ID || text(&claims["iss"]).parse() == Ok(APP_ID))
            && claims["iat"].as_i64()? <= now()
            && (1..=600).contains(&(claims["exp"].as_i64()? - now()));
        is_valid.then(|| Login { user: APP_USER.into(), is_jwt: true, ..Login::default() })
    }

    pub(super) fn installation_token(&mut self, call: &Call<'_>) -> Outcome {
        require(call.number("installation_id") == Some(self.installation), 404, "Not Found")?;
        let granted = &call.options.app_permissions;
        let permissions = call.body.get("permissions").unwrap_or(granted);
        let is_granted = permissions
            .as_object()
            .into_iter()
            .flatten()
            .all(|(name, level)| allows(&granted[name], level == "write"));
        require(is_granted, 422, "The permissions requested are not granted to this installation.")?;
        let end = now() + call.options.app_token_life.as_secs().cast_signed();
        let token = self.add(Login {
            user: APP_USER.into(),
            permissions: permissions.clone(),
            repository_ids: call.body["repository_ids"].clone(),
            expires_at: Some(end),
            ..Login::default()
        });
        Ok((201, json!({"token": token, "expires_at": date(end), "permissions": permissions})))
    }
}
