//! A forge in memory. A call takes time, and may fail before its effect, after it, or have it after the caller has given up or died.

use stratavore_forge::{
    Access, Account, Attachment, BranchRules, Call, Changes, CiDefinition, CiJob, Error, EventKind, Forge,
    JobKey, Limitation, LineComment, Log, LogSource, NewPullRequest, Place, Post, PullRequest, ReviewState,
    Thread, ThreadId, Time, Update, Upload,
};

use super::workflows::{Actions, Trigger};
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

    fn write<T: Send + 'static>(
        &self,
        trigger: Trigger,
        effect: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Call<'_, T> {
        self.call(move |world| {
            let answer = effect(world);
            world.react(trigger);
            answer
        })
    }

    /// As GitHub's client does, it makes no draft that CI would never test.
    fn allows_drafts(&self) -> bool {
        !self.state().actions.as_ref().is_some_and(Actions::misses_drafts)
    }

    fn set_draft(&self, number: u64, is_draft: bool) {
        let mut was_draft = is_draft;
        self.change(number, |thread| {
            if let Some(pull) = &mut thread.pull_request {
                was_draft = std::mem::replace(&mut pull.is_draft, is_draft);
            }
        });
        if was_draft && !is_draft {
            super::reactions::judge_end_of_draft(self);
            self.react(Trigger::ReadyForReview);
        } else if is_draft && !was_draft {
            self.react(Trigger::ConvertedToDraft);
        }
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
                .values()
                .map(|(thread, at)| (thread.id, *at))
                .filter(|(_, at)| *at >= since)
                .collect();
            Changes { now: world.time(), threads }
        })
    }

    fn thread(&self, ThreadId { number, .. }: ThreadId) -> Call<'_, Thread> {
        self.call(move |world| world.state().threads[&number].0.clone())
    }

    fn may_be_edited_after(&self, _: ThreadId, _: Time) -> Call<'_, bool> {
        self.call(|_| false)
    }

    fn branch_names(&self) -> Call<'_, Vec<String>> {
        self.call(|world| world.state().branches.keys().cloned().collect())
    }

    fn branch_head<'a>(&'a self, branch: &'a str) -> Call<'a, String> {
        if self.has_stacks() {
            let name = branch.to_owned();
            let head = self.call(move |world| world.state().branches.get(&name)?.last().cloned());
            return Box::pin(async { head.await?.ok_or_else(|| Error::Gone("no such branch".into())) });
        }
        self.call(|world| {
            world.state().branches.get("main").map_or_else(|| "base".into(), |commits| commits.concat())
        })
    }

    fn ci_jobs<'a>(&'a self, commit: &'a str) -> Call<'a, Vec<CiJob>> {
        let commit = commit.to_owned();
        self.call(move |world| {
            if let Some(actions) = &world.state().actions {
                return actions.jobs(&commit, world.now_ms());
            }
            Vec::from_iter(world.state().ci.get(&commit).map(|state| CiJob {
                key: JobKey::named("ci"),
                state: *state,
                summary: Some(format!("of {commit}.")),
                log: Some(LogSource::Job(1)),
                ..CiJob::default()
            }))
        })
    }

    fn ci_definition<'a>(&'a self, _: &'a str) -> Call<'a, CiDefinition> {
        // The other scenarios have no workflows to ask about.
        let Some(depends_on_draft) = self.state().actions.as_ref().map(Actions::depends_on_draft) else {
            return Box::pin(async { Ok(CiDefinition::default()) });
        };
        self.call(move |_| CiDefinition { depends_on_draft, ..CiDefinition::default() })
    }

    fn log<'a>(&'a self, _: &'a LogSource, _: usize) -> Call<'a, Log> {
        self.call(|_| Log { text: "the log".into(), is_cut: false })
    }

    fn account(&self) -> Call<'_, Account> {
        self.call(|_| Account { name: BOT.into(), email: String::new() })
    }

    fn limitations(&self) -> Call<'_, Vec<Limitation>> {
        self.call(|_| Vec::new())
    }

    fn signing_keys(&self) -> Call<'_, Vec<String>> {
        self.call(|_| Vec::new())
    }

    fn branch_rules<'a>(&'a self, _: &'a str) -> Call<'a, BranchRules> {
        self.call(|_| BranchRules::default())
    }

    fn closing_pull_requests(&self, _: u64) -> Call<'_, Vec<u64>> {
        self.call(|_| Vec::new())
    }

    fn attachments(&self, _: Post) -> Call<'_, Vec<Attachment>> {
        self.call(|_| Vec::new())
    }

    fn attachment_url(&self, _: &str) -> Option<String> {
        None
    }

    fn download<'a>(&'a self, _: &'a str, _: usize) -> Call<'a, Vec<u8>> {
        unreachable!("nothing is attached here")
    }

    fn queued_commit(&self, _: u64) -> Call<'_, Option<String>> {
        self.call(|_| None)
    }

    fn review<'a>(
        &'a self,
        number: u64,
        _: &'a str,
        body: &'a str,
        _: &'a [(Place, String)],
    ) -> Call<'a, ()> {
        let review = EventKind::Review {
            state: ReviewState::Commented,
            commit: None,
            body: body.into(),
            comments: Vec::new(),
        };
        self.call(move |world| _ = world.act(BOT, number, review))
    }

    fn reply<'a>(&'a self, number: u64, to: &'a LineComment, body: &'a str) -> Call<'a, ()> {
        let comments = vec![LineComment { id: self.next_id(), body: body.into(), ..to.clone() }];
        self.call(move |world| {
            _ = world.act(
                BOT,
                number,
                EventKind::Review {
                    state: ReviewState::Commented,
                    commit: None,
                    body: String::new(),
                    comments,
                },
            )
        })
    }

    /// Two requests, as on Gitea.
    fn upload<'a>(&'a self, thread: ThreadId, name: &'a str, _: &'a [u8]) -> Call<'a, Upload> {
        Box::pin(async move {
            let new = name.to_owned();
            if !self
                .call(move |world| world.state().images.entry(thread.number).or_default().clone())
                .await?
                .contains(&new)
            {
                self.call(move |world| world.state().images.entry(thread.number).or_default().push(new))
                    .await?;
            }
            Ok(Upload::Attached(name.into()))
        })
    }

    fn update<'a>(&'a self, update: &'a Update) -> Call<'a, ()> {
        let update = update.clone();
        let trigger = match &update {
            Update::Status { .. } => Trigger::Status,
            Update::Label { .. } => Trigger::Labeled,
            _ => Trigger::Other,
        };
        self.write(trigger, move |world| {
            if let Update::Retarget { number, base } = &update
                && !world.has_mutant(super::stacks::Mutant::NoRetarget)
            {
                world.change(*number, |thread| {
                    let is_open = thread.is_open();
                    if let Some(pull) = thread.pull_request.as_mut().filter(|_| is_open) {
                        pull.base.clone_from(base);
                    }
                });
            }
            let mut state = world.state();
            if let (Update::Rerun { run }, Some(actions)) = (&update, &mut state.actions) {
                actions.rerun(*run, world.now_ms());
            }
            state.updates.push(update);
        })
    }

    fn edit_title<'a>(&'a self, number: u64, title: &'a str) -> Call<'a, ()> {
        let title = title.to_owned();
        self.write(Trigger::Edited, move |world| world.change(number, |thread| thread.title = title))
    }

    fn pull_requests_from<'a>(&'a self, branch: &'a str, since: Time) -> Call<'a, Vec<u64>> {
        let branch = branch.to_owned();
        let fits = move |(thread, at): &&(Thread, Time)| {
            *at >= since && thread.pull_request.as_ref().is_some_and(|pull| pull.branch == branch)
        };
        self.call(|world| {
            world.state().threads.values().filter(fits).map(|(thread, _)| thread.id.number).collect()
        })
    }

    fn ensure_label<'a>(&'a self, _: &'a str) -> Call<'a, bool> {
        self.call(|_| false)
    }

    fn comment<'a>(&'a self, ThreadId { number, .. }: ThreadId, body: &'a str) -> Call<'a, u64> {
        let comment = EventKind::Comment(body.into());
        self.write(Trigger::Comment, move |world| world.act(BOT, number, comment))
    }

    fn edit_comment<'a>(&'a self, _: ThreadId, id: u64, body: &'a str) -> Call<'a, ()> {
        let comment = EventKind::Comment(body.into());
        self.write(Trigger::Comment, move |world| {
            let mut state = world.state();
            let events = state.threads.values_mut().flat_map(|(thread, _)| &mut thread.events);
            events.filter(|event| event.id == id).for_each(|event| event.kind = comment.clone());
        })
    }

    /// Unlike a real forge, it also opens a second one for a branch.
    fn open_pull_request<'a>(&'a self, pull: &'a NewPullRequest) -> Call<'a, (u64, String)> {
        let NewPullRequest { branch, base, body, title } = pull.clone();
        self.write(Trigger::Opened, move |world| {
            let (number, is_draft) = (world.open_issue(BOT, &body), world.allows_drafts());
            let head = world.state().branches[&branch].last().cloned().unwrap_or_default();
            world.change(number, |thread| {
                thread.id = ThreadId::pull_request(number);
                thread.title = title;
                thread.pull_request =
                    Some(PullRequest { branch, head, base, is_draft, ..PullRequest::default() })
            });
            (number, world.state().threads[&number].0.url.clone())
        })
    }

    fn edit_description<'a>(&'a self, number: u64, body: &'a str) -> Call<'a, ()> {
        let body = body.to_owned();
        self.write(Trigger::Edited, move |world| world.change(number, |thread| thread.body = body))
    }

    fn mark_draft<'a>(&'a self, number: u64, _base: &'a str) -> Call<'a, ()> {
        self.call(move |world| {
            if world.allows_drafts() {
                world.set_draft(number, true);
            }
        })
    }

    fn mark_ready(&self, number: u64) -> Call<'_, ()> {
        self.call(move |world| world.set_draft(number, false))
    }
}
