//! Conversions of isolation: which user account a runner runs as on its host.

use stratavore_model::isolation::ALWAYS_FEATURE;
use stratavore_model::{HostRecord, Isolation, Rejected, RunnerSpec};
use stratavore_proto::v1;

/// `process` is left unspecified, so that a spec that is sent back takes what its project requires by then.
pub(crate) const fn to_proto(isolation: Isolation) -> i32 {
    match isolation {
        Isolation::Process => v1::Isolation::Unspecified as i32,
        Isolation::User => v1::Isolation::User as i32,
    }
}

/// What a runner has on its host, which may be more than was asked for.
pub(crate) fn in_effect(spec: &RunnerSpec, host: Option<&HostRecord>) -> i32 {
    let always = host.is_some_and(|host| host.features.iter().any(|feature| feature == ALWAYS_FEATURE));
    to_proto(spec.isolation.max(always.into()))
}

/// None if it is unspecified.
pub(crate) fn of(field: &str, number: i32) -> Result<Option<Isolation>, Rejected> {
    match v1::Isolation::try_from(number) {
        Ok(v1::Isolation::Unspecified) => Ok(None),
        Ok(v1::Isolation::Process) => Ok(Some(Isolation::Process)),
        Ok(v1::Isolation::User) => Ok(Some(Isolation::User)),
        Err(_) => Err(super::runner::unknown_choice(field, number)),
    }
}
