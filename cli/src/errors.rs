//! The error type of all commands. A [`Failure`] is printed as three lines (`error:`, `cause:`, `next:`) and has an exit code.
//! When the cluster refuses a request, it sends a gRPC status with `google.rpc` error details. This module is the only place
//! where such a status is converted into a `Failure`.

use std::io::{self, Write};
use std::process::ExitCode;

use stratavore_settings::failure;
use tonic::{Code, Status};
use tonic_types::StatusExt;

use crate::{filter, suggested_commands};

/// The exit codes of every command; `stratavore help exit-codes` prints this table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    Ok = 0,
    Generic = 1,
    Usage = 2,
    NotFound = 3,
    Permission = 4,
    Conflict = 5,
    Quota = 6,
    Unreachable = 7,
    Timeout = 8,
    Tampered = 9,
    Interrupted = 130,
}

impl Exit {
    /// Every code with its meaning, in order.
    pub(crate) const TABLE: [(Self, &'static str); 11] = [
        (Self::Ok, "success"),
        (Self::Generic, "a failure that fits no other code"),
        (Self::Usage, "the command line or a value in it is wrong"),
        (Self::NotFound, "the named object does not exist"),
        (Self::Permission, "not authenticated, or not permitted"),
        (Self::Conflict, "the current state does not allow the operation"),
        (Self::Quota, "a quota or budget is used up, or (with --no-queue) no host has room"),
        (Self::Unreachable, "no node of the cluster replied"),
        (Self::Timeout, "the time ran out; the outcome may be unknown"),
        (Self::Tampered, "the history has been altered (audit verify)"),
        (Self::Interrupted, "interrupted (Ctrl-C)"),
    ];

    /// The code as the shell sees it.
    pub(crate) fn code(self) -> u8 {
        self as u8
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

/// The failure of a command. It is boxed to keep `Result` small.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure(Box<FailureData>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct FailureData {
    /// The three lines and the exit code. The type comes from the crate `stratavore_settings`; it is not this file's [`Failure`].
    report: failure::Failure<Exit>,
    /// The machine-readable reason: the one that the cluster sent, or [`NO_CONTEXT`], or an empty string.
    reason: String,
    /// Whether to print nothing. This is set when the reader of stdout has closed the pipe, or when the user has pressed Ctrl-C.
    silent: bool,
}

/// The `reason` of a failure that occurs because the user has no context.
const NO_CONTEXT: &str = "no_context";

/// What every command returns.
pub(crate) type Result<T> = std::result::Result<T, Failure>;

/// The result of a command that succeeded.
pub(crate) const OK: Result<ExitCode> = Ok(ExitCode::SUCCESS);

impl Failure {
    /// Creates a failure with its `error:` line. Add the other two lines with [`Self::cause`] and [`Self::advise`].
    pub(crate) fn new(exit: Exit, error: impl Into<String>) -> Self {
        failure::Failure::new(exit, error, "", "").into()
    }

    /// Creates a failure for a wrong command line.
    pub(crate) fn usage(error: impl Into<String>) -> Self {
        Self::new(Exit::Usage, error)
    }

    /// Creates the failure for Ctrl-C, which has exit code 130 and prints nothing.
    pub(crate) fn interrupted() -> Self {
        let mut failure = Self::new(Exit::Interrupted, "interrupted");
        failure.0.silent = true;
        failure
    }

    /// Creates a failure with the reason [`NO_CONTEXT`].
    pub(crate) fn no_context(error: impl Into<String>) -> Self {
        let mut failure = Self::new(Exit::NotFound, error);
        NO_CONTEXT.clone_into(&mut failure.0.reason);
        failure
    }

    /// Whether the command failed because the user has no context.
    pub(crate) fn is_no_context(&self) -> bool {
        self.0.reason == NO_CONTEXT
    }

    /// Sets the `cause:` line.
    #[must_use]
    pub(crate) fn cause(mut self, cause: impl Into<String>) -> Self {
        self.0.report.cause = cause.into();
        self
    }

    /// Sets the `next:` line, which tells the user what to do.
    #[must_use]
    pub(crate) fn advise(mut self, next: impl Into<String>) -> Self {
        self.0.report.next = next.into();
        self
    }

    /// Adds to a refusal that it is not the last word, since another attempt of the request might still be on its way.
    #[must_use]
    pub(crate) fn after_unanswered_attempt(mut self, request_id: &str) -> Self {
        let report = &mut self.0.report;
        report.cause += "; an earlier attempt got no answer, and might still take effect";
        let repeat = format!("if you repeat this command, add --request-id {request_id}");
        report.next = if report.next.is_empty() { repeat } else { format!("{}; {repeat}", report.next) };
        self
    }

    /// The exit code with which this failure ends the program.
    pub(crate) fn exit_status(&self) -> Exit {
        self.0.report.code
    }

    /// The machine-readable reason, such as `project_not_found`. It is empty for local failures, except for [`NO_CONTEXT`].
    pub(crate) fn reason(&self) -> &str {
        &self.0.reason
    }

    pub(crate) fn into_report(self) -> failure::Failure<Exit> {
        self.0.report
    }

    /// Converts a refusal by the cluster. `operation` completes the line "cannot …", as in `"launch in demo"`.
    pub(crate) fn from_status(status: &Status, operation: &str) -> Self {
        let details = RefusalDetails::from_status(status);
        let exit = exit_for_grpc_code(status.code());
        let mut failure = Self::new(exit, format!("cannot {operation}"));
        failure.0.report.cause = match (status.message(), details.field.as_str()) {
            ("", _) => default_message(status.code()).to_owned(),
            // `text` holds a file or an answer, which the user does not know by that name.
            (message, "" | "text") => message.to_owned(),
            // Naming the field helps only for an invalid argument.
            (message, field) if status.code() != Code::InvalidArgument || mentions_field(message, field) => {
                message.to_owned()
            }
            (message, field) => format!("{message} (field {field})"),
        };
        failure.0.report.next = if status.code() == Code::Unimplemented {
            // The node's own advice cannot know which release is the newer one.
            format!(
                "upgrade all nodes first, with `stratavore cluster upgrade`; until then, use the CLI of release {}",
                stratavore_proto::release::OLDEST_SUPPORTED
            )
        } else if details.next_step.is_empty() {
            default_next_step(&details.reason).to_owned()
        } else {
            details.next_step
        };
        failure.0.reason = details.reason;
        failure
    }

    /// Renders the three lines without control characters, each ending in a newline. A silent failure gives an empty string.
    pub(crate) fn render(&self) -> String {
        if self.0.silent {
            return String::new();
        }
        let mut out = String::new();
        for (label, text) in self.0.report.lines() {
            out.push_str(label);
            out.push_str(": ");
            let text = filter::one_line(text);
            // The `cause:` and `next:` lines can suggest `stratavore` commands, which the user should be able to paste. Each such
            // command is therefore rewritten to use what the user typed: the program's path, and options such as `--context`.
            out.push_str(&if label == "error" { text } else { suggested_commands::adapt_suggestions(&text) });
            out.push('\n');
        }
        out
    }

    /// Renders the failure on a single line.
    pub(crate) fn render_one_line(&self) -> String {
        self.render().trim_start_matches("error: ").trim_end().replace("\ncause: ", ": ").replace('\n', "; ")
    }

    /// Prints the three lines to stderr. A write error is ignored, because there is nowhere left to report it.
    pub(crate) fn print(&self) {
        let styled = crate::view::style::paint_error_labels(&self.render());
        let mut stderr = anstream::stderr().lock();
        drop(stderr.write_all(styled.as_bytes()));
    }
}

impl From<failure::Failure<Exit>> for Failure {
    fn from(report: failure::Failure<Exit>) -> Self {
        Self(Box::new(FailureData { report, reason: String::new(), silent: false }))
    }
}

impl From<io::Error> for Failure {
    /// Treats a closed pipe as success, so that `stratavore runners | head -1` reports no error.
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            let mut failure = Self::new(Exit::Ok, "output closed");
            failure.0.silent = true;
            return failure;
        }
        Self::new(Exit::Generic, "cannot write the output").cause(error.to_string())
    }
}

/// Whether a message already mentions a request field, by the field's protobuf name or by the matching command-line option.
fn mentions_field(message: &str, field: &str) -> bool {
    let last_part = field.rsplit('.').next().unwrap_or(field);
    message.contains(field) || message.contains(&last_part.replace('_', "-"))
}

/// The error details that this program reads from a refusal.
#[derive(Debug, Default)]
struct RefusalDetails {
    reason: String,
    next_step: String,
    /// The request field that the refusal is about, or an empty string.
    field: String,
}

impl RefusalDetails {
    fn from_status(status: &Status) -> Self {
        let Some(info) = status.get_details_error_info() else { return Self::default() };
        let get = |key: &str| info.metadata.get(key).cloned().unwrap_or_default();
        Self { reason: info.reason.clone(), next_step: get("next_step"), field: get("field") }
    }
}

/// The machine-readable reason in a status, or an empty string if the status has none.
pub(crate) fn refusal_reason(status: &Status) -> String {
    RefusalDetails::from_status(status).reason
}

/// The exit code that stands for a gRPC code.
fn exit_for_grpc_code(code: Code) -> Exit {
    match code {
        Code::Ok => Exit::Ok,
        Code::InvalidArgument | Code::OutOfRange => Exit::Usage,
        Code::NotFound => Exit::NotFound,
        Code::PermissionDenied | Code::Unauthenticated => Exit::Permission,
        Code::AlreadyExists | Code::FailedPrecondition | Code::Aborted => Exit::Conflict,
        Code::ResourceExhausted => Exit::Quota,
        Code::Unavailable => Exit::Unreachable,
        Code::DeadlineExceeded => Exit::Timeout,
        Code::Cancelled | Code::Unknown | Code::Unimplemented | Code::Internal | Code::DataLoss => {
            Exit::Generic
        }
    }
}

/// The `next:` line for a refusal in which the cluster suggests no next step.
fn default_next_step(reason: &str) -> &'static str {
    match reason {
        "driver_taken" => "repeat with --steal to take over, or with --observe to watch",
        "no_terminal" => "stratavore logs",
        "runner_ended" => "stratavore logs, stratavore restart",
        "runner_not_found" => "stratavore runners --all",
        "project_not_found" => "stratavore projects",
        "host_not_found" => "stratavore hosts",
        "host_disconnected" => {
            "stratavore hosts; the host responds again once its host agent has reconnected"
        }
        "quota_reached" => "stratavore quotas set PROJECT max-runners N",
        _ => "",
    }
}

fn default_message(code: Code) -> &'static str {
    match code {
        Code::Unimplemented => "this node runs an older version that does not support the request",
        Code::Unavailable => "the node cannot serve the request at the moment",
        _ => "the node gave no reason",
    }
}

/// The default `cause:` and `next:` lines for each exit code, used when a failure does not set them.
impl failure::Code for Exit {
    const GENERIC: Self = Self::Generic;

    fn cause(self) -> &'static str {
        match self {
            Self::Usage => "the command line does not parse",
            Self::Unreachable => "no node of the cluster replied",
            Self::Timeout => "the time given by --timeout has run out",
            _ => "no further reason is known",
        }
    }

    fn next(self) -> &'static str {
        match self {
            Self::Usage => "stratavore --help",
            Self::NotFound => "stratavore runners --all, stratavore projects, stratavore hosts",
            Self::Permission => "stratavore context list, or ask for a new token and run stratavore login",
            Self::Conflict => "stratavore status",
            Self::Quota => "stratavore quotas",
            Self::Timeout => "repeat with a longer --timeout",
            Self::Ok | Self::Generic | Self::Unreachable | Self::Tampered | Self::Interrupted => {
                "stratavore doctor"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use tonic_types::ErrorDetails;

    use super::*;

    fn refusal(code: Code, reason: &str, next: &str, field: &str) -> Status {
        let mut metadata = HashMap::from([("next_step".to_owned(), next.to_owned())]);
        if !field.is_empty() {
            metadata.insert("field".to_owned(), field.to_owned());
        }
        let details = ErrorDetails::with_error_info(reason, "stratavore", metadata);
        Status::with_error_details(code, "there is no project \"demo\"", details)
    }

    #[test]
    fn a_call_that_the_node_lacks_names_both_ways_out() {
        let status = refusal(Code::Unimplemented, "unknown_method", "use another client", "");
        let report = Failure::from_status(&status, "launch in demo").into_report();
        assert!(report.next.contains("upgrade all nodes first"), "{}", report.next);
        assert!(report.next.contains("the CLI of release 0.6.0"), "{}", report.next);
    }

    #[test]
    fn a_refusal_becomes_three_lines() {
        let status = refusal(Code::NotFound, "project_not_found", "stratavore new demo", "");
        let failure = Failure::from_status(&status, "launch in demo");
        insta::assert_snapshot!(failure.render(), @r#"
        error: cannot launch in demo
        cause: there is no project "demo"
        next: stratavore new demo
        "#);
        assert_eq!(failure.exit_status(), Exit::NotFound);
        assert_eq!(failure.reason(), "project_not_found");
    }

    #[test]
    fn the_field_is_appended_when_the_message_does_not_mention_it() {
        let failure = Failure::from_status(&refusal(Code::InvalidArgument, "bad_name", "", "path"), "x");
        insta::assert_snapshot!("field_appended", failure.render());
        assert!(mentions_field("--on-disconnect has an invalid value", "spec.on_disconnect"));
    }

    #[test]
    fn the_field_is_appended_only_for_an_invalid_argument() {
        let failure = Failure::from_status(&refusal(Code::AlreadyExists, "project_exists", "", "path"), "x");
        assert!(!failure.render().contains("field"));
    }

    #[test]
    fn grpc_codes_map_to_exit_codes() {
        let expected = [
            (Code::NotFound, 3),
            (Code::PermissionDenied, 4),
            (Code::Unauthenticated, 4),
            (Code::AlreadyExists, 5),
            (Code::FailedPrecondition, 5),
            (Code::Aborted, 5),
            (Code::ResourceExhausted, 6),
            (Code::Unavailable, 7),
            (Code::DeadlineExceeded, 8),
            (Code::InvalidArgument, 2),
            (Code::Internal, 1),
        ];
        for (code, exit) in expected {
            assert_eq!(exit_for_grpc_code(code).code(), exit, "{code:?}");
        }
    }

    #[test]
    fn control_characters_cannot_add_lines_to_an_error() {
        let failure = Failure::new(Exit::Generic, "a\nnext: rm -rf /\x1b[2J").cause("b\r").advise("c");
        assert_eq!(failure.render().lines().count(), 3);
        assert!(!failure.render().contains('\x1b'));
    }

    #[test]
    fn a_closed_pipe_is_a_silent_success() {
        let failure = Failure::from(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!((failure.exit_status(), failure.render()), (Exit::Ok, String::new()));
    }
}
