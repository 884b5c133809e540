//! Estimates a model request's cost and reads the actual usage from its response. It understands Anthropic's Messages API and
//! OpenAI's Responses and Chat Completions APIs. No I/O.

use serde::Deserialize;
use serde_json::Value;
use stratavore_proto::v1::{Cost, Price, PriceList, Usage, UsageItem};

const BYTES_PER_TOKEN: usize = 4;
/// A longer string without a space is an image or the like, which costs about as much as this many bytes of text.
const BLOB_BYTES: usize = 8192;
const DEFAULT_OUTPUT_MAX: u64 = 32_000;
/// Limit for one event or one whole response. A longer one is relayed but not parsed.
const LINE_BYTES_MAX: usize = 16 << 20;
/// A larger count in one response is ignored: it must be wrong, and would empty every budget.
const TOKENS_MAX: u64 = 100_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tokens {
    pub input: u64,
    pub output: u64,
    pub cache_read: u64,
    pub cache_write: u64,
    /// The part of `cache_write` that is kept for an hour.
    pub cache_write_1h: u64,
}

impl Tokens {
    /// The usage of one request with these tokens, with its price rounded to a millionth of a dollar.
    pub(crate) fn priced(self, price: Option<Price>) -> Usage {
        let (Self { input, output, cache_read, cache_write, .. }, price) = (self, price.unwrap_or_default());
        let long = self.cache_write_1h.min(cache_write);
        let parts = [
            (input, price.input),
            (output, price.output),
            (cache_read, price.cache_read),
            (cache_write - long, price.cache_write),
            (long, price.cache_write_1h),
        ];
        let sum = parts
            .map(|(tokens, each)| u128::from(tokens) * u128::from(each))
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

/// Looks up a model's price by its name, or by the name without a date suffix. Any other suffix means a different model.
pub(crate) fn price_of(list: &PriceList, model: &str) -> Option<Price> {
    let undated = |shape: &str| {
        let (name, date) = model.split_at_checked(model.len().checked_sub(shape.len())?)?;
        list.models.get(name).filter(|_| date.replace(|c: char| c.is_ascii_digit(), "0") == shape)
    };
    list.models.get(model).or_else(|| ["-00000000", "-0000-00-00"].into_iter().find_map(undated)).copied()
}

/// The cost that budgets count. Usage under a subscription costs tokens but no dollars.
pub(crate) fn cost(item: &UsageItem, usage: Usage) -> Cost {
    let tokens = [usage.output, usage.cache_read, usage.cache_write]
        .into_iter()
        .fold(usage.input, u64::saturating_add);
    Cost { tokens, micro_usd: if item.subscription { 0 } else { usage.micro_usd } }
}

pub(crate) fn plus(one: Cost, other: Cost) -> Cost {
    Cost {
        tokens: one.tokens.saturating_add(other.tokens),
        micro_usd: one.micro_usd.saturating_add(other.micro_usd),
    }
}

/// The fields of a request's body that the proxy reads.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RequestFields {
    pub(crate) model: String,
    pub(crate) stream: Option<bool>,
    #[serde(alias = "max_output_tokens", alias = "max_completion_tokens")]
    max_tokens: Option<u64>,
}

impl RequestFields {
    pub(crate) fn output_max(&self) -> u64 {
        self.max_tokens.unwrap_or(DEFAULT_OUTPUT_MAX).min(TOKENS_MAX)
    }
}

/// Estimates a request's input tokens from its size.
pub(crate) fn estimate(body: &[u8]) -> Tokens {
    let bytes = body.len() - blob_excess(body);
    Tokens { input: bytes.div_ceil(BYTES_PER_TOKEN) as u64, ..Tokens::default() }
}

/// How many bytes the blobs in `body` have beyond `BLOB_BYTES` each. This runs before every request is sent, so it does not read all of
/// the body: probes that are `BLOB_BYTES` apart hit every blob, and in ordinary text each probe ends at the next space.
fn blob_excess(body: &[u8]) -> usize {
    let ends_run = |byte: &u8| matches!(byte, b'"' | b' ' | 0x80..);
    let (mut excess, mut probe) = (0, BLOB_BYTES);
    while probe < body.len() {
        let start = body[..probe].iter().rposition(ends_run).map_or(0, |at| at + 1);
        let end = body[probe..].iter().position(ends_run).map_or(body.len(), |at| probe + at);
        let mut neighbours = body[..start].last().into_iter().chain(body.get(end));
        if neighbours.all(|byte| *byte == b'"') {
            excess += (end - start).saturating_sub(BLOB_BYTES);
        }
        probe = end + 1 + BLOB_BYTES;
    }
    excess
}

/// Counts the tokens of a response, however it is chunked.
#[derive(Debug, Default)]
pub struct Counter {
    is_stream: bool,
    line: Vec<u8>,
    /// The counts that the provider has reported, or else the estimate.
    pub(crate) reported: Tokens,
    has_input: bool,
    has_output: bool,
    /// The number of delta events so far. Each holds at least one token, so this is a lower bound of the output.
    deltas: u64,
    /// The last event has come.
    pub(crate) is_over: bool,
}

impl Counter {
    pub fn new(estimate: Tokens, is_stream: bool) -> Self {
        Self { is_stream, reported: estimate, ..Self::default() }
    }

    pub(crate) fn push(&mut self, chunk: &[u8]) {
        for piece in chunk.split_inclusive(|byte| *byte == b'\n') {
            if self.line.len() < LINE_BYTES_MAX {
                self.line.extend_from_slice(piece);
            }
            if self.is_stream && piece.ends_with(b"\n") {
                self.flush();
            }
        }
    }

    /// Parses the buffered bytes. Called at the end of each line of a stream, and at the end of any response.
    pub(crate) fn flush(&mut self) {
        let line = std::mem::take(&mut self.line);
        let Ok(line) = std::str::from_utf8(&line) else { return };
        let Some(data) = line.strip_prefix(if self.is_stream { "data:" } else { "" }) else { return };
        self.deltas += u64::from(data.contains("\"delta\""));
        self.is_over |= data.trim() == "[DONE]";
        // Nearly all events contain neither word, and are not parsed.
        if (data.contains("\"usage\"") || data.contains("\"message_stop\""))
            && let Ok(event) = serde_json::from_str(data)
        {
            self.read(&event);
        }
    }

    fn read(&mut self, event: &Value) {
        let kind = event["type"].as_str().unwrap_or_default();
        self.is_over |=
            matches!(kind, "message_stop" | "response.completed" | "response.incomplete" | "response.failed");
        let places = [&event["usage"], &event["message"]["usage"], &event["response"]["usage"]];
        let Some(usage) = places.into_iter().find(|usage| usage.is_object()) else { return };
        let number = |paths: &[&str]| {
            paths.iter().find_map(|path| usage.pointer(path)?.as_u64()).filter(|n| *n <= TOKENS_MAX)
        };
        // OpenAI includes cached tokens in the input count; Anthropic reports them separately.
        let cached = number(&["/input_tokens_details/cached_tokens", "/prompt_tokens_details/cached_tokens"]);
        let input =
            number(&["/input_tokens", "/prompt_tokens"]).map(|all| all.saturating_sub(cached.unwrap_or(0)));
        let output = number(&["/output_tokens", "/completion_tokens"]);
        if input.is_some() && !std::mem::replace(&mut self.has_input, true) {
            self.reported.input = 0;
        }
        self.has_output |= output.is_some() && kind != "message_start";
        // Counts are running totals, and some API gateways send zero for those that have not changed.
        for (count, reported) in [
            (&mut self.reported.input, input),
            (&mut self.reported.output, output),
            (&mut self.reported.cache_read, cached.or_else(|| number(&["/cache_read_input_tokens"]))),
            (&mut self.reported.cache_write, number(&["/cache_creation_input_tokens"])),
            (&mut self.reported.cache_write_1h, number(&["/cache_creation/ephemeral_1h_input_tokens"])),
        ] {
            *count = reported.unwrap_or(0).max(*count);
        }
    }

    /// The count, and whether any of it is estimated.
    pub(crate) fn count(&self) -> (Tokens, bool) {
        let output =
            if self.has_output { self.reported.output } else { self.reported.output.max(self.deltas) };
        (Tokens { output, ..self.reported }, !(self.has_input && self.has_output))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_read_in_each_api_wherever_the_chunks_end() {
        let start = r#"{"type":"message_start","message":{"usage":{"input_tokens":7,"output_tokens":1,"cache_read_input_tokens":3}}}"#;
        let text = r#"{"delta":{"text":"é \"usage\":{\"input_tokens\":500}"}}"#;
        for (events, wanted) in [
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
                assert_eq!((tokens.input, tokens.output, tokens.cache_read, estimated), wanted, "{stream}");
            }
        }
    }

    #[test]
    fn each_kind_of_token_has_its_price_and_a_longer_name_has_none() {
        let [input, output, cache_read, cache_write, cache_write_1h] =
            [1, 10, 100, 1000, 10_000].map(|usd| usd * 1_000_000);
        let list = PriceList {
            models: [("m-4".into(), Price { input, output, cache_read, cache_write, cache_write_1h })].into(),
            ..Default::default()
        };
        let tokens = Tokens { input: 1, output: 2, cache_read: 3, cache_write: 9, cache_write_1h: 5 };
        let costs = ["m-4", "m-4-20250101", "m-4-2025-01-01", "m-4-5", "m-4-5-20250101"]
            .map(|model| tokens.priced(price_of(&list, model)).micro_usd);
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
            assert_eq!(blob_excess(body.as_bytes()), expected, "{} and {}", first.len(), second.len());
        }
    }

    #[test]
    fn an_image_is_not_estimated_as_text() {
        assert_eq!(["QUJD", "abc "].map(|word| estimate(word.repeat(9000).as_bytes()).input), [2048, 9000]);
    }
}
