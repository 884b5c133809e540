//! Converts pools and orders to and from the API's messages.

use stratavore_model::command::SetPool;
use stratavore_model::pool::{HostUse, OrderRecord, OrderState, PoolRecord, PoolWebhook, Trouble, host_uses};
use stratavore_model::{Millis, Rejected, SecretBytes, State};
use stratavore_proto::v1;

use crate::convert::id;

/// The command and what it has printed can hold a provider's key, so they are left out unless `is_for_admin`.
pub(crate) fn to_proto(pool: &PoolRecord, state: &State, now: Millis, is_for_admin: bool) -> v1::Pool {
    let trouble_to_proto = |trouble: &Trouble| {
        (trouble.count > 0).then(|| v1::PoolTrouble {
            problem: trouble.problem.clone(),
            output: if is_for_admin { trouble.output.clone() } else { String::new() },
            failures: trouble.count,
            retry_at_unix_ms: id::millis_to_proto(now.plus(trouble.wait_ms(now))),
        })
    };
    let mut orders: Vec<_> = state.orders_of(&pool.name).collect();
    orders.sort_by_key(|order| order.ordered_at);
    let uses = host_uses(state, orders.iter().filter_map(|order| order.arrived_host(state)), now);
    let order_to_proto = |order: &OrderRecord| v1::PoolOrder {
        id: order.id.to_string(),
        state: order.state.as_str().into(),
        host: order.host.and_then(|id| state.host(id)).map(|host| host.name.to_string()).unwrap_or_default(),
        ordered_at_unix_ms: id::millis_to_proto(order.ordered_at),
        detail: describe(order, order.host.and_then(|id| uses.get(&id)), now),
        trouble: trouble_to_proto(&order.trouble),
    };
    let settings = &pool.settings;
    let url =
        settings.webhook.as_ref().filter(|_| is_for_admin).and_then(|webhook| {
            String::from_utf8_lossy(webhook.secret_url.reveal()).parse::<url::Url>().ok()
        });
    v1::Pool {
        name: pool.name.to_string(),
        command: if is_for_admin { settings.command.clone() } else { Vec::new() },
        webhook_origin: url.map(|url| url.origin().ascii_serialization()).unwrap_or_default(),
        labels: settings.labels.clone(),
        min: settings.min,
        max: settings.max,
        slots: settings.slots,
        idle_ms: settings.idle_ms,
        join_timeout_ms: settings.join_timeout_ms,
        closing: pool.is_closing,
        trouble: trouble_to_proto(&pool.trouble).or_else(|| {
            let retry_at_unix_ms = id::millis_to_proto(now.plus(pool.unfit_wait_ms(now)));
            Some(v1::PoolTrouble { retry_at_unix_ms, ..trouble_to_proto(pool.recent_unfit(now)?)? })
        }),
        orders: orders.into_iter().map(order_to_proto).collect(),
    }
}

fn describe(order: &OrderRecord, host_use: Option<&HostUse>, now: Millis) -> String {
    let detail = match (host_use, order.state) {
        (Some(HostUse::IdleSince(at)), _) => format!("idle for {} s", now.since(*at) / 1000),
        (Some(HostUse::Busy(why) | HostUse::Stuck(why)), _) => why.clone(),
        (None, OrderState::Ordered) => {
            format!("it has {} s left to connect", order.deadline.since(now).div_ceil(1000))
        }
        (None, _) => order.trouble.problem.clone(),
    };
    if order.has_twin { format!("{detail}; a second machine exists") } else { detail }
}

/// # Errors
/// `bad_name`.
pub(crate) fn set_pool(request: v1::SetPoolRequest) -> Result<SetPool, Rejected> {
    let v1::SetPoolRequest {
        name,
        command,
        webhook_url,
        webhook_secret,
        labels,
        removed_labels,
        min,
        max,
        slots,
        idle_ms,
        join_timeout_ms,
        ..
    } = request;
    let webhook = (!webhook_url.is_empty()).then(|| PoolWebhook {
        secret_url: SecretBytes::new(webhook_url.into_bytes()),
        secret_token: SecretBytes::new(webhook_secret.into_bytes()),
    });
    Ok(SetPool {
        name: id::parse("name", &name)?,
        command,
        webhook,
        labels,
        removed_labels,
        min,
        max,
        slots,
        idle_ms,
        join_timeout_ms,
    })
}
