//! `history replay`: resends the messages of past events to one RabbitMQ queue that has missed them.

use std::time::Duration;

use stratavore_model::ClusterId;

use crate::history::broker::{self, Broker, PublishOutcome};
use crate::history::error::HistoryError;
use crate::history::key_queues::Message;
use crate::history::query::Found;
use crate::history::{History, envelope};

/// The time limit for the broker's confirmation of each message. It is short because a caller is waiting.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

impl History {
    /// Sends the events' messages to `queue`, skipping events that a restore has undone. It sends one at a
    /// time, so that a queue that fills up has no holes. Returns how many were sent.
    ///
    /// # Errors
    /// What is wrong with the settings, the broker or the queue.
    pub(crate) async fn replay(
        &self,
        cluster: ClusterId,
        queue: &str,
        events: &[Found],
    ) -> Result<u32, HistoryError> {
        let settings = &self.settings.rabbitmq;
        if !settings.is_configured() {
            return Err(HistoryError::new(
                "events are not published here",
                "set messaging.rabbitmq.host on every node",
            ));
        }
        let mut broker =
            Broker::connect(settings, cluster.to_string(), envelope::source(cluster)).await?.for_queue(queue);
        let mut sent = 0;
        for found in events {
            // `recorded` is `None` for a row that is not a readable event. `abandoned` means that a restore has undone the event.
            let (Some(event), false) = (&found.recorded, found.shown.abandoned) else { continue };
            broker.publish(Message::of(event));
            let confirms = tokio::time::timeout(CONFIRM_TIMEOUT, broker.settled()).await;
            let confirms =
                confirms.map_err(|_| broker.blocked_reason().unwrap_or_else(broker::no_confirms_error))?;
            for confirm in confirms.map_err(|error| broker::explain(&error, settings))? {
                let (what, next) = match confirm.outcome {
                    PublishOutcome::Routed => continue,
                    PublishOutcome::Unrouted => (
                        format!("there is no queue {queue:?} in vhost {}", settings.vhost),
                        "declare it first; `rabbitmqctl list_queues` names those that exist".to_owned(),
                    ),
                    PublishOutcome::Refused => (
                        format!("queue {queue:?} refuses event {}, most likely because it is full", event.id),
                        format!("make room, then resume with --after {}", event.id.previous()),
                    ),
                };
                return Err(HistoryError::new(what, next));
            }
            sent += 1;
        }
        broker.close().await;
        Ok(sent)
    }
}
