//! The `--isolation` option, which chooses the Unix user that a runner runs as, and its conversions for requests and for output.

use clap::ValueEnum;
use stratavore_proto::v1;

/// `Process` runs a runner as the agent's user. `User` runs it under a separate account of the person who launched it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Isolation {
    Process,
    User,
}

/// Converts the option to the value of the protobuf enum.
pub(crate) fn to_proto(typed: Option<Isolation>) -> i32 {
    match typed {
        None => v1::Isolation::Unspecified,
        Some(Isolation::Process) => v1::Isolation::Process,
        Some(Isolation::User) => v1::Isolation::User,
    }
    .into()
}

/// Returns the text for JSON output, or `None` for the default, which the output omits.
pub(crate) fn non_default_name(isolation: v1::Isolation) -> Option<&'static str> {
    (isolation == v1::Isolation::User).then_some("user")
}
