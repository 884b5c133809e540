//! What the leader's calls do in the scenario of stacks.

use stratavore_checkpoint::{Examination, Push, Restack, Target};
use stratavore_contributions::loops::{Failure, Result};
use stratavore_contributions::{Activity, Contribution, Files, Lineage, Orders, Run, Setting};
use stratavore_model::RunnerId;
use stratavore_model::session::checks::CheckStatus;

use super::repository::{SECRET, edited, tip};
use super::{Mutant, name, pull_id};
use crate::executor::OUTSIDE;
use crate::pulls::world::{State, World};

const RUN_MS: u64 = 40_000;

fn position(row: &Contribution) -> usize {
    row.session.expect("a session").as_u128() as usize
}

/// The branch with which the host compares the task's files.
fn base_of(row: &Contribution, setting: &Setting) -> String {
    row.commit_rules(setting).stack.and_then(|stack| stack.onto).unwrap_or_else(|| row.status.base.clone())
}

/// Returns whether there is a conflict.
fn update(state: &mut State, row: &Contribution, setting: &Setting, has_model: bool) -> bool {
    let branch = (!row.status.pushed.is_empty()).then_some(row.status.branch.as_str());
    let repository = state.stacks.as_mut().expect("stacks");
    repository.update(position(row), branch, &row.commit_rules(setting), &state.branches, has_model)
}

/// What the host reports of the task's files, which go into the branch `base`.
pub(super) fn report(state: &mut State, at: usize, base: &str) {
    let repository = state.stacks.as_ref().expect("stacks");
    let head = &repository.tasks[at].head;
    let onto = tip(&state.branches, base).or_else(|| tip(&state.branches, "main")).unwrap_or_default();
    let base = repository.merge_base(head, &onto);
    let facts = &mut state.conversations[at].facts;
    facts.check_status =
        if repository.fails(head, &base) { CheckStatus::Failed } else { CheckStatus::Passed };
    facts.files = Some(Files { tree: format!("{:?}", repository.files(head)), base: Some(base) });
}

impl World {
    pub(in crate::pulls) fn has_stacks(&self) -> bool {
        self.state().stacks.is_some()
    }

    pub(in crate::pulls) fn has_mutant(&self, mutant: Mutant) -> bool {
        self.state().stacks.as_ref().is_some_and(|repository| repository.mutant == Some(mutant))
    }

    pub(in crate::pulls) fn lineage(&self, row: &Contribution) -> Option<Lineage> {
        let state = self.state();
        let task = &state.stacks.as_ref()?.tasks[position(row)];
        Some(Lineage {
            predecessors: task.parent.map(pull_id).into_iter().collect(),
            earlier_pull: task.earlier_pull.clone(),
        })
    }

    pub(in crate::pulls) fn start_in_stack(
        &self,
        row: &Contribution,
        run: &Run,
        orders: &Orders,
        setting: &Setting,
    ) {
        let (at, mut guard) = (position(row), self.state());
        let state = &mut *guard;
        let has_conflict = update(state, row, setting, true);
        let repository = state.stacks.as_mut().expect("stacks");
        *state.tally.entry("conflict in a stack").or_default() += u64::from(has_conflict);
        if has_conflict && !repository.tasks[at].may_conflict {
            state.complaints.push(format!("the model of {} is called for a false conflict", name(at)));
        }
        if orders.messages.iter().any(|message| !message.text.contains("wish")) {
            state.complaints.push(format!(
                "the model of {} is woken without a cause: {:?}",
                name(at),
                orders.messages
            ));
        }
        if !orders.messages.is_empty() {
            let task = &mut repository.tasks[at];
            let (head, edits) = (task.head.clone(), std::mem::take(&mut task.pending));
            repository.tasks[at].head =
                repository.commit(&[&head], edited(repository.files(&head), &edits), false);
        }
        let conversation = &mut state.conversations[at];
        conversation
            .heard
            .extend(orders.messages.iter().map(|message| (message.id.clone(), message.text.clone())));
        let facts = &mut conversation.facts;
        facts.runner = Some(RunnerId::from_random(std::array::from_fn(|_| state.random.next() as u8)));
        (facts.activity, facts.is_live, facts.is_woken) = (Activity::Working, true, true);
        (facts.is_guarded, facts.is_last_run_woken) = (run.is_guarded, true);
        report(state, at, &base_of(row, setting));
        let world = self.clone();
        self.executor.spawn(OUTSIDE, async move {
            world.wait_up_to(RUN_MS).await;
            let facts = &mut world.state().conversations[at].facts;
            (facts.activity, facts.is_live, facts.is_woken) = (Activity::Done, false, false);
        });
    }

    pub(in crate::pulls) fn commit_in_stack(&self, row: &Contribution, setting: &Setting) -> Option<String> {
        let state = &mut *self.state();
        let has_conflict = update(state, row, setting, false);
        report(state, position(row), &base_of(row, setting));
        has_conflict.then(|| "a file".into())
    }

    pub(in crate::pulls) fn examine_in_stack(&self, row: &Contribution, target: &Target) -> Examination {
        let state = self.state();
        state.stacks.as_ref().expect("stacks").examine(position(row), target, &state.branches)
    }

    pub(in crate::pulls) fn restack(&self, target: &Target, fork: &str) -> Restack {
        let state = &mut *self.state();
        let found = state.stacks.as_mut().expect("stacks").restack(target, fork, &state.branches);
        *state.tally.entry("restack").or_default() += u64::from(matches!(found, Restack::Ready(_)));
        found
    }

    pub(in crate::pulls) fn push_in_stack(&self, row: &Contribution, push: Push) -> Result<()> {
        {
            let state = &mut *self.state();
            if tip(&state.branches, &row.status.branch) != push.over {
                return Err(Failure::Transient("the branch has moved".into()));
            }
            let repository = state.stacks.as_mut().expect("stacks");
            if repository.files(&push.commit).contains_key(SECRET) {
                state.complaints.push(format!("{} has pushed what was held back", row.status.branch));
            }
            // A session has not seen the leader's copy of its change.
            if push.source == push.commit {
                repository.tasks[position(row)].seen = Some(push.commit.clone());
            }
            *state.tally.entry("push in a stack").or_default() += 1;
        }
        self.set_branch(&row.status.branch, vec![push.commit]);
        Ok(())
    }
}
