//! Asks what a person would, from the stored transcript, the files and the session's row alone.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_adapter::Mode;
use stratavore_journal::Record;

use super::host::HostRun;
use super::program::{Files, PROMPT, read, said_in};
use super::world::{Cluster, Part};

#[derive(Debug, Default)]
pub(super) struct Judge {
    is_task: bool,
    count: u32,
    /// The messages that were acknowledged, in order.
    accepted: Vec<String>,
    withdrawn: BTreeSet<String>,
    /// Messages that were lost with all nodes, which the manual says of a restore.
    excused: BTreeSet<String>,
    /// Lines typed into an epoch, which nothing acknowledges, with the journal's length that stores them.
    typed: BTreeMap<String, (u64, Option<usize>)>,
    /// The files that the model believed in and that a start lacked, with the transcript's length then.
    lost: BTreeMap<String, usize>,
}

impl Judge {
    pub(super) fn new(mode: Mode) -> Self {
        let is_task = mode == Mode::Task;
        Self { is_task, accepted: Vec::from_iter(is_task.then(|| PROMPT.into())), ..Self::default() }
    }

    fn name(&mut self) -> String {
        self.count += 1;
        format!("m{}", self.count)
    }

    pub(super) fn accept(&mut self) -> String {
        let name = self.name();
        self.accepted.push(name.clone());
        name
    }

    pub(super) fn typed(&mut self, epoch: u64) -> String {
        let name = self.name();
        self.typed.insert(name.clone(), (epoch, None));
        name
    }

    pub(super) fn withdraw(&mut self, name: &str) {
        self.withdrawn.insert(name.into());
    }

    pub(super) fn lose_with_the_nodes(&mut self, name: &str) {
        self.excused.insert(name.into());
    }

    pub(super) fn see_journal(
        &mut self,
        journal: &[Record],
        epoch: u64,
        stored: &BTreeMap<u64, Vec<Record>>,
    ) {
        for (name, (_, length)) in self.typed.iter_mut().filter(|(_, typed)| **typed == (epoch, None)) {
            let at = journal
                .iter()
                .position(|record| matches!(record, Record::Message(message) if message.text == *name));
            *length = at.map(|at| at + 1).filter(|length| stored[&epoch].len() >= *length);
        }
    }

    /// `left` is the tree on the last host, if leaving that host was our choice and nobody has accepted a loss.
    pub(super) fn at_a_start(
        &mut self,
        run: &HostRun,
        left: Option<&Files>,
        parts: &[Part],
    ) -> Result<(), String> {
        // A typed line is safe once the store has it within the conversation.
        self.typed.retain(|_, (epoch, length)| {
            parts
                .iter()
                .any(|part| part.epoch == *epoch && length.is_some_and(|length| length <= part.length))
        });
        if let Some(name) = left.and_then(|left| left.difference(&run.tree).next()) {
            return Err(format!("the file of {name} was left behind by a step that we chose to take"));
        }
        let believed = read(&run.program.transcript).1;
        let missing: Vec<_> =
            believed.difference(&run.tree).filter(|name| !self.lost.contains_key(*name)).cloned().collect();
        let is_person_told = run
            .journal
            .iter()
            .any(|record| matches!(record, Record::Said { text, .. } if text.contains("missing")));
        if !missing.is_empty() && !is_person_told {
            return Err(format!("the files of {missing:?} are missing, and the person is not told"));
        }
        self.lost.extend(missing.into_iter().map(|name| (name, run.program.transcript.len())));
        Ok(())
    }

    pub(super) fn at_the_end(
        &self,
        transcript: &[String],
        tree: Option<&Files>,
        cluster: &Cluster,
    ) -> Result<(), String> {
        let (heard, believed) = read(transcript);
        let count = |name: &String| heard.iter().filter(|other| *other == name).count();
        if let Some(name) = heard.iter().find(|name| count(name) > 1 || self.withdrawn.contains(*name)) {
            return Err(format!("the model got {name} twice, or although it was withdrawn"));
        }
        // A task that has ended can leave a message waiting, which its row shows.
        let waits = |name: &String| {
            self.is_task && cluster.mailbox.messages.iter().any(|message| message.id == *name)
        };
        let owed = self
            .accepted
            .iter()
            .filter(|name| !self.withdrawn.contains(*name) && !self.excused.contains(*name) && !waits(name));
        // The host of a task that has ended might have died before it stored the end.
        if let Some(name) =
            owed.chain(self.typed.keys()).find(|name| !believed.contains(*name)).filter(|_| tree.is_some())
        {
            return Err(format!(
                "{name} was accepted, and {}",
                if count(name) == 0 { "never reached the model" } else { "its turn was never finished" }
            ));
        }
        let order = heard
            .iter()
            .filter(|name| !self.excused.contains(*name))
            .filter_map(|name| self.accepted.iter().position(|other| other == name));
        if !order.is_sorted() {
            return Err(format!("the messages arrived out of order: {heard:?}"));
        }
        if let Some(name) =
            tree.and_then(|tree| believed.difference(tree).find(|name| !self.lost.contains_key(*name)))
        {
            return Err(format!("the file of {name} is missing"));
        }
        for (name, at) in &self.lost {
            let next = transcript.iter().skip(*at).map(|line| said_in(line).1).next();
            if next.is_some_and(|text| !text.contains("[Stratavore]") || !text.contains("missing")) {
                return Err(format!(
                    "the file of {name} was lost, and the model's next message does not say so"
                ));
            }
            if tree.is_some() && cluster.summary.missing.is_empty() {
                return Err(format!("the file of {name} was lost, and the session's row does not say so"));
            }
        }
        Ok(())
    }
}
