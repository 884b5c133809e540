//! Handles connection numbers that are already used. The cluster refuses one that is not the newest (P14); after the agent's directory
//! is restored, its next numbers have all been used before.

use stratavore_proto::v1;

/// The highest number that the cluster has seen, if that is why it refuses a hello; else 0. Nodes of the first release report it only at
/// the end of their message.
#[must_use]
pub fn used_connection(refused: &v1::Refused) -> u64 {
    let last = refused.message.rsplit(' ').next().filter(|_| refused.code == "stale_connection");
    last.and_then(|number| number.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p14_a_refusal_names_the_number_to_go_on_from() {
        let message = "connection 3 is not the newest, 17".to_owned();
        let stale = v1::Refused { code: "stale_connection".into(), message, ..Default::default() };
        assert_eq!(used_connection(&stale), 17);
        assert_eq!(used_connection(&v1::Refused { code: "too_many".into(), ..stale }), 0);
    }
}
