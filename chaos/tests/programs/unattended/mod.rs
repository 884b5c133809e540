//! A task reaches its result without a person, whatever fails around it, and cannot spend without limit.

mod continuing;
mod errors;
mod failover;
mod full_disks;
mod hosts;
mod limits;
mod provider;
mod restore;
mod setup;

use std::time::Duration;

use serde_json::Value;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::{Lease, Plan};
use stratavore_chaos::receivers::{StepServer, Webhook};
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_settings::timer::Timer;

use super::roles::words;

const TASK: &str = "Write the file.";

fn plan() -> Plan {
    let lease = Lease { ttl_ms: 10_000, renew_ms: 1_000, kill_grace_ms: 3_000, hold_ms: 20_000 };
    Plan::default()
        .lease(lease)
        .configured("sessions: {hold: 20s}\n")
        .timer(Timer::FirstRetry, Duration::from_secs(1))
}

struct Night {
    farm: SessionFarm,
    server: StepServer,
    webhook: Webhook,
}

impl Night {
    /// `farm` has no hosts yet. `settings` are variables for them.
    fn start(mut farm: SessionFarm, hosts: usize, settings: &[(&str, &str)]) -> Self {
        stratavore_needs::require_programs(&["bwrap", "curl"]);
        let server = StepServer::start();
        let own = [
            ("STRATAVORE_AGENT__EGRESS_PRIVATE", server.address.as_str()),
            ("STRATAVORE_AGENT__BUSY_TASKS", "20"),
        ];
        farm.environment
            .extend(own.iter().chain(settings).map(|(name, value)| ((*name).into(), (*value).into())));
        farm.repository();
        (0..hosts).for_each(|_| farm.add_host());
        let webhook = Webhook::start();
        farm.cli(&words("new web --max-runners 20")).ok();
        farm.cli(&["projects", "set", "web", "--allow", &server.address]).ok();
        farm.cli(&["notify", "add", "webhook", "--url", &webhook.url]).ok();
        farm.cli(&words("secrets set --plain CLAUDE_CODE_MAX_RETRIES=0")).ok();
        farm.stub.teach_task(TASK, "run: touch made ;; say: It is written.");
        let night = Self { farm, server, webhook };
        night.configure("checks: test -e made");
        night
    }

    fn configure(&self, yaml: &str) {
        std::fs::write(
            self.farm.work().join(".stratavore.yaml"),
            format!("project: {{name: web}}\n{yaml}\n"),
        )
        .unwrap();
    }

    fn run(&self, name: &str, flags: &str, task: &str) {
        self.farm.cli(&[&["run", "-d", "--name", name, task], &words(flags)[..]].concat()).ok();
    }

    #[track_caller]
    fn await_wait(&self, name: &str, reason: &str) {
        self.farm.await_session(name, reason, |session| {
            assert!(session["result"].is_null(), "{session}\n{}", self.farm.cli(&["logs", name]));
            session["detail"].as_str().is_some_and(|detail| detail.contains(reason))
        });
    }

    #[track_caller]
    fn result(&self, name: &str, outcome: &str) -> Value {
        let session = self.farm.await_session(name, "ended", |session| {
            session["closed"] == true && !session["result"].is_null()
        });
        assert_eq!(session["result"]["outcome"], outcome, "{session}\n{}", self.farm.cli(&["logs", name]));
        session["result"].clone()
    }

    fn await_notification(&self, name: &str, field: &str, value: &str) {
        eventually_true(value, TIMEOUT, || {
            self.webhook.events().iter().any(|event| event["name"] == name && event[field] == value)
        });
    }
}
