//! A fake webhook receiver for notification tests. It also stands in for Slack.

use std::io::Read;
use std::net::SocketAddr;

use data_encoding::BASE64;
use hmac::{Hmac, KeyInit, Mac};
use serde_json::Value;
use sha2::Sha256;

use super::Shared;
use super::server::{self, Request, respond};
use crate::eventually::{SOON, eventually};

/// How the receiver handles a request; it records the request in any case.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Behaviour {
    #[default]
    Accept,
    Status(u16),
    /// Never answers.
    Stall,
    Redirect(String),
}

#[derive(Debug, Default)]
struct State {
    behaviour: Behaviour,
    requests: Vec<(Request, Behaviour)>,
}

#[derive(Debug)]
pub struct Webhook {
    pub url: String,
    state: Shared<State>,
}

impl Webhook {
    /// The path of the webhook URL, which must be kept secret like a password.
    pub const PATH: &str = "/hook/path-that-is-secret";
    /// The body of every response.
    pub const BODY: &str = "words-of-the-server";
    /// A request that contains this word is always answered with 400.
    pub const REFUSED_WORD: &str = "unspeakable";

    #[must_use]
    pub fn start() -> Self {
        Self::start_at(server::ANY_PORT)
    }

    #[must_use]
    pub fn start_at(address: SocketAddr) -> Self {
        let state = Shared::<State>::default();
        let shared = state.clone();
        let url = server::start_at(address, move |request, stream| {
            let behaviour = {
                let mut state = shared.lock();
                let is_refused = request.body.contains(Self::REFUSED_WORD);
                let behaviour = if is_refused { Behaviour::Status(400) } else { state.behaviour.clone() };
                state.requests.push((request, behaviour.clone()));
                behaviour
            };
            match behaviour {
                Behaviour::Accept => respond(stream, 200, "", Self::BODY),
                Behaviour::Status(status) => respond(stream, status, "", Self::BODY),
                Behaviour::Stall => drop(stream.read_to_end(&mut Vec::new())),
                Behaviour::Redirect(to) => respond(stream, 307, &format!("Location: {to}\r\n"), Self::BODY),
            }
        });
        Self { url: format!("{url}{}", Self::PATH), state }
    }

    pub fn behave(&self, behaviour: Behaviour) {
        self.state.lock().behaviour = behaviour;
    }

    /// Returns all received requests in order.
    #[must_use]
    pub fn requests(&self) -> Vec<Request> {
        self.state.lock().requests.iter().map(|(request, _)| request.clone()).collect()
    }

    /// Returns the requests that were handled with the given behaviour.
    #[must_use]
    pub fn treated(&self, how: &Behaviour) -> Vec<Request> {
        let state = self.state.lock();
        state
            .requests
            .iter()
            .filter(|(_, behaviour)| behaviour == how)
            .map(|(request, _)| request.clone())
            .collect()
    }

    /// Waits for the first accepted request whose body contains `words`.
    #[track_caller]
    pub fn accepted(&self, words: &str) -> Request {
        eventually(&format!("a webhook with {words:?}"), SOON * 3, || {
            let requests = self.treated(&Behaviour::Accept);
            requests
                .iter()
                .find(|request| request.body.contains(words))
                .cloned()
                .ok_or_else(|| format!("{requests:#?}"))
        })
    }

    /// The events of the accepted requests, as seen by a receiver that deduplicates by message id.
    #[must_use]
    pub fn events(&self) -> Vec<Value> {
        let mut seen_ids = std::collections::BTreeSet::new();
        let mut requests = self.treated(&Behaviour::Accept);
        requests.retain(|request| seen_ids.insert(request.headers["webhook-id"].clone()));
        requests
            .iter()
            .flat_map(|request| request.json()["data"]["events"].as_array().cloned().unwrap_or_default())
            .collect()
    }
}

impl Request {
    /// Checks the request's signature according to the Standard Webhooks specification.
    #[must_use]
    pub fn is_signed_with(&self, secret: &str) -> bool {
        let key = BASE64.decode(secret.trim_start_matches("whsec_").as_bytes()).expect("a secret in base64");
        let signed =
            format!("{}.{}.{}", self.headers["webhook-id"], self.headers["webhook-timestamp"], self.body);
        let mac =
            Hmac::<Sha256>::new_from_slice(&key).expect("HMAC accepts any key length").chain_update(signed);
        self.headers["webhook-signature"] == format!("v1,{}", BASE64.encode(&mac.finalize().into_bytes()))
    }
}
