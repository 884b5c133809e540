//! Lets the host agent recover after it has reused a connection number.
//!
//! The agent numbers its connections to the cluster in ascending order. The cluster refuses a connection if it has already seen a
//! higher number from this host (rule P14 in docs/internals/protocol.md). That happens after the agent's data directory is restored from a
//! backup, because the agent's counter goes back too. The agent must then continue counting from the highest number that the
//! cluster has seen.

use stratavore_proto::v1;

/// If the connection was refused because its number was too low, returns the highest number that the cluster has seen. Otherwise
/// returns 0. `Refused` has no field for this number, so it is parsed from the end of the message text.
#[must_use]
pub fn highest_used_connection(refused: &v1::Refused) -> u64 {
    let last_word = refused.message.rsplit(' ').next().filter(|_| refused.code == "stale_connection");
    last_word.and_then(|number| number.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p14_a_refusal_names_the_highest_used_connection_number() {
        let message = "connection 3 is not the newest, 17".to_owned();
        let stale = v1::Refused { code: "stale_connection".into(), message, ..Default::default() };
        assert_eq!(highest_used_connection(&stale), 17);
        assert_eq!(highest_used_connection(&v1::Refused { code: "too_many".into(), ..stale }), 0);
    }
}
