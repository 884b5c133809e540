//! Gives a successor what its predecessors have left (rule W2 in docs/internals/protocol.md): journal 0 gets the files of the first, and a
//! [`Handover`] with everybody's report and with what its host needs to merge the others.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_adapter::answer::{APPROVAL_MARK, Answer, Answers, report};
use stratavore_checkpoint::{Checkpoint, MergePlan, TaskRun, Tip};
use stratavore_journal::change::{Event, Warning, WarningKind};
use stratavore_journal::conversation::{self, Records, covers_turn};
use stratavore_journal::handing_on::{Donor, HandedWarnings, Source};
use stratavore_journal::{
    CheckpointReason, CheckpointRecord, Handover, Pinned, Point, Predecessor, Record, Terms, names,
};
use stratavore_model::workflow::Handed;
use stratavore_model::{Code, Epoch, Rejected, SessionRecord, State};
use stratavore_store::Error;
use uuid::Uuid;

use super::Sessions;
use crate::convert::id;
use crate::error::ApiError;

/// Of all answers together. They may have to fit into one argument of a program.
const ANSWERS_BYTES_MAX: usize = 64 << 10;
/// For a step of a plan, these take the place of that.
const PLAN_BYTES_MAX: usize = 48 << 10;
const STEP_REPORT_BYTES_MAX: usize = 4 << 10;

/// What one run of a predecessor has left.
struct Legacy {
    scope: String,
    /// The commits of its checkpoints before `last`.
    earlier: BTreeSet<String>,
    /// The checkpoints of other sessions whose packs it has a copy of.
    inherited: Vec<Checkpoint>,
    last: CheckpointRecord,
    /// See [`Handover::root`].
    root: Checkpoint,
    answer: Answer,
    /// As in [`Handover`], like the next.
    approved_plan: Option<String>,
    earlier_steps: Vec<Predecessor>,
    pinned: Option<Box<Pinned>>,
    terms: Option<Box<Terms>>,
    warnings: Box<Source>,
}

/// Sorts a run after those that it builds on.
type RunKey = (Epoch, Uuid);

const fn key_of(run: &Handed) -> RunKey {
    (run.epoch, run.session)
}

/// The runs in `handed` and all that they build on, each with its own predecessors.
fn ancestry(state: &State, handed: &[&Handed]) -> BTreeMap<RunKey, (Handed, Vec<RunKey>)> {
    let mut found = BTreeMap::new();
    let mut open = handed.to_vec();
    while let Some(run) = open.pop() {
        found.entry(key_of(run)).or_insert_with(|| {
            // One predecessor is merged with no other, so it needs no base.
            let row = state.session(run.session).filter(|_| handed.len() > 1);
            let after = Vec::from_iter(row.into_iter().flat_map(SessionRecord::handed));
            open.extend(&after);
            (run.clone(), after.into_iter().map(key_of).collect())
        });
    }
    found
}

/// Describes the runs for [`MergePlan::new`]. A deleted session has no legacy, but its successors have copies of its files.
fn task_runs(
    ancestry: &BTreeMap<RunKey, (Handed, Vec<RunKey>)>,
    legacies: &BTreeMap<RunKey, Legacy>,
) -> Vec<TaskRun> {
    let mut roots = BTreeMap::new();
    let mut runs = Vec::new();
    for (key, (run, predecessors)) in ancestry.iter().rev() {
        let legacy = legacies.get(key);
        let root = legacy.map(|legacy| &legacy.root).or_else(|| roots.get(key).copied());
        roots.extend(predecessors.iter().filter_map(|predecessor| Some((predecessor, root?))));
        let mut copies = legacies.values().flat_map(|legacy| &legacy.inherited);
        let work = legacy
            .map(|legacy| &legacy.last.checkpoint)
            .or_else(|| copies.find(|copy| copy.commit == run.checkpoint));
        // A later run of the same session builds on a run too, and so does a fork.
        let builds_on = |other: &Handed| {
            let is_forked = predecessors.is_empty()
                && legacy.is_some_and(|legacy| legacy.earlier.contains(&other.checkpoint));
            predecessors.contains(&key_of(other)) || other.session == run.session || is_forked
        };
        let earlier = ancestry.range(..key).enumerate();
        let after = earlier.filter(|(_, (_, (other, _)))| builds_on(other)).map(|(at, _)| at).collect();
        runs.push(TaskRun { after, root: root.cloned().unwrap_or_default(), work: work.cloned() });
    }
    runs.reverse();
    runs
}

/// Whether the task has asked for a branch. Otherwise it has that of a predecessor or, if none has any, the project's.
fn names_own_branch(state: &State, session: &SessionRecord) -> bool {
    let theirs =
        Vec::from_iter(session.handed().filter_map(|run| state.session(run.session)?.source_branch()));
    session.spec.session.as_ref().and_then(|spec| spec.repository.as_ref()).is_some_and(|own| {
        if own.is_named {
            return !inherits_branch(state, session, &own.branch);
        }
        // A stored launch may have named the branch without recording that.
        theirs.iter().all(|other| *other != own.branch)
            && (!theirs.is_empty() || own.branch != own.base_branch)
    })
}

/// Whether a task that it builds on has fetched the branch. A successor that has named none has a branch in its spec all the same.
fn inherits_branch(state: &State, session: &SessionRecord, branch: &str) -> bool {
    let mut seen = BTreeSet::new();
    let mut open = Vec::from_iter(session.handed());
    while let Some(run) = open.pop() {
        let Some(row) = state.session(run.session).filter(|row| seen.insert(row.id)) else { continue };
        let repository = row.spec.session.as_ref().and_then(|spec| spec.repository.as_ref());
        if repository
            .is_some_and(|from| from.branch == branch && (from.is_named || row.predecessors().is_empty()))
        {
            return true;
        }
        open.extend(row.handed());
    }
    false
}

fn dismissed_warnings(state: &State, session: Uuid) -> Vec<String> {
    state.session(session).map(|row| row.task.dismissed_warnings.clone()).unwrap_or_default()
}

fn check_run_warnings(state: &State, handed: &Handed) -> Vec<Warning> {
    let row = state.session(handed.session).filter(|row| row.summary.checkpoint == handed.checkpoint);
    let Some(verdict) = row.and_then(SessionRecord::deciding_verdict) else { return Vec::new() };
    let mut warnings = Vec::new();
    for found in &verdict.warnings {
        let kind = WarningKind::parse(&found.kind);
        warnings.push(Warning { id: found.id.clone(), kind, text: found.text.clone(), from: None });
    }
    warnings
}

impl Sessions {
    /// `existing` is the end of what an earlier attempt has written.
    pub(super) async fn copy_predecessors(
        &self,
        session: &SessionRecord,
        existing: Option<Point>,
    ) -> Result<(), ApiError> {
        let (scope, handed) = (session.id.to_string(), Vec::from_iter(session.handed()));
        let mut written = Records::from_parts(&scope, existing.into_iter().collect());
        while let Some(record) = written.next(self).await? {
            if matches!(record, Record::End { .. }) {
                return Ok(());
            }
        }
        let ancestry = self.raft.read(|state| ancestry(state, &handed));
        let is_step = session.payer() != session.id;
        let (mut legacies, mut predecessors, mut tips) = (BTreeMap::new(), Vec::new(), Vec::new());
        let mut warnings = Box::<HandedWarnings>::default();
        for (one, named) in handed.iter().zip(session.predecessors()) {
            let legacy = Box::pin(self.legacy(one, &named.name)).await?;
            let bytes_max = if is_step { STEP_REPORT_BYTES_MAX } else { ANSWERS_BYTES_MAX / handed.len() };
            let answer = legacy.answer.report(bytes_max).unwrap_or_default();
            let lacks = &legacy.last.checkpoint;
            let left_out = lacks.left_out.iter().take(lacks.unsaved as usize).cloned().collect();
            predecessors.push(Predecessor {
                name: named.name.clone(),
                accepted_despite: one.accepted_despite.clone(),
                answer,
                // A report keeps its end, and marks its own cuts.
                is_cut: false,
                left_out,
            });
            let (dismissed, of_check_run) = self
                .raft
                .read(|state| (dismissed_warnings(state, one.session), check_run_warnings(state, one)));
            let donor = Donor {
                name: &named.name,
                session: &legacy.scope,
                accepted_despite: one.accepted_despite.as_deref(),
                dismissed: &dismissed,
                of_check_run: &of_check_run,
            };
            warnings.add(&legacy.warnings, donor);
            tips.push(Tip { name: named.name.clone(), at: ancestry.range(..key_of(one)).count() });
            legacies.insert(key_of(one), legacy);
        }
        for (key, (run, _)) in &ancestry {
            let exists = self.raft.read(|state| state.session(run.session).is_some_and(|row| !row.deleted));
            if exists && !legacies.contains_key(key) {
                legacies.insert(*key, Box::pin(self.legacy(run, "an earlier task")).await?);
            }
        }
        let plan = MergePlan::new(&task_runs(&ancestry, &legacies), &tips);
        let first = &legacies[&key_of(handed[plan.first()])];
        let handover = Handover {
            first: predecessors[plan.first()].name.clone(),
            predecessors,
            root: first.root.clone(),
            sides: Vec::new(),
            approved_plan: first.approved_plan.clone().filter(|_| is_step),
            earlier_steps: if is_step { first.earlier_steps.clone() } else { Vec::new() },
            plan: Some(plan),
            merges_branch: self.raft.read(|state| names_own_branch(state, session)),
        };
        self.copy_handed_packs(&handover, &legacies, first, &scope).await?;
        let journal = first_journal(first, handover, &warnings);
        self.append_all(&names::journal(&scope, 0), 0, journal.into()).await.map(drop)
    }

    async fn copy_handed_packs(
        &self,
        handover: &Handover,
        legacies: &BTreeMap<RunKey, Legacy>,
        first: &Legacy,
        scope: &str,
    ) -> Result<(), ApiError> {
        let mut copied = BTreeSet::new();
        for checkpoint in Vec::from_iter(handover.checkpoints()) {
            let holder = legacies.values().find(|legacy| {
                [&legacy.last.checkpoint, &legacy.root].contains(&checkpoint)
                    || legacy.inherited.contains(checkpoint)
            });
            self.copy_packs(checkpoint, &holder.unwrap_or(first).scope, scope, &mut copied).await?;
        }
        Ok(())
    }

    async fn legacy(&self, handed: &Handed, name: &str) -> Result<Legacy, ApiError> {
        let (scope, epoch) =
            (handed.session.to_string(), names::pack_epoch(id::epoch_to_proto(handed.epoch)));
        if self.raft.read(|state| state.session(handed.session).is_none_or(|row| row.deleted)) {
            return Err(Rejected::new(
                Code::SessionNotFound,
                format!("{name} was deleted"),
                "launch the task again",
            )
            .into());
        }
        let end = conversation::journal_ends(self, &scope).await?.into_iter().find(|end| end.epoch == epoch);
        let mut records = Records::until(self, &scope, end).await?;
        let (mut first, mut last, mut root, mut answers, mut pinned, mut terms) =
            (None, None, None, Answers::default(), None, None);
        let mut earlier = BTreeSet::new();
        let mut inherited = Vec::new();
        let (mut approved_plan, mut earlier_steps) = (None, Vec::new());
        let mut warnings = Box::new(Source::handing_on(&handed.checkpoint));
        while let Some(record) = records.next(self).await? {
            warnings.see(&record);
            match record {
                Record::Begin(begin) => answers.begin_run(&begin.runner, begin.chat),
                Record::Change(ref event) if let Event::Run(run) = &**event => answers.set_task(run.is_task),
                Record::End { by_itself: true, .. } => answers.end_run(),
                Record::Said { role, text } => answers.see(&role, &text),
                Record::Message(message) if message.text.starts_with(APPROVAL_MARK) => {
                    if let Some(plan) = answers.newest().text() {
                        approved_plan = Some(report(plan, &[], PLAN_BYTES_MAX));
                        earlier_steps.clear();
                    }
                }
                Record::Pinned(found) => pinned = Some(found),
                Record::Terms(found) => terms = Some(found),
                Record::Handover(handover) => {
                    inherited.extend(handover.checkpoints().cloned());
                    root = Some(handover.root);
                    if handover.approved_plan.is_some() {
                        approved_plan = handover.approved_plan;
                        earlier_steps = [handover.earlier_steps, handover.predecessors].concat();
                    }
                }
                Record::Checkpoint(found) => {
                    if first.is_none() && covers_turn(&found, 0) {
                        first = Some(found.checkpoint.clone());
                    }
                    if found.checkpoint.commit == handed.checkpoint {
                        last = Some(*found);
                    } else if last.is_none() {
                        earlier.insert(found.checkpoint.commit);
                    }
                }
                _ => {}
            }
        }
        // After a restore, its host sends it again.
        let last =
            last.ok_or_else(|| Error::Unavailable(format!("the store lacks the last files of {name}")))?;
        let root = root.or(first).unwrap_or_else(|| last.checkpoint.clone());
        Ok(Legacy {
            scope,
            root,
            earlier,
            inherited,
            last,
            answer: answers.in_order(),
            approved_plan,
            earlier_steps,
            pinned,
            terms,
            warnings,
        })
    }
}

fn first_journal(first: &Legacy, handover: Handover, warnings: &HandedWarnings) -> Vec<u8> {
    let has_merges = handover.needs_merge();
    // The session's diff begins with its first checkpoint that is not `Work`, which the host takes after the merge.
    let why = if has_merges { CheckpointReason::Work } else { CheckpointReason::Start };
    let checkpoint = first.last.checkpoint.clone().into_beginning(has_merges);
    let terms = first.terms.as_ref().map(|terms| Terms {
        conflicts: Vec::new(),
        merge_notes: Vec::new(),
        baseline: None,
        ..(**terms).clone()
    });
    let start = CheckpointRecord { turn: 0, why, at_ms: first.last.at_ms, checkpoint };
    let mut records = vec![Record::Begin(Box::default())];
    records.extend(first.pinned.clone().map(Record::Pinned));
    records.extend(terms.map(|terms| Record::Terms(Box::new(terms))));
    records.extend(warnings.records());
    records.push(Record::Checkpoint(Box::new(start)));
    records.push(Record::Handover(Box::new(handover)));
    records.extend(warnings.dismissals());
    records.push(Record::End { cut: false, by_itself: false });
    let mut journal = Vec::new();
    for record in records {
        record.write(&mut journal);
    }
    journal
}
