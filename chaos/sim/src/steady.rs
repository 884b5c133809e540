//! `stratavore-sim steady`: runs days of steady load in virtual time, and checks that every table of the
//! state stays within its size limit (rules P25, P26 in docs/internals/protocol.md).
//!
//! Covers only what a leader applies, places and deletes (trims), using the product's own decisions. There
//! are no connections, no processes and no faults except a wrong clock that an operator resets, so two days
//! take seconds.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use clap::Args;
use stratavore_cli::clock_skew::cluster_time_from_refusal;
use stratavore_model::apply::dedup::{DEDUP_KEPT_MS, DEDUP_ROWS_MAX};
use stratavore_model::command::{
    Assign, CordonHost, EventRetention, Kill, SETTLED_RUNNERS_MAX, Selector, SetQuota, Trim,
};
use stratavore_model::{
    Actor, Code, Command, DAY_MS, Entry, Epoch, HostId, Millis, Reply, Role, RunnerId, RunnerState, Table,
};
use stratavore_node::sans_io::{TrimSchedule, clock_reset, predict_placements, requests};

use super::Mutant;
use super::decisions::lab::{Lab, admin};
use super::hunt::{check_build, mutant};

/// Requests per second: four launches, four kills, and other changes.
const REQUESTS: u64 = 16;

const HOSTS: usize = 4;
const SLOTS: u32 = 200;
const PROJECTS: [&str; 4] = ["api", "docs", "shop", "web"];
const QUOTA: u32 = 100;

/// Running runners per project; beyond that, the oldest is killed.
const LIVES: usize = 25;

/// A node's default event retention.
const EVENTS: EventRetention = EventRetention { age_ms: 7 * DAY_MS, count: 1_000_000, bytes: 1 << 30 };
const SEGMENT_EVENTS: u64 = 1024;

/// By how much the leader's clock is ahead while it is wrong.
const AHEAD_MS: u64 = 3 * DAY_MS;

/// The limit on consecutive trims, far more than any backlog needs.
const TRIMS_MAX: u32 = 1000;

const HOUR: u64 = 3600;

/// One phase of a run.
#[derive(Debug, Clone, Copy)]
pub enum Span {
    Load {
        seconds: u64,
    },
    /// Load while the leader's clock is days ahead; then the clock is corrected and an operator resets the cluster's time.
    WrongClock {
        seconds: u64,
    },
    /// An idle period without requests.
    Rest {
        hours: u64,
    },
}

/// The run that the tests use. During its idle period, twice as many request ids expire as one trim deletes.
pub const SHORT: &[Span] = &[
    Span::Load { seconds: 1200 },
    Span::WrongClock { seconds: 60 },
    Span::Rest { hours: 26 },
    Span::Load { seconds: 600 },
];

/// Two days, with more requests than the cluster remembers. An hour with a wrong clock makes a day's request
/// ids expire.
pub const WHOLE: &[Span] = &[
    Span::Load { seconds: 26 * HOUR },
    Span::WrongClock { seconds: HOUR + 600 },
    Span::Load { seconds: 21 * HOUR },
];

/// The command-line arguments.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Run what the tests run: minutes of load around a day of rest.
    #[arg(long)]
    short: bool,
    /// Inject this deliberate bug (see MUTANTS.md). Needs a build with the feature `mutants`.
    #[arg(long, value_name = "ID", value_parser = mutant)]
    mutant: Option<Mutant>,
}

/// The result of a run.
#[derive(Debug, Clone)]
pub struct Played {
    pub hours: f64,
    pub requests: u64,
    pub entries: u64,
    /// The row count and the row limit of each table.
    pub rows: BTreeMap<Table, (usize, usize)>,
}

/// Runs the command and returns whether every check passed.
///
/// # Errors
///
/// When a mutant is asked for and this build cannot inject it.
pub fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    if arguments.mutant.is_some() {
        check_build()?;
    }
    let began = Instant::now();
    let outcome = play(if arguments.short { SHORT } else { WHOLE }, arguments.mutant);
    let took = began.elapsed().as_secs_f64();
    match &outcome {
        Ok(Played { hours, requests, entries, rows }) => {
            println!(
                "steady      {hours:.1} virtual hours, {requests} requests, {entries} entries in {took:.1} s"
            );
            println!("held        every request was taken, and no table has more rows than it may");
            for (table, (count, most)) in rows {
                println!("  {:<10}{count:>9} of {most}", format!("{table:?}").to_lowercase());
            }
        }
        Err(what) => println!("FAILED      {what}"),
    }
    Ok(outcome.is_ok())
}

/// Runs the phases in order.
///
/// # Errors
///
/// A description of the check that failed.
pub fn play(spans: &[Span], mutant: Option<Mutant>) -> Result<Played, String> {
    let mut steady = Steady::new(mutant);
    for span in spans {
        match *span {
            Span::Load { seconds } => steady.load(seconds)?,
            Span::WrongClock { seconds } => steady.load_by_wrong_clock(seconds)?,
            Span::Rest { hours } => steady.pass(Duration::from_secs(hours * HOUR)),
        }
    }
    steady.check_bounds()
}

/// A start of a runner.
#[derive(Debug, Clone, Copy)]
struct Start {
    runner: RunnerId,
    epoch: Epoch,
    host: HostId,
}

#[derive(Debug)]
struct Steady {
    lab: Lab,
    trimming: TrimSchedule,
    /// The time elapsed since the leader's term began.
    passed: Duration,
    /// How far the leader's clock is ahead.
    ahead_ms: u64,
    placed: Vec<Start>,
    running: VecDeque<Start>,
    killed: Vec<Start>,
    requests: u64,
    launches: usize,
    logins: usize,
    mutant: Option<Mutant>,
    trimmed: (Duration, u64),
}

impl Steady {
    fn new(mutant: Option<Mutant>) -> Self {
        let mut lab = Lab::new();
        lab.checks_invariants = false;
        for host in 0..HOSTS {
            lab.add_connected_host(&format!("h{host}"), SLOTS);
        }
        for project in PROJECTS {
            lab.create_project(project, QUOTA).expect("a project");
        }
        Self {
            lab,
            trimming: TrimSchedule::default(),
            passed: Duration::ZERO,
            ahead_ms: 0,
            placed: Vec::new(),
            running: VecDeque::new(),
            killed: Vec::new(),
            requests: 0,
            launches: 0,
            logins: 0,
            mutant,
            trimmed: (Duration::ZERO, 0),
        }
    }

    fn pass(&mut self, time: Duration) {
        self.passed += time;
        self.lab.advance_clock(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    }

    fn load(&mut self, seconds: u64) -> Result<(), String> {
        for second in 0..seconds {
            for _ in 0..REQUESTS / 4 {
                self.launch()?;
                self.kill()?;
                self.change()?;
                self.change()?;
            }
            if second.is_multiple_of(60) {
                self.log_in()?;
            }
            self.report();
            self.pass(Duration::from_secs(1));
            if second.is_multiple_of(TrimSchedule::CHECK_INTERVAL.as_secs()) {
                self.trim()?;
            }
            // A real node keeps the log and the changes on disk; dropping them saves memory.
            self.lab.log.clear();
            drop(self.lab.changes.take());
            self.lab.state.flush_digest();
        }
        Ok(())
    }

    /// Makes a user's request with a correct clock. If it is refused for its time, retries with the cluster's
    /// time, as the command line does.
    fn ask(&mut self, command: Command) -> Result<Reply, String> {
        self.requests += 1;
        let (request_id, at) = (Some(self.lab.request_id_with_age(self.ahead_ms)), self.lab.now);
        let entry = Entry { actor: admin(), request_id, at, term: None, command };
        let rejected = match self.lab.apply_entry(&entry).reply.into_result() {
            Ok(reply) => return Ok(reply),
            Err(rejected) => rejected,
        };
        let after = self.passed.as_secs_f64() / HOUR as f64;
        let name = entry.command.name();
        let refused = |rejected| format!("{name} is refused after {after:.1} hours: {rejected}");
        let cluster_time = cluster_time_from_refusal(&requests::status_for_rejection(rejected.clone()))
            .filter(|_| self.ahead_ms > 0);
        let Some(cluster_ms) = cluster_time else { return Err(refused(rejected)) };
        let request_id = Some(self.lab.request_id_with_age(at.since(Millis(cluster_ms))));
        self.lab.apply_entry(&Entry { request_id, ..entry }).reply.into_result().map_err(refused)
    }

    /// Launches a runner together with its placement, as the leader does.
    fn launch(&mut self) -> Result<(), String> {
        let project = PROJECTS[self.launches % PROJECTS.len()];
        self.launches += 1;
        let launch = self.lab.launch_command(project, 1);
        let placements = predict_placements(&self.lab.state, &launch, self.lab.now);
        let Some((runner, host)) = placements.first().map(|first| (first.runner, first.host)) else {
            return Err(format!("a launch in {project} waits beside free room"));
        };
        self.ask(Command::Launch(launch))?;
        match self.lab.apply_as_system(Command::Assign(Assign { placements, task_hold_ms: None })) {
            Ok(Reply::Assigned { placed, .. }) if placed.len() == 1 => {
                self.placed.push(Start { runner, epoch: placed[0].1, host });
                Ok(())
            }
            other => Err(format!("runner {runner} is not placed: {other:?}")),
        }
    }

    fn kill(&mut self) -> Result<(), String> {
        if self.running.len() < LIVES * PROJECTS.len() {
            return self.change();
        }
        let Some(oldest) = self.running.pop_front() else { return Ok(()) };
        self.killed.push(oldest);
        let selector = Selector::Runners(vec![oldest.runner.to_string()]);
        self.ask(Command::Kill(Kill { selector, force: false })).map(drop)
    }

    /// Makes some other change: cordons or uncordons a host, or sets a quota.
    fn change(&mut self) -> Result<(), String> {
        let number = self.requests;
        let command = if number.is_multiple_of(2) {
            let cordoned = number.is_multiple_of(4);
            Command::CordonHost(CordonHost { host: "h0".into(), cordoned })
        } else {
            let max_runners = QUOTA + u32::try_from(number % 8).unwrap_or(0);
            let project = PROJECTS[0].parse().map_err(|error| format!("{error}"))?;
            Command::SetQuota(SetQuota { project, max_runners })
        };
        self.ask(command).map(drop)
    }

    fn log_in(&mut self) -> Result<(), String> {
        self.logins += 1;
        let (token, name) = (self.lab.create_token(Role::User), format!("person-{}", self.logins));
        self.lab
            .join_user(token, &name)
            .map(drop)
            .map_err(|rejected| format!("{name} cannot log in: {rejected}"))
    }

    /// Applies the hosts' reports of started and killed runners, as one batch.
    fn report(&mut self) {
        let (started, ended) = (std::mem::take(&mut self.placed), std::mem::take(&mut self.killed));
        let mut by_host: BTreeMap<HostId, Vec<_>> = BTreeMap::new();
        for (starts, rev, state) in
            [(&started, 1, RunnerState::Running), (&ended, 5, RunnerState::Terminated)]
        {
            for start in starts {
                let observed = self.lab.build_observation(start.runner, start.epoch, rev, state);
                by_host.entry(start.host).or_default().push(observed);
            }
        }
        self.running.extend(started);
        let at = self.lab.now;
        let part = |(host, observations)| {
            let command = Command::Report(self.lab.report_command(host, observations));
            Entry { actor: Actor::Host(host), request_id: None, at, term: None, command }
        };
        let parts = by_host.into_iter().map(part).collect();
        let command = Command::Batch(parts);
        self.lab.apply_entry(&Entry { actor: Actor::System, request_id: None, at, term: None, command });
    }

    /// Trims until nothing is due, as the leader's loop does.
    fn trim(&mut self) -> Result<(), String> {
        for _ in 0..TRIMS_MAX {
            let index = self.lab.index;
            if !self.trimming.is_due(self.passed, index, &self.lab.state) || self.is_postponed(index) {
                return Ok(());
            }
            let trim = Trim { elapsed_ms: self.trimming.elapsed_ms(self.passed), events: EVENTS };
            self.lab
                .apply_as_system(Command::Trim(trim))
                .map_err(|rejected| format!("trim is refused: {rejected}"))?;
            self.trimming.record_trim(self.passed, self.lab.index);
            self.trimmed = (self.passed, self.lab.index);
        }
        Err(format!("{TRIMS_MAX} trims in a row leave something over its bounds"))
    }

    /// Whether the deliberate bug `TrimByTheHour` postpones this trim.
    fn is_postponed(&self, index: u64) -> bool {
        let (trim_time, trim_index) = self.trimmed;
        self.mutant == Some(Mutant::TrimByTheHour)
            && trim_index > 0
            && index - trim_index < 20_000
            && self.passed - trim_time < Duration::from_secs(HOUR)
    }

    /// Runs load while the leader's clock is wrong, then resets the time. Every request must be served, the
    /// reset must succeed, and an earlier request must not take effect again (rules P4, P25).
    fn load_by_wrong_clock(&mut self, seconds: u64) -> Result<(), String> {
        let (early_id, project) = (self.lab.request_id_with_age(0), PROJECTS[0]);
        let Ok(Reply::Launched { runners: first, .. }) = self.lab.launch_with_request(project, early_id)
        else {
            return Err("a launch is refused".into());
        };
        self.lab.kill(&first, false).map_err(|rejected| rejected.to_string())?;
        self.lab.advance_clock(AHEAD_MS);
        self.ahead_ms = AHEAD_MS;
        self.load(seconds)?;
        self.ahead_ms = 0;
        self.lab.now = self.lab.now.minus(AHEAD_MS);
        let request = self.lab.request_id_with_age(0);
        let (request, reset) = clock_reset::build_reset_command(request, 0);
        let outcome = self.lab.apply(admin(), Some(request), reset).reply.into_result();
        outcome.map_err(|rejected| format!("the reset of the clock is refused: {rejected}"))?;
        if self.lab.state.now() != self.lab.now {
            return Err(format!("the time was reset to {}, and is {}", self.lab.now, self.lab.state.now()));
        }
        match self.lab.launch_with_request(project, early_id) {
            Ok(Reply::Launched { runners, .. }) if runners == first => Ok(()),
            Err(rejected) if rejected.code == Code::RequestIdExpired => Ok(()),
            other => Err(format!("a launch of before the reset is carried out again: {other:?}")),
        }
    }

    fn check_bounds(&self) -> Result<Played, String> {
        let state = &self.lab.state;
        let mut rows: BTreeMap<Table, (usize, usize)> =
            Table::ALL.into_iter().map(|table| (table, (0, self.most(table)))).collect();
        for row in state.rows() {
            rows.entry(row.table()).or_default().0 += 1;
        }
        if let Some((table, (count, most))) = rows.iter().find(|(_, (count, most))| count > most) {
            return Err(format!("{table:?} has {count} rows, and may have {most}"));
        }
        // Expired request ids are trimmed at least once an hour.
        let oldest = state.oldest_dedup_row().map_or(0, |row| state.now().since(row.retention_start()));
        if oldest > DEDUP_KEPT_MS + 2 * HOUR * 1000 {
            return Err(format!("a request of {} hours ago is remembered", oldest / HOUR / 1000));
        }
        let hours = self.passed.as_secs_f64() / HOUR as f64;
        Ok(Played { hours, requests: self.requests, entries: self.lab.index, rows })
    }

    /// The most rows that a table may have after any length of time. Tables that are never trimmed grow with
    /// the number of users and machines.
    fn most(&self, table: Table) -> usize {
        // One user joins each minute with a token, which stays in the state for a day.
        let day = 26 * 60 + HOSTS;
        match table {
            Table::Cluster | Table::Clock | Table::History | Table::Node => 1,
            Table::Project => PROJECTS.len(),
            Table::Session | Table::Secret | Table::Schedule | Table::Spending => 0,
            Table::Question
            | Table::Policy
            | Table::Channel
            | Table::Mailbox
            | Table::Forge
            | Table::Pull
            | Table::Pool
            | Table::Order
            | Table::Outcome
            | Table::Profile => 0,
            Table::Host => HOSTS,
            Table::User => 1 + self.logins,
            Table::Key => 2 + HOSTS + self.logins,
            Table::Token => day.min(HOSTS + self.logins),
            // A trim is due at a tenth over the limit, and some more runners end before it happens.
            Table::Runner => {
                SETTLED_RUNNERS_MAX + SETTLED_RUNNERS_MAX / 8 + self.lab.state.live_runner_count()
            }
            Table::Dedup => DEDUP_ROWS_MAX + DEDUP_ROWS_MAX / 100,
            Table::Segment => usize::try_from(EVENTS.count / SEGMENT_EVENTS * 11 / 10).unwrap_or(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trimming_too_rarely_is_detected() {
        let error = play(SHORT, Some(Mutant::TrimByTheHour)).unwrap_err();
        assert!(error.contains("hours ago is remembered"), "{error}");
    }
}
