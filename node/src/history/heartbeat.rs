//! Publishes a heartbeat message to RabbitMQ for each running runner, whenever its host sends this node a
//! load report. The messages are meant for dashboards: they are neither confirmed nor persistent, and may be
//! lost. They are off unless configured.

use std::time::Duration;

use lapin::options::BasicPublishOptions;
use lapin::{BasicProperties, Channel};
use serde::Serialize;
use stratavore_model::{HostId, Millis, RunnerRecord, RunnerState, State};
use stratavore_proto::v1::LoadReport;
use stratavore_raft::Handle;
use tokio_util::sync::CancellationToken;

use crate::config::messaging::Rabbitmq;
use crate::convert::id;
use crate::history::envelope::rfc3339;
use crate::history::error::HistoryError;
use crate::history::progress::Backoff;
use crate::history::{History, broker};
use crate::link::hub::Hub;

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
    /// The load average over one minute. This and the following fields describe the whole host.
    load1: f64,
    memory_available_bytes: u64,
    disk_available_bytes: u64,
}

impl History {
    /// Publishes heartbeats until stopped, if they are configured. `hub` has the connections of the hosts to this node.
    pub(crate) async fn heartbeats(self, raft: Handle, hub: Hub, stop: CancellationToken) {
        let settings = &self.settings.rabbitmq;
        if !settings.is_configured() || !settings.heartbeats {
            return;
        }
        let publishing = async {
            let mut backoff = Backoff::default();
            loop {
                let ended = publish(settings, &raft, &hub, &mut backoff).await;
                tracing::debug!(?ended, "heartbeats pause");
                backoff.wait().await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = publishing => {}
        }
    }
}

/// Connects to the broker, and publishes heartbeats until an error occurs.
async fn publish(
    settings: &Rabbitmq,
    raft: &Handle,
    hub: &Hub,
    backoff: &mut Backoff,
) -> Result<std::convert::Infallible, HistoryError> {
    let wants_confirms = false;
    // Keep the connection in a variable, since dropping it would close the channel.
    let (_connection, channel) = broker::open(settings, wants_confirms).await?;
    loop {
        for (host, load) in hub.new_loads() {
            for heartbeat in raft.read(|state| heartbeats_of(state, host, &load, id::now())) {
                send(&channel, settings, &heartbeat)
                    .await
                    .map_err(|error| broker::explain(&error, settings))?;
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
        backoff.reset();
    }
}

async fn send(channel: &Channel, settings: &Rabbitmq, heartbeat: &Heartbeat) -> Result<(), lapin::Error> {
    let key = format!("runner.heartbeat.{}", heartbeat.runner);
    let properties = BasicProperties::default()
        .with_content_type("application/json".into())
        .with_delivery_mode(TRANSIENT)
        .with_expiration(EXPIRES_MS.into())
        .with_app_id("stratavored".into())
        .with_type("dev.stratavore.runner.heartbeat.v1".into());
    // Numbers and text always have a JSON form.
    let body = serde_json::to_vec(heartbeat).unwrap_or_default();
    let exchange = settings.exchange.as_str().into();
    let options = BasicPublishOptions::default();
    channel.basic_publish(exchange, key.as_str().into(), options, &body, properties).await.map(drop)
}

/// Builds a heartbeat for each runner that is running or paused on `host`.
fn heartbeats_of(state: &State, host: HostId, load: &LoadReport, now: Millis) -> Vec<Heartbeat> {
    let host_name = state.host(host).map_or_else(|| host.to_string(), |host| host.name.to_string());
    let is_alive = |runner: &&RunnerRecord| {
        runner.lost.is_none() && matches!(runner.state, RunnerState::Running | RunnerState::Paused)
    };
    let heartbeat = |runner: &RunnerRecord| Heartbeat {
        runner: runner.id.to_string(),
        project: runner.project.to_string(),
        host: host_name.clone(),
        state: runner.state.as_str(),
        time: rfc3339(now),
        load1: f64::from(load.load1_milli) / 1000.0,
        memory_available_bytes: load.memory_available_bytes,
        disk_available_bytes: load.disk_available_bytes,
    };
    state.runners_on(host).filter(is_alive).map(heartbeat).collect()
}
