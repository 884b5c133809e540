//! Time zones by name, for projects, budgets and schedules.

use jiff::tz::TimeZone;
use stratavore_model::Rejected;

/// Looks up a time zone. An empty name means UTC, which needs no time zone database.
pub(crate) fn find(name: &str) -> Result<TimeZone, Rejected> {
    if matches!(name, "" | "UTC") {
        return Ok(TimeZone::UTC);
    }
    TimeZone::get(name).map_err(|_| {
        let message = format!("the node knows no time zone {:?}", name.chars().take(64).collect::<String>());
        Rejected::bad_argument(
            "time_zone",
            message,
            "name one like Europe/Berlin; the nodes need the package tzdata",
        )
    })
}

/// Returns the name as the time zone database spells it. An empty name stays empty.
pub(crate) fn canonical_name(name: &str) -> Result<String, Rejected> {
    let zone = find(name)?;
    Ok(zone.iana_name().filter(|_| !name.is_empty()).unwrap_or(name).to_owned())
}
