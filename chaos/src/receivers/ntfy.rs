//! A fake server for the push service ntfy. It has one token-protected topic for notifications, and one for replies.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};

use super::Shared;
use super::server::{self, respond};
use crate::eventually::{SOON, eventually};

#[derive(Debug, Default)]
struct Topics {
    published: Vec<Value>,
    replies: Vec<String>,
    /// Incrementing this counter closes all open subscriptions.
    cuts: usize,
    /// The `since` of each subscription.
    subscriptions: Vec<String>,
}

#[derive(Debug)]
pub struct Ntfy {
    /// The URL of the notification topic.
    pub url: String,
    topics: Shared<Topics>,
}

fn subscription(topics: &Shared<Topics>, since: &str, stream: &mut TcpStream) {
    let cuts = {
        let mut topics = topics.lock();
        topics.subscriptions.push(since.to_owned());
        topics.cuts
    };
    respond(stream, 200, "", "{\"id\":\"o\",\"event\":\"open\"}\n");
    let mut next = since.strip_prefix('m').and_then(|id| id.parse().ok()).map_or(0, |last: usize| last + 1);
    while topics.lock().cuts == cuts {
        let reply = topics.lock().replies.get(next).cloned();
        let Some(message) = reply else {
            std::thread::sleep(Duration::from_millis(20));
            continue;
        };
        if writeln!(stream, "{}", json!({"id": format!("m{next}"), "event": "message", "message": message}))
            .is_err()
        {
            return;
        }
        next += 1;
    }
}

impl Ntfy {
    /// A made-up access token.
    pub const TOKEN: &str = "tk_made0up0token0of0ntfy";

    #[must_use]
    pub fn start() -> Self {
        let topics = Shared::<Topics>::default();
        let shared = topics.clone();
        let url = server::start(move |request, stream| {
            let message = request.json();
            let has_token = request.headers.get("authorization") == Some(&format!("Bearer {}", Self::TOKEN));
            let within_limits = message["message"].as_str().is_some_and(|text| text.len() <= 4096)
                && message["actions"].as_array().map_or(0, Vec::len) <= 3;
            match (request.path.as_str(), request.path.strip_prefix("/farm-answers/json?since=")) {
                _ if !has_token => return respond(stream, 403, "", "{}"),
                (_, Some(since)) => return subscription(&shared, since, stream),
                ("/", _) if within_limits && message["topic"] == "farm" => {
                    shared.lock().published.push(message)
                }
                _ => return respond(stream, 400, "", "{}"),
            }
            respond(stream, 200, "", "{}");
        });
        Self { url: format!("{url}/farm"), topics }
    }

    /// Waits for the first message whose title or text contains `words`.
    #[track_caller]
    pub fn message(&self, words: &str) -> Value {
        eventually(&format!("an ntfy message with {words:?}"), SOON * 3, || {
            let published = self.published();
            let has = |text: &Value| text.as_str().is_some_and(|text| text.contains(words));
            let found = published.iter().find(|message| has(&message["message"]) || has(&message["title"]));
            found.cloned().ok_or_else(|| format!("{published:#?}"))
        })
    }

    #[must_use]
    pub fn published(&self) -> Vec<Value> {
        self.topics.lock().published.clone()
    }

    /// Simulates pressing an action button in the ntfy app. The action must post to this server's reply topic.
    #[track_caller]
    pub fn press(&self, action: &Value) {
        assert_eq!(
            (action["action"].as_str(), action["url"].as_str()),
            (Some("http"), Some(&*format!("{}-answers", self.url)))
        );
        self.topics.lock().replies.push(action["body"].as_str().unwrap_or_default().to_owned());
    }

    /// Ends every subscription.
    pub fn cut(&self) {
        self.topics.lock().cuts += 1;
    }

    /// The position from which each subscription has asked to start.
    #[must_use]
    pub fn subscriptions(&self) -> Vec<String> {
        self.topics.lock().subscriptions.clone()
    }
}
