//! The steps for pools of hosts.

use std::fs;

use serde_json::{Value, json};

use crate::eventually::{SOON, eventually_true};
use crate::farm::{Agent, LocalFarm, text};
use crate::ports::Ports;
use crate::receivers::Webhook;
use crate::release::life::address;

use super::Scenario;

/// The file with the `url` of the pool `cloud`, and the `order` whose machine has not joined yet.
pub const OPEN_ORDER: &str = "order.json";
pub const SIGNING_SECRET: &str = "whsec_bWFkZS11cC1zZWNyZXQtb2YtdGhlLXBvb2xz";

/// Starts the host that a request `machine.create` has asked for, and waits until it serves.
///
/// # Panics
/// When it cannot join.
#[track_caller]
pub fn start_machine(farm: &mut LocalFarm, order: &Value) {
    let name = text(&order["data"], "host_name");
    let data = farm.path("machine");
    let token = farm.path("machine-token");
    fs::write(&token, text(&order["data"], "token")).expect("write the order's token");
    farm.try_join(&name, &data, &token, &[]).ok();
    farm.agents.push(Agent { name, data, process: None });
    farm.start_agent(farm.agents.len() - 1);
    eventually_true("the machine to serve", SOON, || {
        let orders = farm.cli(&["pools", "orders", "-o", "json"]).ok().items("OrderList");
        orders.iter().any(|shown| shown["id"] == order["data"]["order"] && shown["state"] == "serving")
    });
}

impl Scenario {
    /// Sets a pool of one machine, and returns the request for that.
    fn order_machine(&mut self, pool: &str, webhook: &Webhook) -> Value {
        let options = "--min 1 --max 1 --slots 2 --label zone=a --join-timeout 1h --ask-key";
        self.gives("pools set", &format!("{pool} {options} --webhook {}", webhook.url), SIGNING_SECRET);
        webhook.accepted("machine.create").json()
    }

    pub(super) fn removed_pools(&mut self) {
        let webhook = Webhook::start();
        let order = self.order_machine("removed", &webhook);
        start_machine(&mut self.farm.farm, &order);
        self.does("pools orders", "");
        self.does("pools remove", "removed --wait --timeout 2m");
        for kind in ["machine.create", "machine.remove"] {
            let request = webhook.accepted(kind);
            self.seen
                .notifications
                .add_value(kind, &json!({"headers": request.headers, "body": request.json()}));
        }
        self.does("pools set", "failing --min 1 -- false");
        self.await_event("pool.failed");
        self.does("pools", "");
        self.does("pools remove", "failing --force");
    }

    pub(super) fn open_order(&mut self) {
        let webhook = Webhook::start_at((address(9), Ports::free().grpc).into());
        let order = self.order_machine("cloud", &webhook);
        let open = json!({"url": webhook.url, "order": order});
        fs::write(self.farm.path(OPEN_ORDER), open.to_string()).expect("write the order");
    }
}
