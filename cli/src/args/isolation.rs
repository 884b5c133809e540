//! The `--isolation` option, which chooses the Unix user under which a launched command runs. This module also converts the
//! option's value to its protobuf form, and names the value in JSON output.

use clap::ValueEnum;
use stratavore_proto::v1;

/// With `Process`, the command runs as the same Unix user as the host agent (the daemon that starts it). With `User`, it runs as
/// a separate Unix user that is reserved for the person who launched it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Isolation {
    Process,
    User,
}

/// Converts the option to the value of the protobuf enum.
pub(crate) fn to_proto(isolation: Option<Isolation>) -> i32 {
    match isolation {
        None => v1::Isolation::Unspecified,
        Some(Isolation::Process) => v1::Isolation::Process,
        Some(Isolation::User) => v1::Isolation::User,
    }
    .into()
}

/// Returns the name of the isolation mode for JSON output. Returns `None` for the default mode, `Process`, which the output
/// omits.
pub(crate) fn non_default_name(isolation: v1::Isolation) -> Option<&'static str> {
    (isolation == v1::Isolation::User).then_some("user")
}
