//! What a trial has seen from outside. Times count from the trial's start.

use std::collections::BTreeMap;
use std::time::Duration;

use super::conversation::Entry;
use super::judge::{Excuse, Promise};
use super::schedule::Kind;

#[derive(Clone, Debug, Default)]
pub(super) struct Evidence {
    pub(super) sessions: Vec<Story>,
    pub(super) faults: Vec<Played>,
    /// When all nodes were destroyed.
    pub(super) disaster: Option<Duration>,
    /// Nodes that ended by themselves: when, and which one with what status.
    pub(super) exits: Vec<(Duration, String)>,
    /// Panics, and steps of the manual that never succeeded.
    pub(super) mishaps: Vec<String>,
    /// What workflows, the pool and pull requests have found. Each judges its own work when that ends.
    pub(super) breaches: Vec<(Promise, String)>,
    pub(super) excused: Vec<Excuse>,
    /// How many have come to their end.
    pub(super) workflows: u32,
    pub(super) pull_requests: u32,
    pub(super) pooled_machines: u32,
}

#[derive(Clone, Debug)]
pub(super) struct Played {
    pub(super) kind: Kind,
    pub(super) began: Duration,
    pub(super) ended: Duration,
}

/// All about one session.
#[derive(Clone, Debug, Default)]
pub(super) struct Story {
    pub(super) name: String,
    /// Whether it was launched in a sandbox.
    pub(super) is_sandboxed: bool,
    pub(super) is_task: bool,
    /// In the order of sending, which is that of their numbers.
    pub(super) sent: Vec<Sent>,
    /// Its requests to the model, oldest first.
    pub(super) requests: Vec<Heard>,
    /// When its row began to say that something is missing, or said it of another host.
    pub(super) told: Vec<Duration>,
    /// Whether one of its programs started while an earlier one was alive.
    pub(super) ran_beside_itself: bool,
    /// Whether one of its programs started without a sandbox.
    pub(super) ran_outside: bool,
    /// Why it did not answer its last message or give its files, after all faults had ended.
    pub(super) stuck: Option<String>,
    /// How many lines each numbered file has at the end.
    pub(super) files: BTreeMap<u32, usize>,
}

#[derive(Clone, Debug)]
pub(super) struct Sent {
    pub(super) number: u32,
    /// When it was first tried.
    pub(super) at: Duration,
    /// Whether the command exited with 0. If not, the message may or may not arrive.
    pub(super) accepted: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Heard {
    pub(super) at: Duration,
    pub(super) entries: Vec<Entry>,
}

impl Heard {
    pub(super) fn messages(&self) -> impl Iterator<Item = u32> {
        self.entries
            .iter()
            .filter_map(|entry| if let Entry::Message(number) = entry { Some(*number) } else { None })
    }
}

impl Story {
    /// When the model first got each message.
    pub(super) fn arrivals(&self) -> BTreeMap<u32, Duration> {
        let mut arrivals = BTreeMap::new();
        for request in &self.requests {
            for number in request.messages() {
                arrivals.entry(number).or_insert(request.at);
            }
        }
        arrivals
    }
}
