//! Simulates the agent's ledger, which writes one directory for each runner to disk, in the order that the
//! agent's decision logic asks for. The ledger also stores `seen`, the highest log index whose start orders
//! all have a directory.

use std::collections::VecDeque;

use stratavore_agent::epoch::{Epoch, RunnerKey};
use stratavore_agent::supervisor::{RunnerEvent, blank_report, on_disk_status, on_runner};
use stratavore_proto::v1;

use super::clock::{MS, Ns, SECOND};
use super::machine::Dir;
use super::world::{SimEvent, World};

/// How often the agent checks whether its disk is full.
pub(super) const DISK_PERIOD: Ns = 5 * SECOND;

/// The report revision of a runner that ended without a shim. It is above 0, which means "not started yet".
const UNSTARTED_REV: u64 = 1;

/// A pending write.
#[derive(Debug)]
pub(super) enum Op {
    Intend { keys: Vec<RunnerKey>, seen: Epoch },
    Conclude { key: RunnerKey, state: v1::RunnerState, reason: String },
    Acknowledge(RunnerKey),
    Discard(RunnerKey),
    NextConnection,
}

impl World {
    pub(super) fn check_disk(&mut self, machine: usize) {
        self.at_agent(machine, DISK_PERIOD, SimEvent::CheckDisk);
        let full = self.machines[machine].disk.full > 0;
        let forget = self.random.chance(100);
        let subject = &mut self.machines[machine];
        let Some(agent) = &mut subject.agent else { return };
        if agent.disk_full != full {
            agent.disk_full = full;
            return self.core(machine, |core, out| on_disk_status(core, full, out));
        }
        // Now and then, deletes the directory of a runner whose end the cluster has acknowledged.
        let oldest = subject.disk.dirs.iter().find(|(_, dir)| dir.acknowledged && forget);
        if let Some(key) = oldest.map(|(key, _)| key.clone()) {
            subject.disk.dirs.remove(&key);
            agent.core.forget_ended_runner(&key);
            subject.disk.forgotten.insert(key);
        }
    }

    pub(super) fn next_connection(&mut self, machine: usize) {
        self.write(machine, Op::NextConnection);
    }

    pub(super) fn write(&mut self, machine: usize, op: Op) {
        let latency = self.random.between(MS / 2, 8 * MS);
        let Some(agent) = &mut self.machines[machine].agent else { return };
        agent.ops.push_back(op);
        if !std::mem::replace(&mut agent.batch_due, true) {
            self.at_agent(machine, latency, SimEvent::Batch);
        }
    }

    /// Writes the pending operations in order. `seen` does not advance past a start that still lacks a directory.
    pub(super) fn batch(&mut self, machine: usize) {
        let (now, wall) = (self.now, self.wall(self.machines[machine].ahead_ms));
        let subject = &mut self.machines[machine];
        let Some(agent) = &mut subject.agent else { return };
        agent.batch_due = false;
        let full = subject.disk.full > 0;
        let disk = &mut subject.disk;
        let (mut intended, mut events, mut retries) = (Vec::new(), Vec::new(), VecDeque::new());
        let (mut seen, mut connection) = (disk.seen, None);
        for op in std::mem::take(&mut agent.ops) {
            match op {
                Op::Intend { keys, seen: ordered } => {
                    seen = seen.max(ordered);
                    for key in keys {
                        if full && !disk.dirs.contains_key(&key) {
                            agent.missing_intents.mark_missing(&key);
                            let cause = "disk_full: no space under the agent's data directory".to_owned();
                            events.push((key, RunnerEvent::IntentFailed { cause }));
                        } else {
                            disk.dirs.entry(key.clone()).or_insert_with(|| Dir::blank(now));
                            agent.missing_intents.clear_missing(&key);
                            intended.push(key);
                        }
                    }
                }
                Op::Conclude { key, state, reason } if full => {
                    agent.missing_intents.mark_missing(&key);
                    retries.push_back(Op::Conclude { key, state, reason });
                }
                Op::Conclude { key, state, reason } => {
                    let report = concluded(&key, state, reason, wall);
                    let dir = disk.dirs.entry(key.clone()).or_insert_with(|| Dir::blank(now));
                    dir.record = Some(report.clone());
                    agent.missing_intents.clear_missing(&key);
                    events.push((key, RunnerEvent::EndedUnstarted(report)));
                }
                Op::Acknowledge(key) => {
                    if let Some(dir) = disk.dirs.get_mut(&key) {
                        dir.acknowledged = true;
                    }
                }
                Op::Discard(key) => {
                    agent.missing_intents.clear_missing(&key);
                    disk.dirs.remove(&key);
                }
                Op::NextConnection => {
                    disk.connection = disk.connection.max(agent.used) + 1;
                    connection = Some(disk.connection);
                }
            }
        }
        disk.seen = disk.seen.max(agent.missing_intents.safe_watermark(seen));
        let durable = disk.seen;
        events.extend(intended.into_iter().map(|key| {
            let event = agent.missing_intents.on_directory_created(&key, durable);
            (key, event)
        }));
        if !retries.is_empty() {
            agent.ops = retries;
            agent.batch_due = true;
            self.at_agent(machine, DISK_PERIOD, SimEvent::Batch);
        }
        for (key, event) in events {
            self.core(machine, |core, out| on_runner(core, &key, event, out));
        }
        if let Some(connection) = connection {
            self.greet(machine, connection);
        }
    }
}

/// The end record of a runner that never started.
fn concluded(key: &RunnerKey, state: v1::RunnerState, reason: String, wall: u64) -> v1::Observation {
    let code = reason.split_once(':').map_or(reason.as_str(), |(code, _)| code).to_owned();
    v1::Observation {
        rev: UNSTARTED_REV,
        reason,
        exit: Some(v1::Exit { reason: code, ..v1::Exit::default() }),
        ended_at_unix_ms: i64::try_from(wall).unwrap_or(i64::MAX),
        ..blank_report(key, state)
    }
}
