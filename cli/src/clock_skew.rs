//! Detects that the cluster refused a request because this machine's clock is wrong. A request id (a UUIDv7) contains a timestamp
//! from this machine's clock. If the timestamp differs from the cluster's time by more than a day, the cluster refuses the
//! request and includes the cluster's time in the refusal.

use stratavore_proto::CLUSTER_TIME;
use tonic::Status;
use tonic_types::StatusExt;

/// Returns the cluster's time in Unix milliseconds if `status` refuses a request because of the time in its id.
#[must_use]
pub fn cluster_time_from_refusal(status: &Status) -> Option<u64> {
    status.get_details_error_info()?.metadata.get(CLUSTER_TIME)?.parse().ok()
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
    fn other_refusals_are_not_mistaken_for_clock_skew() {
        let status =
            refusal(Code::InvalidArgument, "bad_argument", "it is not a uuid", &[("field", "request_id")]);
        assert_eq!(cluster_time_from_refusal(&status), None);
        assert_eq!(cluster_time_from_refusal(&Status::unavailable("x")), None);
    }
}
