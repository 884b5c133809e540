//! Estimates the cost of a request to a language model, and reads the actual token usage from the response. This module
//! understands Anthropic's Messages API and OpenAI's Responses and Chat Completions APIs. It does no I/O.

use serde::Deserialize;
use serde_json::Value;
use stratavore_proto::v1::{Cost, Price, PriceList, Usage, UsageItem};

const BYTES_PER_TOKEN: usize = 4;
/// A *blob* is a JSON string of more than this many ASCII characters without a space, usually a base64-encoded image. Whatever
/// its length, a blob is estimated to cost as much as this many bytes of text.
const BLOB_BYTES: usize = 8192;
/// The limit on output tokens that is assumed for a request that sets none.
const DEFAULT_OUTPUT_TOKENS_MAX: u64 = 32_000;
/// The most bytes that are buffered for parsing: one line of a streamed response, or the whole of any other response. Longer data
/// still reaches the client, but its usage is not read.
const BUFFER_BYTES_MAX: usize = 16 << 20;
/// A response's token count is ignored if it is above this limit. Such a count must be wrong, and would use up any spending
/// budget.
const TOKENS_MAX: u64 = 100_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tokens {
    pub input: u64,
    pub output: u64,
    pub cache_read: u64,
    pub cache_write: u64,
    /// How many of the `cache_write` tokens the provider caches for an hour. These have a separate price.
    pub cache_write_1h: u64,
}

impl Tokens {
    /// Returns the usage of one request with these token counts. Its cost is rounded to a millionth of a dollar, and is 0 if
    /// `price` is `None`.
    pub(crate) fn to_usage(self, price: Option<Price>) -> Usage {
        let (Self { input, output, cache_read, cache_write, .. }, price) = (self, price.unwrap_or_default());
        let cache_write_1h = self.cache_write_1h.min(cache_write);
        let parts = [
            (input, price.input),
            (output, price.output),
            (cache_read, price.cache_read),
            (cache_write - cache_write_1h, price.cache_write),
            (cache_write_1h, price.cache_write_1h),
        ];
        // Prices are in millionths of a dollar per million tokens. The sum starts at half a million, so that the division by a
        // million below rounds to the nearest integer.
        let sum = parts
            .map(|(tokens, price)| u128::from(tokens) * u128::from(price))
            .into_iter()
            .fold(500_000, u128::saturating_add);
        Usage {
            requests: 1,
            input,
            output,
            cache_read,
            cache_write,
            micro_usd: (sum / 1_000_000).try_into().unwrap_or(u64::MAX),
        }
    }
}

/// Looks up the price of `model`. If the list lacks that exact name, the name is tried without its date suffix, such as
/// `-20250101` or `-2025-01-01`. No other suffix is removed, because it would denote a different model.
pub(crate) fn price_of(list: &PriceList, model: &str) -> Option<Price> {
    // In `date_pattern`, each 0 stands for any digit.
    let price_without_date = |date_pattern: &str| {
        let (name, date) = model.split_at_checked(model.len().checked_sub(date_pattern.len())?)?;
        list.models.get(name).filter(|_| date.replace(|c: char| c.is_ascii_digit(), "0") == date_pattern)
    };
    list.models
        .get(model)
        .or_else(|| ["-00000000", "-0000-00-00"].into_iter().find_map(price_without_date))
        .copied()
}

/// Returns the cost that is charged to spending budgets. If `item` says that the request was made under a flat-rate subscription,
/// its tokens are charged, but no dollars.
pub(crate) fn cost(item: &UsageItem, usage: Usage) -> Cost {
    let tokens = [usage.output, usage.cache_read, usage.cache_write]
        .into_iter()
        .fold(usage.input, u64::saturating_add);
    Cost { tokens, micro_usd: if item.subscription { 0 } else { usage.micro_usd } }
}

pub(crate) fn add_costs(left: Cost, right: Cost) -> Cost {
    Cost {
        tokens: left.tokens.saturating_add(right.tokens),
        micro_usd: left.micro_usd.saturating_add(right.micro_usd),
    }
}

/// The fields of a request's body that this crate needs. The crate is a proxy between coding agents and model providers.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RequestFields {
    pub(crate) model: String,
    pub(crate) stream: Option<bool>,
    #[serde(alias = "max_output_tokens", alias = "max_completion_tokens")]
    max_tokens: Option<u64>,
}

impl RequestFields {
    pub(crate) fn output_tokens_max(&self) -> u64 {
        self.max_tokens.unwrap_or(DEFAULT_OUTPUT_TOKENS_MAX).min(TOKENS_MAX)
    }
}

/// Estimates a request's input tokens from its size.
pub(crate) fn estimate(body: &[u8]) -> Tokens {
    let bytes = body.len() - excess_blob_bytes(body);
    Tokens { input: bytes.div_ceil(BYTES_PER_TOKEN) as u64, ..Tokens::default() }
}

/// Returns the number of bytes in `body` that the estimate ignores: for each blob, all but its first `BLOB_BYTES`.
///
/// This function delays every request, so it avoids reading the whole body. It probes positions that are about `BLOB_BYTES`
/// apart, which cannot miss a blob, and measures the run of non-space ASCII characters around each position. In ordinary text,
/// that run is a single word.
fn excess_blob_bytes(body: &[u8]) -> usize {
    let is_run_boundary = |byte: &u8| matches!(byte, b'"' | b' ' | 0x80..);
    let (mut excess, mut probe) = (0, BLOB_BYTES);
    while probe < body.len() {
        let start = body[..probe].iter().rposition(is_run_boundary).map_or(0, |at| at + 1);
        let end = body[probe..].iter().position(is_run_boundary).map_or(body.len(), |at| probe + at);
        // The run is a whole JSON string only if the bytes before and after it are quotation marks.
        let mut neighbours = body[..start].last().into_iter().chain(body.get(end));
        if neighbours.all(|byte| *byte == b'"') {
            excess += (end - start).saturating_sub(BLOB_BYTES);
        }
        probe = end + 1 + BLOB_BYTES;
    }
    excess
}

/// Reads the token counts from a response that arrives in chunks. A chunk can end anywhere.
#[derive(Debug, Default)]
pub struct Counter {
    /// Whether the response is a stream of server-sent events, rather than one JSON document.
    is_stream: bool,
    /// The bytes that are not parsed yet.
    buffer: Vec<u8>,
    /// The counts so far. They start as the estimate, and are updated whenever the provider reports counts.
    pub(crate) tokens: Tokens,
    is_input_reported: bool,
    is_output_reported: bool,
    /// The number of *delta* events so far, the events that each add a piece of the model's output. Each carries at least one
    /// output token, so this is a lower bound for the output count.
    deltas: u64,
    /// Whether the response's final event has arrived.
    pub(crate) has_final_event: bool,
}

impl Counter {
    pub fn new(estimate: Tokens, is_stream: bool) -> Self {
        Self { is_stream, tokens: estimate, ..Self::default() }
    }

    pub(crate) fn push(&mut self, chunk: &[u8]) {
        for piece in chunk.split_inclusive(|byte| *byte == b'\n') {
            if self.buffer.len() < BUFFER_BYTES_MAX {
                self.buffer.extend_from_slice(piece);
            }
            if self.is_stream && piece.ends_with(b"\n") {
                self.parse_buffer();
            }
        }
    }

    /// Parses the buffered bytes. Called at the end of each line of a stream, and at the end of any response.
    pub(crate) fn parse_buffer(&mut self) {
        let line = std::mem::take(&mut self.buffer);
        let Ok(line) = std::str::from_utf8(&line) else { return };
        let Some(data) = line.strip_prefix(if self.is_stream { "data:" } else { "" }) else { return };
        self.deltas += u64::from(data.contains("\"delta\""));
        self.has_final_event |= data.trim() == "[DONE]";
        // `record_event` needs only the events that contain one of these two strings. All others are not parsed as JSON.
        if (data.contains("\"usage\"") || data.contains("\"message_stop\""))
            && let Ok(event) = serde_json::from_str(data)
        {
            self.record_event(&event);
        }
    }

    fn record_event(&mut self, event: &Value) {
        let kind = event["type"].as_str().unwrap_or_default();
        self.has_final_event |=
            matches!(kind, "message_stop" | "response.completed" | "response.incomplete" | "response.failed");
        let places = [&event["usage"], &event["message"]["usage"], &event["response"]["usage"]];
        let Some(usage) = places.into_iter().find(|usage| usage.is_object()) else { return };
        // Returns the count at the first of these JSON paths that has one.
        let count_at = |paths: &[&str]| {
            paths.iter().find_map(|path| usage.pointer(path)?.as_u64()).filter(|n| *n <= TOKENS_MAX)
        };
        // OpenAI includes cached tokens in the input count; Anthropic reports them separately.
        let cached =
            count_at(&["/input_tokens_details/cached_tokens", "/prompt_tokens_details/cached_tokens"]);
        let input =
            count_at(&["/input_tokens", "/prompt_tokens"]).map(|all| all.saturating_sub(cached.unwrap_or(0)));
        let output = count_at(&["/output_tokens", "/completion_tokens"]);
        // The first reported input count replaces the estimate.
        if input.is_some() && !std::mem::replace(&mut self.is_input_reported, true) {
            self.tokens.input = 0;
        }
        // The output count in `message_start` is only a preliminary value.
        self.is_output_reported |= output.is_some() && kind != "message_start";
        // The reported counts are running totals, but some API gateways send zero for a count that has not changed. Therefore
        // keep the largest value seen.
        for (count, new_count) in [
            (&mut self.tokens.input, input),
            (&mut self.tokens.output, output),
            (&mut self.tokens.cache_read, cached.or_else(|| count_at(&["/cache_read_input_tokens"]))),
            (&mut self.tokens.cache_write, count_at(&["/cache_creation_input_tokens"])),
            (&mut self.tokens.cache_write_1h, count_at(&["/cache_creation/ephemeral_1h_input_tokens"])),
        ] {
            *count = new_count.unwrap_or(0).max(*count);
        }
    }

    /// Returns the token counts, and `true` if any of them is an estimate.
    pub(crate) fn count(&self) -> (Tokens, bool) {
        let output =
            if self.is_output_reported { self.tokens.output } else { self.tokens.output.max(self.deltas) };
        (Tokens { output, ..self.tokens }, !(self.is_input_reported && self.is_output_reported))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_read_from_each_api_for_any_chunk_size() {
        let start = r#"{"type":"message_start","message":{"usage":{"input_tokens":7,"output_tokens":1,"cache_read_input_tokens":3}}}"#;
        let text = r#"{"delta":{"text":"é \"usage\":{\"input_tokens\":500}"}}"#;
        // The expected values are the input, output and cache-read tokens, and whether any count is an estimate.
        for (events, expected) in [
            (&[start, text, r#"{"usage":{"input_tokens":0,"output_tokens":5}}"#][..], (7, 5, 3, false)),
            (&[start, text, text], (7, 2, 3, true)),
            (
                &[
                    r#"{"response":{"usage":{"input_tokens":10,"output_tokens":5,"input_tokens_details":{"cached_tokens":3}}}}"#,
                ],
                (7, 5, 3, false),
            ),
            (
                &[r#"{"usage":null}"#, r#"{"usage":{"prompt_tokens":7,"completion_tokens":5}}"#],
                (7, 5, 0, false),
            ),
            (
                &[r#"{"usage":{"input_tokens":-1,"output_tokens":9999999999,"credits":3}}"#, "[\"usage\"]"],
                (99, 0, 0, true),
            ),
        ] {
            let stream: String =
                events.iter().map(|event| format!("event: x\r\ndata: {event}\r\n\r\n")).collect();
            for size in [1, 7, 4096] {
                let mut counter = Counter::new(Tokens { input: 99, ..Tokens::default() }, true);
                stream.as_bytes().chunks(size).for_each(|chunk| counter.push(chunk));
                let (tokens, estimated) = counter.count();
                assert_eq!((tokens.input, tokens.output, tokens.cache_read, estimated), expected, "{stream}");
            }
        }
    }

    #[test]
    fn each_kind_of_token_has_its_price_and_only_a_date_suffix_of_the_model_is_ignored() {
        let [input, output, cache_read, cache_write, cache_write_1h] =
            [1, 10, 100, 1000, 10_000].map(|usd| usd * 1_000_000);
        let list = PriceList {
            models: [("m-4".into(), Price { input, output, cache_read, cache_write, cache_write_1h })].into(),
            ..Default::default()
        };
        let tokens = Tokens { input: 1, output: 2, cache_read: 3, cache_write: 9, cache_write_1h: 5 };
        let costs = ["m-4", "m-4-20250101", "m-4-2025-01-01", "m-4-5", "m-4-5-20250101"]
            .map(|model| tokens.to_usage(price_of(&list, model)).micro_usd);
        assert_eq!(costs, [54_321, 54_321, 54_321, 0, 0]);
    }

    #[test]
    fn probing_finds_the_same_blobs_as_reading_every_byte() {
        let lengths = [0, 1, BLOB_BYTES - 1, BLOB_BYTES, BLOB_BYTES + 1, 2 * BLOB_BYTES + 5];
        let pieces = lengths.map(|length| ["\"", " ", "é", ""].map(|end| "A".repeat(length) + end));
        let pieces = pieces.as_flattened();
        for (first, second) in
            pieces.iter().flat_map(|first| pieces.iter().map(move |second| (first, second)))
        {
            let body = [first, second, first].map(String::as_str).concat();
            let blobs = body.split('"').filter(|text| text.is_ascii() && !text.contains(' '));
            let expected: usize = blobs.map(|blob| blob.len().saturating_sub(BLOB_BYTES)).sum();
            assert_eq!(excess_blob_bytes(body.as_bytes()), expected, "{} and {}", first.len(), second.len());
        }
    }

    #[test]
    fn an_image_is_not_estimated_as_text() {
        // The first body is base64 without spaces, and so a blob. The second is text of the same length.
        assert_eq!(["QUJD", "abc "].map(|word| estimate(word.repeat(9000).as_bytes()).input), [2048, 9000]);
    }
}
