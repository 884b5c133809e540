//! Prometheus metrics of notifications. They are labelled by message service and outcome, and never by person or by channel (a person's
//! destination for notifications).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prometheus::proto::MetricFamily;
use stratavore_model::State;
use stratavore_model::channel::Service;

use super::Notifier;
use crate::health::family::{counter, float, labels, single_gauge};

/// A count for each pair of message service and outcome.
type ByService = BTreeMap<(Service, &'static str), u64>;

#[derive(Default)]
struct Counts {
    /// Attempts to send a message.
    attempts: ByService,
    /// People's answers to questions that arrived through a message service.
    answers: ByService,
    /// The number of events that wait to be sent.
    waiting: u64,
}

#[derive(Clone, Default)]
pub(super) struct Counters(Arc<Mutex<Counts>>);

impl Counters {
    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn count_attempt(&self, service: Service, delivered: bool) {
        *self
            .lock()
            .attempts
            .entry((service, if delivered { "delivered" } else { "failed" }))
            .or_default() += 1;
    }

    pub(super) fn count_answer(&self, service: Service, accepted: bool) {
        *self.lock().answers.entry((service, if accepted { "answered" } else { "refused" })).or_default() +=
            1;
    }

    pub(super) fn set_waiting(&self, events: usize) {
        self.lock().waiting = events as u64;
    }
}

impl Notifier {
    /// The metrics of notifications, for one scrape.
    pub(crate) fn families(&self, state: &State) -> Vec<MetricFamily> {
        let progress = || state.channels().map(|channel| &channel.progress);
        let failing =
            progress().filter(|progress| progress.failure.is_some() || progress.answers_failure.is_some());
        let samples = |counts: &ByService| -> Vec<_> {
            let pairs = counts.iter();
            pairs
                .map(|((service, outcome), count)| {
                    (labels(&[("service", service.as_str()), ("outcome", outcome)]), float(*count))
                })
                .collect()
        };
        let counts = self.counters.lock();
        vec![
            single_gauge(
                "stratavore_notification_channels",
                "Channels of all people.",
                float(progress().len() as u64),
            ),
            single_gauge(
                "stratavore_notification_channels_failing",
                "Channels whose messages do not arrive, or whose answers cannot be fetched.",
                float(failing.count() as u64),
            ),
            counter(
                "stratavore_notification_attempts_total",
                "Messages that this node has tried to send, by service and outcome.",
                samples(&counts.attempts),
            ),
            counter(
                "stratavore_notification_answers_total",
                "Answers by signed buttons, replies and links that this node has handled.",
                samples(&counts.answers),
            ),
            single_gauge(
                "stratavore_notification_waiting_events",
                "Events that wait for a channel, also for the end of quiet hours; 0 on a node that does not lead.",
                float(counts.waiting),
            ),
        ]
    }
}
