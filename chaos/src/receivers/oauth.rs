//! A minimal GitHub as an identity provider. It accepts a login as the authorization code, and puts everybody in the
//! organization `team`. The tests in `node/ui/test/sign-on` check the protocol itself.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde_json::{Value, json};

use super::Shared;
use super::server::{self, Request};

#[derive(Debug)]
pub struct OAuthProvider {
    pub url: String,
    revoked: Shared<BTreeSet<String>>,
}

impl OAuthProvider {
    /// An account's id is its position in `logins`, so a provider that is started again knows the same accounts and tokens.
    #[must_use]
    pub fn start_at(address: SocketAddr, logins: &'static [&'static str]) -> Self {
        let revoked = Shared::default();
        let shared = revoked.clone();
        let url = server::start_at(address, move |request, stream| {
            let (status, body) = match answer(&request, logins, &shared.lock()) {
                Some(body) => (200, body),
                None => (401, json!({"message": "Bad credentials"})),
            };
            server::respond(stream, status, "Content-Type: application/json\r\n", &body.to_string());
        });
        Self { url, revoked }
    }

    pub fn revoke(&self, login: &str) {
        self.revoked.lock().insert(login.to_owned());
    }
}

fn answer(request: &Request, logins: &[&str], revoked: &BTreeSet<String>) -> Option<Value> {
    let path = request.path.split('?').next()?;
    if path == "/login/oauth/access_token" {
        let login = request.body.split('&').find_map(|pair| pair.strip_prefix("code="))?;
        return Some(json!({"access_token": format!("made-up-{login}"), "token_type": "bearer"}));
    }
    let login = request.headers.get("authorization")?.strip_prefix("Bearer made-up-")?;
    let id = logins.iter().position(|known| *known == login && !revoked.contains(login))? + 1;
    match path {
        "/api/v3/user" => {
            Some(json!({"id": id, "login": login, "email": format!("{login}@example.invalid")}))
        }
        "/api/v3/user/memberships/orgs" => {
            Some(json!([{"state": "active", "role": "member", "organization": {"login": "team"}}]))
        }
        "/api/v3/user/teams" => Some(json!([])),
        _ => None,
    }
}
