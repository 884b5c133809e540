//! Implements `stratavore history replay`. The cluster publishes each of its events as a message to the RabbitMQ broker. This
//! command publishes past events again, to one queue that has missed them.

use std::time::Duration;

use stratavore_model::ClusterId;

use crate::history::broker::{self, Broker, PublishOutcome};
use crate::history::error::HistoryError;
use crate::history::key_queues::Message;
use crate::history::query::FoundEvent;
use crate::history::{History, envelope};

/// The time limit for the broker's confirmation of each message. It is short because a caller is waiting.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

impl History {
    /// Publishes `events` to `queue`, and returns how many were published. Events that were undone by restoring the cluster from
    /// a backup are skipped. The broker must confirm each message before the next is sent. So if the queue fills up, the replay
    /// stops at the first refused event and leaves no gap.
    ///
    /// # Errors
    /// Fails if RabbitMQ is not configured or does not respond, or if the queue does not exist or refuses a message.
    pub(crate) async fn replay(
        &self,
        cluster: ClusterId,
        queue: &str,
        events: &[FoundEvent],
    ) -> Result<u32, HistoryError> {
        let settings = &self.settings.rabbitmq;
        if !settings.is_configured() {
            return Err(HistoryError::new(
                "this node is not configured to publish events to RabbitMQ",
                "set messaging.rabbitmq.host on every node",
            ));
        }
        let mut broker = Broker::connect(
            self.permit()?,
            settings,
            cluster.to_string(),
            envelope::cloud_events_source(cluster),
        )
        .await?
        .for_queue(queue);
        let mut published_count = 0;
        for found in events {
            // Skip an event that could not be decoded (`None`), or that a restore has undone (`abandoned`).
            let (Some(event), false) = (&found.log_event, found.api_event.abandoned) else { continue };
            broker.publish(Message::from_event(event));
            let confirms = tokio::time::timeout(CONFIRM_TIMEOUT, broker.next_confirms()).await;
            let confirms =
                confirms.map_err(|_| broker.blocked_reason().unwrap_or_else(broker::no_confirms_error))?;
            for confirm in confirms.map_err(|error| broker::to_history_error(&error, settings))? {
                let (problem, advice) = match confirm.outcome {
                    PublishOutcome::Routed => continue,
                    PublishOutcome::Unrouted => (
                        format!("there is no queue {queue:?} in vhost {}", settings.vhost),
                        "declare the queue first; run `rabbitmqctl list_queues` to see the existing queues"
                            .to_owned(),
                    ),
                    PublishOutcome::Refused => (
                        format!("queue {queue:?} refuses event {}, most likely because it is full", event.id),
                        format!("make room in the queue, then resume with --after {}", event.id.previous()),
                    ),
                };
                return Err(HistoryError::new(problem, advice));
            }
            published_count += 1;
        }
        broker.close().await;
        Ok(published_count)
    }
}
