//! The state of forge and cluster, and what a scenario can do to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use stratavore_contributions::{Answer, Contribution, Question, Session};
use stratavore_forge::{CiState, Event, EventKind, Thread, ThreadId, Time, User};
use stratavore_model::forge::{ContributionStatus, ForgeLogin, ForgeRecord, ForgeRules};
use stratavore_model::{Millis, SecretBytes};

use super::code::Code;
use super::workflows::{Actions, Trigger};
use crate::executor::Executor;
use crate::random::Random;

pub(super) const BOT: &str = "bot";
/// The time at which a scenario begins.
const START_S: u64 = 1_000_000;

/// What a backup has.
#[derive(Debug, Clone)]
pub struct Replicated {
    pub forge: ForgeRecord,
    pub(super) contributions: BTreeMap<String, Arc<Contribution>>,
    /// By pull.
    pub inbox: BTreeMap<String, (Question, Option<Answer>)>,
}

#[derive(Debug, Default)]
pub struct Conversation {
    pub(super) facts: Session,
    /// By id, since a host gives the model no message twice.
    pub heard: BTreeMap<String, String>,
    pub(super) commits: Vec<String>,
    /// Those that its last messages have named.
    pub(super) review_threads: Vec<u64>,
}

#[derive(Debug)]
pub struct State {
    pub(super) random: Random,
    pub(super) term: u64,
    pub cluster: Replicated,
    pub conversations: Vec<Conversation>,

    /// Each with the time of its last change.
    pub threads: BTreeMap<u64, (Thread, Time)>,
    pub(super) branches: BTreeMap<String, Vec<String>>,
    /// By commit. `main` begins at the commit `base`.
    pub ci: BTreeMap<String, CiState>,
    pub is_away: bool,
    pub updates: Vec<stratavore_forge::Update>,
    /// By thread, the names.
    pub(super) images: BTreeMap<u64, Vec<String>>,
    pub requests: u64,
    /// How many of a thousand calls fail, or lose their answer.
    pub faults: u64,
    pub(super) last_id: u64,
    /// The branches that conflict with the base until they merge it.
    pub(super) conflicting: BTreeSet<String>,
    /// Set in the scenarios whose commits have files, and whose project has checks.
    pub(super) code: Option<Code>,
    /// Set in the scenarios whose CI reacts to events. It takes the place of `ci`.
    pub(super) actions: Option<Actions>,
    /// Set in the scenario of stacks.
    pub(super) stacks: Option<super::stacks::Repository>,

    pub(super) tally: BTreeMap<&'static str, u64>,
    pub(super) complaints: Vec<String>,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct World {
    pub(super) executor: Executor,
    state: Arc<Mutex<State>>,
}

impl std::fmt::Debug for World {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.state.fmt(f)
    }
}

pub(crate) fn connection() -> ForgeRecord {
    let [kind, api_url, repository, git_url, default_branch, name, app_id] =
        ["", "", "", "", "main", BOT, ""].map(String::from);
    ForgeRecord {
        project: "web".parse().expect("a name"),
        login: ForgeLogin {
            kind,
            api_url,
            repository,
            git_url,
            default_branch,
            name,
            app_id,
            secret_value: SecretBytes::new(Vec::new()),
        },
        rules: ForgeRules::default(),
        bot: "web-bot".parse().expect("a name"),
        secret_key: SecretBytes::new(vec![1]),
        since: START_S,
        cursor: START_S,
        problem: String::new(),
        failing_since: Millis(0),
        is_alarm: false,
        pokes: 0,
    }
}

fn user(login: &str) -> User {
    User { login: login.into(), is_bot: login.ends_with("[bot]") }
}

impl World {
    /// Plays a scenario with a leader. The only user with write access, besides the bot, is `writer`.
    pub fn run<F: Future<Output = ()> + Send + 'static>(seed: u64, scenario: impl FnOnce(Self) -> F) -> Self {
        let (conversations, threads, branches, ci, conflicting, tally, complaints) = Default::default();
        let state = State {
            random: Random::new(seed, "pulls"),
            cluster: Replicated {
                forge: connection(),
                contributions: BTreeMap::new(),
                inbox: BTreeMap::new(),
            },
            term: 0,
            is_away: false,
            updates: Vec::new(),
            images: BTreeMap::new(),
            requests: 0,
            faults: 0,
            last_id: 0,
            code: None,
            actions: None,
            stacks: None,
            conversations,
            threads,
            branches,
            ci,
            conflicting,
            tally,
            complaints,
        };
        let world = Self { executor: Executor::default(), state: Arc::new(Mutex::new(state)) };
        world.elect(0);
        world.executor.run(scenario(world.clone()));
        world
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// How often each kind of thing has happened, or the first complaint.
    pub(super) fn verdict(&self) -> Result<BTreeMap<&'static str, u64>, String> {
        let state = self.state();
        state.complaints.first().cloned().map_or_else(|| Ok(state.tally.clone()), Err)
    }

    pub(super) fn now_ms(&self) -> u64 {
        START_S * 1000 + self.executor.now().as_millis() as u64
    }

    pub(super) fn time(&self) -> Time {
        (self.now_ms() / 1000).cast_signed()
    }

    pub async fn wait(&self, seconds: u64) {
        self.executor.sleep(Duration::from_secs(seconds)).await;
    }

    pub(super) async fn wait_up_to(&self, ms: u64) {
        let ms = self.state().random.between(1, ms);
        self.executor.sleep(Duration::from_millis(ms)).await;
    }

    pub(super) fn chance(&self, per_mille: u64, what: &'static str) -> bool {
        let mut state = self.state();
        let happens = state.random.chance(per_mille);
        *state.tally.entry(what).or_default() += u64::from(happens);
        happens
    }

    pub(super) fn fault(&self, what: &'static str) -> bool {
        let faults = self.state().faults;
        self.chance(faults, what)
    }

    pub(super) fn next_id(&self) -> u64 {
        let mut state = self.state();
        state.last_id += 1;
        state.last_id
    }

    pub fn open_issue(&self, author: &str, body: &str) -> u64 {
        let (number, created_at) = (self.next_id(), self.time());
        let (url, title) = (format!("https://example.com/{number}"), format!("Title {number}"));
        let thread = Thread {
            id: ThreadId::issue(number),
            url,
            title,
            body: body.into(),
            author: user(author),
            created_at,

            ..Thread::default()
        };
        self.state().threads.insert(number, (thread, created_at));
        number
    }

    pub fn change(&self, number: u64, change: impl FnOnce(&mut Thread)) {
        if let Some((thread, changed_at)) = self.state().threads.get_mut(&number) {
            change(thread);
            *changed_at = self.time();
        }
    }

    pub fn act(&self, login: &str, number: u64, kind: EventKind) -> u64 {
        let (id, at) = (self.next_id(), self.time());
        self.change(number, |thread| {
            if let EventKind::Labelled(name) = &kind {
                thread.labels.push(name.clone());
            }
            thread.events.push(Event { id, by: user(login), at, changed_at: at, kind });
        });
        id
    }

    pub fn labelled_issue(&self, body: &str) -> u64 {
        let number = self.open_issue("reader", body);
        self.act("writer", number, EventKind::Labelled("stratavore".into()));
        number
    }

    pub(super) fn set_branch(&self, name: &str, commits: Vec<String>) {
        let (mut state, head) = (self.state(), commits.last().cloned().unwrap_or_default());
        for (thread, changed_at) in state.threads.values_mut() {
            if let Some(pull) = thread.pull_request.as_mut().filter(|pull| pull.branch == name) {
                (pull.head, *changed_at) = (head.clone(), self.time());
            }
        }
        state.branches.insert(name.into(), commits);
        if let Some(actions) = &mut state.actions {
            actions.push(head, self.now_ms());
        }
    }

    /// The bot has written something that GitHub reports as this event.
    pub(super) fn react(&self, trigger: Trigger) {
        if let Some(actions) = &mut self.state().actions {
            actions.start(trigger, self.now_ms());
        }
    }

    /// What `stratavore pr` shows for an issue.
    #[must_use]
    pub fn status(&self, issue: u64) -> ContributionStatus {
        self.state()
            .cluster
            .contributions
            .values()
            .find(|pull| pull.status.issue == issue)
            .map(|pull| pull.status.clone())
            .unwrap_or_default()
    }

    #[must_use]
    pub fn comments_of_bot(&self, number: u64) -> Vec<String> {
        let events =
            self.state().threads[&number].0.events.clone().into_iter().filter(|event| event.by.login == BOT);
        events
            .filter_map(|event| if let EventKind::Comment(text) = event.kind { Some(text) } else { None })
            .collect()
    }

    /// In how many messages the models have read this.
    #[must_use]
    pub fn times_heard(&self, words: &str) -> usize {
        self.state()
            .conversations
            .iter()
            .flat_map(|it| it.heard.values())
            .filter(|text| text.contains(words))
            .count()
    }

    pub fn restore(&self, backup: Replicated) {
        self.state().cluster = backup;
        self.elect(0);
    }
}
