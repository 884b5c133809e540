//! Parses the rate limits that a model provider, such as Anthropic or OpenAI, reports in its response headers. They are used by
//! the proxy that forwards the requests of coding agents to the provider. This module does no I/O.
//!
//! A *window* is one limit over one time span, such as tokens per minute or a subscription's allowance for five hours.

use http::HeaderMap;
use jiff::fmt::rfc2822::DateTimeParser;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use stratavore_proto::v1::RateWindow;

/// The shortest wait, so that a provider that keeps answering "retry now" is not asked in a tight loop.
const WAIT_MS_MIN: u64 = 1000;
/// The longest wait: one day more than the longest window, which is a week. If a response asks for a longer wait, the proxy
/// passes the response on to the coding agent instead of waiting and retrying.
const WAIT_MS_MAX: u64 = 8 * 86_400_000;
const RATE_LIMIT_MS_MAX: u64 = 3_600_000;
const WINDOWS_MAX: usize = 16;

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn header_number(headers: &HeaderMap, name: &str) -> Option<f64> {
    header_text(headers, name)?.parse().ok().filter(|number| *number >= 0.0)
}

/// The milliseconds until the time that the header `name` gives, as a date, a Unix time or a duration. An absolute time is
/// compared with the response's `date` header, because this machine's clock might be wrong. `now_unix_ms`, the time by that
/// clock, is used only if there is no valid `date` header.
fn ms_until_header_time(headers: &HeaderMap, name: &str, now_unix_ms: u64) -> Option<u64> {
    let parse_date =
        |text: &str| DateTimeParser::new().parse_timestamp(text).or_else(|_| text.parse::<Timestamp>()).ok();
    let now = header_text(headers, "date")
        .and_then(parse_date)
        .map_or_else(|| now_unix_ms.cast_signed(), Timestamp::as_millisecond);
    let reported = header_text(headers, name)?;
    let ms = match (header_number(headers, name), parse_date(reported)) {
        // A number this large is a Unix time.
        (Some(seconds), _) if seconds > 1e9 => ((seconds * 1e3) as i64).saturating_sub(now),
        (Some(seconds), _) => (seconds * 1e3).ceil() as i64,
        (None, Some(then)) => then.as_millisecond() - now,
        (None, None) => reported.parse::<SignedDuration>().ok()?.as_millis().try_into().ok()?,
    };
    Some(ms.try_into().unwrap_or(0))
}

/// How long a response with status 429 (too many requests) or 529 (overloaded) says to wait. Returns `None` for any other status,
/// and if the wait is missing or longer than [`WAIT_MS_MAX`].
pub(crate) fn requested_wait_ms(status: u16, headers: &HeaderMap, now_unix_ms: u64) -> Option<u64> {
    // For an Anthropic subscription, even a successful response says when the window resets. That time is a reason to wait only
    // if the `unified-status` header says "rejected", which means that the allowance is used up.
    let is_used_up = header_text(headers, "anthropic-ratelimit-unified-status") == Some("rejected");
    let ms_until_reset = || {
        ms_until_header_time(headers, "anthropic-ratelimit-unified-reset", now_unix_ms).filter(|_| is_used_up)
    };
    let retry_after_ms = header_number(headers, "retry-after-ms").map(|ms| ms.ceil() as u64);
    let wait = retry_after_ms
        .or_else(|| ms_until_header_time(headers, "retry-after", now_unix_ms))
        .or_else(ms_until_reset)?;
    (matches!(status, 429 | 529) && wait <= WAIT_MS_MAX).then_some(wait.max(WAIT_MS_MIN))
}

/// The time until a *usage limit* resets. That is a subscription's allowance, or any limit of more than an hour. It ends early if
/// somebody pays, so the proxy probes it instead of holding back the whole account.
pub(crate) fn usage_limit_ms(
    status: u16,
    headers: &HeaderMap,
    body: &Value,
    now_unix_ms: u64,
) -> Option<u64> {
    let error = &body["error"];
    let is_of_openai = error["type"] == "usage_limit_reached";
    let in_body = || {
        let left = error["resets_in_seconds"].as_u64().map(|seconds| seconds.saturating_mul(1000));
        let left = left
            .or_else(|| Some(error["resets_at"].as_u64()?.saturating_mul(1000).saturating_sub(now_unix_ms)));
        left.filter(|wait| is_of_openai && *wait <= WAIT_MS_MAX).map(|wait| wait.max(WAIT_MS_MIN))
    };
    let wait = in_body().or_else(|| requested_wait_ms(status, headers, now_unix_ms))?;
    let is_of_anthropic = header_text(headers, "anthropic-ratelimit-unified-status") == Some("rejected");
    (status == 429 && (is_of_openai || is_of_anthropic || wait > RATE_LIMIT_MS_MAX)).then_some(wait)
}

/// Returns how much is left of each window, and when it resets. Reset times are in milliseconds since this machine booted, or 0
/// if unknown.
pub(crate) fn parse_windows(
    headers: &HeaderMap,
    now_unix_ms: u64,
    now_since_boot_ms: u64,
) -> Vec<RateWindow> {
    let parse_window = |header: &str| {
        let rest =
            header.strip_prefix("anthropic-ratelimit-").or_else(|| header.strip_prefix("x-ratelimit-"))?;
        // A window is reported either by a `remaining` header with a matching `limit` header, or by a `utilization` header with
        // the used fraction. The other headers of the window have the same name with that word replaced.
        let (measure, fraction_left) = if rest.contains("remaining") {
            (
                "remaining",
                header_number(headers, header)?
                    / header_number(headers, &header.replace("remaining", "limit"))?,
            )
        } else {
            ("utilization", 1.0 - header_number(headers, header).filter(|_| rest.ends_with("utilization"))?)
        };
        Some(RateWindow {
            name: crate::sanitize_name(
                rest.replace(measure, "").trim_start_matches("unified").trim_matches('-'),
            ),
            percent_left: (fraction_left.min(1.0) * 100.0).round() as u32,
            resets_ms: ms_until_header_time(headers, &header.replace(measure, "reset"), now_unix_ms)
                .map_or(0, |ms| now_since_boot_ms.saturating_add(ms)),
        })
    };
    headers.keys().filter_map(|name| parse_window(name.as_str())).take(WINDOWS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[&str]) -> HeaderMap {
        let pairs = lines
            .iter()
            .chain(&["date: Thu, 01 Jan 2026 00:00:00 GMT"])
            .map(|line| line.split_once(": ").unwrap());
        pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn the_wait_is_measured_from_the_date_header_of_the_response() {
        let reset = "anthropic-ratelimit-unified-reset: 1767225660";
        for (status, lines, expected) in [
            (429, &["retry-after: 90"][..], Some(90_000)),
            (529, &["retry-after: Thu, 01 Jan 2026 03:00:00 GMT"], Some(10_800_000)),
            (429, &[reset, "anthropic-ratelimit-unified-status: rejected"], Some(60_000)),
            (429, &["retry-after: 0"], Some(WAIT_MS_MIN)),
            (529, &[reset], None),
            (429, &["retry-after: soon"], None),
            (429, &["retry-after: inf"], None),
            (200, &["retry-after: 5"], None),
        ] {
            assert_eq!(requested_wait_ms(status, &headers(lines), 5), expected, "{lines:?}");
        }
    }

    #[test]
    fn a_subscription_and_a_long_wait_are_usage_limits() {
        let of_openai =
            |key: &str, value: u64| serde_json::json!({"error": {"type": "usage_limit_reached", key: value}});
        for (lines, body, expected) in [
            (&["retry-after: 90"][..], Value::Null, None),
            (&["retry-after: 7200"], Value::Null, Some(7_200_000)),
            (&["retry-after: 90", "anthropic-ratelimit-unified-status: rejected"], Value::Null, Some(90_000)),
            (&[], of_openai("resets_in_seconds", 60), Some(60_000)),
            (&[], of_openai("resets_at", 65), Some(60_000)),
            (&[], of_openai("resets_at", u64::MAX), None),
        ] {
            assert_eq!(usage_limit_ms(429, &headers(lines), &body, 5000), expected, "{lines:?} {body}");
        }
    }

    #[test]
    fn windows_of_api_keys_and_of_subscriptions_are_read() {
        let all = headers(&[
            "anthropic-ratelimit-input-tokens-limit: 200",
            "anthropic-ratelimit-input-tokens-remaining: 50",
            "anthropic-ratelimit-input-tokens-reset: 2026-01-01T00:00:02Z",
            "anthropic-ratelimit-unified-5h-utilization: 0.9",
            "x-ratelimit-limit-requests: 10",
            "x-ratelimit-remaining-requests: 4",
            "x-ratelimit-reset-requests: 6m0s",
        ]);
        let found = parse_windows(&all, 5, 1);
        let found: Vec<_> = found
            .iter()
            .map(|window| (window.name.as_str(), window.percent_left, window.resets_ms))
            .collect();
        assert_eq!(found, [("input-tokens", 25, 2001), ("5h", 10, 0), ("requests", 40, 360_001)]);
    }
}
