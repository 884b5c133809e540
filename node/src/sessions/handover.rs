//! Gives a successor what its predecessors have left (rule W2 in docs/internals/protocol.md): journal 0 gets the files of the first, and a
//! [`Handover`] with everybody's last answer and with what its host needs to merge the others.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_checkpoint::{Checkpoint, Side};
use stratavore_journal::conversation::{self, Records, covers_turn};
use stratavore_journal::{
    CheckpointReason, CheckpointRecord, Handover, Pinned, Point, Predecessor, Record, Terms, names,
};
use stratavore_model::workflow::Handed;
use stratavore_model::{Code, Rejected, SessionRecord, State};
use stratavore_store::Error;
use uuid::Uuid;

use super::Sessions;
use crate::convert::id;
use crate::error::ApiError;

/// Of all answers together. They may have to fit into one argument of a program.
const ANSWERS_BYTES_MAX: usize = 64 << 10;

/// What one run of a predecessor has left.
struct Legacy {
    scope: String,
    /// The files with which it began, after its own merge.
    first: Checkpoint,
    last: CheckpointRecord,
    /// See [`Handover::root`].
    root: Checkpoint,
    answer: String,
    pinned: Option<Box<Pinned>>,
    terms: Option<Box<Terms>>,
}

/// The earliest run of each session whose work is in the files of `handed`, which includes itself.
fn ancestry(state: &State, handed: &Handed) -> BTreeMap<Uuid, Handed> {
    let (mut found, mut open) = (BTreeMap::<Uuid, Handed>::new(), vec![handed]);
    while let Some(next) = open.pop() {
        let known = found.get(&next.session);
        if known.is_none() {
            open.extend(state.session(next.session).into_iter().flat_map(SessionRecord::handed));
        }
        if known.is_none_or(|known| next.epoch < known.epoch) {
            found.insert(next.session, next.clone());
        }
    }
    found
}

/// The predecessors whose files must be merged, by position, each with the newest work that it shares with those before it.
/// One whose work another has already is left out.
fn plan_merges(state: &State, handed: &[&Handed]) -> Vec<(usize, Option<Handed>)> {
    if handed.len() == 1 {
        return vec![(0, None)];
    }
    let ancestries = Vec::from_iter(handed.iter().map(|one| ancestry(state, one)));
    let is_contained = |at: usize| {
        let mut others = ancestries.iter().enumerate().filter(|(other, _)| *other != at);
        others.any(|(_, theirs)| theirs.get(&handed[at].session) == Some(handed[at]))
    };
    let (mut merged, mut plan) = (BTreeMap::<Uuid, &Handed>::new(), Vec::new());
    for at in (0..handed.len()).filter(|at| !is_contained(*at)) {
        let earlier_of_both = |own: &'_ Handed| {
            state.session(own.session).filter(|row| !row.deleted)?;
            Some(std::cmp::min_by_key(*merged.get(&own.session)?, own, |run| run.epoch).clone())
        };
        // A run begins after those that it builds on, so the latest is the nearest.
        plan.push((at, ancestries[at].values().filter_map(earlier_of_both).max_by_key(|run| run.epoch)));
        for (session, run) in &ancestries[at] {
            merged.entry(*session).or_insert(run);
        }
    }
    plan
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
        let (mut legacies, mut predecessors) = (Vec::new(), Vec::new());
        for (one, named) in handed.iter().zip(session.predecessors()) {
            let legacy = Box::pin(self.legacy(one, &named.name)).await?;
            let answer = legacy.answer[..legacy.answer.floor_char_boundary(ANSWERS_BYTES_MAX / handed.len())]
                .to_owned();
            let (is_cut, lacks) = (answer.len() < legacy.answer.len(), &legacy.last.checkpoint);
            let left_out = lacks.left_out.iter().take(lacks.unsaved as usize).cloned().collect();
            predecessors.push(Predecessor { name: named.name.clone(), answer, is_cut, left_out });
            legacies.push(legacy);
        }
        let mut plan = self.raft.read(|state| plan_merges(state, &handed)).into_iter();
        let first_at = plan.next().map_or(0, |(at, _)| at);
        let (first, mut copied, mut sides) = (&legacies[first_at], BTreeSet::new(), Vec::new());
        for (at, shared) in plan {
            let (other, name) = (&legacies[at], predecessors[at].name.clone());
            let (base_scope, base) = match shared {
                _ if other.first.tree == first.first.tree => (other.scope.clone(), other.first.clone()),
                Some(shared) => {
                    let shared = Box::pin(self.legacy(&shared, "an earlier task")).await?;
                    (shared.scope, shared.last.checkpoint)
                }
                None => (other.scope.clone(), other.root.clone()),
            };
            self.copy_packs(&base, &base_scope, &scope, &mut copied).await?;
            self.copy_packs(&other.last.checkpoint, &other.scope, &scope, &mut copied).await?;
            sides.push(Side { name, base, work: other.last.checkpoint.clone() });
        }
        for checkpoint in [&first.root, &first.last.checkpoint] {
            self.copy_packs(checkpoint, &first.scope, &scope, &mut copied).await?;
        }
        let handover = Handover {
            first: predecessors[first_at].name.clone(),
            predecessors,
            root: first.root.clone(),
            sides,
        };
        self.append_all(&names::journal(&scope, 0), 0, first_journal(first, handover).into()).await.map(drop)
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
        let (mut first, mut last, mut root, mut answer, mut pinned, mut terms) =
            (None, None, None, String::new(), None, None);
        while let Some(record) = records.next(self).await? {
            match record {
                Record::Said { role, text } if role == "agent" => answer = text,
                Record::Pinned(found) => pinned = Some(found),
                Record::Terms(found) => terms = Some(found),
                Record::Handover(handover) => root = Some(handover.root),
                Record::Checkpoint(found) => {
                    if first.is_none() && covers_turn(&found, 0) {
                        first = Some(found.checkpoint.clone());
                    }
                    if found.checkpoint.commit == handed.checkpoint {
                        last = Some(*found);
                    }
                }
                _ => {}
            }
        }
        // After a restore, its host sends it again.
        let last =
            last.ok_or_else(|| Error::Unavailable(format!("the store lacks the last files of {name}")))?;
        let first = first.unwrap_or_else(|| last.checkpoint.clone());
        Ok(Legacy { scope, root: root.unwrap_or_else(|| first.clone()), first, last, answer, pinned, terms })
    }
}

fn first_journal(first: &Legacy, handover: Handover) -> Vec<u8> {
    let has_merges = !handover.sides.is_empty();
    // The session's diff begins with its first checkpoint that is not `Work`, which the host takes after the merge.
    let why = if has_merges { CheckpointReason::Work } else { CheckpointReason::Start };
    let checkpoint = first.last.checkpoint.clone().into_beginning(has_merges);
    let terms = first.terms.as_ref().map(|terms| Terms { conflicts: Vec::new(), ..(**terms).clone() });
    let records = [
        Some(Record::Begin(Box::default())),
        first.pinned.clone().map(Record::Pinned),
        terms.map(|terms| Record::Terms(Box::new(terms))),
        Some(Record::Checkpoint(Box::new(CheckpointRecord {
            turn: 0,
            why,
            at_ms: first.last.at_ms,
            checkpoint,
        }))),
        Some(Record::Handover(Box::new(handover))),
        Some(Record::End { cut: false, by_itself: false }),
    ];
    let mut journal = Vec::new();
    records.iter().flatten().for_each(|record| record.write(&mut journal));
    journal
}
