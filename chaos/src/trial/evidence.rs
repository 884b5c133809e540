//! What a trial has seen from outside. Times count from the trial's start.

use std::collections::BTreeMap;
use std::time::Duration;

use super::conversation::Entry;
use super::judge::{Excuse, Promise};
use super::schedule::Kind;

/// A session can stay on a host this long after it was last seen there.
const LOOK_DELAY: Duration = Duration::from_secs(20);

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
    /// Of faults that were played one by one. `None` stands for no fault.
    pub(super) recoveries: Vec<(Option<Kind>, Duration)>,
}

#[derive(Clone, Debug)]
pub(super) struct Played {
    pub(super) kind: Kind,
    /// The host in its slot. Only some kinds of fault touch it.
    pub(super) host: String,
    pub(super) began: Duration,
    pub(super) ended: Duration,
}

/// All about one session.
#[derive(Clone, Debug, Default)]
pub(super) struct Story {
    pub(super) name: String,
    /// Whether it was launched in a sandbox.
    pub(super) is_sandboxed: bool,

    /// In the order of sending, which is that of their numbers.
    pub(super) sent: Vec<Sent>,
    /// Its requests to the model, oldest first.
    pub(super) requests: Vec<Heard>,
    /// When its row showed a new warning about lost work.
    pub(super) told: Vec<Duration>,
    /// Whether its row still had such a warning at the end.
    pub(super) has_warning: bool,
    /// Its hosts in order, each with the last time at which it was seen elsewhere.
    pub(super) hosts: Vec<(Duration, String)>,
    /// When its row showed that a stored checkpoint had this many files.
    pub(super) stored: Vec<(Duration, usize)>,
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
    /// Whether it may have been on this host at some time between `from` and `to`.
    pub(super) fn was_on(&self, host: &str, from: Duration, to: Duration) -> bool {
        let departures = self.hosts.iter().skip(1).map(|(since, _)| *since).chain([Duration::MAX]);
        let mut stays = self.hosts.iter().zip(departures);
        stays.any(|((since, name), until)| {
            name == host && *since <= to && from <= until.saturating_add(LOOK_DELAY)
        })
    }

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
