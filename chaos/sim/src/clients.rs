//! Simulated users and programs that send requests to nodes, and retry under the same request id when no answer comes. Also
//! records what the cluster acknowledged to them. An unanswered request has an unknown outcome: it may still have taken effect.

use std::collections::BTreeMap;

use stratavore_cli::clock_skew::cluster_time_from_refusal;
use stratavore_model::command::{Joiner, Launch, RedeemToken};
use stratavore_model::{Actor, Command, Entry, Rejected, Reply, RunnerId};
use stratavore_node::sans_io::{exceeds_skew_tolerance, requests};
use uuid::Uuid;

use super::calendar::error_ms;
use super::clock::{Ns, SECOND, wall_ms};
use super::founding::admin;
use super::invariants::i20_heard::{RESET, Refusal};
use super::mutant::Mutant;
use super::node::{Done, Failure, node_id};
use super::random::Random;
use super::world::{SimEvent, World};

/// How long a client waits before it asks another node, and before it gives up.
const ASK_AGAIN: Ns = 5 * SECOND;
const GIVE_UP: Ns = 30 * SECOND;

/// How long a node keeps retrying a failed proposal.
pub(super) const NODE_TIMEOUT: Ns = 15 * SECOND;

/// The number of simulated users. Each has a machine with its own wall clock.
const PEOPLE: usize = 4;

/// A client's request.
#[derive(Debug, Clone)]
pub(super) enum Question {
    /// A user's command with its request id, which makes a retry take effect only once (rule P25 in
    /// docs/internals/protocol.md).
    User(Command, Uuid),
    /// A request to join the cluster. The node recognises a retry by the joiner's key.
    Join(RedeemToken),
    /// A request to set the cluster's time back; `times` counts how often the node has done so for this request.
    Reset { request: Uuid, times: u8 },
}

impl Question {
    const fn name(&self) -> &'static str {
        match self {
            Self::User(command, _) => command.name(),
            Self::Join(_) => "redeem_token",
            Self::Reset { .. } => RESET,
        }
    }
}

/// A node's answer to a client.
#[derive(Debug)]
pub(super) struct Answer {
    reply: Reply,
    /// The cluster's incarnation when it answered. Each restore from a backup raises this number.
    incarnation: u64,
}

#[derive(Debug)]
struct Client {
    question: Question,
    /// How far ahead the clock that created the request id is.
    ahead_ms: i64,
    asked_at: Ns,
    attempts: u32,
    /// The first attempt under the current request id, and how many attempts may have reached a node.
    first: u32,
    sent: u32,
    until: Ns,
    answered: bool,
}

/// All clients, and the answers that the final checks compare with the state.
#[derive(Debug)]
pub(super) struct Clients {
    clients: Vec<Client>,
    random: Random,
    /// How far ahead each person's clock is.
    clocks_ms: [i64; PEOPLE],
    /// When the final round of requests was made, after all faults had ended.
    last_call: Option<Ns>,
    /// Runners whose launch was acknowledged. They must never vanish (rule I2).
    pub(super) promised: Vec<RunnerId>,
    /// The request for which a node generated each runner id (rule P25).
    pub(super) asked: BTreeMap<RunnerId, Uuid>,
    /// The first answer to each launch (rule P25).
    pub(super) launched: BTreeMap<Uuid, Vec<RunnerId>>,
    /// For each join token, the key that was told it had joined. A token must admit only one key (rule I9).
    pub(super) joined: BTreeMap<stratavore_model::TokenId, [u8; 32]>,
}

impl Clients {
    pub(super) fn new(seed: u64) -> Self {
        let mut clocks = Random::new(seed, "people");
        let wrong = clocks.chance(500);
        let clock = |_| if wrong && clocks.chance(500) { error_ms(clocks.next(), wall_ms(0)) } else { 0 };
        Self {
            clients: Vec::new(),
            random: Random::new(seed, "clients"),
            clocks_ms: std::array::from_fn(clock),
            last_call: None,
            promised: Vec::new(),
            asked: BTreeMap::new(),
            launched: BTreeMap::new(),
            joined: BTreeMap::new(),
        }
    }

    /// A cluster restored from an earlier backup need not keep what it acknowledged after that backup.
    pub(super) fn forget(&mut self) {
        self.promised.clear();
        self.launched.clear();
        self.joined.clear();
    }

    /// Makes every client stop waiting for an answer. Used when the simulation skips months.
    pub(super) fn give_up(&mut self, now: Ns) {
        self.clients.iter_mut().for_each(|client| client.until = client.until.min(now));
    }

    /// The name of a request from the final round that has got no answer, if there is one.
    pub(super) fn unheard(&self) -> Option<&'static str> {
        let last_call = self.last_call?;
        let unanswered = self.clients.iter().find(|client| client.asked_at >= last_call && !client.answered);
        unanswered.map(|client| client.question.name())
    }

    fn request_id(&mut self, now_ms: u64) -> Uuid {
        let random = u128::from(self.random.next() >> 2);
        Uuid::from_u128((u128::from(now_ms) << 80) | (7 << 76) | (2 << 62) | random)
    }
}

impl World {
    /// Sends a user's command to some node.
    pub(super) fn ask(&mut self, command: Command) {
        self.ask_by_clock(|request| Question::User(command, request));
    }

    /// Makes a request under a request id created from the clock of the client's machine.
    pub(super) fn ask_by_clock(&mut self, question: impl FnOnce(Uuid) -> Question) {
        let ahead_ms = self.clients.random.pick(&self.clients.clocks_ms).copied().unwrap_or(0);
        let now_ms = self.wall(ahead_ms);
        let request = self.clients.request_id(now_ms);
        self.question(question(request));
        if let Some(client) = self.clients.clients.last_mut() {
            client.ahead_ms = ahead_ms;
        }
    }

    /// Acts as an operator making repairs: retries until done, even when most nodes are gone.
    pub(super) fn ask_until_done(&mut self, command: Command) {
        self.ask(command);
        self.extend_timeout();
    }

    /// Makes the most recent client retry for longer before it gives up.
    pub(super) fn extend_timeout(&mut self) {
        if let Some(client) = self.clients.clients.last_mut() {
            client.until += 10 * GIVE_UP;
        }
    }

    /// Makes the final round of requests. All faults have ended, so each must get an answer.
    pub(super) fn ask_once_more(&mut self) {
        self.clients.last_call = Some(self.now);
        for _ in 0..PEOPLE {
            let (target, variant) = (self.random.next(), self.random.next());
            if let Some(launch) = self.launch(target, variant) {
                self.ask(launch);
            }
        }
    }

    pub(super) fn question(&mut self, question: Question) {
        let (asked_at, until) = (self.now, self.now + GIVE_UP);
        let (ahead_ms, attempts, first, sent, answered) = (0, 0, 1, 0, false);
        self.clients.clients.push(Client {
            question,
            ahead_ms,
            asked_at,
            attempts,
            first,
            sent,
            until,
            answered,
        });
        self.send_question(self.clients.clients.len() - 1);
    }

    fn send_question(&mut self, number: usize) {
        // A client that finds a node down tries the next address immediately.
        let (picked, nodes) = (self.clients.random.index(self.nodes.len()), self.nodes.len());
        let first_up = (picked..picked + nodes).map(|node| node % nodes).find(|node| self.nodes[*node].up);
        let (node, up) = (first_up.unwrap_or(picked), first_up.is_some());
        let Some(client) = self.clients.clients.get_mut(number) else { return };
        client.attempts += 1;
        client.sent += u32::from(up);
        let attempt = client.attempts;
        if up && !self.is_dropped() {
            let after = self.delay();
            self.at_node(node, after, SimEvent::ClientAsks { client: number, attempt });
        }
        self.at(self.now + ASK_AGAIN, SimEvent::ClientRetry { client: number, attempt });
    }

    pub(super) fn client_retry(&mut self, number: usize, attempt: u32) {
        let Some(client) = self.clients.clients.get(number) else { return };
        if !client.answered && client.attempts == attempt && self.now < client.until {
            self.send_question(number);
        }
    }

    /// A request arrives at a node. The node generates new runner or host ids for every attempt.
    pub(super) fn client_asks(&mut self, node: usize, number: usize, attempt: u32) {
        let Some(mut question) = self.clients.clients.get(number).map(|client| client.question.clone())
        else {
            return;
        };
        match &mut question {
            Question::User(Command::Launch(launch), request) => {
                let clients = &mut self.clients;
                launch.ids.fill_with(|| {
                    let random = std::array::from_fn(|_| clients.random.next().to_le_bytes()[0]);
                    RunnerId::from_random(random)
                });
                clients.asked.extend(launch.ids.iter().map(|id| (*id, *request)));
                launch.no_queue = self.is(Mutant::QuotaAtProposal) && self.has_capacity(node, launch);
            }
            Question::Join(redeem) => {
                let fresh = self.fresh_host_id();
                if let Joiner::Host { id, .. } = &mut redeem.joiner
                    && !self.joins_again(*id, &redeem.spki)
                {
                    *id = fresh;
                }
            }
            Question::User(..) | Question::Reset { .. } => {}
        }
        let until = self.now + NODE_TIMEOUT;
        self.propose_question(node, (number, attempt), question, until);
    }

    /// The quota check that a node makes against its own state under the deliberate bug `Mutant::QuotaAtProposal`.
    fn has_capacity(&self, node: usize, launch: &Launch) -> bool {
        let state = &self.nodes[node].state;
        let max = state.project(&launch.project).map_or(0, |project| project.max_runners);
        launch.ids.len() as u64 + u64::from(state.admitted_runner_count(&launch.project)) <= u64::from(max)
    }

    pub(super) fn propose_question(
        &mut self,
        node: usize,
        (client, attempt): (usize, u32),
        question: Question,
        until: Ns,
    ) {
        let at = self.wall_of_node(node);
        let entry = match &question {
            Question::User(command, request) => {
                Entry { actor: admin(), request_id: Some(*request), at, term: None, command: command.clone() }
            }
            Question::Join(redeem) => Entry {
                actor: Actor::Node(node_id(node)),
                request_id: None,
                at,
                term: None,
                command: Command::RedeemToken(redeem.clone()),
            },
            Question::Reset { request, times } => self.reset_entry(node, *request, *times),
        };
        self.propose_launch(
            node,
            entry,
            Done::Client { client, attempt, question: Box::new(question), until },
        );
    }

    pub(super) fn question_done(
        &mut self,
        node: usize,
        (client, attempt): (usize, u32),
        question: Question,
        until: Ns,
        outcome: Result<Reply, Failure>,
    ) {
        match (outcome, question) {
            (Ok(reply), Question::Reset { request, times }) => {
                self.time_lowered(node, (client, attempt), (request, times), reply);
            }
            (Ok(reply), _) => self.answer_client(node, (client, attempt), reply),
            (Err(_), question) if self.now < until => {
                self.propose_question(node, (client, attempt), question, until);
            }
            (Err(_), _) => {}
        }
    }

    pub(super) fn answer_client(&mut self, node: usize, (client, attempt): (usize, u32), reply: Reply) {
        if !self.is_dropped() {
            let after = self.delay();
            let incarnation = self.nodes[node].state.incarnation();
            let answer = Box::new(Answer { reply, incarnation });
            self.at(self.now + after, SimEvent::ClientAnswer { client, attempt, answer });
        }
    }

    pub(super) fn client_answer(&mut self, number: usize, attempt: u32, answer: Answer) {
        let now = self.now;
        let Some(client) = self.clients.clients.get_mut(number) else { return };
        // Ignore the answer if the client has given up, or has since switched to a new request id.
        if now >= client.until || attempt < client.first {
            return;
        }
        client.answered = true;
        if answer.incarnation < self.log.mirror.incarnation() {
            return;
        }
        let question = client.question.clone();
        match (question, answer.reply) {
            (Question::User(Command::Launch(_), request), Reply::Launched { runners, .. }) => {
                self.check_launched(request, &runners);
                self.clients.promised.extend(runners);
            }
            (Question::Join(redeem), Reply::Redeemed { identity, .. }) => {
                self.check_joined(&redeem);
                if let Actor::Host(host) = identity {
                    self.machine_joined(host, &redeem);
                }
            }
            (Question::User(..) | Question::Reset { .. }, Reply::Rejected(rejected)) => {
                self.client_refused(number, &rejected);
            }
            _ => {}
        }
    }

    /// Behaves like the CLI: a first attempt that was refused for its timestamp had no effect, so it is retried once with the
    /// cluster's time.
    fn client_refused(&mut self, number: usize, rejected: &Rejected) {
        let cluster_time = cluster_time_from_refusal(&requests::status_for_rejection(rejected.clone()));
        let Some(client) = self.clients.clients.get(number) else { return };
        let (is_first, maybe_applied) = (client.first == 1, client.sent > 1);
        let retry_time =
            cluster_time.filter(|_| is_first && !maybe_applied && !self.is(Mutant::RefusedForGood));
        self.check_refused(&Refusal {
            command: client.question.name(),
            rejected,
            asked_at: client.asked_at,
            clock_is_right: !exceeds_skew_tolerance(client.ahead_ms),
            continues: maybe_applied || retry_time.is_some(),
        });
        let Some(request) = retry_time.map(|cluster_ms| self.clients.request_id(cluster_ms)) else { return };
        let Some(client) = self.clients.clients.get_mut(number) else { return };
        if let Question::User(_, id) | Question::Reset { request: id, .. } = &mut client.question {
            *id = request;
        }
        (client.first, client.sent, client.answered) = (client.attempts + 1, 0, false);
        self.send_question(number);
    }
}
