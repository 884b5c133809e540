//! Converts a runner's isolation between API messages and the model. With `Process` the runner runs under the agent's Unix account, and
//! with `User` under an account of the person who launched it.

use stratavore_model::isolation::ALWAYS_FEATURE;
use stratavore_model::{HostRecord, Isolation, Rejected, RunnerSpec};
use stratavore_proto::v1;

/// Returns the API's enum number. `Process` becomes "unspecified", so that a client can launch a returned spec again even if the project
/// requires `User` by then.
pub(crate) const fn to_proto(isolation: Isolation) -> i32 {
    match isolation {
        Isolation::Process => v1::Isolation::Unspecified as i32,
        Isolation::User => v1::Isolation::User as i32,
    }
}

/// Returns the isolation that a runner actually has, which is `User` on a host that isolates all runners, whatever the spec says.
pub(crate) fn in_effect(spec: &RunnerSpec, host: Option<&HostRecord>) -> i32 {
    let always = host.is_some_and(|host| host.features.iter().any(|feature| feature == ALWAYS_FEATURE));
    // `true` converts to `User`, which is greater than `Process`.
    to_proto(spec.isolation.max(always.into()))
}

/// Parses the API's enum number. Returns `None` for "unspecified". `field` names the request field in the error.
pub(crate) fn of(field: &str, number: i32) -> Result<Option<Isolation>, Rejected> {
    match v1::Isolation::try_from(number) {
        Ok(v1::Isolation::Unspecified) => Ok(None),
        Ok(v1::Isolation::Process) => Ok(Some(Isolation::Process)),
        Ok(v1::Isolation::User) => Ok(Some(Isolation::User)),
        Err(_) => Err(super::runner::unknown_choice(field, number)),
    }
}
