//! Detects a request that was refused for clock skew. A request id carries this machine's time; a cluster whose time differs by more
//! than a day refuses it, and reports its own time.

use stratavore_proto::CLUSTER_TIME;
use tonic::Status;
use tonic_types::StatusExt;

/// The cluster's time in Unix milliseconds, if `status` refuses a request for the time in its id.
#[must_use]
pub fn told_by(status: &Status) -> Option<u64> {
    let info = status.get_details_error_info()?;
    let by_id = info.metadata.get("field").is_some_and(|field| field == "request_id");
    let by_time = info.reason == "request_id_expired"
        // Skew in the other direction was refused as a bad argument, which the first release explained only in the message.
        || (info.reason == "bad_argument" && status.message().contains("the cluster's future"));
    match info.metadata.get(CLUSTER_TIME) {
        Some(time) => time.parse().ok(),
        None if by_id && by_time => date(status),
        None => None,
    }
}

/// The clock of the node that answered: the first release reports no other time.
fn date(status: &Status) -> Option<u64> {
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

    fn refusal(code: Code, reason: &str, message: &str, more: &[(&str, &str)]) -> Status {
        let metadata: HashMap<_, _> =
            more.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let details = ErrorDetails::with_error_info(reason, "stratavore", metadata);
        Status::with_error_details(code, message, details)
    }

    #[test]
    fn the_time_is_read_from_the_refusal() {
        let told = [("field", "request_id"), (CLUSTER_TIME, "1700000000123")];
        let status = refusal(Code::FailedPrecondition, "request_id_expired", "x", &told);
        assert_eq!(told_by(&status), Some(1_700_000_000_123));
    }

    #[test]
    fn a_node_of_the_first_release_tells_its_own_time() {
        let field = [("field", "request_id")];
        let future = "the request id was made more than 24 hours in the cluster's future";
        for (code, reason, message) in [
            (Code::FailedPrecondition, "request_id_expired", "x"),
            (Code::InvalidArgument, "bad_argument", future),
        ] {
            let mut status = refusal(code, reason, message, &field);
            assert_eq!(told_by(&status), None);
            status.metadata_mut().insert("date", "Tue, 14 Nov 2023 22:13:20 GMT".parse().unwrap());
            assert_eq!(told_by(&status), Some(1_700_000_000_000));
        }
    }

    #[test]
    fn other_refusals_are_about_no_clock() {
        let mut status =
            refusal(Code::InvalidArgument, "bad_argument", "it is not a uuid", &[("field", "request_id")]);
        status.metadata_mut().insert("date", "Tue, 14 Nov 2023 22:13:20 GMT".parse().unwrap());
        assert_eq!(told_by(&status), None);
        assert_eq!(told_by(&Status::unavailable("x")), None);
    }
}
