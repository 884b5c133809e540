//! Decides whether to retry a call to the cluster after a failed attempt. [`Retry`] does no I/O and reads no clock: the client
//! passes in the failure and the elapsed time.
//!
//! If no node ever received the request, the command fails with exit code 7 (unreachable). If a node was temporarily unavailable
//! or its reply was lost, the call is retried until the timeout. It then fails with exit code 8, because a change may have taken
//! effect.

use std::time::Duration;

use tonic::{Code, Status};

use super::clock;
use crate::errors::{self, Exit, Failure};

/// The default timeout of a mutation. It is long enough for a leader election and for the restart of a node.
const MUTATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The default timeout of a read. It is long enough for a leader election, but short because a user is waiting.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to keep trying to reopen a stream that was open; the user watching it can stop at any time.
const RESUME_TIMEOUT: Duration = Duration::from_secs(600);

/// A read is retried for this long when no node replies: the restart of a one-node cluster takes less.
const UNREACHED_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// A mutation is retried for this long when no node replies, because the only node of a cluster may be restarting.
const UNREACHED_MUTATION_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a call is retried while the host that it needs is disconnected, which usually lasts only until the host's agent has
/// restarted. Time lost to other errors is not counted, because agents need time to reconnect after an election.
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
    /// Changes the cluster's state. The cluster applies a request id only once, so a retry is harmless.
    Mutation {
        request_id: String,
    },
}

/// How one attempt failed.
#[derive(Debug)]
pub(crate) enum Attempt {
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
    /// The request has had no effect. A request id contains a timestamp, and this one was refused only because this machine's clock
    /// is wrong. The client may retry with an id that contains the cluster's time.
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
    /// The pause before the next attempt.
    pause: Duration,
    /// Whether any attempt may have reached a node.
    reached: bool,
    last_error: String,
    /// The elapsed time at the last failure that was not caused by a disconnected host. [`HOST_TIMEOUT`] counts from here.
    host_awaited_since: Duration,
    /// The next step that the error suggests when no node replies.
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
            pause: PAUSE_MIN,
            reached: false,
            last_error: String::new(),
            host_awaited_since: Duration::ZERO,
            unreachable_advice: "",
        }
    }

    /// Sets the next step that the error suggests when no node replies. An empty string selects the general advice.
    pub(crate) fn with_unreachable_advice(mut self, next: &'static str) -> Self {
        self.unreachable_advice = next;
        self
    }

    /// The time limit for all attempts together.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Decides after an attempt that ended `elapsed` after the call began.
    pub(crate) fn after(&mut self, attempt: Attempt, elapsed: Duration) -> Decision {
        let host_is_disconnected =
            matches!(&attempt, Attempt::Refused(status) if errors::reason_of(status) == "host_disconnected");
        if !host_is_disconnected {
            self.host_awaited_since = elapsed;
        }
        let max_wait = match attempt {
            Attempt::Refused(status) => {
                if !is_transient(&status) {
                    let refusal = Failure::from_status(&status, &self.operation);
                    // If an earlier attempt reached a node, it may have taken effect, so the request id must not be replaced.
                    return match clock::cluster_time_from_refusal(&status).filter(|_| !self.reached) {
                        Some(cluster_ms) => Decision::RetryWithNewId { cluster_ms, refusal },
                        None => Decision::Fail(refusal),
                    };
                }
                self.reached = true;
                // This can be true only while the host is disconnected, because every other failure has just reset `host_awaited_since`.
                if elapsed >= self.host_awaited_since + HOST_TIMEOUT {
                    return Decision::Fail(Failure::from_status(&status, &self.operation));
                }
                status.message().clone_into(&mut self.last_error);
                self.timeout
            }
            Attempt::Broken(why) => {
                self.reached = true;
                self.last_error = format!("the connection was lost: {why}");
                self.timeout
            }
            Attempt::Unreached(why) => {
                self.last_error = why;
                match self.call {
                    // The short limits apply only if nothing was sent. Otherwise keep trying, in order to learn the outcome.
                    Call::Read if !self.reached => UNREACHED_READ_TIMEOUT.min(self.timeout),
                    Call::Mutation { .. } if !self.reached => UNREACHED_MUTATION_TIMEOUT.min(self.timeout),
                    _ => self.timeout,
                }
            }
            Attempt::TimedOut => {
                self.reached = true;
                if self.last_error.is_empty() {
                    "the node did not answer in time".clone_into(&mut self.last_error);
                }
                self.timeout
            }
        };
        let pause = self.pause;
        self.pause = (pause * 2).min(PAUSE_MAX);
        if elapsed + pause < max_wait { Decision::RetryAfter(pause) } else { Decision::Fail(self.give_up()) }
    }

    fn give_up(&self) -> Failure {
        let error = format!("cannot {}", self.operation);
        if !self.reached {
            let failure = Failure::new(Exit::Unreachable, error);
            return failure
                .cause(format!("no node replied: {}", self.last_error))
                .next(self.unreachable_advice);
        }
        let waited = humantime::format_duration(self.timeout);
        match &self.call {
            Call::Read | Call::Resume => Failure::new(Exit::Timeout, error)
                .cause(format!("no answer within {waited}: {}", self.last_error))
                .next("stratavore status (answers without quorum too), or repeat with a longer --timeout"),
            Call::Mutation { request_id } => Failure::new(Exit::Timeout, error)
                .cause(format!("not confirmed within {waited}, the outcome is unknown: {}", self.last_error))
                .next(format!("repeat with --request-id {request_id}, which never does it twice")),
        }
    }
}

/// Whether the same request is likely to succeed shortly.
fn is_transient(status: &Status) -> bool {
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded => true,
        // `Aborted` without a reason means that the leader changed. Other conflicts carry a reason.
        Code::Aborted => errors::reason_of(status).is_empty(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use tonic_types::{ErrorDetails, StatusExt};

    use super::*;

    const SECS: fn(u64) -> Duration = Duration::from_secs;

    fn mutation() -> Retry {
        Retry::new(Call::Mutation { request_id: "u".to_owned() }, "launch in demo", None)
    }

    fn exit(decision: Decision) -> Exit {
        match decision {
            Decision::Fail(failure) => failure.exit(),
            other => panic!("{other:?}"),
        }
    }

    fn is_retry(decision: &Decision) -> bool {
        matches!(decision, Decision::RetryAfter(_))
    }

    #[test]
    fn a_read_that_reaches_no_node_fails_soon_as_unreachable() {
        let mut retry = Retry::new(Call::Read, "x", None);
        assert!(is_retry(&retry.after(Attempt::Unreached("refused".to_owned()), SECS(0))));
        assert_eq!(exit(retry.after(Attempt::Unreached("refused".to_owned()), SECS(1))), Exit::Unreachable);
    }

    #[test]
    fn a_mutation_that_reaches_no_node_is_retried_briefly() {
        let mut retry = mutation();
        assert!(is_retry(&retry.after(Attempt::Unreached("refused".to_owned()), SECS(1))));
        assert_eq!(exit(retry.after(Attempt::Unreached("refused".to_owned()), SECS(5))), Exit::Unreachable);
    }

    #[test]
    fn a_mutation_that_was_sent_is_retried_until_the_timeout() {
        let mut retry = mutation();
        assert!(is_retry(&retry.after(Attempt::Broken("reset".to_owned()), SECS(0))));
        assert!(is_retry(&retry.after(Attempt::Unreached("refused".to_owned()), SECS(20))));
        let Decision::Fail(failure) = retry.after(Attempt::Unreached("refused".to_owned()), SECS(30)) else {
            panic!()
        };
        assert_eq!(failure.exit(), Exit::Timeout);
        assert!(failure.render().contains("--request-id u"), "{}", failure.render());
    }

    #[test]
    fn reopening_a_lost_stream_is_retried_for_ten_minutes() {
        let mut retry = Retry::new(Call::Resume, "x", None);
        assert!(is_retry(&retry.after(Attempt::Unreached("refused".to_owned()), SECS(500))));
        assert_eq!(exit(retry.after(Attempt::Unreached("refused".to_owned()), SECS(600))), Exit::Unreachable);
    }

    #[test]
    fn a_call_without_quorum_is_retried_until_the_timeout() {
        for call in [Call::Read, Call::Mutation { request_id: "u".to_owned() }] {
            let mut retry = Retry::new(call, "x", Some(SECS(3)));
            assert!(is_retry(&retry.after(Attempt::Refused(Status::unavailable("no leader")), SECS(1))));
            assert_eq!(
                exit(retry.after(Attempt::Refused(Status::unavailable("no leader")), SECS(3))),
                Exit::Timeout
            );
        }
    }

    #[test]
    fn refusals_are_final() {
        for (status, code) in [
            (Status::not_found("x"), Exit::NotFound),
            (Status::permission_denied("x"), Exit::Permission),
            (Status::already_exists("x"), Exit::Conflict),
            (Status::resource_exhausted("x"), Exit::Quota),
            (Status::invalid_argument("x"), Exit::Usage),
        ] {
            assert_eq!(exit(mutation().after(Attempt::Refused(status), SECS(0))), code);
        }
    }

    #[test]
    fn clock_skew_replaces_the_request_id_only_if_no_node_was_reached_before() {
        let expired = || {
            let metadata = [(stratavore_proto::CLUSTER_TIME.to_owned(), "1700000000000".to_owned())];
            let details = ErrorDetails::with_error_info("request_id_expired", "stratavore", metadata);
            Attempt::Refused(Status::with_error_details(Code::FailedPrecondition, "x", details))
        };
        let gets_new_id =
            |decision| matches!(decision, Decision::RetryWithNewId { cluster_ms: 1_700_000_000_000, .. });
        assert!(gets_new_id(mutation().after(expired(), SECS(0))));
        let mut unreached = mutation();
        unreached.after(Attempt::Unreached("refused".to_owned()), SECS(0));
        assert!(gets_new_id(unreached.after(expired(), SECS(1))), "no node had received the request");
        for before in
            [Attempt::Broken(String::new()), Attempt::TimedOut, Attempt::Refused(Status::unavailable("x"))]
        {
            let mut retry = mutation();
            retry.after(before, SECS(0));
            assert_eq!(exit(retry.after(expired(), SECS(1))), Exit::Conflict);
        }
    }

    #[test]
    fn pauses_grow_to_a_bound() {
        let mut retry = mutation();
        let mut previous = Duration::ZERO;
        for _ in 0..10 {
            let Decision::RetryAfter(pause) = retry.after(Attempt::Broken(String::new()), SECS(0)) else {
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
        let mut after = |status: &Status, seconds| {
            retry.after(Attempt::Refused(status.clone()), Duration::from_secs(seconds))
        };
        assert!(matches!(after(&Status::unavailable("no leader"), 6), Decision::RetryAfter(_)));
        assert!(matches!(after(&disconnected, 7), Decision::RetryAfter(_)));
        assert!(matches!(after(&disconnected, 10), Decision::RetryAfter(_)));
        assert!(
            matches!(after(&disconnected, 11), Decision::Fail(failure) if failure.exit() == Exit::Unreachable)
        );
    }
}
