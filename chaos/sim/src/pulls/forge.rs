//! A forge in memory. A call takes time, and may fail before its effect, after it, or have it after the caller has given up or died.

use stratavore_forge::{
    Access, Call, Changes, CiRun, Error, EventKind, Forge, NewPullRequest, PullRequest, Thread, Time,
};

use super::world::{BOT, World};
use crate::executor::OUTSIDE;

const LATENCY_MS: u64 = 400;
const LATE_MS: u64 = 40_000;

impl World {
    fn call<T: Send + 'static>(&self, effect: impl FnOnce(&Self) -> T + Send + 'static) -> Call<'_, T> {
        Box::pin(async move {
            self.state().requests += 1;
            let (is_away, away) =
                (self.state().is_away, Error::Unavailable("the forge does not answer".into()));
            if is_away || self.fault("lost request") {
                return Err(away);
            }
            let (world, is_late) = (self.clone(), self.fault("late request"));
            let arrival = async move {
                world.wait_up_to(if is_late { LATE_MS } else { LATENCY_MS }).await;
                effect(&world)
            };
            if is_late {
                self.executor.spawn(OUTSIDE, async move { drop(arrival.await) });
                return Err(away);
            }
            let answer = self.executor.run_at(OUTSIDE, arrival).await;
            self.wait_up_to(LATENCY_MS).await;
            answer.filter(|_| !self.fault("lost answer")).ok_or(away)
        })
    }
}

impl Forge for World {
    fn access(&self) -> Call<'_, Access> {
        self.call(|_| Access::default())
    }

    fn git_login(&self, _: bool) -> Call<'_, (String, String)> {
        self.call(|_| Default::default())
    }

    fn may_write<'a>(&'a self, login: &'a str) -> Call<'a, bool> {
        let may = ["writer", BOT].contains(&login);
        self.call(move |_| may)
    }

    fn changes(&self, since: Time) -> Call<'_, Changes> {
        self.call(move |world| {
            let threads = world
                .state()
                .threads
                .iter()
                .map(|(number, (_, at))| (*number, *at))
                .filter(|(_, at)| *at >= since)
                .collect();
            Changes { now: world.time(), threads }
        })
    }

    fn thread(&self, number: u64) -> Call<'_, Thread> {
        self.call(move |world| world.state().threads[&number].0.clone())
    }

    fn may_be_edited_after(&self, _: u64, _: Time) -> Call<'_, bool> {
        self.call(|_| false)
    }

    fn branch_head<'a>(&'a self, _: &'a str) -> Call<'a, String> {
        self.call(|world| {
            world.state().branches.get("main").map_or_else(|| "base".into(), |commits| commits.concat())
        })
    }

    fn ci_runs<'a>(&'a self, commit: &'a str) -> Call<'a, Vec<CiRun>> {
        let commit = commit.to_owned();
        self.call(move |world| {
            Vec::from_iter(world.state().ci.get(&commit).map(|state| CiRun {
                name: "ci".into(),
                state: *state,
                summary: format!("of {commit}."),
                job: Some(1),
            }))
        })
    }

    fn log_end(&self, _: u64, _: usize) -> Call<'_, String> {
        self.call(|_| "the log".into())
    }

    fn pulls_from<'a>(&'a self, branch: &'a str, since: Time) -> Call<'a, Vec<u64>> {
        let branch = branch.to_owned();
        let fits = move |(thread, at): &&(Thread, Time)| {
            *at >= since && thread.pull_request.as_ref().is_some_and(|pull| pull.branch == branch)
        };
        self.call(|world| {
            world.state().threads.values().filter(fits).map(|(thread, _)| thread.number).collect()
        })
    }

    fn ensure_label<'a>(&'a self, _: &'a str) -> Call<'a, bool> {
        self.call(|_| false)
    }

    fn comment<'a>(&'a self, number: u64, body: &'a str) -> Call<'a, u64> {
        let comment = EventKind::Comment(body.into());
        self.call(move |world| world.act(BOT, number, comment))
    }

    fn edit_comment<'a>(&'a self, id: u64, body: &'a str) -> Call<'a, ()> {
        let comment = EventKind::Comment(body.into());
        self.call(move |world| {
            let mut state = world.state();
            let events = state.threads.values_mut().flat_map(|(thread, _)| &mut thread.events);
            events.filter(|event| event.id == id).for_each(|event| event.kind = comment.clone());
        })
    }

    /// Unlike a real forge, it also opens a second one for a branch.
    fn open_pull<'a>(&'a self, pull: &'a NewPullRequest) -> Call<'a, (u64, String)> {
        let NewPullRequest { branch, base, body, .. } = pull.clone();
        self.call(move |world| {
            let number = world.open_issue(BOT, &body);
            let head = world.state().branches[&branch].last().cloned().unwrap_or_default();
            world.change(number, |thread| {
                thread.pull_request =
                    Some(PullRequest { branch, head, base, is_draft: true, ..PullRequest::default() })
            });
            (number, world.state().threads[&number].0.url.clone())
        })
    }

    fn edit_description<'a>(&'a self, number: u64, body: &'a str) -> Call<'a, ()> {
        let body = body.to_owned();
        self.call(move |world| world.change(number, |thread| thread.body = body))
    }

    fn mark_ready(&self, number: u64) -> Call<'_, ()> {
        self.call(move |world| {
            world.change(number, |thread| {
                thread.pull_request.iter_mut().for_each(|pull| pull.is_draft = false)
            })
        })
    }
}
