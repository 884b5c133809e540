//! Decides whether to retry a call to the cluster after a failed attempt. [`Retry`] does no I/O and reads no clock: the client
//! passes in the failure and the elapsed time.
//!
//! If no node ever received the request, the command fails with exit code 7 (unreachable). If a node was temporarily
//! unavailable or its reply was lost, the call is retried until the timeout. The command then fails with exit code 8 (timeout),
//! which tells the user that the request might have taken effect.

use std::time::Duration;

use stratavore_settings::backoff::Backoff;
use tonic::{Code, Status};

use super::clock;
use crate::errors::{self, Exit, Failure};

/// The default timeout of a mutation, a call that changes the cluster's state. It is long enough for a leader election and for
/// the restart of a node.
const MUTATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The default timeout of a read. It is long enough for a leader election, but short because a user is waiting.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The default timeout for reopening a lost stream. It can be long, because the user who is watching the stream can interrupt
/// the command at any time.
const RESUME_TIMEOUT: Duration = Duration::from_secs(600);

/// How long a read is retried if no attempt has reached a node. This is enough for the only node of a cluster to restart.
const UNREACHED_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a mutation is retried if no attempt has reached a node. This too allows for a restart of a cluster's only node.
const UNREACHED_MUTATION_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a call is retried while the host that it needs is disconnected from the cluster. Usually the host agent is only
/// restarting. The timeout counts from the last failure of any other kind, so that time spent on a leader election does not use
/// it up.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);

/// First pause between attempts; doubled each time.
const PAUSE_MIN: Duration = Duration::from_millis(25);

/// Longest pause between attempts.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// What kind of call it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Call {
    Read,
    /// Reopens a stream that was lost.
    Resume,
    /// Changes the cluster's state. The cluster applies a request id only once, so a retry is harmless. The id is empty for a call that is harmless to repeat without one.
    Mutation {
        request_id: String,
    },
}

/// How one attempt failed.
#[derive(Debug)]
pub(crate) enum FailedAttempt {
    /// The node replied with a refusal.
    Refused(Status),
    /// The connection was lost after the request had been sent.
    Broken(String),
    /// The request reached no node.
    Unreached(String),
    /// No reply arrived in time.
    TimedOut,
}

/// What the client does after a failed attempt.
#[derive(Debug)]
pub(crate) enum Decision {
    /// Retry after this pause.
    RetryAfter(Duration),
    Fail(Failure),
    /// The request has had no effect. A request id contains a timestamp, and the cluster refused this id only because this
    /// machine's clock differs too much from the cluster's. The client can safely retry with a new id that contains the cluster's
    /// time, `cluster_ms`.
    RetryWithNewId {
        cluster_ms: u64,
        refusal: Failure,
    },
}

/// The retry state of one call.
#[derive(Debug)]
pub(crate) struct Retry {
    call: Call,
    /// What the call does. It completes the error message "cannot …".
    operation: String,
    timeout: Duration,
    backoff: Backoff,
    /// Whether any attempt might have reached a node.
    might_have_reached_node: bool,
    /// Whether a node might still hold an attempt that it has not answered.
    has_unanswered_attempt: bool,
    last_error: String,
    /// The elapsed time at the last failure that was not caused by a disconnected host. [`HOST_TIMEOUT`] counts from here.
    host_timeout_start: Duration,
    /// The advice that the error message gives when no node replies.
    unreachable_advice: &'static str,
}

impl Retry {
    /// `timeout` is the user's `--timeout`. Without it, the default for the kind of call applies.
    pub(crate) fn new(call: Call, operation: &str, timeout: Option<Duration>) -> Self {
        let default = match call {
            Call::Read => READ_TIMEOUT,
            Call::Resume => RESUME_TIMEOUT,
            Call::Mutation { .. } => MUTATION_TIMEOUT,
        };
        Self {
            call,
            operation: operation.to_owned(),
            timeout: timeout.unwrap_or(default),
            backoff: Backoff::new(PAUSE_MIN, PAUSE_MAX),
            might_have_reached_node: false,
            has_unanswered_attempt: false,
            last_error: String::new(),
            host_timeout_start: Duration::ZERO,
            unreachable_advice: "",
        }
    }

    /// Sets the advice that the error message gives when no node replies. An empty string selects the default advice.
    pub(crate) fn with_unreachable_advice(mut self, advice: &'static str) -> Self {
        self.unreachable_advice = advice;
        self
    }

    /// The time limit for all attempts together.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Decides what to do after a failed attempt. `elapsed` is the time since the call began.
    pub(crate) fn decide_after(&mut self, attempt: FailedAttempt, elapsed: Duration) -> Decision {
        let host_is_disconnected = matches!(&attempt, FailedAttempt::Refused(status) if errors::refusal_reason(status) == "host_disconnected");
        if !host_is_disconnected {
            self.host_timeout_start = elapsed;
        }
        self.has_unanswered_attempt |= matches!(attempt, FailedAttempt::Broken(_) | FailedAttempt::TimedOut);
        let time_limit = match attempt {
            FailedAttempt::Refused(status) => {
                if !is_transient(&status) {
                    let refusal = self.refusal(&status);
                    // A refusal contains the cluster's time if it objects to the timestamp in the request id. A new id cures
                    // that. But if an earlier attempt reached a node, the request might have taken effect, and a new id would
                    // apply it twice.
                    return match clock::cluster_time_from_refusal(&status)
                        .filter(|_| !self.might_have_reached_node)
                    {
                        Some(cluster_ms) => Decision::RetryWithNewId { cluster_ms, refusal },
                        None => Decision::Fail(refusal),
                    };
                }
                self.might_have_reached_node = true;
                // Give up if the host has been disconnected for too long. No other failure can trigger this timeout, because for
                // those `host_timeout_start` was set to `elapsed` above.
                if elapsed >= self.host_timeout_start + HOST_TIMEOUT {
                    return Decision::Fail(Failure::from_status(&status, &self.operation));
                }
                status.message().clone_into(&mut self.last_error);
                self.timeout
            }
            FailedAttempt::Broken(cause) => {
                self.might_have_reached_node = true;
                self.last_error = format!("the connection was lost: {cause}");
                self.timeout
            }
            FailedAttempt::Unreached(cause) => {
                self.last_error = cause;
                match self.call {
                    // The short timeouts apply only if no attempt has reached a node. Otherwise keep trying, in order to learn
                    // the outcome.
                    Call::Read if !self.might_have_reached_node => UNREACHED_READ_TIMEOUT.min(self.timeout),
                    Call::Mutation { .. } if !self.might_have_reached_node => {
                        UNREACHED_MUTATION_TIMEOUT.min(self.timeout)
                    }
                    _ => self.timeout,
                }
            }
            FailedAttempt::TimedOut => {
                self.might_have_reached_node = true;
                if self.last_error.is_empty() {
                    "the node did not answer in time".clone_into(&mut self.last_error);
                }
                self.timeout
            }
        };
        let pause = self.backoff.next_pause();
        if elapsed + pause < time_limit {
            Decision::RetryAfter(pause)
        } else {
            Decision::Fail(self.give_up())
        }
    }

    fn refusal(&self, status: &Status) -> Failure {
        let refusal = Failure::from_status(status, &self.operation);
        match &self.call {
            Call::Mutation { request_id } if self.has_unanswered_attempt && !request_id.is_empty() => {
                refusal.after_unanswered_attempt(request_id)
            }
            _ => refusal,
        }
    }

    fn give_up(&self) -> Failure {
        let error = format!("cannot {}", self.operation);
        if !self.might_have_reached_node {
            let failure = Failure::new(Exit::Unreachable, error);
            return failure
                .cause(format!("no node replied: {}", self.last_error))
                .advise(self.unreachable_advice);
        }
        let waited = humantime::format_duration(self.timeout);
        match &self.call {
            Call::Mutation { request_id } if request_id.is_empty() => Failure::new(Exit::Timeout, error)
                .cause(format!("no answer within {waited}: {}", self.last_error))
                .advise("stratavore doctor, or repeat with a longer --timeout"),
            Call::Read | Call::Resume => Failure::new(Exit::Timeout, error)
                .cause(format!("no answer within {waited}: {}", self.last_error))
                .advise("stratavore status (works even without a quorum), or repeat with a longer --timeout"),
            Call::Mutation { request_id } => Failure::new(Exit::Timeout, error)
                .cause(format!("not confirmed within {waited}, the outcome is unknown: {}", self.last_error))
                .advise(format!(
                    "repeat with --request-id {request_id}; the request then takes effect at most once"
                )),
        }
    }
}

/// Whether the same request is likely to succeed shortly.
fn is_transient(status: &Status) -> bool {
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded => true,
        // A node that sends `Aborted` for a lasting conflict, such as a reused request id, puts a machine-readable reason in the
        // error details. An `Aborted` without such a reason is assumed to be temporary, like a change of leader.
        Code::Aborted => errors::refusal_reason(status).is_empty(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use tonic_types::{ErrorDetails, StatusExt};

    use super::*;

    fn secs(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn retry_for_mutation() -> Retry {
        Retry::new(Call::Mutation { request_id: "u".to_owned() }, "launch in demo", None)
    }

    fn exit_code(decision: Decision) -> Exit {
        match decision {
            Decision::Fail(failure) => failure.exit_status(),
            other => panic!("{other:?}"),
        }
    }

    fn is_retry(decision: &Decision) -> bool {
        matches!(decision, Decision::RetryAfter(_))
    }

    #[test]
    fn a_read_that_reaches_no_node_fails_soon_as_unreachable() {
        let mut retry = Retry::new(Call::Read, "x", None);
        assert!(is_retry(&retry.decide_after(FailedAttempt::Unreached("refused".to_owned()), secs(0))));
        assert_eq!(
            exit_code(retry.decide_after(FailedAttempt::Unreached("refused".to_owned()), secs(1))),
            Exit::Unreachable
        );
    }

    #[test]
    fn a_mutation_that_reaches_no_node_is_retried_briefly() {
        let mut retry = retry_for_mutation();
        assert!(is_retry(&retry.decide_after(FailedAttempt::Unreached("refused".to_owned()), secs(1))));
        assert_eq!(
            exit_code(retry.decide_after(FailedAttempt::Unreached("refused".to_owned()), secs(5))),
            Exit::Unreachable
        );
    }

    #[test]
    fn a_mutation_that_was_sent_is_retried_until_the_timeout() {
        let mut retry = retry_for_mutation();
        assert!(is_retry(&retry.decide_after(FailedAttempt::Broken("reset".to_owned()), secs(0))));
        assert!(is_retry(&retry.decide_after(FailedAttempt::Unreached("refused".to_owned()), secs(20))));
        let Decision::Fail(failure) =
            retry.decide_after(FailedAttempt::Unreached("refused".to_owned()), secs(30))
        else {
            panic!()
        };
        assert_eq!(failure.exit_status(), Exit::Timeout);
        assert!(failure.render().contains("--request-id u"), "{}", failure.render());
    }

    #[test]
    fn reopening_a_lost_stream_is_retried_for_ten_minutes() {
        let mut retry = Retry::new(Call::Resume, "x", None);
        assert!(is_retry(&retry.decide_after(FailedAttempt::Unreached("refused".to_owned()), secs(500))));
        assert_eq!(
            exit_code(retry.decide_after(FailedAttempt::Unreached("refused".to_owned()), secs(600))),
            Exit::Unreachable
        );
    }

    #[test]
    fn a_call_without_quorum_is_retried_until_the_timeout() {
        for call in [Call::Read, Call::Mutation { request_id: "u".to_owned() }] {
            let mut retry = Retry::new(call, "x", Some(secs(3)));
            assert!(is_retry(
                &retry.decide_after(FailedAttempt::Refused(Status::unavailable("no leader")), secs(1))
            ));
            assert_eq!(
                exit_code(
                    retry.decide_after(FailedAttempt::Refused(Status::unavailable("no leader")), secs(3))
                ),
                Exit::Timeout
            );
        }
    }

    #[test]
    fn permanent_refusals_are_not_retried() {
        for (status, code) in [
            (Status::not_found("x"), Exit::NotFound),
            (Status::permission_denied("x"), Exit::Permission),
            (Status::already_exists("x"), Exit::Conflict),
            (Status::resource_exhausted("x"), Exit::Quota),
            (Status::invalid_argument("x"), Exit::Usage),
        ] {
            assert_eq!(
                exit_code(retry_for_mutation().decide_after(FailedAttempt::Refused(status), secs(0))),
                code
            );
        }
    }

    #[test]
    fn clock_skew_replaces_the_request_id_only_if_no_node_was_reached_before() {
        let expired = || {
            let metadata = [(stratavore_proto::CLUSTER_TIME.to_owned(), "1700000000000".to_owned())];
            let details = ErrorDetails::with_error_info("request_id_expired", "stratavore", metadata);
            FailedAttempt::Refused(Status::with_error_details(Code::FailedPrecondition, "x", details))
        };
        let gets_new_id =
            |decision| matches!(decision, Decision::RetryWithNewId { cluster_ms: 1_700_000_000_000, .. });
        assert!(gets_new_id(retry_for_mutation().decide_after(expired(), secs(0))));
        let mut unreached = retry_for_mutation();
        unreached.decide_after(FailedAttempt::Unreached("refused".to_owned()), secs(0));
        assert!(gets_new_id(unreached.decide_after(expired(), secs(1))), "no node had received the request");
        for earlier_attempt in [
            FailedAttempt::Broken(String::new()),
            FailedAttempt::TimedOut,
            FailedAttempt::Refused(Status::unavailable("x")),
        ] {
            let mut retry = retry_for_mutation();
            retry.decide_after(earlier_attempt, secs(0));
            assert_eq!(exit_code(retry.decide_after(expired(), secs(1))), Exit::Conflict);
        }
    }

    #[test]
    fn p25_a_refusal_says_so_if_an_unanswered_attempt_might_still_take_effect() {
        for (earlier, is_in_doubt) in [
            (FailedAttempt::TimedOut, true),
            (FailedAttempt::Broken(String::new()), true),
            (FailedAttempt::Unreached(String::new()), false),
            (FailedAttempt::Refused(Status::unavailable("no leader")), false),
        ] {
            let mut retry = retry_for_mutation();
            retry.decide_after(earlier, secs(0));
            let refused = FailedAttempt::Refused(Status::already_exists("x"));
            let Decision::Fail(failure) = retry.decide_after(refused, secs(1)) else { panic!() };
            assert_eq!(failure.exit_status(), Exit::Conflict);
            assert_eq!(failure.render().contains("--request-id u"), is_in_doubt, "{}", failure.render());
        }
    }

    #[test]
    fn pauses_grow_to_a_bound() {
        let mut retry = retry_for_mutation();
        let mut previous = Duration::ZERO;
        for _ in 0..10 {
            let Decision::RetryAfter(pause) =
                retry.decide_after(FailedAttempt::Broken(String::new()), secs(0))
            else {
                panic!()
            };
            assert!(pause >= previous && pause <= PAUSE_MAX);
            previous = pause;
        }
        assert_eq!(previous, PAUSE_MAX);
    }

    #[test]
    fn an_election_does_not_use_up_the_wait_for_a_host() {
        use tonic_types::{ErrorDetails, StatusExt};
        let details = ErrorDetails::with_error_info("host_disconnected", "stratavore", []);
        let disconnected = Status::with_error_details(Code::Unavailable, "not connected", details);
        let mut retry = Retry::new(Call::Read, "read", Some(Duration::from_secs(60)));
        let mut decide = |status: &Status, seconds| {
            retry.decide_after(FailedAttempt::Refused(status.clone()), Duration::from_secs(seconds))
        };
        assert!(matches!(decide(&Status::unavailable("no leader"), 6), Decision::RetryAfter(_)));
        assert!(matches!(decide(&disconnected, 7), Decision::RetryAfter(_)));
        assert!(matches!(decide(&disconnected, 10), Decision::RetryAfter(_)));
        assert!(
            matches!(decide(&disconnected, 11), Decision::Fail(failure) if failure.exit_status() == Exit::Unreachable)
        );
    }
}
