//! Converts a runner's isolation between API messages and the model.

use stratavore_model::runner::isolation::FORCED_ISOLATION_FEATURE;
use stratavore_model::{HostRecord, Isolation, Rejected, RunnerSpec};
use stratavore_proto::v1;

/// Returns the API's enum number. A client can reuse a spec from the API to launch another runner. If the project has meanwhile
/// begun to require `User`, a launch with an explicit `Process` would be refused. So `Process` is returned as `Unspecified`.
pub(crate) const fn to_proto(isolation: Isolation) -> i32 {
    match isolation {
        Isolation::Process => v1::Isolation::Unspecified as i32,
        Isolation::User => v1::Isolation::User as i32,
        Isolation::Sandbox => v1::Isolation::Sandbox as i32,
        Isolation::Container => v1::Isolation::Container as i32,
    }
}

/// Like [`to_proto`], but it names `Process` too.
pub(crate) fn to_explicit_proto(isolation: Isolation) -> i32 {
    to_proto(isolation).max(v1::Isolation::Process.into())
}

/// Returns the API's enum number for the isolation that a runner actually has. A host can be set to apply `User` to all its
/// runners, whatever their specs say.
pub(crate) fn effective_to_proto(spec: &RunnerSpec, host: Option<&HostRecord>) -> i32 {
    let host_forces_user =
        host.is_some_and(|host| host.features.iter().any(|feature| feature == FORCED_ISOLATION_FEATURE));
    // `true` converts to `User` and `false` to `Process`. `max` picks the stricter isolation.
    to_proto(spec.isolation.max(host_forces_user.into()))
}

/// Parses the API's enum number. Returns `None` for `Unspecified`. `field` names the request field in the error.
pub(crate) fn from_proto(field: &str, number: i32) -> Result<Option<Isolation>, Rejected> {
    match v1::Isolation::try_from(number) {
        Ok(v1::Isolation::Unspecified) => Ok(None),
        Ok(v1::Isolation::Process) => Ok(Some(Isolation::Process)),
        Ok(v1::Isolation::User) => Ok(Some(Isolation::User)),
        Ok(v1::Isolation::Sandbox) => Ok(Some(Isolation::Sandbox)),
        Ok(v1::Isolation::Container) => Ok(Some(Isolation::Container)),
        Err(_) => Err(super::runner::unknown_choice_error(field, number)),
    }
}
