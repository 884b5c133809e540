//! The journal of a session run on the host's disk, and the state of the conversation up to its end. Everything here blocks.
//!
//! Bytes are synced here before the store sees them, so the bytes resent after any crash are the same.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use stratavore_adapter::{Kind, Reader};
use stratavore_journal::{Mark, Point, Record, Totals, Why};

use super::now_ms;
use super::owner::Access;
use super::session_dir::{Plan, SessionDir, below};

/// Transcript bytes between two syncs.
const BATCH_BYTES: usize = 1024 * 1024;
/// Shorter values would match everywhere.
pub(super) const SECRET_BYTES_MIN: usize = 8;

/// See the module.
#[derive(Debug)]
pub(super) struct Journal {
    path: PathBuf,
    kind: Kind,
    /// Synced bytes.
    pub(super) length: u64,
    /// Bytes not yet written because the disk was full.
    unwritten: Vec<u8>,
    /// How far each transcript is in the journal.
    offsets: BTreeMap<String, u64>,
    pub(super) reader: Reader,
    pub(super) turns: u32,
    pub(super) turns_before: u32,
    /// The newest checkpoint, and the newest that the store keeps.
    pub(super) last: Option<Mark>,
    pub(super) base: Option<Mark>,
    /// The most recent earlier session run in which the program ran.
    pub(super) before: Option<EarlierJournals>,
    pub(super) has_end: bool,
}

/// See [`Journal::before`].
#[derive(Debug, Clone)]
pub(super) struct EarlierJournals {
    pub(super) epoch: u64,
    pub(super) runner: String,
    /// Whether it was stopped within a turn; none if its end is not known.
    pub(super) cut: Option<bool>,
    pub(super) by_itself: bool,
}

impl Journal {
    /// Reads the conversation, and cuts a torn record off its end.
    pub(super) fn open(session_dir: &SessionDir, plan: &Plan) -> io::Result<Self> {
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
            before: None,
            has_end: false,
        };
        for part in &plan.parts {
            let (mut earlier, mut ran) = (
                EarlierJournals { epoch: part.epoch, runner: String::new(), cut: None, by_itself: false },
                false,
            );
            read(session_dir, *part, |record| {
                match &record {
                    Record::Begin(begin) => earlier.runner.clone_from(&begin.runner),
                    Record::Totals(_) => ran = part.epoch > 0,
                    Record::End { cut, by_itself } => {
                        (earlier.cut, earlier.by_itself) = (Some(*cut), *by_itself)
                    }
                    Record::Line { file, text, .. } => {
                        *journal.offsets.entry(file.clone()).or_default() += text.len() as u64 + 1
                    }
                    _ => {}
                }
                journal.recall(record);
                Ok(())
            })?;
            journal.before = ran.then_some(earlier).or(journal.before);
        }
        (journal.base, journal.turns_before, journal.has_end) = (journal.last.clone(), journal.turns, false);
        journal.length = read(session_dir, Point { epoch: plan.epoch, offset: u64::MAX }, |record| {
            if let Record::Line { file, end, .. } = &record {
                journal.offsets.insert(file.clone(), *end);
            }
            journal.recall(record);
            Ok(())
        })?;
        let file = OpenOptions::new().write(true).open(&journal.path)?;
        file.set_len(journal.length)?;
        file.sync_data()?;
        Ok(journal)
    }

    fn recall(&mut self, record: Record) {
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

    /// Appends records, followed by the totals. After an error they are written with the next write.
    pub(super) fn append(&mut self, records: impl IntoIterator<Item = Record>) -> io::Result<()> {
        for record in records {
            record.write(&mut self.unwritten);
            self.recall(record);
        }
        let totals = Totals { at_ms: now_ms(), ..self.totals() };
        Record::Totals(totals).write(&mut self.unwritten);
        self.sync()
    }

    fn sync(&mut self) -> io::Result<()> {
        if !self.unwritten.is_empty() {
            let file = OpenOptions::new().write(true).open(&self.path)?;
            file.write_all_at(&self.unwritten, self.length)?;
            file.sync_data()?;
            self.length += std::mem::take(&mut self.unwritten).len() as u64;
        }
        Ok(())
    }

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
        for (name, length) in session_dir.owner.transcripts(self.kind, session_dir.agent())? {
            let mut end = self.offsets.get(&name).copied().unwrap_or(0);
            if length <= end {
                continue;
            }
            let file = session_dir.owner.open(&session_dir.agent().join(&name), Access::Read)?;
            let (mut file, mut line) = (BufReader::new(file), Vec::new());
            file.seek(SeekFrom::Start(end))?;
            while file.read_until(b'\n', &mut line)? > 0
                && let Some(whole) = line.strip_suffix(b"\n")
            {
                end += line.len() as u64;
                self.take(&name, end, without(secrets, String::from_utf8_lossy(whole).into_owned()));
                line.clear();
                if self.unwritten.len() > BATCH_BYTES {
                    self.sync()?;
                }
            }
        }
        self.sync()
    }

    fn take(&mut self, file: &str, end: u64, text: String) {
        let said = self.reader.read(file, text.as_bytes());
        self.offsets.insert(file.into(), end);
        Record::Line { file: file.into(), end, text }.write(&mut self.unwritten);
        said.into_iter()
            .for_each(|said| Record::Said { role: said.role, text: said.text }.write(&mut self.unwritten));
        let turns = self.reader.summary().turns;
        if turns > self.turns {
            self.turns = turns;
            Record::Turn(turns).write(&mut self.unwritten);
        }
    }
}

/// `text` without the secrets, whether raw or JSON-escaped.
pub(super) fn without(secrets: &[String], mut text: String) -> String {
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

/// Passes on the records of a journal up to `end`; returns the length of its complete lines.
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

/// Writes the transcripts as the conversation has them (S2). The existing files may be late or torn; their content is in an earlier
/// journal.
pub(super) fn lay_out(session_dir: &SessionDir, plan: &Plan) -> io::Result<()> {
    let dir = session_dir.agent();
    session_dir.owner.clear_conversation(plan.start.kind, dir.clone())?;
    let mut open: Option<(String, File)> = None;
    for part in &plan.parts {
        read(session_dir, *part, |record| {
            let Record::Line { file, text, .. } = record else { return Ok(()) };
            let Some(path) = below(&dir, &file) else { return Ok(()) };
            if open.as_ref().is_none_or(|(name, _)| *name != file) {
                open = Some((file, session_dir.owner.open(&path, Access::Append)?));
            }
            open.as_mut().map_or(Ok(()), |(_, file)| file.write_all((text + "\n").as_bytes()))
        })?;
    }
    Ok(())
}
