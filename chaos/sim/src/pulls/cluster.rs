//! A leader with the product's loops, over rows in memory. A session makes one commit for each run that has a new message.

use std::collections::BTreeMap;
use std::sync::Arc;

use stratavore_checkpoint::{Examination, Merge, Push, Restack, Target, TargetSurvey};
use stratavore_contributions::loops::{
    ArrivalLoop, Cluster, Failure, GitLoop, MergeLoop, PollLoop, Project, Result, SessionLoop, WriteLoop,
};
use stratavore_contributions::merge_checks::{Order, Outcome, Progress};
use stratavore_contributions::{
    Act, Activity, Contribution, Facts, Notes, Orders, Run, Session, Setting, Turn,
};
use stratavore_journal::publishing::{Image, Statement, ThreadReply, TurnReport};
use stratavore_model::command::RecordPoll;
use stratavore_model::forge::ContributionState;
use stratavore_model::session::checks::CheckStatus;
use stratavore_model::{Millis, RunnerId};
use uuid::Uuid;

use super::stacks::Mutant;
use super::workflows::Habit;
use super::world::{Conversation, State, World};
use crate::executor::OUTSIDE;

const PAUSE_MS: u64 = 4000;
const COMMIT_MS: u64 = 50;
const GIT_MS: u64 = 2000;
const RUN_MS: u64 = 60_000;

#[derive(Clone)]
struct Leader {
    world: World,
    term: u64,
}

fn index_of(contribution: &Contribution) -> Option<usize> {
    contribution.session.map(|id| id.as_u128() as usize)
}

fn screenshot() -> Image {
    Image { name: "page".into(), base64: "R0lGODlh".into() }
}

impl World {
    /// The former leader goes on for `lingers` seconds, and does not know that it is deposed.
    pub fn elect(&self, lingers: u64) {
        self.state().term += 1;
        let (world, term) = (self.clone(), self.state().term);
        self.executor.spawn(term, Leader { world: world.clone(), term }.poll());
        self.executor.spawn(OUTSIDE, async move {
            world.wait(lingers).await;
            if term > 1 {
                world.executor.kill(term - 1);
            }
        });
    }

    fn start(&self, contribution: &mut Contribution, run: Run, orders: &Orders) {
        let (commit, mut guard) = (format!("c{}", self.next_id()), self.state());
        let state = &mut *guard;
        let at = index_of(contribution).unwrap_or(state.conversations.len());
        if contribution.session.replace(Uuid::from_u128(at as u128)).is_none() {
            let facts = Session {
                name: format!("issue-{}", contribution.status.issue),
                is_sandboxed: true,
                has_model: true,
                can_be_committed_at_rest: true,
                ..Session::default()
            };
            contribution.status.branch = format!("stratavore/{}", facts.name);
            state.conversations.push(Conversation { facts, ..Conversation::default() });
        }
        let Conversation { facts, heard, commits, review_threads } = &mut state.conversations[at];
        let new = || orders.messages.iter().filter(|message| !heard.contains_key(&message.id));
        if new().next().is_some() {
            let named = new().flat_map(|message| message.text.split("(thread ").skip(1));
            *review_threads = named.filter_map(|rest| rest.split(')').next()?.parse().ok()).collect();
        }
        if facts.is_live || !run.is_guarded {
            state.complaints.push(format!("{} is started twice, or without its guard", facts.name));
        }
        let runner = Some(RunnerId::from_random(std::array::from_fn(|_| state.random.next() as u8)));
        *facts = Session {
            runner,
            person: run.person,
            activity: Activity::Working,
            is_live: true,
            is_woken: true,
            is_last_run_woken: true,
            is_guarded: true,
            ..facts.clone()
        };
        let (known, remote) =
            (heard.len(), state.branches.get(&contribution.status.branch).into_iter().flatten());
        heard.extend(orders.messages.iter().map(|message| (message.id.clone(), message.text.clone())));
        let theirs = Vec::from_iter(remote.filter(|commit| !commits.contains(commit)).cloned());
        let commits_again = state.actions.as_ref().is_none_or(|actions| actions.habit == Habit::Commits);
        let has_news = (heard.len() > known && (commits_again || commits.is_empty())) || !theirs.is_empty();
        let commit = has_news.then(|| commit + if run.merges_base { "-merge" } else { "" });
        if let Some((code, commit)) = state.code.as_mut().zip(commit.as_ref()) {
            let passes = code.work(contribution.status.issue, commits.last(), commit);
            facts.check_status = if passes { CheckStatus::Passed } else { CheckStatus::Failed };
        }
        commits.extend(theirs.into_iter().chain(commit));
        let world = self.clone();
        self.executor.spawn(OUTSIDE, async move {
            world.wait_up_to(RUN_MS).await;
            let facts = &mut world.state().conversations[at].facts;
            (facts.activity, facts.is_live, facts.is_woken, facts.turns) =
                (Activity::Done, false, false, facts.turns + 1);
        });
    }
}

impl World {
    fn start_merge_check(&self, order: Order) {
        let is_lost = self.fault("lost merge check");
        let started = self.state().code.as_mut().map(|code| code.start_check(&order));
        self.state().complaints.extend(started.and_then(std::result::Result::err));
        *self.state().tally.entry("merge check").or_default() += 1;
        let world = self.clone();
        self.executor.spawn(OUTSIDE, async move {
            world.wait_up_to(RUN_MS).await;
            if let Some(code) = &mut world.state().code {
                code.end_check(&order, is_lost);
            }
        });
    }
}

impl Leader {
    fn project(&self) -> Project<'_, Self> {
        let forge = self.world.state().cluster.forge.clone();
        Project {
            cluster: self,
            forge: &self.world,
            setting: Setting {
                forge,
                base_branch: "main".into(),
                leavers: Vec::new(),
                web_url: None,
                preview_links: None,
            },
        }
    }

    async fn poll(self) {
        macro_rules! spawn {
            ($($worker:ident),*) => {$(
                let (leader, mut worker) = (self.clone(), $worker::default());
                self.world.executor.spawn(self.term, async move {
                    loop {
                        leader.world.wait_up_to(PAUSE_MS).await;
                        Box::pin(worker.round(&leader.project())).await;
                    }
                });
            )*};
        }
        let mut worker = PollLoop::default();
        loop {
            let (had_caught_up, project) = (worker.has_caught_up(), self.project());
            Box::pin(worker.round(&project)).await;
            if worker.has_caught_up() && !had_caught_up {
                spawn!(SessionLoop, GitLoop, WriteLoop);
                if self.has_merge_checks() {
                    spawn!(MergeLoop);
                }
                if self.world.has_stacks() {
                    self.world.executor.spawn(self.term, self.clone().follow_arrivals());
                }
            }
            self.world.wait(project.setting.forge.rules.poll_ms / 1000).await;
        }
    }

    async fn follow_arrivals(self) {
        let mut worker = ArrivalLoop::default();
        loop {
            self.world.wait_up_to(PAUSE_MS).await;
            Box::pin(worker.round(&self.project(), |_| None)).await;
        }
    }

    async fn replicate(&self) -> Result<()> {
        self.world.wait_up_to(COMMIT_MS).await;
        if self.world.state().term == self.term {
            Ok(())
        } else {
            Err(Failure::Transient("not the leader".into()))
        }
    }

    async fn git(&self) -> Result<()> {
        self.world.wait_up_to(GIT_MS).await;
        let is_away = self.world.state().is_away;
        if is_away || self.world.fault("failure of git") {
            Err(Failure::Transient("git has failed".into()))
        } else {
            Ok(())
        }
    }

    /// Those of the session, and those of its branch on the forge.
    fn commits(&self, contribution: &Contribution) -> [Vec<String>; 2] {
        let state = self.world.state();
        [
            index_of(contribution).map(|at| &state.conversations[at].commits),
            state.branches.get(&contribution.status.branch),
        ]
        .map(|list| list.cloned().unwrap_or_default())
    }
}

impl Cluster for Leader {
    fn now_ms(&self) -> u64 {
        self.world.now_ms()
    }

    async fn pause(&self, duration: std::time::Duration) {
        self.world.executor.sleep(duration).await;
    }

    fn setting(&self) -> Option<Setting> {
        Some(self.project().setting)
    }

    fn contributions(&self) -> Vec<Arc<Contribution>> {
        self.world.state().cluster.contributions.values().cloned().collect()
    }

    fn contribution(&self, id: &str) -> Option<Arc<Contribution>> {
        let mut row = self.world.state().cluster.contributions.get(id).cloned()?;
        if self.world.has_mutant(Mutant::NoReadiness)
            && row.status.state == ContributionState::Draft
            && let Some(at) = index_of(&row)
            && self.world.state().conversations[at].facts.check_status == CheckStatus::Failed
        {
            Arc::make_mut(&mut row).status.state = ContributionState::Ready;
        }
        Some(row)
    }

    fn facts(&self, contribution: &Contribution) -> Facts {
        let lineage = self.world.lineage(contribution);
        let state = self.world.state();
        let answer = state.cluster.inbox.get(&contribution.id).and_then(|(_, answer)| answer.clone());
        Facts {
            session: index_of(contribution).map(|at| state.conversations[at].facts.clone()),
            answer,
            lineage,
            ..Facts::default()
        }
    }

    async fn commit(&self, contribution: &Contribution, _: &Facts, mut orders: Orders) -> Result<()> {
        self.replicate().await?;
        if self.contribution(&contribution.id).map_or(0, |row| row.revision) != contribution.revision {
            return Err(Failure::Outdated);
        }
        // The stored form must keep everything.
        let notes = Notes::from_json(&contribution.notes.to_json(), contribution.status.issue)
            .expect("notes that can be read");
        let mut contribution =
            Contribution { revision: contribution.revision + 1, notes, ..contribution.clone() };
        match orders.run.take() {
            Some(run) if self.world.has_stacks() => {
                self.world.start_in_stack(&contribution, &run, &orders, &self.project().setting)
            }
            Some(run) => self.world.start(&mut contribution, run, &orders),
            None => {}
        }
        if let Some(order) = orders.merge_check.take() {
            self.world.start_merge_check(order);
        }
        super::together::judge_claim(&self.world, &contribution);
        super::reactions::judge_row(&self.world, &contribution);
        let (is_lost, mut state) = (self.world.fault("unknown outcome"), self.world.state());
        if let Some(at) = index_of(&contribution).filter(|_| orders.stops) {
            state.conversations[at].facts.is_woken = false;
        }
        state.cluster.inbox.retain(|id, _| *id != contribution.id || !orders.withdraws);
        state.cluster.inbox.extend(orders.asks.map(|question| (contribution.id.clone(), (question, None))));
        state.cluster.contributions.insert(contribution.id.clone(), Arc::new(contribution));
        if is_lost { Err(Failure::Transient("the outcome is unknown".into())) } else { Ok(()) }
    }

    async fn record(&self, poll: RecordPoll) -> Result<()> {
        self.replicate().await?;
        if poll.carried_pull.is_some() {
            return Ok(());
        }
        let forge = &mut self.world.state().cluster.forge;
        if forge.problem.is_empty() {
            forge.failing_since = Millis(self.now_ms());
        }
        (forge.cursor, forge.problem, forge.is_alarm) =
            (forge.cursor.max(poll.cursor), poll.problem.unwrap_or_default(), poll.is_alarm);
        Ok(())
    }

    async fn find_session(&self, _: &Contribution) -> Result<()> {
        unreachable!("sessions outlive a restore here")
    }

    async fn commit_tree(&self, contribution: &Contribution, _: bool) -> Result<Option<String>> {
        self.git().await?;
        if self.world.has_stacks() {
            let newest = self.contribution(&contribution.id).ok_or(Failure::Outdated)?;
            return Ok(self.world.commit_in_stack(&newest, &self.project().setting));
        }
        let merge = format!("c{}", self.world.next_id());
        let [own, mut theirs] = self.commits(contribution);
        theirs.retain(|commit| !own.contains(commit));
        if let Some(at) = index_of(contribution).filter(|_| !theirs.is_empty()) {
            let mut state = self.world.state();
            let conversation = &mut state.conversations[at];
            if conversation.facts.is_live {
                return Err(Failure::Transient("the session is working".into()));
            }
            conversation.commits.extend(theirs.into_iter().chain([merge]));
        }
        // The answer can be lost after the merge.
        self.git().await.map(|()| None)
    }

    async fn examine(&self, contribution: &Contribution, target: Target) -> Result<Examination> {
        self.git().await?;
        if self.world.has_stacks() {
            return Ok(self.world.examine_in_stack(contribution, &target));
        }
        let [own, remote] = self.commits(contribution);
        Ok(match own.last().cloned() {
            None => Examination::Empty,
            Some(commit) if remote.contains(&commit) => Examination::UpToDate { commit },
            Some(_) if remote.iter().any(|commit| !own.contains(commit)) => Examination::Behind,
            Some(commit) => Examination::Ready(Push {
                source: commit.clone(),
                commits: vec![commit.clone()],
                commit,
                over: remote.last().cloned(),
                ..Push::default()
            }),
        })
    }

    async fn restack(&self, target: Target, fork: String) -> Result<Restack> {
        self.git().await?;
        Ok(self.world.restack(&target, &fork))
    }

    async fn push(&self, contribution: &Contribution, _: Target, push: Push) -> Result<()> {
        self.git().await?;
        if self.world.has_stacks() {
            self.world.push_in_stack(contribution, push)?;
            return self.git().await;
        }
        let Push { commit, over, .. } = push;
        let [own, remote] = self.commits(contribution);
        if remote.last() != over.as_ref() || own.last() != Some(&commit) {
            return Err(Failure::Transient("the branch has moved".into()));
        }
        if own.iter().any(|commit| commit.ends_with("-merge") && !remote.contains(commit)) {
            self.world.state().conflicting.remove(&contribution.status.branch);
        }
        self.world.set_branch(&contribution.status.branch, own);
        self.git().await
    }

    async fn survey(&self, _: String, branches: Vec<String>) -> Result<Option<TargetSurvey>> {
        self.git().await?;
        let state = self.world.state();
        let heads = branches.iter().filter_map(|branch| state.branches.get(branch)?.last());
        Ok(state.code.as_ref().map(|code| code.survey(heads)))
    }

    async fn merge(&self, onto: String, head: String) -> Result<Merge> {
        // A plan needs dozens of these, and none of them goes to the forge.
        self.world.wait_up_to(COMMIT_MS).await;
        Ok(self.world.state().code.as_mut().expect("a survey has come first").merge(&onto, &head))
    }

    fn stored_setup(&self) -> Option<String> {
        None
    }

    fn has_merge_checks(&self) -> bool {
        self.world.state().code.is_some()
    }

    fn merge_check(&self, id: &str) -> Progress {
        let known = self.world.state().code.as_ref().and_then(|code| code.checks.get(id).cloned());
        known.unwrap_or_else(|| Progress::Ended(Outcome::Unknown { why: "it is gone".into() }))
    }

    async fn conflicts(&self, _: String, branches: Vec<String>) -> Result<BTreeMap<String, Vec<String>>> {
        self.git().await?;
        if let State { code: Some(code), branches: heads, .. } = &mut *self.world.state() {
            let mut conflicts = BTreeMap::new();
            for branch in branches {
                let head = heads.get(&branch).and_then(|commits| commits.last());
                if let Some(Merge::Conflict { files }) = head.map(|head| code.merge(&code.tip(), head)) {
                    conflicts.insert(branch, files);
                }
            }
            return Ok(conflicts);
        }
        Ok(self
            .world
            .state()
            .conflicting
            .iter()
            .map(|branch| (branch.clone(), vec!["file".into()]))
            .collect())
    }

    async fn images(&self, _: &Contribution) -> Result<Vec<Image>> {
        Ok(vec![screenshot()])
    }

    async fn act_as(&self, _: &str, _: &Contribution, _: Act) -> Result<()> {
        unreachable!("nobody is linked here")
    }

    async fn last_turn(&self, contribution: &Contribution) -> Result<Turn> {
        let state = self.world.state();
        let heard = index_of(contribution).into_iter().flat_map(|at| state.conversations[at].heard.values());
        let words = heard.flat_map(|text| text.split_whitespace()).filter(|word| word.starts_with("wish"));
        let answer = format!("@bot has done {}", Vec::from_iter(words).join(" "));
        let threads =
            index_of(contribution).into_iter().flat_map(|at| &state.conversations[at].review_threads);
        let replies =
            threads.map(|id| ThreadReply { thread: *id, body: "Done.".into(), resolve: true }).collect();
        let rerun_ci = state.actions.as_ref().map(|actions| actions.habit == Habit::Reruns);
        let statement =
            Statement { title: Some("The wishes".into()), replies, rerun_ci, ..Statement::default() };
        Ok(Turn {
            answer: Some(answer.clone()),
            report: TurnReport { id: answer, statement, images: vec![screenshot()], ..TurnReport::default() },
            ..Turn::default()
        })
    }
}
