//! Detects that the cluster refused a request because this machine's clock is wrong. A request id (a UUIDv7) contains a timestamp
//! from this machine's clock. If the timestamp differs from the cluster's time by more than a day, the cluster refuses the
//! request and includes the cluster's time in the refusal.

use stratavore_proto::CLUSTER_TIME;
use tonic::Status;
use tonic_types::StatusExt;

/// Returns the cluster's time in Unix milliseconds if `status` refuses a request because of the time in its id.
#[must_use]
pub fn cluster_time_from_refusal(status: &Status) -> Option<u64> {
    let info = status.get_details_error_info()?;
    let is_about_id = info.metadata.get("field").is_some_and(|field| field == "request_id");
    let is_about_time = info.reason == "request_id_expired"
        // Nodes that run Stratavore's first release refuse an id from the future with `bad_argument`. Only the message says why.
        || (info.reason == "bad_argument" && status.message().contains("the cluster's future"));
    match info.metadata.get(CLUSTER_TIME) {
        Some(time) => time.parse().ok(),
        None if is_about_id && is_about_time => date_header_ms(status),
        None => None,
    }
}

/// Reads the answering node's time from the HTTP `date` header. This is the fallback for nodes that run the first release, whose
/// refusals lack the metadata key `CLUSTER_TIME`.
fn date_header_ms(status: &Status) -> Option<u64> {
    let date = status.metadata().get("date")?.to_str().ok()?;
    let parsed = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(date).ok()?;
    u64::try_from(parsed.as_millisecond()).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use tonic::Code;
    use tonic_types::ErrorDetails;

    use super::*;

    fn refusal(code: Code, reason: &str, message: &str, entries: &[(&str, &str)]) -> Status {
        let metadata: HashMap<_, _> =
            entries.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let details = ErrorDetails::with_error_info(reason, "stratavore", metadata);
        Status::with_error_details(code, message, details)
    }

    #[test]
    fn the_time_is_read_from_the_refusal() {
        let metadata = [("field", "request_id"), (CLUSTER_TIME, "1700000000123")];
        let status = refusal(Code::FailedPrecondition, "request_id_expired", "x", &metadata);
        assert_eq!(cluster_time_from_refusal(&status), Some(1_700_000_000_123));
    }

    #[test]
    fn the_date_header_is_used_for_a_node_of_the_first_release() {
        let field = [("field", "request_id")];
        let future_id_message = "the request id was made more than 24 hours in the cluster's future";
        for (code, reason, message) in [
            (Code::FailedPrecondition, "request_id_expired", "x"),
            (Code::InvalidArgument, "bad_argument", future_id_message),
        ] {
            let mut status = refusal(code, reason, message, &field);
            assert_eq!(cluster_time_from_refusal(&status), None);
            status.metadata_mut().insert("date", "Tue, 14 Nov 2023 22:13:20 GMT".parse().unwrap());
            assert_eq!(cluster_time_from_refusal(&status), Some(1_700_000_000_000));
        }
    }

    #[test]
    fn other_refusals_are_not_mistaken_for_clock_skew() {
        let mut status =
            refusal(Code::InvalidArgument, "bad_argument", "it is not a uuid", &[("field", "request_id")]);
        status.metadata_mut().insert("date", "Tue, 14 Nov 2023 22:13:20 GMT".parse().unwrap());
        assert_eq!(cluster_time_from_refusal(&status), None);
        assert_eq!(cluster_time_from_refusal(&Status::unavailable("x")), None);
    }
}
