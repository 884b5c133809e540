//! `--isolation`.

use clap::ValueEnum;
use stratavore_proto::v1;

/// As which user of its host a runner runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Isolation {
    Process,
    User,
}

/// As requests have it.
pub(crate) fn number(typed: Option<Isolation>) -> i32 {
    match typed {
        None => v1::Isolation::Unspecified,
        Some(Isolation::Process) => v1::Isolation::Process,
        Some(Isolation::User) => v1::Isolation::User,
    }
    .into()
}

/// As JSON has it: the default is left out.
pub(crate) fn word(isolation: v1::Isolation) -> Option<&'static str> {
    (isolation == v1::Isolation::User).then_some("user")
}
