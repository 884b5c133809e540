//! Looks up the time zones that users name for projects, spending budgets and scheduled launches.

use jiff::tz::TimeZone;
use stratavore_model::Rejected;

/// Looks up a time zone. An empty name means UTC, which needs no time zone database.
pub(crate) fn find(name: &str) -> Result<TimeZone, Rejected> {
    if matches!(name, "" | "UTC") {
        return Ok(TimeZone::UTC);
    }
    TimeZone::get(name).map_err(|_| {
        let message =
            format!("the node does not know the time zone {:?}", name.chars().take(64).collect::<String>());
        Rejected::bad_argument(
            "time_zone",
            message,
            "use a name such as Europe/Berlin, and check that the package tzdata is installed on the nodes",
        )
    })
}

/// Returns `name` as the time zone database spells it, or an error if the time zone is unknown. An empty name stays empty.
pub(crate) fn canonical_name(name: &str) -> Result<String, Rejected> {
    let zone = find(name)?;
    Ok(zone.iana_name().filter(|_| !name.is_empty()).unwrap_or(name).to_owned())
}
