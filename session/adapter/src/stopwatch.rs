//! Measures time for a time limit, without the time in which the session was paused.

use std::time::{Duration, Instant};

/// A process cannot notice that its cgroup is frozen, except that a short wait has taken long.
const STEP_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Stopwatch {
    read_at: Instant,
    elapsed: Duration,
}

impl Stopwatch {
    pub fn start() -> Self {
        Self { read_at: Instant::now(), elapsed: Duration::ZERO }
    }

    /// Call it at least once a second.
    pub fn elapsed(&mut self) -> Duration {
        let before = std::mem::replace(&mut self.read_at, Instant::now());
        self.elapsed += (self.read_at - before).min(STEP_MAX);
        self.elapsed
    }
}
