//! Which messages a session's transcript has (rule S11 in docs/internals/protocol.md).
//!
//! A message is recorded before the program gets it, and counts as delivered once a later transcript line holds its text. That
//! follows from the records alone, so it is right wherever a resume point cuts a journal.

use std::collections::{BTreeSet, VecDeque};

use stratavore_adapter::TranscriptEntry;
use stratavore_adapter::mail::{Message, NOTICE_MARK};
use stratavore_journal::{MessageRecord, MessageSource, Record};

use super::fresh::Requests;

/// At least as many as can wait in the cluster, so that each of those can be confirmed.
const RECENT_MAX: usize = 512;
/// Begins the id of a notice that changes to files are missing.
pub(super) const FILE_LOSS_PREFIX: &str = "files-";

#[derive(Debug, Clone, Default)]
pub struct Messages {
    /// Recorded and not delivered, each with its text as [`comparable`] has it.
    pending: Vec<(MessageRecord, String)>,
    delivered: BTreeSet<String>,
    /// The last deliveries of messages that the cluster might still hold.
    pub(super) recent: VecDeque<String>,
    /// How many ids `recent` has ever got.
    pub(super) recent_count: usize,
    /// Messages that the last run had for its program, and that the transcript lacks.
    pub(super) unrecorded: Vec<MessageRecord>,
    /// The newest notice of a loss.
    pub(super) missing: String,
    /// The newest notice of a loss that another turn cannot repair.
    pub(super) missing_for_good: String,
    /// What people have asked for, as far as the transcripts have it.
    pub(super) requests: Requests,
}

/// The text between line ends, without the blanks and control characters that programs drop.
fn comparable(text: &str) -> String {
    let text = TranscriptEntry::person(text).text;
    text.lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .fold("\n".into(), |all, line| all + line + "\n")
}

impl Messages {
    pub fn pending(&self) -> impl Iterator<Item = &MessageRecord> {
        self.pending.iter().map(|(record, _)| record)
    }

    pub(super) fn is_delivered(&self, id: &str) -> bool {
        self.delivered.contains(id)
    }

    pub(super) fn is_known(&self, id: &str) -> bool {
        self.is_delivered(id) || self.pending().any(|record| record.id == id)
    }

    /// The cluster gives a new run its messages again, unless they were withdrawn. A person who resumes has seen what is missing.
    pub(super) fn begin_run(&mut self, is_new_runner: bool) {
        let given = self.pending.extract_if(.., |(record, _)| record.source == MessageSource::Sent);
        // Stratavore's own words ask for no work.
        self.unrecorded
            .extend(given.map(|(record, _)| record).filter(|record| !record.text.starts_with(NOTICE_MARK)));
        if is_new_runner && self.pending().all(|record| record.source != MessageSource::Loss) {
            self.missing.clear();
            self.missing_for_good.clear();
        }
    }

    pub(super) fn add(&mut self, record: MessageRecord) {
        if record.source == MessageSource::Loss {
            self.missing = record.about.clone();
            if !record.id.starts_with(FILE_LOSS_PREFIX) {
                self.missing_for_good.clone_from(&record.about);
            }
        }
        let text = comparable(&record.text);
        self.pending.push((record, text));
    }

    pub(super) fn mark_delivered(&mut self, id: String) {
        let record =
            self.pending.iter().position(|(record, _)| record.id == id).map(|at| self.pending.remove(at).0);
        self.note_delivery(id, record.is_none_or(|record| record.source == MessageSource::Sent));
    }

    fn note_delivery(&mut self, id: String, is_from_cluster: bool) {
        if is_from_cluster {
            self.recent.drain(..(self.recent.len() + 1).saturating_sub(RECENT_MAX));
            self.recent.push_back(id.clone());
            self.recent_count += 1;
        }
        self.delivered.insert(id);
    }

    /// Takes in what the transcript shows as a message of the person. It can hold several, and each of its lines counts once.
    pub(super) fn see(&mut self, entry: &str) {
        if self.pending.is_empty() {
            return;
        }
        let mut rest = comparable(entry);
        // A short message might equal one line of a longer one.
        let mut order: Vec<_> = (0..self.pending.len()).collect();
        order.sort_by_key(|at| !self.pending[*at].1.trim().contains('\n'));
        let mut found = BTreeSet::new();
        for at in order {
            let text = &self.pending[at].1;
            if let Some(start) = rest.find(text.as_str()) {
                rest.replace_range(start + 1..start + text.len(), "");
                found.insert(at);
            }
        }
        for (at, (record, text)) in std::mem::take(&mut self.pending).into_iter().enumerate() {
            if found.contains(&at) {
                self.requests.add(&record);
                self.note_delivery(record.id, record.source == MessageSource::Sent);
            } else {
                self.pending.push((record, text));
            }
        }
    }

    /// Sorts the messages that the cluster has given. Returns the records to write, and the messages that the program must get.
    #[must_use]
    pub fn accept(&self, given: Vec<Message>) -> (Vec<Record>, Vec<Message>) {
        let (known, fresh): (Vec<_>, Vec<_>) =
            given.into_iter().partition(|message| self.is_delivered(&message.id));
        let mut records = self.records_of(&fresh, MessageSource::Sent);
        // The cluster has missed the confirmation, or was restored from a backup.
        records.extend(known.into_iter().map(|message| Record::Delivered(message.id)));
        (records, fresh)
    }

    /// The records for those of the messages that have none yet.
    #[must_use]
    pub fn records_of(&self, messages: &[Message], source: MessageSource) -> Vec<Record> {
        let pending: BTreeSet<_> = self.pending().map(|record| &record.id).collect();
        let new = messages
            .iter()
            .filter(|message| !pending.contains(&message.id) && !self.is_delivered(&message.id));
        new.cloned()
            .map(|Message { id, text, sender, .. }| {
                Record::Message(MessageRecord { id, text, source, about: String::new(), sender })
            })
            .collect()
    }

    /// The records for messages whose turn has ended although the transcript does not have them. That is normal for a slash
    /// command. Otherwise a hook has blocked it, or the disk was full.
    pub(super) fn settle(&self, ids: &[String]) -> Vec<Record> {
        let ids: BTreeSet<_> = ids.iter().collect();
        let settled: Vec<_> = self.pending().filter(|record| ids.contains(&record.id)).collect();
        let mut records: Vec<_> = settled.iter().map(|record| Record::Delivered(record.id.clone())).collect();
        let is_from_person =
            |record: &&&MessageRecord| matches!(record.source, MessageSource::Sent | MessageSource::Typed);
        if let Some(first) =
            settled.iter().filter(is_from_person).find(|record| !record.text.starts_with('/'))
        {
            let text = format!(
                "the coding agent took this message, but did not write it to its transcript: {}",
                first.text
            );
            records.push(Record::Said { role: "note".into(), text });
            // The text is not repeated to the model, since a hook might have blocked it on purpose.
            let text = format!(
                "{NOTICE_MARK}An earlier message, and your work on it, might be missing from this conversation."
            );
            let (id, source) = (format!("unrecorded-{}", first.id), MessageSource::Hint);
            records.push(Record::Message(MessageRecord {
                id,
                text,
                source,
                about: String::new(),
                sender: None,
            }));
        }
        records
    }
}
