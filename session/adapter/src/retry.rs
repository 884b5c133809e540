//! Waits between attempts after a transient failure, and describes the wait in a file for the host agent.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use backon::{BackoffBuilder, ExponentialBuilder};
use serde::{Deserialize, Serialize};

use crate::failure::{Class, Symptom};
use crate::{files, status, transcript_text};

/// Holds an [`Outage`] for as long as it lasts.
pub const OUTAGE_FILE: &str = "outage.json";
pub const FIRST_DELAY: Duration = Duration::from_secs(15);
/// The longest delay, as a multiple of the first.
const DELAY_FACTOR_MAX: u32 = 20;
/// It begins like the other requests to continue, so that the reply counts as the answer to the failed turn.
const AFTER_OUTAGE_TEXT: &str =
    "Continue. The session was interrupted by a temporary error at the model provider.";
const AFTER_CRASH_TEXT: &str =
    "Continue. The session was interrupted by a crash of the coding agent, and has been started again.";
/// In one run. A program that crashes more often probably does so at the same place.
const CRASHES_MAX: u32 = 2;

/// The default policy never retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RetryPolicy {
    /// How long after the first failure the last attempt may begin.
    pub limit: Duration,
    pub first_delay: Duration,
}

impl RetryPolicy {
    /// The delay after `failures` failures in a row, or `None` at the limit. `random` takes off up to half of it.
    fn delay(self, failures: u32, elapsed: Duration, random: u32) -> Option<Duration> {
        let left = self.limit.checked_sub(elapsed).filter(|left| !left.is_zero())?;
        let full = ExponentialBuilder::new()
            .with_min_delay(self.first_delay)
            .with_max_delay(self.first_delay * DELAY_FACTOR_MAX)
            .with_max_times(failures as usize)
            .build()
            .last()?;
        Some(full.mul_f64(1.0 - f64::from(random) / f64::from(u32::MAX) / 2.0).min(left))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Service {
    Provider,
    Registry,
}

/// A run of transient failures. Times are in Unix milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    pub service: Service,
    pub error: String,
    pub failures: u32,
    /// `None` while an attempt is under way.
    pub retry_at_ms: Option<u64>,
    pub deadline_ms: u64,
}

impl Outage {
    /// Writes or removes the file in `dir`. A task must go on even if its wait cannot be shown, so errors are ignored.
    pub fn publish(outage: Option<&Self>, dir: &Path) {
        match outage.and_then(|outage| serde_json::to_vec(outage).ok()) {
            Some(json) => drop(files::write_atomically(dir, OUTAGE_FILE, &json, 0o644)),
            None => drop(std::fs::remove_file(dir.join(OUTAGE_FILE))),
        }
    }
}

/// What follows a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    RetryIn(Duration),
    /// The failure is transient, but has lasted for longer than the limit.
    GiveUp {
        attempts: u32,
    },
    Fail,
}

#[derive(Debug)]
pub struct Retries {
    policy: RetryPolicy,
    service: Service,
    dir: PathBuf,
    /// With the time of its first failure.
    outage: Option<(Outage, Instant)>,
    due_at: Option<Instant>,
    crashes: u32,
}

impl Retries {
    pub fn new(policy: RetryPolicy, service: Service, dir: &Path) -> Self {
        Self { policy, service, dir: dir.into(), outage: None, due_at: None, crashes: 0 }
    }

    /// Returns whether another attempt is now due.
    pub(crate) fn after_crash(&mut self) -> bool {
        self.reset();
        self.crashes += 1;
        self.due_at = (self.crashes <= CRASHES_MAX && !self.policy.limit.is_zero()).then(Instant::now);
        self.due_at.is_some()
    }

    /// The message with which an attempt begins.
    pub(crate) const fn continue_text(&self) -> &'static str {
        if self.outage.is_some() { AFTER_OUTAGE_TEXT } else { AFTER_CRASH_TEXT }
    }

    pub fn after_failure(&mut self, symptom: Symptom, error: &str) -> Next {
        if symptom.classify() != Class::Transient || self.policy.limit.is_zero() {
            self.reset();
            return Next::Fail;
        }
        let in_ms =
            |time: Duration| status::now_ms().saturating_add(time.as_millis().try_into().unwrap_or(u64::MAX));
        let (failures, began) = self
            .outage
            .as_ref()
            .map_or_else(|| (1, Instant::now()), |(outage, began)| (outage.failures + 1, *began));
        let Some(delay) = self.policy.delay(failures, began.elapsed(), getrandom::u32().unwrap_or(0)) else {
            self.reset();
            return Next::GiveUp { attempts: failures };
        };
        let outage = Outage {
            service: self.service,
            error: transcript_text::sanitize(error, 2000),
            failures,
            retry_at_ms: Some(in_ms(delay)),
            deadline_ms: in_ms(self.policy.limit.saturating_sub(began.elapsed())),
        };
        Outage::publish(Some(&outage), &self.dir);
        self.outage = Some((outage, began));
        self.due_at = Some(Instant::now() + delay);
        Next::RetryIn(delay)
    }

    /// The time until the next attempt, if one is planned.
    pub(crate) fn time_left(&self) -> Option<Duration> {
        self.due_at.map(|at| at.saturating_duration_since(Instant::now()))
    }

    /// Sleeps until the next attempt is due. Returns false if none is planned.
    pub fn await_attempt(&mut self) -> bool {
        let Some(left) = self.time_left() else { return false };
        std::thread::sleep(left);
        self.due_at = None;
        if let Some((outage, _)) = &mut self.outage {
            outage.retry_at_ms = None;
            Outage::publish(Some(outage), &self.dir);
        }
        true
    }

    /// Ends the outage, so that a later failure gets the whole limit again.
    pub(crate) fn reset(&mut self) {
        self.due_at = None;
        if self.outage.take().is_some() {
            Outage::publish(None, &self.dir);
        }
    }
}

impl Drop for Retries {
    fn drop(&mut self) {
        self.reset();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const POLICY: RetryPolicy = RetryPolicy { limit: Duration::from_hours(6), first_delay: FIRST_DELAY };

    #[test]
    fn the_delay_doubles_up_to_five_minutes_and_ends_at_the_limit() {
        for (failures, elapsed, random, expected) in [
            (1, 0, 0, Some(15)),
            (2, 15, 0, Some(30)),
            (2, 15, u32::MAX, Some(15)),
            (1000, 3600, 0, Some(300)),
            (70, 21_590, 0, Some(10)),
            (71, 21_600, 0, None),
        ] {
            let delay = POLICY.delay(failures, Duration::from_secs(elapsed), random);
            assert_eq!(delay, expected.map(Duration::from_secs), "{failures}");
        }
    }

    #[test]
    fn a_hundred_tasks_that_fail_together_do_not_retry_together() {
        let dir = tempfile::tempdir().unwrap();
        let mut by_second = BTreeMap::<u64, u32>::new();
        for _ in 0..100 {
            let next = Retries::new(POLICY, Service::Provider, dir.path())
                .after_failure(Symptom::Status(529), "busy");
            let Next::RetryIn(delay) = next else { panic!("{next:?}") };
            *by_second.entry(delay.as_secs()).or_default() += 1;
        }
        // The first delay has the least jitter. 13 tasks are expected in each second.
        assert!(by_second.values().all(|count| *count < 50), "{by_second:?}");
        assert!(!dir.path().join(OUTAGE_FILE).exists());
    }
}
