//! A forge limits a login, whatever the repository. So all clients of the process that have the same login share one of these.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use parking_lot::Mutex;
use stratavore_settings::backoff::doubled;
use tokio::time::{Instant, sleep_until, timeout};

use crate::http::Answer;
use crate::{Error, Kind, Result, STALL_MAX};

const HOUR: Duration = Duration::from_secs(3600);
/// These three are GitHub's rules for its secondary limits.
const WRITE_GAP: Duration = Duration::from_secs(1);
const CREATIONS_PER_HOUR: usize = 500;
const DEFAULT_WAIT: Duration = Duration::from_mins(1);

const CALM: Duration = Duration::from_mins(10);

static LOGINS: Mutex<BTreeMap<Vec<u8>, Arc<Limits>>> = Mutex::new(BTreeMap::new());

pub(crate) struct Limits {
    kind: Kind,
    next_write: tokio::sync::Mutex<Instant>,
    state: Mutex<State>,
}

struct State {
    blocked_until: Instant,
    used_at: Instant,
    /// An Enterprise Server has no limits, unless its operator wants them.
    is_metered: bool,
    creations: VecDeque<Instant>,
    /// How often in a row the forge has refused without saying for how long.
    refusals: u32,
}

/// The right to write. The gap begins when it is dropped, also by a call that is given up.
pub(crate) struct Turn<'a> {
    next_write: tokio::sync::MutexGuard<'a, Instant>,
    gap: Duration,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        *self.next_write = Instant::now() + self.gap;
    }
}

impl Limits {
    pub(crate) fn of(kind: Kind, api_url: &str, login: &str) -> Arc<Self> {
        let key = digest(&SHA256, format!("{api_url} {login}").as_bytes()).as_ref().to_vec();
        let now = Instant::now();
        let mut logins = LOGINS.lock();
        logins.retain(|_, limits| Arc::strong_count(limits) > 1 || limits.state.lock().used_at + HOUR > now);
        let state = State {
            blocked_until: now,
            used_at: now,
            is_metered: false,
            creations: VecDeque::new(),
            refusals: 0,
        };
        logins
            .entry(key)
            .or_insert_with(|| Arc::new(Self { kind, next_write: now.into(), state: state.into() }))
            .clone()
    }

    pub(crate) fn check(&self) -> Result<()> {
        let wait = self.state.lock().blocked_until.saturating_duration_since(Instant::now());
        if wait.is_zero() { Ok(()) } else { Err(Error::Limited { wait }) }
    }

    pub(crate) async fn turn(&self, creates: bool) -> Result<Turn<'_>> {
        self.check()?;
        let next_write = timeout(STALL_MAX / 2, self.next_write.lock()).await.map_err(|_| Error::Busy)?;
        if self.kind != Kind::GitHub {
            return Ok(Turn { next_write, gap: Duration::ZERO });
        }
        sleep_until(*next_write).await;
        if creates {
            let (mut state, now) = (self.state.lock(), Instant::now());
            state.creations.retain(|at| *at + HOUR > now);
            if state.is_metered && state.creations.len() >= CREATIONS_PER_HOUR {
                return Err(Error::Limited { wait: state.creations[0] + HOUR - now });
            }
            state.creations.push_back(now);
        }
        Ok(Turn { next_write, gap: WRITE_GAP })
    }

    /// Fails if the answer is a refusal for a rate limit.
    pub(crate) fn observe(&self, answer: &Answer) -> Result<()> {
        let remaining = answer.number("x-ratelimit-remaining");
        {
            let mut state = self.state.lock();
            state.used_at = Instant::now();
            state.is_metered |= remaining.is_some();
        }
        let is_limited = match answer.status {
            403 => {
                remaining == Some(0)
                    || answer.header("retry-after").is_some()
                    || answer.message().contains("rate limit")
            }
            422 => answer.message().contains("submitted too quickly"),
            status => status == 429,
        };
        if is_limited { Err(self.block(answer)) } else { Ok(()) }
    }

    pub(crate) fn block(&self, answer: &Answer) -> Error {
        let reset =
            answer.number("x-ratelimit-reset").filter(|_| answer.number("x-ratelimit-remaining") == Some(0));
        let until_then = answer.date("retry-after").or(reset).map(|time| time.saturating_sub(answer.now()));
        let mut state = self.state.lock();
        // Reads may pass between two refused writes, so only a quiet time starts the count anew.
        if state.blocked_until.elapsed() > CALM {
            state.refusals = 0;
        }
        let wait = if let Some(seconds) = answer.number("retry-after").or(until_then) {
            Duration::from_secs(seconds.max(1).unsigned_abs()).min(HOUR)
        } else {
            state.refusals += 1;
            doubled(DEFAULT_WAIT, state.refusals - 1, HOUR)
        };
        state.blocked_until = state.blocked_until.max(Instant::now() + wait);
        Error::Limited { wait }
    }
}

/// For tests: lets the next write with this token of GitHub go at once.
#[doc(hidden)]
pub async fn skip_write_gap(api_url: &str, token: &str) {
    *Limits::of(Kind::GitHub, api_url, token).next_write.lock().await = Instant::now();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_grows_while_the_forge_goes_on_refusing() {
        let limits = Limits::of(Kind::GitHub, "", "");
        let refusal = Answer {
            url: "http://localhost".parse().unwrap(),
            status: 429,
            headers: Default::default(),
            body: Default::default(),
        };
        for minutes in [1, 2, 4, 8, 16, 32, 60, 60] {
            assert_eq!(limits.observe(&refusal), Err(Error::Limited { wait: Duration::from_mins(minutes) }));
        }
    }
}
