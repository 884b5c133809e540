//! Converts API errors to gRPC statuses and back. This is the only place for that conversion. Each status carries `google.rpc`
//! details: an `ErrorInfo` whose `reason` is a stable code that programs can match on, and a suggested next step for people.

use std::collections::HashMap;

use stratavore_model::{Millis, Rejected};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

use crate::error::{ApiError, Kind, Refusal};

/// The `ErrorInfo.domain` of all errors of this project.
const DOMAIN: &str = "stratavore";

/// The key in `ErrorInfo.metadata` for the suggested next step.
const NEXT_STEP: &str = "next_step";
/// The key in `ErrorInfo.metadata` for the name of the request field that is wrong.
const FIELD: &str = "field";

/// The length limit for the message and for the next step. A status travels in HTTP/2 headers, and is lost entirely if these
/// exceed 16 KiB.
const TEXT_CHARS_MAX: usize = 1024;

/// The gRPC code for each kind of error.
const CODES: [(Kind, Code); 13] = [
    (Kind::InvalidArgument, Code::InvalidArgument),
    (Kind::DeadlineExceeded, Code::DeadlineExceeded),
    (Kind::NotFound, Code::NotFound),
    (Kind::AlreadyExists, Code::AlreadyExists),
    (Kind::PermissionDenied, Code::PermissionDenied),
    (Kind::ResourceExhausted, Code::ResourceExhausted),
    (Kind::FailedPrecondition, Code::FailedPrecondition),
    (Kind::Aborted, Code::Aborted),
    (Kind::OutOfRange, Code::OutOfRange),
    (Kind::Unimplemented, Code::Unimplemented),
    (Kind::Internal, Code::Internal),
    (Kind::Unavailable, Code::Unavailable),
    (Kind::Unauthenticated, Code::Unauthenticated),
];

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        let Refusal { kind, reason, message, next: next_step, field, cluster_time } = error.into();
        let code = CODES
            .iter()
            .find(|(listed_kind, _)| *listed_kind == kind)
            .map_or(Code::Unknown, |(_, code)| *code);
        let mut metadata = HashMap::new();
        metadata.insert(NEXT_STEP.to_owned(), truncate(&next_step));
        metadata.insert(FIELD.to_owned(), field);
        // A request id contains a timestamp, and is refused if the timestamp is too far from the cluster's time. Sending the
        // cluster's time lets a client with a wrong clock create a valid id.
        if let Some(now) = cluster_time {
            metadata.insert(stratavore_proto::CLUSTER_TIME.to_owned(), now.0.to_string());
        }
        let mut details = ErrorDetails::with_error_info(reason, DOMAIN, metadata);
        if !next_step.is_empty() {
            details.set_help(vec![tonic_types::HelpLink::new(truncate(&next_step), "")]);
        }
        Self::with_error_details(code, truncate(&message), details)
    }
}

/// Converts the status that another node returned for a forwarded call, so that the original caller gets the same error.
pub(crate) fn to_api_error(status: Status) -> ApiError {
    let info = status.get_details_error_info();
    let (reason, mut metadata) = info.map_or_else(Default::default, |info| (info.reason, info.metadata));
    let kind =
        CODES.iter().find(|(_, code)| *code == status.code()).map_or(Kind::Unavailable, |(kind, _)| *kind);
    let cluster_ms = metadata.get(stratavore_proto::CLUSTER_TIME).and_then(|ms| ms.parse().ok());
    ApiError::Relayed(Box::new(Refusal {
        kind,
        reason: reason.into(),
        message: status.message().to_owned(),
        next: metadata.remove(NEXT_STEP).unwrap_or_default(),
        field: metadata.remove(FIELD).unwrap_or_default(),
        cluster_time: cluster_ms.map(Millis),
    }))
}

fn truncate(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

/// Converts the state machine's rejection of a command to the status that the caller receives.
#[must_use]
pub fn status_for_rejection(rejected: Rejected) -> Status {
    ApiError::from(rejected).into()
}

#[cfg(test)]
mod tests {
    use stratavore_model::Code as Reason;

    use super::*;

    #[test]
    fn every_reason_arrives_as_error_info_with_its_next_step() {
        for reason in Reason::ALL {
            let rejected = Rejected::new(*reason, "what happened", "what to do").with_field("name");
            let status = Status::from(ApiError::from(rejected));
            let info = status.get_details_error_info().unwrap();
            assert_eq!(info.reason, reason.as_str());
            assert_eq!(info.domain, DOMAIN);
            assert_eq!(info.metadata["next_step"], "what to do");
            assert_eq!(info.metadata["field"], "name");
            assert_eq!(status.message(), "what happened");
            assert_ne!(status.code(), Code::Unknown);
            let relayed_status = Status::from(to_api_error(status.clone()));
            let relayed_info = relayed_status.get_details_error_info().unwrap();
            assert_eq!((relayed_info.reason, relayed_info.metadata), (info.reason, info.metadata));
            assert_eq!((relayed_status.code(), relayed_status.message()), (status.code(), status.message()));
        }
    }

    #[test]
    fn a_huge_message_still_fits_the_headers() {
        let rejected = Rejected::bad_argument("f", "x".repeat(1 << 20), "y".repeat(1 << 20));
        let status = Status::from(ApiError::from(rejected));
        assert!(status.details().len() + status.message().len() < 12 * 1024);
    }
}
