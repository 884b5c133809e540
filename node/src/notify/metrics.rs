//! Prometheus metrics of notifications. They are labelled by message service (such as Telegram) and outcome, and never by person
//! or channel.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use prometheus::proto::MetricFamily;
use stratavore_model::State;
use stratavore_model::inbox::channel::Service;

use super::Notifier;
use crate::health::metric_family::{counter_family, label_pairs, single_gauge, u64_to_f64};

/// A count for each pair of message service and outcome.
type CountsByServiceAndOutcome = BTreeMap<(Service, &'static str), u64>;

#[derive(Default)]
struct Counts {
    /// Attempts to send a message.
    attempts: CountsByServiceAndOutcome,
    /// People's answers to questions from coding agents. Only answers sent through a message service are counted.
    answers: CountsByServiceAndOutcome,
    /// The number of the cluster's events for which a notification has yet to be sent.
    waiting_events: u64,
}

#[derive(Clone, Default)]
pub(super) struct Counters(Arc<Mutex<Counts>>);

impl Counters {
    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock()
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

    pub(super) fn set_waiting_events(&self, events: usize) {
        self.lock().waiting_events = events as u64;
    }
}

impl Notifier {
    /// The metrics of notifications, for one scrape.
    pub(crate) fn metric_families(&self, state: &State) -> Vec<MetricFamily> {
        // A channel's `progress` includes its failures to send messages (`failure`) and to fetch answers (`answers_failure`).
        let failing = state.channels().filter(|channel| {
            channel.progress.failure.is_some()
                || (channel.takes_answers() && channel.progress.answers_failure.is_some())
        });
        let to_samples = |counts: &CountsByServiceAndOutcome| -> Vec<_> {
            let pairs = counts.iter();
            pairs
                .map(|((service, outcome), count)| {
                    (label_pairs(&[("service", service.as_str()), ("outcome", outcome)]), u64_to_f64(*count))
                })
                .collect()
        };
        let counts = self.counters.lock();
        vec![
            single_gauge(
                "stratavore_notification_channels",
                "The number of notification channels, over all people.",
                u64_to_f64(state.channels().len() as u64),
            ),
            single_gauge(
                "stratavore_notification_channels_failing",
                "Channels whose messages do not arrive, or whose answers cannot be fetched.",
                u64_to_f64(failing.count() as u64),
            ),
            counter_family(
                "stratavore_notification_attempts_total",
                "Messages that this node has tried to send, by service and outcome.",
                to_samples(&counts.attempts),
            ),
            counter_family(
                "stratavore_notification_answers_total",
                "Answers that this node has handled, given through a button, a reply or a link in a notification.",
                to_samples(&counts.answers),
            ),
            single_gauge(
                "stratavore_notification_waiting_events",
                "Events that wait to be sent, including those held back during a channel's quiet hours; 0 except on the leader.",
                u64_to_f64(counts.waiting_events),
            ),
        ]
    }
}
