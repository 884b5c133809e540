//! Parses the provider's rate limits from response headers. No I/O.

use http::HeaderMap;
use jiff::fmt::rfc2822::DateTimeParser;
use jiff::{SignedDuration, Timestamp};
use stratavore_proto::v1::RateWindow;

/// The shortest wait, so that a provider that keeps answering "retry now" is not asked in a tight loop.
const WAIT_MS_MIN: u64 = 1000;
/// The longest rate-limit window is a week. A refusal with a longer wait is passed on to the user instead.
const WAIT_MS_MAX: u64 = 8 * 86_400_000;
const WINDOWS_MAX: usize = 16;

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn number(headers: &HeaderMap, name: &str) -> Option<f64> {
    text(headers, name)?.parse().ok().filter(|number| *number >= 0.0)
}

/// The milliseconds until the time in the header `name`. An absolute time is compared with the response's `date` header, since
/// the host's clock may be wrong.
fn from_now(headers: &HeaderMap, name: &str, unix_ms: u64) -> Option<u64> {
    let date =
        |text: &str| DateTimeParser::new().parse_timestamp(text).or_else(|_| text.parse::<Timestamp>()).ok();
    let now =
        text(headers, "date").and_then(date).map_or_else(|| unix_ms.cast_signed(), Timestamp::as_millisecond);
    let reported = text(headers, name)?;
    let ms = match (number(headers, name), date(reported)) {
        // A number this large is a Unix time.
        (Some(seconds), _) if seconds > 1e9 => ((seconds * 1e3) as i64).saturating_sub(now),
        (Some(seconds), _) => (seconds * 1e3).ceil() as i64,
        (None, Some(then)) => then.as_millisecond() - now,
        (None, None) => reported.parse::<SignedDuration>().ok()?.as_millis().try_into().ok()?,
    };
    Some(ms.try_into().unwrap_or(0))
}

/// How long a rate-limit response says to wait; `None` for any other response.
pub(crate) fn wait_ms(status: u16, headers: &HeaderMap, unix_ms: u64) -> Option<u64> {
    // Every response names the end of a subscription's window, so that time counts only if the status header says "rejected".
    let is_spent = text(headers, "anthropic-ratelimit-unified-status") == Some("rejected");
    let reset = || from_now(headers, "anthropic-ratelimit-unified-reset", unix_ms).filter(|_| is_spent);
    let exact = number(headers, "retry-after-ms").map(|ms| ms.ceil() as u64);
    let wait = exact.or_else(|| from_now(headers, "retry-after", unix_ms)).or_else(reset)?;
    (matches!(status, 429 | 529) && wait <= WAIT_MS_MAX).then_some(wait.max(WAIT_MS_MIN))
}

/// How much is left of each rate-limit window. Reset times are in milliseconds since boot.
pub(crate) fn windows(headers: &HeaderMap, unix_ms: u64, boot_ms: u64) -> Vec<RateWindow> {
    let window = |header: &str| {
        let rest =
            header.strip_prefix("anthropic-ratelimit-").or_else(|| header.strip_prefix("x-ratelimit-"))?;
        let (word, left) = if rest.contains("remaining") {
            ("remaining", number(headers, header)? / number(headers, &header.replace("remaining", "limit"))?)
        } else {
            ("utilization", 1.0 - number(headers, header).filter(|_| rest.ends_with("utilization"))?)
        };
        Some(RateWindow {
            name: crate::name(rest.replace(word, "").trim_start_matches("unified").trim_matches('-')),
            percent_left: (left.min(1.0) * 100.0).round() as u32,
            resets_ms: from_now(headers, &header.replace(word, "reset"), unix_ms)
                .map_or(0, |ms| boot_ms.saturating_add(ms)),
        })
    };
    headers.keys().filter_map(|name| window(name.as_str())).take(WINDOWS_MAX).collect()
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
    fn a_wait_counts_from_the_answers_date() {
        let reset = "anthropic-ratelimit-unified-reset: 1767225660";
        for (status, lines, wanted) in [
            (429, &["retry-after: 90"][..], Some(90_000)),
            (529, &["retry-after: Thu, 01 Jan 2026 03:00:00 GMT"], Some(10_800_000)),
            (429, &[reset, "anthropic-ratelimit-unified-status: rejected"], Some(60_000)),
            (429, &["retry-after: 0"], Some(WAIT_MS_MIN)),
            (529, &[reset], None),
            (429, &["retry-after: soon"], None),
            (429, &["retry-after: inf"], None),
            (200, &["retry-after: 5"], None),
        ] {
            assert_eq!(wait_ms(status, &headers(lines), 5), wanted, "{lines:?}");
        }
    }

    #[test]
    fn windows_of_keys_and_of_subscriptions_are_read() {
        let all = headers(&[
            "anthropic-ratelimit-input-tokens-limit: 200",
            "anthropic-ratelimit-input-tokens-remaining: 50",
            "anthropic-ratelimit-input-tokens-reset: 2026-01-01T00:00:02Z",
            "anthropic-ratelimit-unified-5h-utilization: 0.9",
            "x-ratelimit-limit-requests: 10",
            "x-ratelimit-remaining-requests: 4",
            "x-ratelimit-reset-requests: 6m0s",
        ]);
        let found = windows(&all, 5, 1);
        let found: Vec<_> =
            found.iter().map(|it| (it.name.as_str(), it.percent_left, it.resets_ms)).collect();
        assert_eq!(found, [("input-tokens", 25, 2001), ("5h", 10, 0), ("requests", 40, 360_001)]);
    }
}
