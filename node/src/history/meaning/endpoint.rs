//! Turns a text into one vector, with an endpoint that speaks OpenAI's `/v1/embeddings`.
//!
//! Small models read only the first few hundred tokens of an input. So a long text is sent as several *passages*, whose vectors
//! are averaged.

use std::time::Duration;

use reqwest::{Client, StatusCode};
use serde::Deserialize;
use stratavore_outbound::{Proxied, client_for};
use url::Url;

use crate::config::Embeddings;
use crate::gate::Permit;
use crate::history::error::HistoryError;

/// About 200 tokens of English.
const PASSAGE_BYTES: usize = 800;
/// This bounds what one session costs.
const PASSAGES_MAX: usize = 8;
const ANSWER_BYTES_MAX: usize = 16 << 20;
/// The most that pgvector stores.
const DIMENSIONS_MAX: usize = 16_000;
const CHECK_URL: &str = "start it, or correct embeddings.url";

#[derive(Debug)]
pub(super) struct EmbedError {
    pub(super) problem: HistoryError,
    /// Whether the endpoint might accept another text.
    pub(super) is_about_the_text: bool,
}

impl From<HistoryError> for EmbedError {
    fn from(problem: HistoryError) -> Self {
        Self { problem, is_about_the_text: false }
    }
}

#[derive(Deserialize)]
struct Answer {
    data: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    #[serde(default)]
    index: usize,
    embedding: Vec<f32>,
}

pub(super) struct Endpoint {
    settings: Embeddings,
    client: Client,
    /// How messages name it. They reach users, so they leave out the URL's path and query.
    name: String,
}

impl Endpoint {
    pub(super) fn new(_: Permit, settings: &Embeddings) -> Result<Self, HistoryError> {
        let unusable = |error: &dyn std::error::Error| {
            HistoryError::new(format!("embeddings.url cannot be used: {error}"), "correct it")
        };
        let url = Url::parse(&settings.url).map_err(|error| unusable(&error))?;
        let client = client_for(&url, Proxied::All).build().map_err(|error| unusable(&error))?;
        let name = format!("the embeddings endpoint at {}", url.origin().ascii_serialization());
        Ok(Self { settings: settings.clone(), client, name })
    }

    /// `text` must not be blank.
    pub(super) async fn embed(&self, text: &str, timeout: Duration) -> Result<Vec<f32>, EmbedError> {
        let passages = passages(text);
        let body = serde_json::json!({"model": self.settings.model, "input": passages});
        let mut request = self.client.post(&self.settings.url).timeout(timeout).json(&body);
        if !self.settings.api_key.is_empty() {
            request = request.bearer_auth(self.settings.api_key.reveal());
        }
        let mut response = request.send().await.map_err(|error| self.away(&error))?;
        if !response.status().is_success() {
            return Err(self.refusal(response.status()));
        }
        let mut answer = Vec::new();
        while answer.len() <= ANSWER_BYTES_MAX
            && let Some(chunk) = response.chunk().await.map_err(|error| self.away(&error))?
        {
            answer.extend_from_slice(&chunk);
        }
        let vector = serde_json::from_slice(&answer).ok().and_then(|answer| average(answer, passages.len()));
        vector.ok_or_else(|| {
            let what = format!("{} does not answer with one vector for each input", self.name);
            HistoryError::new(
                what,
                "set embeddings.url to the whole URL, which usually ends in /v1/embeddings",
            )
            .into()
        })
    }

    fn away(&self, error: &reqwest::Error) -> HistoryError {
        // Only the innermost cause says what happened, and it does not repeat the URL.
        let cause = std::iter::successors(std::error::Error::source(error), |cause| cause.source()).last();
        let reason = match cause {
            Some(cause) if !error.is_timeout() => format!("cannot be reached: {cause}"),
            _ => "does not answer in time".to_owned(),
        };
        HistoryError::new(format!("{} {reason}", self.name), CHECK_URL)
    }

    /// The answer's body is not quoted, since services repeat parts of the key in it.
    fn refusal(&self, status: StatusCode) -> EmbedError {
        let is_about_the_text = matches!(status.as_u16(), 400 | 413 | 422);
        let next = match status.as_u16() {
            401 | 403 => "correct embeddings.api_key",
            429 | 500.. => "wait, or look at that service's log and limits",
            _ => "check embeddings.url and embeddings.model",
        };
        EmbedError {
            problem: HistoryError::new(format!("{} answers {status}", self.name), next),
            is_about_the_text,
        }
    }
}

/// Cuts a text into passages, between words where it can. Of a long text it takes some at even distances, beginning with the first.
fn passages(text: &str) -> Vec<&str> {
    let (mut all, mut rest) = (Vec::new(), text.trim());
    while !rest.is_empty() {
        let most = rest.floor_char_boundary(PASSAGE_BYTES);
        let end =
            if most < rest.len() { rest[..most].rfind(char::is_whitespace).unwrap_or(most) } else { most };
        all.push(rest[..end].trim_end());
        rest = rest[end..].trim_start();
    }
    let count = all.len().min(PASSAGES_MAX);
    (0..count).map(|n| all[n * all.len() / count]).collect()
}

/// Averages the directions of `count` vectors. The first counts as much as all others together, since a conversation begins with
/// its task. Returns `None` if the answer has anything else than `count` usable vectors of one size.
fn average(mut answer: Answer, count: usize) -> Option<Vec<f32>> {
    answer.data.sort_by_key(|item| item.index);
    let dimensions = answer.data.first()?.embedding.len();
    if answer.data.len() != count || dimensions > DIMENSIONS_MAX {
        return None;
    }
    let length =
        |vector: &[f32]| Some(vector.iter().map(|x| x * x).sum::<f32>().sqrt()).filter(|it| it.is_normal());
    let mut sum = vec![0.0; dimensions];
    for (at, Item { embedding, .. }) in answer.data.iter().enumerate() {
        let weight = if at == 0 { 1.0 } else { 1.0 / (count - 1) as f32 };
        let factor = weight / length(embedding).filter(|_| embedding.len() == dimensions)?;
        sum.iter_mut().zip(embedding).for_each(|(sum, x)| *sum += factor * x);
    }
    length(&sum).map(|_| sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passages_are_few_short_and_spread_over_the_whole_text() {
        assert_eq!(passages(" a short text\n"), ["a short text"]);
        for text in ["界".repeat(10_000), format!("first {}{}", "early ".repeat(9000), "late ".repeat(9000))]
        {
            let found = passages(&text);
            assert_eq!(found.len(), PASSAGES_MAX);
            assert!(found.iter().all(|passage| (1..=PASSAGE_BYTES).contains(&passage.len())));
            assert!(text.starts_with(found[0]) && !found[PASSAGES_MAX - 1].contains("early"));
        }
    }

    #[test]
    fn only_a_whole_answer_of_usable_vectors_is_averaged() {
        let average_of = |vectors: &[&[f32]], count| {
            let items = vectors.iter().enumerate().map(|(index, it)| Item { index, embedding: it.to_vec() });
            average(Answer { data: items.rev().collect() }, count)
        };
        assert_eq!(average_of(&[&[4.0, 0.0], &[0.0, 2.0], &[0.0, 8.0]], 3), Some(vec![1.0, 1.0]));
        let unusable: [&[&[f32]]; 6] = [
            &[],
            &[&[1.0]],
            &[&[1.0], &[1.0, 2.0]],
            &[&[], &[]],
            &[&[1.0], &[0.0]],
            &[&[1.0], &[f32::INFINITY]],
        ];
        for vectors in unusable {
            assert_eq!(average_of(vectors, 2), None, "{vectors:?}");
        }
    }
}
