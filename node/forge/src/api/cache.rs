//! Conditional reads. GitHub does not count the answer "not modified" against its limit.

use std::collections::HashMap;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use reqwest::RequestBuilder;
use url::Url;

use crate::Result;
use crate::http::Answer;

/// For each repository.
const BYTES: usize = 4 << 20;
const ENTRIES: usize = 1024;

#[derive(Default)]
pub(super) struct Cache {
    entries: HashMap<Url, Entry>,
    bytes: usize,
}

#[derive(Clone)]
struct Entry {
    etag: String,
    link: Option<String>,
    body: Bytes,
    used_at: Instant,
}

impl Cache {
    fn keep(&mut self, url: &Url, entry: Entry) {
        self.bytes += entry.body.len();
        self.bytes -= self.entries.insert(url.clone(), entry).map_or(0, |old| old.body.len());
        while (self.bytes > BYTES || self.entries.len() > ENTRIES)
            && let Some(oldest) =
                self.entries.iter().min_by_key(|(_, entry)| entry.used_at).map(|(url, _)| url.clone())
        {
            self.bytes -= self.entries.remove(&oldest).map_or(0, |old| old.body.len());
        }
    }
}

pub(super) async fn fetch(cache: &Mutex<Cache>, url: &Url, mut request: RequestBuilder) -> Result<Answer> {
    let known = cache.lock().entries.get(url).cloned();
    if let Some(known) = &known {
        request = request.header("if-none-match", &known.etag);
    }
    let mut answer = Answer::fetch(request).await?;
    if let Some(known) = known.filter(|_| answer.status == 304) {
        (answer.status, answer.body) = (200, known.body);
        if let Some(link) = known.link.and_then(|link| link.parse().ok()) {
            answer.headers.entry("link").or_insert(link);
        }
    }
    if let Some(etag) =
        answer.header("etag").filter(|_| answer.status == 200 && answer.body.len() <= BYTES / 2)
    {
        let (etag, link) = (etag.to_owned(), answer.header("link").map(str::to_owned));
        cache.lock().keep(url, Entry { etag, link, body: answer.body.clone(), used_at: Instant::now() });
    }
    Ok(answer)
}
