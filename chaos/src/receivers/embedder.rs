//! A fake endpoint for embeddings. Its model knows a few topics, each by several words, and has a dimension for each.

use serde_json::{Value, json};

use super::Shared;
use super::server::{self, respond};
use super::webhook::Behaviour;

const TOPICS: [&[&str]; 3] =
    [&["login", "password", "credentials"], &["invoice", "billing"], &["button", "colour"]];

#[derive(Debug, Default)]
struct State {
    behaviour: Behaviour,
    inputs: Vec<String>,
}

#[derive(Debug)]
pub struct Embedder {
    url: String,
    state: Shared<State>,
}

fn vector(text: &str) -> Vec<f32> {
    let mentions =
        |words: &&[&str]| words.iter().map(|word| text.matches(word).count()).sum::<usize>() as f32;
    TOPICS.iter().map(mentions).chain([0.1]).collect()
}

impl Embedder {
    /// A made-up key.
    pub const KEY: &str = "made-up-key-of-the-embedder";
    /// It answers 400 to a text with this word.
    pub const REFUSED_WORD: &str = "unspeakable";

    #[must_use]
    pub fn start() -> Self {
        let state = Shared::<State>::default();
        let shared = state.clone();
        let url = server::start(move |request, stream| {
            let inputs: Vec<String> =
                serde_json::from_value(request.json()["input"].take()).unwrap_or_default();
            let behaviour = shared.lock().behaviour.clone();
            let has_key = request.headers.get("authorization") == Some(&format!("Bearer {}", Self::KEY));
            match behaviour {
                Behaviour::Status(status) => respond(stream, status, "", Self::KEY),
                Behaviour::Stall => drop(std::io::copy(stream, &mut std::io::sink())),
                Behaviour::Redirect(to) => respond(stream, 307, &format!("Location: {to}\r\n"), ""),
                Behaviour::Accept if !has_key => respond(stream, 401, "", "{}"),
                Behaviour::Accept if request.body.contains(Self::REFUSED_WORD) => {
                    respond(stream, 400, "", "{}")
                }
                Behaviour::Accept => {
                    let item =
                        |(index, text): (usize, &String)| json!({"index": index, "embedding": vector(text)});
                    let data: Vec<Value> = inputs.iter().enumerate().map(item).collect();
                    shared.lock().inputs.extend(inputs);
                    respond(stream, 200, "", &json!({"data": data}).to_string());
                }
            }
        });
        Self { url, state }
    }

    /// The section of a node's configuration that names this endpoint.
    #[must_use]
    pub fn configuration(&self) -> String {
        format!("embeddings:\n  url: {}/v1/embeddings\n  model: topics\n  api_key: {}\n", self.url, Self::KEY)
    }

    pub fn behave(&self, behaviour: Behaviour) {
        self.state.lock().behaviour = behaviour;
    }

    /// The texts for which it has returned a vector.
    #[must_use]
    pub fn inputs(&self) -> Vec<String> {
        self.state.lock().inputs.clone()
    }
}
