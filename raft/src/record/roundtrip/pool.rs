//! Sample rows of a pool and an order. Their commands are in the stored log of version 7.

use stratavore_model::pool::{OrderRecord, OrderState, PoolRecord, PoolSettings, PoolWebhook, Trouble};
use stratavore_model::{HostFacts, Millis, Row, SecretBytes};

pub(super) fn sample_rows() -> [Row; 2] {
    let webhook =
        PoolWebhook { secret_url: SecretBytes::new(vec![1]), secret_token: SecretBytes::new(vec![2]) };
    let trouble = Trouble { count: 3, at: Millis(4), problem: "p".into(), output: "o".into() };
    let pool = PoolRecord {
        name: "p".parse().unwrap(),
        settings: PoolSettings {
            command: vec!["c".into()],
            webhook: Some(webhook),
            labels: super::labels(),
            min: 5,
            max: 6,
            slots: 7,
            idle_ms: 8,
            join_timeout_ms: 9,
        },
        revision: 10,
        is_closing: true,
        sample: Some(HostFacts { slots: 11, features: vec!["f".into()], ..HostFacts::default() }),
        trouble: trouble.clone(),
        unfit: Some(trouble.clone()),
    };
    let order = OrderRecord {
        id: super::token_id(),
        pool: pool.name.clone(),
        revision: 12,
        state: OrderState::Removing,
        host: Some(super::host_id()),
        ordered_at: Millis(13),
        deadline: Millis(14),
        has_twin: true,
        unsaved_session: Some("s".into()),
        trouble,
    };
    [pool.into(), order.into()]
}
