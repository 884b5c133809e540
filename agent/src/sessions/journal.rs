//! A session's journal on the host's disk, and the state of the conversation that is derived from the journal. All functions here
//! block.
//!
//! A *journal* is an append-only file of records. It holds the lines of the coding agent's *transcripts* (the files in which the
//! coding agent records the conversation), the ends of *turns* (a prompt and the work on it), and *checkpoints* (snapshots of the
//! session's files). Each *run* (one start) of a session is identified by a number, its *epoch*. A run has its own journal, which
//! continues the journals of the earlier runs.
//!
//! Bytes are synced to disk here before they are uploaded to the cluster's nodes. An upload that is repeated after a crash
//! therefore sends the same bytes.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use stratavore_adapter::{Kind, Reader};
use stratavore_journal::{CheckpointReason, CheckpointRecord, Point, Record, Totals};

use super::now_ms;
use super::owner::Access;
use super::session_dir::{RunPlan, SessionDir, join_inside};

/// The journal is synced whenever this many bytes are pending.
const BATCH_BYTES: usize = 1024 * 1024;
/// Secrets shorter than this are not redacted, because they would match ordinary text. The caller of [`redact`] filters them out.
pub(super) const SECRET_BYTES_MIN: usize = 8;

/// The journal of the current run, with the state accumulated over all runs.
#[derive(Debug)]
pub(super) struct Journal {
    path: PathBuf,
    /// Which coding agent the session runs.
    kind: Kind,
    /// The number of bytes that are synced to disk.
    pub(super) length: u64,
    /// Records that are not on disk yet. They stay here if a write fails, as on a full disk.
    unwritten: Vec<u8>,
    /// For each transcript file, by name: how many of its bytes are already in the journals.
    recorded_bytes: BTreeMap<String, u64>,
    /// Parses transcript lines into messages, and keeps a summary of the conversation.
    pub(super) reader: Reader,
    /// The number of turns that have ended, in all runs.
    pub(super) turns: u32,
    /// The number of turns that ended in earlier runs.
    pub(super) turns_before: u32,
    /// The newest checkpoint.
    pub(super) newest_checkpoint: Option<CheckpointRecord>,
    /// The newest permanent checkpoint. The other kind is a *temporary* checkpoint, which is taken automatically within a turn
    /// and is replaced by the next checkpoint.
    pub(super) permanent_checkpoint: Option<CheckpointRecord>,
    /// The most recent earlier run in which the coding agent was started.
    pub(super) previous_run: Option<PreviousRun>,
    /// Whether this run's journal has the record of the coding agent's end.
    pub(super) has_end: bool,
}

/// How an earlier run of the session ended.
#[derive(Debug, Clone)]
pub(super) struct PreviousRun {
    pub(super) epoch: u64,
    /// The id of the runner that ran the coding agent. A *runner* is a program that the cluster runs on a host.
    pub(super) runner: String,
    /// Whether the coding agent was stopped within a turn, or `None` if the run's journal has no `Record::End`.
    pub(super) stopped_within_turn: Option<bool>,
    /// Whether the coding agent exited without being stopped.
    pub(super) exited_by_itself: bool,
}

impl Journal {
    /// Reads the journals of all runs, and truncates an incomplete record at the end of the current one.
    pub(super) fn open(session_dir: &SessionDir, plan: &RunPlan) -> io::Result<Self> {
        let kind = plan.start.kind;
        let mut journal = Self {
            path: session_dir.journal_path(plan.epoch),
            kind,
            length: 0,
            unwritten: Vec::new(),
            recorded_bytes: BTreeMap::new(),
            reader: Reader::new(kind),
            turns: 0,
            turns_before: 0,
            newest_checkpoint: None,
            permanent_checkpoint: None,
            previous_run: None,
            has_end: false,
        };
        // `plan.parts` lists the journals of the earlier runs, each with the offset at which the next run resumed. Records after
        // that offset are not part of the conversation. Such records can come from a run that kept going after the session had
        // moved to another host.
        for part in &plan.parts {
            let mut earlier = PreviousRun {
                epoch: part.epoch,
                runner: String::new(),
                stopped_within_turn: None,
                exited_by_itself: false,
            };
            let mut coding_agent_has_run = false;
            for_each_record(session_dir, *part, |record| {
                match &record {
                    Record::Begin(begin) => earlier.runner.clone_from(&begin.runner),
                    // A run writes its first `Totals` record near the end of its preparation, before the coding agent starts. A
                    // run that got this far counts as having started the coding agent. The exception is epoch 0, which is not a
                    // run: its journal holds the data with which the session was created.
                    Record::Totals(_) => coding_agent_has_run = part.epoch > 0,
                    Record::End { cut: stopped_within_turn, by_itself } => {
                        earlier.stopped_within_turn = Some(*stopped_within_turn);
                        earlier.exited_by_itself = *by_itself;
                    }
                    // `restore_transcripts` writes this line and a newline back to the transcript. Count those bytes, so that
                    // this run does not record the line again.
                    Record::Line { file, text, .. } => {
                        *journal.recorded_bytes.entry(file.clone()).or_default() += text.len() as u64 + 1
                    }
                    _ => {}
                }
                journal.apply(record);
                Ok(())
            })?;
            journal.previous_run = coding_agent_has_run.then_some(earlier).or(journal.previous_run);
        }
        // This run starts from the newest checkpoint of the earlier runs, so that checkpoint counts as permanent.
        (journal.permanent_checkpoint, journal.turns_before, journal.has_end) =
            (journal.newest_checkpoint.clone(), journal.turns, false);
        // Now read the current run's own journal.
        journal.length =
            for_each_record(session_dir, Point { epoch: plan.epoch, offset: u64::MAX }, |record| {
                if let Record::Line { file, end: offset_after_line, .. } = &record {
                    journal.recorded_bytes.insert(file.clone(), *offset_after_line);
                }
                journal.apply(record);
                Ok(())
            })?;
        let file = OpenOptions::new().write(true).open(&journal.path)?;
        file.set_len(journal.length)?;
        file.sync_data()?;
        Ok(journal)
    }

    /// Updates the state in memory with one record.
    fn apply(&mut self, record: Record) {
        match record {
            Record::Line { file, text, .. } => drop(self.reader.read(&file, text.as_bytes())),
            Record::Turn(turns) => self.turns = turns,
            Record::Checkpoint(checkpoint) => {
                // `CheckpointReason::Work` marks a temporary checkpoint.
                if checkpoint.why != CheckpointReason::Work {
                    self.permanent_checkpoint = Some((*checkpoint).clone());
                }
                self.newest_checkpoint = Some(*checkpoint);
            }
            Record::End { .. } => self.has_end = true,
            Record::Begin(_) | Record::Said { .. } | Record::Totals(_) => {}
        }
    }

    /// Appends records, followed by a `Totals` record that summarizes the conversation. If writing fails, the records stay queued
    /// for the next write.
    pub(super) fn append(&mut self, records: impl IntoIterator<Item = Record>) -> io::Result<()> {
        for record in records {
            record.write(&mut self.unwritten);
            self.apply(record);
        }
        let totals = Totals { at_ms: now_ms(), ..self.totals() };
        Record::Totals(totals).write(&mut self.unwritten);
        self.sync()
    }

    /// Writes the queued records, and syncs the file.
    fn sync(&mut self) -> io::Result<()> {
        if !self.unwritten.is_empty() {
            let file = OpenOptions::new().write(true).open(&self.path)?;
            file.write_all_at(&self.unwritten, self.length)?;
            file.sync_data()?;
            self.length += std::mem::take(&mut self.unwritten).len() as u64;
        }
        Ok(())
    }

    /// The summary of the conversation so far. Its timestamp `at_ms` is left at 0.
    pub(super) fn totals(&self) -> Totals {
        let summary = self.reader.summary();
        Totals {
            at_ms: 0,
            // The coding agent's own id for the conversation.
            own_id: summary.own_id.unwrap_or_default(),
            title: summary.title,
            turns: self.turns,
            last_sentence: summary.last_sentence,
            input_tokens: summary.input_tokens,
            output_tokens: summary.output_tokens,
            cache_tokens: summary.cache_tokens,
            files_changed: self
                .newest_checkpoint
                .as_ref()
                .map_or(0, |record| record.checkpoint.files_changed),
        }
    }

    /// Appends the complete lines that the coding agent has written since the last call.
    pub(super) fn append_new_transcript_lines(
        &mut self,
        session_dir: &SessionDir,
        secrets: &[String],
    ) -> io::Result<()> {
        self.sync()?;
        // The transcripts are in the coding agent's home directory. `owner` accesses them under the Unix account that owns them.
        for (name, length) in session_dir.owner.transcripts(self.kind, session_dir.coding_agent_home())? {
            let mut end = self.recorded_bytes.get(&name).copied().unwrap_or(0);
            if length <= end {
                continue;
            }
            let file = session_dir.owner.open(&session_dir.coding_agent_home().join(&name), Access::Read)?;
            let (mut file, mut line) = (BufReader::new(file), Vec::new());
            file.seek(SeekFrom::Start(end))?;
            while file.read_until(b'\n', &mut line)? > 0
                && let Some(complete) = line.strip_suffix(b"\n")
            {
                end += line.len() as u64;
                self.add_transcript_line(
                    &name,
                    end,
                    redact(secrets, String::from_utf8_lossy(complete).into_owned()),
                );
                line.clear();
                if self.unwritten.len() > BATCH_BYTES {
                    self.sync()?;
                }
            }
        }
        self.sync()
    }

    /// Queues a record for a transcript line, and one for each message in that line. If the line ends a turn, a record for that
    /// is queued too. `end` is the offset after the line in `file`.
    fn add_transcript_line(&mut self, file: &str, end: u64, text: String) {
        let entries = self.reader.read(file, text.as_bytes());
        self.recorded_bytes.insert(file.into(), end);
        Record::Line { file: file.into(), end, text }.write(&mut self.unwritten);
        entries
            .into_iter()
            .for_each(|entry| Record::Said { role: entry.role, text: entry.text }.write(&mut self.unwritten));
        let turns = self.reader.summary().turns;
        if turns > self.turns {
            self.turns = turns;
            Record::Turn(turns).write(&mut self.unwritten);
        }
    }
}

/// Replaces the secrets in `text`, whether they appear raw or JSON-escaped.
pub(super) fn redact(secrets: &[String], mut text: String) -> String {
    for secret in secrets {
        let quoted = serde_json::Value::from(secret.as_str()).to_string();
        for spelling in [&quoted[1..quoted.len() - 1], secret] {
            if text.contains(spelling) {
                text = text.replace(spelling, "[secret]");
            }
        }
    }
    text
}

/// Calls `visit` for every record in the journal of `end.epoch`, up to `end.offset`. Each record is one line of the
/// journal. Returns the total length of the complete records.
pub(super) fn for_each_record(
    session_dir: &SessionDir,
    end: Point,
    mut visit: impl FnMut(Record) -> io::Result<()>,
) -> io::Result<u64> {
    let mut file = BufReader::new(File::open(session_dir.journal_path(end.epoch))?.take(end.offset));
    let (mut line, mut length) = (Vec::new(), 0);
    while file.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
        length += line.len() as u64;
        Record::read(&line).map_or(Ok(()), &mut visit)?;
        line.clear();
    }
    Ok(length)
}

/// Rewrites the coding agent's transcripts from the journals (rule S2 in docs/protocol.md). The existing transcripts cannot be
/// trusted. They might be incomplete. They might also hold extra lines, if an earlier run on this host kept going after the
/// session had moved to another host. Replacing the transcripts loses nothing, because their lines were also recorded in the
/// journal of the run that wrote them.
pub(super) fn restore_transcripts(session_dir: &SessionDir, plan: &RunPlan) -> io::Result<()> {
    let dir = session_dir.coding_agent_home();
    session_dir.owner.clear_conversation(plan.start.kind, dir.clone())?;
    let mut open_transcript: Option<(String, File)> = None;
    for part in &plan.parts {
        for_each_record(session_dir, *part, |record| {
            let Record::Line { file, text, .. } = record else { return Ok(()) };
            let Some(path) = join_inside(&dir, &file) else { return Ok(()) };
            if open_transcript.as_ref().is_none_or(|(name, _)| *name != file) {
                open_transcript = Some((file, session_dir.owner.open(&path, Access::Append)?));
            }
            open_transcript.as_mut().map_or(Ok(()), |(_, file)| file.write_all((text + "\n").as_bytes()))
        })?;
    }
    Ok(())
}
