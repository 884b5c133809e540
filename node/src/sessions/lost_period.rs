//! The alarms that say what a restore or a forced recovery may have lost (rule S17 in docs/internals/protocol.md).
//!
//! Nothing is left of a launch that no host had begun, so only the period can be named in which that can have happened.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use stratavore_model::command::AdoptSession;
use stratavore_model::{DAY_MS, LostPeriod, Millis, ProjectName, State};
use uuid::Uuid;

use super::Sessions;
use crate::convert::id;
use crate::error::ApiError;

/// How long after a recovery the period is named. This outlasts a weekend.
const SHOWN_MS: u64 = 3 * DAY_MS;
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How many sessions or hosts an alarm names.
const NAMED_MAX: usize = 50;

/// The found sessions that have run in the lost period. Each task among them has its project and name.
#[derive(Default)]
pub(super) struct UnreportedTasks(Mutex<BTreeMap<Uuid, Option<(ProjectName, String)>>>);

fn is_shown(period: LostPeriod, now: Millis) -> bool {
    now.since(period.until) < SHOWN_MS
}

fn format_time(at: Millis) -> String {
    let at = jiff::Timestamp::from_millisecond(at.0.cast_signed()).unwrap_or_default();
    at.strftime("%Y-%m-%d %H:%M:%S UTC").to_string()
}

/// `None` if there are no names.
fn list(mut names: Vec<String>) -> Option<String> {
    names.sort();
    if names.len() > NAMED_MAX {
        let more = names.split_off(NAMED_MAX).len();
        names.push(format!("and {more} more"));
    }
    (!names.is_empty()).then(|| names.join(", "))
}

/// `hosts` have not reported since the recovery, and `tasks` are known only from the store.
fn describe(period: LostPeriod, now: Millis, hosts: Vec<String>, tasks: Vec<String>) -> Vec<String> {
    if !is_shown(period, now) {
        return Vec::new();
    }
    let mut alarms = vec![format!(
        "recovery: launches, follow-ups, stops and settings from between {} and {} may be lost, and a task that no host had begun has \
         left no trace; this is shown until {}",
        format_time(period.since),
        format_time(period.until),
        format_time(period.until.plus(SHOWN_MS))
    )];
    alarms.extend(list(hosts).map(|hosts| {
        format!("recovery: these hosts have not reported since, so what they began in that time may be unknown: {hosts}")
    }));
    alarms.extend(list(tasks).map(|tasks| {
        format!("recovery: no host has reported these tasks from that time, so they are `found` and do not continue: {tasks}")
    }));
    alarms
}

impl Sessions {
    /// Sessions are named only in the projects that `may_see` allows.
    pub(crate) fn recovery_alarms(
        &self,
        state: &State,
        now: Millis,
        may_see: impl Fn(&ProjectName) -> bool,
    ) -> Vec<String> {
        if state.incarnation() <= 1 {
            return Vec::new();
        }
        let mut alarms = Vec::new();
        if let Some(period) = state.lost_period() {
            let hosts = state.hosts_unheard_since(period).map(|host| host.name.to_string()).collect();
            let mut tasks = Vec::new();
            for (id, task) in self.unreported_tasks.0.lock().iter() {
                if let Some((project, name)) = task
                    && state.session(*id).is_none()
                    && may_see(project)
                {
                    tasks.push(name.clone());
                }
            }
            alarms = describe(period, now, hosts, tasks);
        }
        let warned =
            state.sessions().filter(|row| row.needs_look_after_restore(state) && may_see(&row.project));
        alarms.extend(
            list(warned.map(|row| row.name.to_string()).collect()).map(|names| {
                format!("restore: messages, stops, comments or settings may be lost for {names}")
            }),
        );
        alarms
    }

    /// Keeps [`UnreportedTasks`] up to date, so that a status request need not read the store.
    pub(super) async fn follow_unreported_tasks(&self) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Some(period) =
                self.raft.read(State::lost_period).filter(|period| is_shown(*period, id::now()))
                && let Err(error) = Box::pin(self.read_unreported_tasks(period)).await
            {
                tracing::debug!(%error, "cannot list the found tasks of the lost period; retrying");
            }
        }
    }

    async fn read_unreported_tasks(&self, period: LostPeriod) -> Result<(), ApiError> {
        let found = self.found_since(period.since).await?;
        self.unreported_tasks.0.lock().retain(|id, _| found.binary_search(id).is_ok());
        for id in found {
            if self.unreported_tasks.0.lock().contains_key(&id) {
                continue;
            }
            let adoption = Box::pin(self.read_stored_session(id)).await?.map(|stored| stored.adoption);
            let task = adoption
                .filter(AdoptSession::is_task)
                .map(|adoption| (adoption.session.project, adoption.session.name.to_string()));
            self.unreported_tasks.0.lock().insert(id, task);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s17_the_lost_period_is_named_for_three_days_with_the_hosts_and_tasks_that_have_not_returned() {
        let period = LostPeriod { since: Millis(60_000), until: Millis(DAY_MS) };
        let times = "between 1970-01-01 00:01:00 UTC and 1970-01-02 00:00:00 UTC";
        let many = Vec::from_iter((0..52).map(|number| format!("web-{number}")));
        for (days, hosts, tasks, expected) in [
            (0, vec![], vec![], &[times][..]),
            (2, vec!["b".into(), "a".into()], vec![], &[times, "unknown: a, b"]),
            (2, vec![], many.clone(), &[times, "and 2 more"]),
            (3, vec!["a".into()], many, &[]),
        ] {
            let alarms = describe(period, period.until.plus(days * DAY_MS), hosts, tasks);
            assert_eq!(alarms.len(), expected.len(), "{alarms:?}");
            assert!(alarms.iter().zip(expected).all(|(alarm, words)| alarm.contains(words)), "{alarms:?}");
        }
    }
}
