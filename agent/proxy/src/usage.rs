//! Estimates the cost of a request to a language model, and reads the actual token usage from the response. This module
//! understands the APIs of Anthropic, OpenAI, Gemini and Bedrock. It does no I/O.

use serde::Deserialize;
use serde_json::Value;
use stratavore_adapter::provider_error::ProviderError;
use stratavore_proto::v1::{Cost, Usage, UsageItem};

use crate::aws_frames::{aws_exception, aws_frame};
use crate::price::Service;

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
/// The most models that one answer is charged for, besides its own.
const SIDE_MODELS_MAX: usize = 64;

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
    /// Reads a `usage` object of any API. Also returns whether it has a count of input, and one of output.
    fn read(usage: &Value) -> (Self, [bool; 2]) {
        // Returns the count at the first of these JSON paths that has one.
        let count_at = |paths: &[&str]| {
            paths.iter().find_map(|path| usage.pointer(path)?.as_u64()).filter(|n| *n <= TOKENS_MAX)
        };
        // OpenAI includes cached tokens in the input count; Anthropic reports them separately.
        let read = count_at(&[
            "/input_tokens_details/cached_tokens",
            "/prompt_tokens_details/cached_tokens",
            "/cachedContentTokenCount",
        ]);
        let written = count_at(&[
            "/input_tokens_details/cache_write_tokens",
            "/prompt_tokens_details/cache_write_tokens",
        ]);
        // Gemini reports the prompts of its own tools, and its thoughts, separately.
        let sum_at = |paths: [&str; 2]| {
            paths.into_iter().filter_map(|path| count_at(&[path])).reduce(u64::saturating_add)
        };
        let input = count_at(&["/input_tokens", "/prompt_tokens", "/inputTokens"])
            .or_else(|| sum_at(["/promptTokenCount", "/toolUsePromptTokenCount"]));
        let output = count_at(&["/output_tokens", "/completion_tokens", "/outputTokens"])
            .or_else(|| sum_at(["/candidatesTokenCount", "/thoughtsTokenCount"]));
        let kept_long = [
            "/cache_creation/ephemeral_1h_input_tokens",
            "/input_tokens_details/cache_write_tokens_details/ttl_12h_tokens",
        ];
        let tokens = Self {
            input: input.unwrap_or(0).saturating_sub(read.unwrap_or(0) + written.unwrap_or(0)),
            output: output.unwrap_or(0),
            cache_read: read
                .or_else(|| count_at(&["/cache_read_input_tokens", "/cacheReadInputTokens"]))
                .unwrap_or(0),
            cache_write: written
                .or_else(|| count_at(&["/cache_creation_input_tokens", "/cacheWriteInputTokens"]))
                .unwrap_or(0),
            cache_write_1h: count_at(&kept_long).unwrap_or(0),
        };
        (tokens, [input.is_some(), output.is_some()])
    }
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
    pub(crate) speed: Option<String>,
    pub(crate) background: Option<bool>,
    tools: Option<Vec<serde::de::IgnoredAny>>,
}

impl RequestFields {
    pub(crate) fn has_tools(&self) -> bool {
        self.tools.as_ref().is_some_and(|tools| !tools.is_empty())
    }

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

/// How a response is divided into JSON documents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Framing {
    #[default]
    Whole,
    ServerSentEvents,
    /// Each frame has its length, the length of its headers and a checksum, then the headers, the payload and another checksum.
    AwsEvents,
}

/// Reads the token counts from a response that arrives in chunks. A chunk can end anywhere.
#[derive(Debug, Default)]
pub struct Counter {
    pub(crate) framing: Framing,
    /// The bytes that are not parsed yet.
    buffer: Vec<u8>,
    /// The counts so far. They start as the estimate, and are updated whenever the provider reports counts.
    pub(crate) tokens: Tokens,
    pub(crate) service: Service,
    /// The model that has answered in place of the requested one.
    pub(crate) fallback_model: Option<String>,
    /// The work that `tokens` does not include, such as an advisor's or a compaction. `None` stands for the requested model.
    pub(crate) side_work: Vec<(Option<String>, Tokens)>,
    is_input_reported: bool,
    is_output_reported: bool,
    /// The number of *delta* events so far, the events that each add a piece of the model's output. Each carries at least one
    /// output token, so this is a lower bound for the output count.
    deltas: u64,
    /// The length of their text.
    delta_bytes: usize,
    /// The provider has reported a failure before any output.
    pub(crate) has_failed: bool,
    /// Why the response has ended without a usable answer, although its status was a success.
    pub(crate) error: Option<ProviderError>,
    /// Whether the response's final event has arrived.
    pub(crate) has_final_event: bool,
}

impl Counter {
    pub fn new(estimate: Tokens, is_stream: bool) -> Self {
        let framing = if is_stream { Framing::ServerSentEvents } else { Framing::Whole };
        Self { framing, tokens: estimate, ..Self::default() }
    }

    pub(crate) fn push(&mut self, chunk: &[u8]) {
        if self.framing == Framing::AwsEvents {
            return self.push_aws_frames(chunk);
        }
        for piece in chunk.split_inclusive(|byte| *byte == b'\n') {
            if self.buffer.len() < BUFFER_BYTES_MAX {
                self.buffer.extend_from_slice(piece);
            }
            if self.framing == Framing::ServerSentEvents && piece.ends_with(b"\n") {
                self.parse_buffer();
            }
        }
    }

    fn push_aws_frames(&mut self, chunk: &[u8]) {
        let mut buffer = std::mem::take(&mut self.buffer);
        if buffer.len() < BUFFER_BYTES_MAX {
            buffer.extend_from_slice(chunk);
        }
        let mut parsed = 0;
        while let Some((length, payload)) = aws_frame(&buffer[parsed..]) {
            let exception = aws_exception(&buffer[parsed..parsed + length]);
            parsed += length;
            let event: Value = serde_json::from_slice(payload).unwrap_or_default();
            // `InvokeModel` wraps the model's own event in base64, and an exception has only a message.
            let inner =
                event["bytes"].as_str().and_then(|text| data_encoding::BASE64.decode(text.as_bytes()).ok());
            match inner.and_then(|bytes| serde_json::from_slice(&bytes).ok()) {
                Some(inner) => self.record_event(&inner),
                None if exception.is_some() || event["message"].is_string() => self.record_event(
                    &serde_json::json!({"error": {"type": exception, "message": event["message"]}}),
                ),
                None => self.record_event(&event),
            }
        }
        buffer.drain(..parsed);
        self.buffer = buffer;
    }

    /// Parses the buffered bytes. Called at the end of each line of a stream, and at the end of any response.
    pub(crate) fn parse_buffer(&mut self) {
        let line = std::mem::take(&mut self.buffer);
        let Ok(line) = std::str::from_utf8(&line) else { return };
        let Some(data) =
            line.strip_prefix(if self.framing == Framing::ServerSentEvents { "data:" } else { "" })
        else {
            return;
        };
        self.has_final_event |= data.trim() == "[DONE]";
        match serde_json::from_str(data) {
            // Without `alt=sse`, Gemini streams one array.
            Ok(Value::Array(events)) => events.iter().for_each(|event| self.record_event(event)),
            Ok(event) => self.record_event(&event),
            Err(_) => {}
        }
    }

    pub(crate) fn record_event(&mut self, event: &Value) {
        let kind = event["type"].as_str().unwrap_or_default();
        let delta = event
            .get("delta")
            .or_else(|| event.pointer("/choices/0/delta"))
            .or_else(|| event.pointer("/candidates/0/content"));
        if let Some(delta) = delta.filter(|_| kind != "message_delta") {
            (self.deltas, self.delta_bytes) = (self.deltas + 1, self.delta_bytes + text_bytes(delta));
        }
        let places = [
            &event["usage"],
            &event["message"]["usage"],
            &event["response"]["usage"],
            &event["usageMetadata"],
        ];
        if let Some(usage) = places.into_iter().find(|usage| usage.is_object()) {
            // The output count in `message_start` is only a preliminary value.
            self.record_usage(usage, kind != "message_start");
            self.record_service(usage, event.get("response").unwrap_or(event));
            self.record_iterations(usage["iterations"].as_array().map_or(&[], Vec::as_slice));
        }
        let is_failure = matches!(kind, "error" | "response.failed") || event["error"].is_object();
        if is_failure {
            self.error = Some(ProviderError::of_event(event));
        } else if event["delta"]["stop_reason"] == "refusal" {
            self.error = Some(ProviderError::of_refusal(&event["delta"]["stop_details"]));
        }
        self.has_failed |=
            is_failure && self.deltas == 0 && !(self.is_output_reported && self.tokens.output > 0);
        self.has_final_event |=
            is_failure || matches!(kind, "message_stop" | "response.completed" | "response.incomplete");
    }

    fn record_usage(&mut self, usage: &Value, is_output_final: bool) {
        let (reported, [has_input, has_output]) = Tokens::read(usage);
        // The first reported input count replaces the estimate.
        if has_input && !std::mem::replace(&mut self.is_input_reported, true) {
            self.tokens.input = 0;
        }
        // A later event can report that part of the same prompt came from the cache.
        let has_more_cached =
            reported.cache_read > self.tokens.cache_read || reported.cache_write > self.tokens.cache_write;
        if has_input && (has_more_cached || usage.get("cachedContentTokenCount").is_some()) {
            self.tokens.input = 0;
        }
        self.is_output_reported |= has_output && is_output_final;
        // The reported counts are running totals, but some API gateways send zero for a count that has not changed. Therefore
        // keep the largest value seen.
        for (count, new_count) in [
            (&mut self.tokens.input, reported.input),
            (&mut self.tokens.output, reported.output),
            (&mut self.tokens.cache_read, reported.cache_read),
            (&mut self.tokens.cache_write, reported.cache_write),
            (&mut self.tokens.cache_write_1h, reported.cache_write_1h),
        ] {
            *count = new_count.max(*count);
        }
    }

    /// Anthropic reports these in `usage`, and OpenAI beside it.
    fn record_service(&mut self, usage: &Value, response: &Value) {
        for (tier, key) in self.service.tiers.iter_mut().zip(["speed", "service_tier", "inference_geo"]) {
            if let Some(name) = usage[key].as_str().or_else(|| response[key].as_str()) {
                *tier = crate::sanitize_name(name);
            }
        }
        if let Some(name) = usage["serviceTier"].as_str() {
            self.service.tiers[1] = crate::sanitize_name(&name.to_lowercase());
        }
        let calls = response["output"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|item| item["type"] == "web_search_call");
        let searches = usage["server_tool_use"]["web_search_requests"].as_u64().filter(|n| *n <= TOKENS_MAX);
        self.service.web_searches =
            searches.unwrap_or_else(|| calls.count() as u64).max(self.service.web_searches);
    }

    /// The top-level counts are those of the model that has answered, without compactions.
    fn record_iterations(&mut self, iterations: &[Value]) {
        if iterations.is_empty() {
            return;
        }
        let model_of = |iteration: &Value| iteration["model"].as_str().map(crate::sanitize_name);
        let fallback = iterations.iter().find(|iteration| iteration["type"] == "fallback_message");
        self.fallback_model = fallback.and_then(model_of);
        let is_side_work = |iteration: &&Value| match iteration["type"].as_str() {
            Some("fallback_message") => false,
            // An attempt that a model has declined is charged if it had begun to answer.
            Some("message") => {
                fallback.is_some()
                    && model_of(iteration) != self.fallback_model
                    && iteration["output_tokens"] != 0
            }
            _ => true,
        };
        let side_work = iterations.iter().filter(is_side_work).take(SIDE_MODELS_MAX);
        self.side_work =
            side_work.map(|iteration| (model_of(iteration), Tokens::read(iteration).0)).collect();
    }

    /// Returns the token counts, and `true` if any of them is an estimate.
    pub(crate) fn count(&self) -> (Tokens, bool) {
        let streamed = self.deltas.max(self.delta_bytes.div_ceil(BYTES_PER_TOKEN) as u64);
        let output =
            if self.is_output_reported { self.tokens.output } else { self.tokens.output.max(streamed) };
        (Tokens { output, ..self.tokens }, !(self.is_input_reported && self.is_output_reported))
    }
}

/// The length of what the model has written in a delta.
fn text_bytes(delta: &Value) -> usize {
    match delta {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(text_bytes).sum(),
        Value::Object(fields) => {
            let is_text = |key: &str| !matches!(key, "type" | "role" | "id" | "signature");
            fields.iter().filter(|(key, _)| is_text(key)).map(|(_, value)| text_bytes(value)).sum()
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn usage_is_read_from_each_api_for_any_chunk_size() {
        let start = r#"{"type":"message_start","message":{"usage":{"input_tokens":7,"output_tokens":1,"cache_read_input_tokens":3}}}"#;
        let text = r#"{"delta":{"text":"é \"usage\":{\"input_tokens\":500}"}}"#;
        // The expected values are the input, output and cache-read tokens, and whether any count is an estimate.
        for (events, expected) in [
            (&[start, text, r#"{"usage":{"input_tokens":0,"output_tokens":5}}"#][..], (7, 5, 3, false)),
            (&[start, text, text], (7, 16, 3, true)),
            // A gateway counts the whole prompt as fresh at first, and corrects that at the end.
            (
                &[
                    r#"{"type":"message_start","message":{"usage":{"input_tokens":10,"output_tokens":1}}}"#,
                    r#"{"usage":{"input_tokens":7,"cache_read_input_tokens":3,"output_tokens":5}}"#,
                ],
                (7, 5, 3, false),
            ),
            (
                &[
                    r#"{"usageMetadata":{"promptTokenCount":10}}"#,
                    r#"{"usageMetadata":{"promptTokenCount":10,"cachedContentTokenCount":3,"candidatesTokenCount":1,"thoughtsTokenCount":4}}"#,
                ],
                (7, 5, 3, false),
            ),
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

    fn counted(events: &[Value]) -> Counter {
        let mut counter = Counter::new(Tokens::default(), true);
        events.iter().for_each(|event| counter.push(format!("data: {event}\n\n").as_bytes()));
        counter
    }

    #[test]
    fn cache_writes_tiers_and_searches_are_read_from_openai() {
        let details = json!({"cached_tokens": 3, "cache_write_tokens": 4, "cache_write_tokens_details": {"ttl_12h_tokens": 1}});
        let usage = json!({"input_tokens": 10, "output_tokens": 5, "input_tokens_details": details});
        let output = json!([{"type": "web_search_call"}, {"type": "message"}]);
        let counter =
            counted(&[json!({"response": {"usage": usage, "service_tier": "priority", "output": output}})]);
        assert_eq!(
            counter.tokens,
            Tokens { input: 3, output: 5, cache_read: 3, cache_write: 4, cache_write_1h: 1 }
        );
        assert_eq!((&*counter.service.tiers[1], counter.service.web_searches), ("priority", 1));
    }

    #[test]
    fn only_iterations_that_the_top_level_lacks_are_side_work() {
        let iterations = [
            ("compaction", None, 1),
            ("message", Some("first"), 0),
            ("message", Some("second"), 2),
            ("message", Some("last"), 3),
            ("advisor_message", Some("wise"), 4),
            ("fallback_message", Some("last"), 5),
        ];
        let iterations = iterations
            .map(|(kind, model, output)| json!({"type": kind, "model": model, "output_tokens": output}));
        let counter = counted(&[json!({"usage": {"iterations": iterations}})]);
        let side_work: Vec<_> =
            counter.side_work.iter().map(|(model, tokens)| (model.as_deref(), tokens.output)).collect();
        assert_eq!(side_work, [(None, 1), (Some("second"), 2), (Some("wise"), 4)]);
        assert_eq!(counter.fallback_model.as_deref(), Some("last"));
    }

    #[test]
    fn a_failure_is_free_only_before_any_output() {
        let start =
            json!({"type": "message_start", "message": {"usage": {"input_tokens": 7, "output_tokens": 1}}});
        for failure in
            [json!({"type": "response.failed"}), json!({"type": "error"}), json!({"error": {"code": 1}})]
        {
            assert!(counted(&[start.clone(), failure.clone()]).has_failed, "{failure}");
            assert!(!counted(&[json!({"delta": "a"}), failure]).has_failed);
        }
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

    #[test]
    fn usage_is_read_from_bedrocks_frames_for_any_chunk_size() {
        let frame = |payload: Value| {
            let payload = payload.to_string();
            let length = u32::try_from(payload.len() + 19).unwrap();
            [&length.to_be_bytes()[..], &3_u32.to_be_bytes(), b"crc!a\nb", payload.as_bytes(), b"crc!"]
                .concat()
        };
        let wrapped = |event: Value| {
            frame(json!({"bytes": data_encoding::BASE64.encode(event.to_string().as_bytes())}))
        };
        let start = wrapped(json!({"type": "message_start", "message": {"usage": {"input_tokens": 7}}}));
        for (rest, expected) in [
            (wrapped(json!({"usage": {"output_tokens": 5}})), (5, false, false)),
            (frame(json!({"usage": {"inputTokens": 7, "outputTokens": 5}})), (5, false, false)),
            (frame(json!({"message": "Too many requests"})), (0, true, true)),
            (vec![0; 40], (0, true, false)),
            (vec![255; 40], (0, true, false)),
        ] {
            for size in [1, 7, 4096] {
                let mut counter = Counter { framing: Framing::AwsEvents, ..Counter::default() };
                [&start[..], &rest].concat().chunks(size).for_each(|chunk| counter.push(chunk));
                let (tokens, estimated) = counter.count();
                assert_eq!((tokens.input, (tokens.output, estimated, counter.has_failed)), (7, expected));
            }
        }
    }
}
