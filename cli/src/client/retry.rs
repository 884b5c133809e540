//! What to do after a call that did not succeed. Pure: an attempt and the time in, a decision out.
//!
//! Exit 7 means that no node replied; a node that replied "not now" is retried until the timeout, and then it is exit 8, because the
//! outcome of a change may be unknown.

use std::time::Duration;

use tonic::{Code, Status};

use super::clock;
use crate::errors::{self, Exit, Failure};

/// Changes: long enough for an election and a restart by the supervisor.
const MUTATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Reads: long enough for an election; a user is waiting.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to keep trying to reopen a stream that was open; the user watching it can stop at any time.
const RESUME_TIMEOUT: Duration = Duration::from_secs(600);

/// A read is retried for this long when no node replies: the restart of a one-node cluster takes less.
const READ_WAIT_LIMIT: Duration = Duration::from_secs(1);

/// A change is retried for this long when no node replies: a one-node cluster whose node is being restarted looks like that.
const UNREACHED_TIMEOUT: Duration = Duration::from_secs(5);

/// A host out of contact is usually back after its agent's restart. Time that went by for other reasons does not count:
/// agents move after an election.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);

/// First pause between attempts; doubled each time.
const PAUSE_MIN: Duration = Duration::from_millis(25);

/// Longest pause between attempts.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// What kind of call it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Call {
    Read,
    /// A stream was open and was lost.
    Resume,
    /// A change, with the request id that makes its repetition harmless.
    Mutation {
        request_id: String,
    },
}

/// One attempt that did not succeed.
#[derive(Debug)]
pub(crate) enum Attempt {
    /// The node replied with a refusal.
    Refused(Status),
    /// The connection was lost after the request had been sent.
    Broken(String),
    /// The request reached no node.
    Unreached(String),
    /// Nothing came back in time.
    Overdue,
}

/// What follows.
#[derive(Debug)]
pub(crate) enum Decision {
    Again(Duration),
    Fail(Failure),
    /// Nothing has happened, and the only fault was this machine's clock: retry with a request id based on the cluster's time.
    Anew {
        cluster_ms: u64,
        refusal: Failure,
    },
}

/// The attempts of one call.
#[derive(Debug)]
pub(crate) struct Retry {
    call: Call,
    doing: String,
    timeout: Duration,
    pause: Duration,
    /// A node received the request, or replied.
    reached: bool,
    last: String,
    /// The end of the last attempt that failed for another reason than a host out of contact.
    host_awaited_since: Duration,
    /// What to do when no node replies.
    unreached_next: &'static str,
}

impl Retry {
    /// `timeout` is the user's, else the default of the call's kind.
    pub(crate) fn new(call: Call, doing: &str, timeout: Option<Duration>) -> Self {
        let default = match call {
            Call::Read => READ_TIMEOUT,
            Call::Resume => RESUME_TIMEOUT,
            Call::Mutation { .. } => MUTATION_TIMEOUT,
        };
        Self {
            call,
            doing: doing.to_owned(),
            timeout: timeout.unwrap_or(default),
            pause: PAUSE_MIN,
            reached: false,
            last: String::new(),
            host_awaited_since: Duration::ZERO,
            unreached_next: "",
        }
    }

    /// The next step when no node replies; empty for the general one.
    pub(crate) fn with_unreached_next(mut self, next: &'static str) -> Self {
        self.unreached_next = next;
        self
    }

    /// When the whole call is over.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Decides after an attempt that ended `elapsed` after the call began.
    pub(crate) fn after(&mut self, attempt: Attempt, elapsed: Duration) -> Decision {
        let host_is_away =
            matches!(&attempt, Attempt::Refused(status) if errors::reason_of(status) == "host_disconnected");
        if !host_is_away {
            self.host_awaited_since = elapsed;
        }
        let max_wait = match attempt {
            Attempt::Refused(status) => {
                if !is_transient(&status) {
                    let refusal = Failure::from_status(&status, &self.doing);
                    // On a retry, it is unknown whether the previous attempt took effect.
                    return match clock::told_by(&status).filter(|_| !self.reached) {
                        Some(cluster_ms) => Decision::Anew { cluster_ms, refusal },
                        None => Decision::Fail(refusal),
                    };
                }
                self.reached = true;
                if elapsed >= self.host_awaited_since + HOST_TIMEOUT {
                    return Decision::Fail(Failure::from_status(&status, &self.doing));
                }
                status.message().clone_into(&mut self.last);
                self.timeout
            }
            Attempt::Broken(why) => {
                self.reached = true;
                self.last = format!("the connection was lost: {why}");
                self.timeout
            }
            Attempt::Unreached(why) => {
                self.last = why;
                match self.call {
                    // A change already sent must not be left in doubt.
                    Call::Read if !self.reached => READ_WAIT_LIMIT.min(self.timeout),
                    Call::Mutation { .. } if !self.reached => UNREACHED_TIMEOUT.min(self.timeout),
                    _ => self.timeout,
                }
            }
            Attempt::Overdue => {
                self.reached = true;
                if self.last.is_empty() {
                    "the node did not answer in time".clone_into(&mut self.last);
                }
                self.timeout
            }
        };
        let pause = self.pause;
        self.pause = (pause * 2).min(PAUSE_MAX);
        if elapsed + pause < max_wait { Decision::Again(pause) } else { Decision::Fail(self.give_up()) }
    }

    fn give_up(&self) -> Failure {
        let error = format!("cannot {}", self.doing);
        if !self.reached {
            let failure = Failure::new(Exit::Unreachable, error);
            return failure.cause(format!("no node replied: {}", self.last)).next(self.unreached_next);
        }
        let waited = humantime::format_duration(self.timeout);
        match &self.call {
            Call::Read | Call::Resume => Failure::new(Exit::Timeout, error)
                .cause(format!("no answer within {waited}: {}", self.last))
                .next("stratavore status (answers without quorum too), or repeat with a longer --timeout"),
            Call::Mutation { request_id } => Failure::new(Exit::Timeout, error)
                .cause(format!("not confirmed within {waited}, the outcome is unknown: {}", self.last))
                .next(format!("repeat with --request-id {request_id}, which never does it twice")),
        }
    }
}

/// Whether the same request may well succeed in a moment.
fn is_transient(status: &Status) -> bool {
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded => true,
        // A change of leadership; other conflicts have a reason of their own.
        Code::Aborted => errors::reason_of(status).is_empty(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use tonic_types::{ErrorDetails, StatusExt};

    use super::*;

    const S: fn(u64) -> Duration = Duration::from_secs;

    fn mutation() -> Retry {
        Retry::new(Call::Mutation { request_id: "u".to_owned() }, "launch in demo", None)
    }

    fn exit(decision: Decision) -> Exit {
        match decision {
            Decision::Fail(failure) => failure.exit(),
            other => panic!("{other:?}"),
        }
    }

    fn again(decision: &Decision) -> bool {
        matches!(decision, Decision::Again(_))
    }

    #[test]
    fn a_question_to_nobody_fails_soon_with_7() {
        let mut retry = Retry::new(Call::Read, "x", None);
        assert!(again(&retry.after(Attempt::Unreached("refused".to_owned()), S(0))));
        assert_eq!(exit(retry.after(Attempt::Unreached("refused".to_owned()), S(1))), Exit::Unreachable);
    }

    #[test]
    fn a_change_to_nobody_waits_a_moment_and_fails_with_7() {
        let mut retry = mutation();
        assert!(again(&retry.after(Attempt::Unreached("refused".to_owned()), S(1))));
        assert_eq!(exit(retry.after(Attempt::Unreached("refused".to_owned()), S(5))), Exit::Unreachable);
    }

    #[test]
    fn a_change_that_was_sent_is_retried_to_the_end_and_fails_with_8() {
        let mut retry = mutation();
        assert!(again(&retry.after(Attempt::Broken("reset".to_owned()), S(0))));
        assert!(again(&retry.after(Attempt::Unreached("refused".to_owned()), S(20))));
        let Decision::Fail(failure) = retry.after(Attempt::Unreached("refused".to_owned()), S(30)) else {
            panic!()
        };
        assert_eq!(failure.exit(), Exit::Timeout);
        assert!(failure.render().contains("--request-id u"), "{}", failure.render());
    }

    #[test]
    fn a_lost_stream_is_opened_again_for_long() {
        let mut retry = Retry::new(Call::Resume, "x", None);
        assert!(again(&retry.after(Attempt::Unreached("refused".to_owned()), S(500))));
        assert_eq!(exit(retry.after(Attempt::Unreached("refused".to_owned()), S(600))), Exit::Unreachable);
    }

    #[test]
    fn no_quorum_is_retried_and_ends_in_8() {
        for call in [Call::Read, Call::Mutation { request_id: "u".to_owned() }] {
            let mut retry = Retry::new(call, "x", Some(S(3)));
            assert!(again(&retry.after(Attempt::Refused(Status::unavailable("no leader")), S(1))));
            assert_eq!(
                exit(retry.after(Attempt::Refused(Status::unavailable("no leader")), S(3))),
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
            assert_eq!(exit(mutation().after(Attempt::Refused(status), S(0))), code);
        }
    }

    #[test]
    fn only_a_first_attempt_is_made_anew_for_its_time() {
        let expired = || {
            let metadata = [(stratavore_proto::CLUSTER_TIME.to_owned(), "1700000000000".to_owned())];
            let details = ErrorDetails::with_error_info("request_id_expired", "stratavore", metadata);
            Attempt::Refused(Status::with_error_details(Code::FailedPrecondition, "x", details))
        };
        let anew = |decision| matches!(decision, Decision::Anew { cluster_ms: 1_700_000_000_000, .. });
        assert!(anew(mutation().after(expired(), S(0))));
        let mut unreached = mutation();
        unreached.after(Attempt::Unreached("refused".to_owned()), S(0));
        assert!(anew(unreached.after(expired(), S(1))), "nobody had got the request");
        for before in
            [Attempt::Broken(String::new()), Attempt::Overdue, Attempt::Refused(Status::unavailable("x"))]
        {
            let mut retry = mutation();
            retry.after(before, S(0));
            assert_eq!(exit(retry.after(expired(), S(1))), Exit::Conflict);
        }
    }

    #[test]
    fn pauses_grow_to_a_bound() {
        let mut retry = mutation();
        let mut last = Duration::ZERO;
        for _ in 0..10 {
            let Decision::Again(pause) = retry.after(Attempt::Broken(String::new()), S(0)) else { panic!() };
            assert!(pause >= last && pause <= PAUSE_MAX);
            last = pause;
        }
        assert_eq!(last, PAUSE_MAX);
    }

    #[test]
    fn an_election_does_not_use_up_the_wait_for_a_host() {
        use tonic_types::{ErrorDetails, StatusExt};
        let details = ErrorDetails::with_error_info("host_disconnected", "stratavore", []);
        let away = Status::with_error_details(Code::Unavailable, "not connected", details);
        let mut retry = Retry::new(Call::Read, "read", Some(Duration::from_secs(60)));
        let mut after = |status: &Status, seconds| {
            retry.after(Attempt::Refused(status.clone()), Duration::from_secs(seconds))
        };
        assert!(matches!(after(&Status::unavailable("no leader"), 6), Decision::Again(_)));
        assert!(matches!(after(&away, 7), Decision::Again(_)));
        assert!(matches!(after(&away, 10), Decision::Again(_)));
        assert!(matches!(after(&away, 11), Decision::Fail(failure) if failure.exit() == Exit::Unreachable));
    }
}
