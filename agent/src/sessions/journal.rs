//! A session's journal on the host's disk, and the state of the conversation that follows from it. Everything here blocks.
//!
//! A journal is an append-only file of records: the lines of the agent program's transcripts, the ends of turns, and checkpoints
//! (snapshots of the work tree). Each run of a session, identified by its epoch, has its own journal, which continues those of the
//! earlier runs.
//!
//! Bytes are synced to disk here before they are uploaded to the store on the nodes, so the bytes that are resent after a crash are
//! the same.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use stratavore_adapter::{Kind, Reader};
use stratavore_journal::{Mark, Point, Record, Totals, Why};

use super::now_ms;
use super::owner::Access;
use super::session_dir::{RunPlan, SessionDir, join_inside};

/// The journal is synced whenever this many bytes are pending.
const BATCH_BYTES: usize = 1024 * 1024;
/// Shorter secrets are not redacted, because they would match ordinary text.
pub(super) const SECRET_BYTES_MIN: usize = 8;

/// The journal of the current run, with the state accumulated over all runs.
#[derive(Debug)]
pub(super) struct Journal {
    path: PathBuf,
    /// Which agent program the session runs.
    kind: Kind,
    /// The number of bytes that are synced to disk.
    pub(super) length: u64,
    /// Records that are not on disk yet. They stay here if a write fails, as on a full disk.
    unwritten: Vec<u8>,
    /// For each transcript file, by name: how many of its bytes are already in the journals.
    offsets: BTreeMap<String, u64>,
    /// Parses transcript lines into messages, and keeps a summary of the conversation.
    pub(super) reader: Reader,
    /// The number of turns that have ended, in all runs.
    pub(super) turns: u32,
    /// The number of turns that ended in earlier runs.
    pub(super) turns_before: u32,
    /// The newest checkpoint.
    pub(super) last: Option<Mark>,
    /// The newest permanent checkpoint. A checkpoint within a turn (`Why::Work`) is not permanent: only the newest of those is kept.
    pub(super) base: Option<Mark>,
    /// The most recent earlier run in which the program was started.
    pub(super) previous_run: Option<PreviousRun>,
    /// Whether this run's journal has the record of the program's end.
    pub(super) has_end: bool,
}

/// How an earlier run of the session ended.
#[derive(Debug, Clone)]
pub(super) struct PreviousRun {
    pub(super) epoch: u64,
    pub(super) runner: String,
    /// Whether the program was stopped within a turn, or `None` if its journal has no end.
    pub(super) cut: Option<bool>,
    /// Whether the program exited without being stopped.
    pub(super) by_itself: bool,
}

impl Journal {
    /// Reads the journals of all runs, and truncates an incomplete record at the end of the current one.
    pub(super) fn open(session_dir: &SessionDir, plan: &RunPlan) -> io::Result<Self> {
        let kind = plan.start.kind;
        let mut journal = Self {
            path: session_dir.journal(plan.epoch),
            kind,
            length: 0,
            unwritten: Vec::new(),
            offsets: BTreeMap::new(),
            reader: Reader::new(kind),
            turns: 0,
            turns_before: 0,
            last: None,
            base: None,
            previous_run: None,
            has_end: false,
        };
        // Each part is the journal of an earlier run, up to the offset at which it stops belonging to the conversation.
        for part in &plan.parts {
            let mut earlier =
                PreviousRun { epoch: part.epoch, runner: String::new(), cut: None, by_itself: false };
            let mut program_has_run = false;
            read(session_dir, *part, |record| {
                match &record {
                    Record::Begin(begin) => earlier.runner.clone_from(&begin.runner),
                    // Epoch 0 is not a run: its journal holds what was imported or uploaded.
                    Record::Totals(_) => program_has_run = part.epoch > 0,
                    Record::End { cut, by_itself } => {
                        (earlier.cut, earlier.by_itself) = (Some(*cut), *by_itself)
                    }
                    Record::Line { file, text, .. } => {
                        *journal.offsets.entry(file.clone()).or_default() += text.len() as u64 + 1
                    }
                    _ => {}
                }
                journal.apply(record);
                Ok(())
            })?;
            journal.previous_run = program_has_run.then_some(earlier).or(journal.previous_run);
        }
        (journal.base, journal.turns_before, journal.has_end) = (journal.last.clone(), journal.turns, false);
        journal.length = read(session_dir, Point { epoch: plan.epoch, offset: u64::MAX }, |record| {
            if let Record::Line { file, end, .. } = &record {
                journal.offsets.insert(file.clone(), *end);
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
            Record::Checkpoint(mark) => {
                if mark.why != Why::Work {
                    self.base = Some((*mark).clone());
                }
                self.last = Some(*mark);
            }
            Record::End { .. } => self.has_end = true,
            Record::Begin(_) | Record::Said { .. } | Record::Totals(_) => {}
        }
    }

    /// Appends records, followed by the totals. If writing fails, the records stay queued for the next write.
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

    /// The summary of the conversation so far, without a time.
    pub(super) fn totals(&self) -> Totals {
        let summary = self.reader.summary();
        Totals {
            at_ms: 0,
            own_id: summary.own_id.unwrap_or_default(),
            title: summary.title,
            turns: self.turns,
            last_sentence: summary.last_sentence,
            input_tokens: summary.input_tokens,
            output_tokens: summary.output_tokens,
            cache_tokens: summary.cache_tokens,
            files_changed: self.last.as_ref().map_or(0, |mark| mark.checkpoint.files_changed),
        }
    }

    /// Appends the complete lines that the program has written since the last call.
    pub(super) fn follow(&mut self, session_dir: &SessionDir, secrets: &[String]) -> io::Result<()> {
        self.sync()?;
        // The transcripts are in the program's directory, `agent()`. They are accessed as `owner`, the Unix account of the files.
        for (name, length) in session_dir.owner.transcripts(self.kind, session_dir.agent())? {
            let mut end = self.offsets.get(&name).copied().unwrap_or(0);
            if length <= end {
                continue;
            }
            let file = session_dir.owner.open(&session_dir.agent().join(&name), Access::Read)?;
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

    /// Queues a transcript line, the messages in it, and the end of a turn if it ends one. `end` is the offset after the line in `file`.
    fn add_transcript_line(&mut self, file: &str, end: u64, text: String) {
        let entries = self.reader.read(file, text.as_bytes());
        self.offsets.insert(file.into(), end);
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

/// Calls `each` for every record of a journal up to `end`. Returns the length of the complete lines.
pub(super) fn read(
    session_dir: &SessionDir,
    end: Point,
    mut each: impl FnMut(Record) -> io::Result<()>,
) -> io::Result<u64> {
    let mut file = BufReader::new(File::open(session_dir.journal(end.epoch))?.take(end.offset));
    let (mut line, mut length) = (Vec::new(), 0);
    while file.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
        length += line.len() as u64;
        Record::read(&line).map_or(Ok(()), &mut each)?;
        line.clear();
    }
    Ok(length)
}

/// Rewrites the program's transcripts from the journals (rule S2 in docs/protocol.md). Existing files may be incomplete, or hold
/// lines that were written after the session had continued on another host. Nothing is lost by replacing them, because an earlier
/// journal has their content.
pub(super) fn restore_transcripts(session_dir: &SessionDir, plan: &RunPlan) -> io::Result<()> {
    let dir = session_dir.agent();
    session_dir.owner.clear_conversation(plan.start.kind, dir.clone())?;
    let mut open_transcript: Option<(String, File)> = None;
    for part in &plan.parts {
        read(session_dir, *part, |record| {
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
