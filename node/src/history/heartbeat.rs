//! Publishes heartbeat messages to RabbitMQ. Whenever a host sends this node a load report, one message is published for each
//! running or paused runner on that host. The messages are meant for dashboards. RabbitMQ neither confirms them nor writes them
//! to disk, so they can be lost. They are published only if the setting `heartbeats` is on.

use std::time::Duration;

use lapin::options::BasicPublishOptions;
use lapin::{BasicProperties, Channel};
use serde::Serialize;
use stratavore_model::{HostId, Millis, RunnerRecord, RunnerState, State};
use stratavore_proto::v1::LoadReport;
use stratavore_raft::Handle;
use stratavore_settings::backoff::Backoff;
use tokio_util::sync::CancellationToken;

use crate::config::messaging::Rabbitmq;
use crate::convert::id;
use crate::gate::Permit;
use crate::history::envelope::format_rfc3339;
use crate::history::error::HistoryError;
use crate::history::progress::RECONNECT_BACKOFF;
use crate::history::{History, broker};
use crate::hub::Hub;

/// Pause between two checks for new load reports, which come every `daemon.heartbeat_interval_seconds`.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The broker drops an unread heartbeat after this many milliseconds.
const EXPIRES_MS: &str = "60000";

/// The AMQP delivery mode for messages that are not written to disk.
const TRANSIENT: u8 = 1;

#[derive(Debug, Serialize)]
struct Heartbeat {
    runner: String,
    project: String,
    host: String,
    state: &'static str,
    time: String,
    /// The host's load average over one minute. The next two fields also describe the whole host, not just the runner.
    load1: f64,
    memory_available_bytes: u64,
    disk_available_bytes: u64,
}

impl History {
    /// Publishes heartbeats until stopped, if they are configured. `hub` has the connections of the hosts to this node.
    pub(crate) async fn publish_heartbeats(self, raft: Handle, hub: Hub, stop: CancellationToken) {
        let settings = &self.settings.rabbitmq;
        if !settings.is_configured() || !settings.heartbeats {
            return;
        }
        let publishing = async {
            let permit = self.gate.opened().await;
            let mut backoff = RECONNECT_BACKOFF;
            loop {
                let ended = connect_and_publish(permit, settings, &raft, &hub, &mut backoff).await;
                tracing::debug!(?ended, "publishing heartbeats failed, and will be retried");
                tokio::time::sleep(backoff.next_pause()).await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = publishing => {}
        }
    }
}

/// Connects to the broker, and publishes heartbeats until an error occurs.
async fn connect_and_publish(
    permit: Permit,
    settings: &Rabbitmq,
    raft: &Handle,
    hub: &Hub,
    backoff: &mut Backoff,
) -> Result<std::convert::Infallible, HistoryError> {
    let wants_confirms = false;
    // Keep the connection in a variable, since dropping it would close the channel.
    let (_connection, channel) = broker::open(permit, settings, wants_confirms).await?;
    loop {
        for (host, load) in hub.take_new_load_reports() {
            for heartbeat in raft.read(|state| build_heartbeats(state, host, &load, id::now())) {
                send(&channel, settings, &heartbeat)
                    .await
                    .map_err(|error| broker::to_history_error(&error, settings))?;
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
        backoff.reset();
    }
}

async fn send(channel: &Channel, settings: &Rabbitmq, heartbeat: &Heartbeat) -> Result<(), lapin::Error> {
    let routing_key = format!("runner.heartbeat.{}", heartbeat.runner);
    let properties = BasicProperties::default()
        .with_content_type("application/json".into())
        .with_delivery_mode(TRANSIENT)
        .with_expiration(EXPIRES_MS.into())
        .with_app_id("stratavored".into())
        .with_type("dev.stratavore.runner.heartbeat.v1".into());
    // Serializing cannot fail, since a heartbeat has only numbers and strings.
    let body = serde_json::to_vec(heartbeat).unwrap_or_default();
    let exchange = settings.exchange.as_str().into();
    let options = BasicPublishOptions::default();
    channel.basic_publish(exchange, routing_key.as_str().into(), options, &body, properties).await.map(drop)
}

/// Builds a heartbeat for each runner that is running or paused on `host`.
fn build_heartbeats(state: &State, host: HostId, load: &LoadReport, now: Millis) -> Vec<Heartbeat> {
    let host_name = state.host(host).map_or_else(|| host.to_string(), |host| host.name.to_string());
    let is_alive = |runner: &&RunnerRecord| {
        runner.lost.is_none() && matches!(runner.state, RunnerState::Running | RunnerState::Paused)
    };
    let heartbeat = |runner: &RunnerRecord| Heartbeat {
        runner: runner.id.to_string(),
        project: runner.project.to_string(),
        host: host_name.clone(),
        state: runner.state.as_str(),
        time: format_rfc3339(now),
        load1: f64::from(load.load1_milli) / 1000.0,
        memory_available_bytes: load.memory_available_bytes,
        disk_available_bytes: load.disk_available_bytes,
    };
    state.runners_on(host).filter(is_alive).map(heartbeat).collect()
}
