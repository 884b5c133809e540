//! Recovers from a reused connection number. The agent numbers its connections to the cluster, and the cluster refuses one whose number
//! is not the highest that it has seen from this host (rule P14 in docs/protocol.md). After the agent's data directory is restored from
//! a backup, the numbers that it would use next have been used before, so it must skip past them.

use stratavore_proto::v1;

/// The highest number that the cluster has seen, if that is why it refused the connection; else 0. The number is parsed from the end of
/// the message, because nodes of the first release report it only there.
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
