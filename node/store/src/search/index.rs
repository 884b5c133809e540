//! The tantivy index for searching coding-agent sessions. A session's transcript is stored in journals, and the index has one
//! document for each of their lines. Each document records the offset at which its line ends, so the indexing progress is
//! committed together with the lines. All functions here block.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use tantivy::indexer::{IndexWriterOptions, LogMergePolicy};
use tantivy::query::{BooleanQuery, EnableScoring, Query, TermQuery};
use tantivy::schema::{
    FAST, Field, INDEXED, IndexRecordOption, STORED, Schema, TextFieldIndexing, TextOptions, Value,
};
use tantivy::{
    DocAddress, DocId, DocSet, IndexReader, IndexWriter, ReloadPolicy, Result, Searcher, SegmentReader,
    TERMINATED, TantivyDocument, TantivyError, Term,
};

use super::directory::IndexDirectory;
use super::words::{excerpt, words};
use crate::SearchHit;

/// The id of the journal that contains the line. In this file, a `stream` is always such an id.
const STREAM: Field = Field::from_field_id(0);
/// The offset in the journal at which the line ends.
const END: Field = Field::from_field_id(1);
/// The line's words in lower case, which are searched.
const WORDS: Field = Field::from_field_id(2);
/// The line's text, from which excerpts are made.
const TEXT: Field = Field::from_field_id(3);

fn schema() -> Schema {
    let mut schema = Schema::builder();
    let indexing = TextFieldIndexing::default().set_tokenizer("whitespace").set_fieldnorms(false);
    schema.add_u64_field("stream", INDEXED | FAST);
    schema.add_u64_field("end", FAST);
    schema.add_text_field("words", TextOptions::default().set_indexing_options(indexing));
    schema.add_text_field("text", STORED);
    schema.build()
}

pub(super) struct Index {
    index: tantivy::Index,
    directory: IndexDirectory,
    reader: IndexReader,
    /// The writer holds threads and memory, so it exists only while there is work.
    writer: Option<IndexWriter>,
    needs_commit: bool,
    /// How many consecutive calls of `commit` had nothing to commit.
    idle_commits: u32,
}

impl Index {
    pub(super) fn open(dir: &Path) -> Result<Self> {
        crate::disk::make_dir(dir)?;
        let directory = IndexDirectory::open(dir)?;
        let index = tantivy::Index::open_or_create(directory.clone(), schema())?;
        if !index.validate_checksum()?.is_empty() {
            return Err(TantivyError::InternalError("a file does not match its checksum".into()));
        }
        let reader = index.reader_builder().reload_policy(ReloadPolicy::Manual).try_into()?;
        // `needs_commit` starts as true, so that the first commit restarts any merges that a shutdown interrupted.
        Ok(Self { index, directory, reader, writer: None, needs_commit: true, idle_commits: 0 })
    }

    /// For each journal, the offset up to which it is indexed.
    pub(super) fn indexed_offsets(&self) -> Result<HashMap<u64, u64>> {
        let mut offsets = HashMap::new();
        for segment in self.searcher().segment_readers() {
            let (streams, ends) = (segment.fast_fields().u64("stream")?, segment.fast_fields().u64("end")?);
            for (stream, end) in
                segment.doc_ids_alive().filter_map(|doc| streams.first(doc).zip(ends.first(doc)))
            {
                let highest_end = offsets.entry(stream).or_default();
                *highest_end = end.max(*highest_end);
            }
        }
        Ok(offsets)
    }

    pub(super) fn searcher(&self) -> Searcher {
        self.reader.searcher()
    }

    fn writer(&mut self) -> Result<&mut IndexWriter> {
        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => {
                let options =
                    IndexWriterOptions::builder().num_worker_threads(1).num_merge_threads(2).build();
                let writer = self.index.writer_with_options(options)?;
                // Only a merge removes deleted lines from the files, so even a single deleted line must trigger a merge.
                let mut policy = LogMergePolicy::default();
                policy.set_del_docs_ratio_before_merge(f32::MIN_POSITIVE);
                policy.set_max_docs_before_merge(u32::MAX as usize);
                policy.set_min_layer_size(200);
                writer.set_merge_policy(Box::new(policy));
                writer
            }
        };
        Ok(self.writer.insert(writer))
    }

    pub(super) fn add(&mut self, stream: u64, end: u64, text: &str) -> Result<()> {
        let mut document = TantivyDocument::default();
        document.add_u64(STREAM, stream);
        document.add_u64(END, end);
        document.add_text(WORDS, words(text).fold(String::new(), |all, (_, word)| all + &word + " "));
        document.add_text(TEXT, text);
        self.needs_commit = true;
        self.writer()?.add_document(document).map(drop)
    }

    pub(super) fn remove(&mut self, stream: u64) -> Result<()> {
        self.needs_commit = true;
        self.writer()?.delete_term(Term::from_field_u64(STREAM, stream));
        Ok(())
    }

    /// Makes changes searchable. This is called periodically. A call is *idle* if nothing has changed. Every fourth idle call
    /// picks up the results of background merges and deletes unused files. After 60 idle calls in a row the writer is dropped.
    /// It is kept if deleted lines still await a merge, because the writer runs the merges.
    pub(super) fn commit(&mut self) -> Result<()> {
        if std::mem::take(&mut self.needs_commit) {
            self.idle_commits = 0;
            self.writer()?.commit()?;
            return self.reader.reload();
        }
        let Some(writer) = &self.writer else { return Ok(()) };
        self.idle_commits += 1;
        if self.idle_commits.is_multiple_of(4) {
            self.reader.reload()?;
            writer.garbage_collect_files().wait()?;
        }
        if self.idle_commits >= 60 {
            self.needs_commit = self.searcher().segment_readers().iter().any(|segment| segment.has_deletes());
            self.writer.take_if(|_| !self.needs_commit);
        }
        Ok(())
    }

    pub(super) const fn needs_commit(&self) -> bool {
        self.needs_commit
    }

    pub(super) fn close(self) {
        // Errors are ignored: any damage is found when the index is opened again.
        self.writer.map(IndexWriter::wait_merging_threads);
        self.directory.save().ok();
    }
}

/// Returns up to `limit` hits, at most one for each *scope* (session). A hit is the first line found that contains all the words
/// in `wanted`. `scope_of` returns the scope of a journal, or `None` if the journal must not be shown.
pub(super) fn find(
    searcher: &Searcher,
    wanted: &[String],
    limit: usize,
    scope_of: impl Fn(u64) -> Option<String>,
) -> Result<Vec<SearchHit>> {
    let term = |word: &String| -> Box<dyn Query> {
        Box::new(TermQuery::new(Term::from_field_text(WORDS, word), IndexRecordOption::Basic))
    };
    let query = BooleanQuery::intersection(wanted.iter().map(term).collect());
    let weight = query.weight(EnableScoring::disabled_from_searcher(searcher))?;
    let (mut hits, mut seen_streams, mut seen_scopes) = (Vec::new(), HashSet::new(), HashSet::new());
    // Consecutive matches usually come from one journal, so comparing with the previous one saves most lookups in `seen_streams`.
    let mut previous_stream = None;
    for (segment_number, segment) in searcher.segment_readers().iter().enumerate().rev() {
        let (stream_column, mut matching_lines) =
            (segment.fast_fields().u64("stream")?, weight.scorer(segment, 1.0)?);
        while matching_lines.doc() != TERMINATED && hits.len() < limit {
            let line = matching_lines.doc();
            if !segment.is_deleted(line)
                && let Some(stream) = stream_column.first(line)
                && previous_stream.replace(stream) != Some(stream)
                && seen_streams.insert(stream)
                && let Some(scope) = scope_of(stream)
                && seen_scopes.insert(scope.clone())
            {
                let document: TantivyDocument = searcher.doc(DocAddress::new(segment_number as u32, line))?;
                let text = document.get_first(TEXT).and_then(|text| text.as_str()).unwrap_or_default();
                hits.push(SearchHit { scope, excerpt: excerpt(text, wanted) });
            }
            matching_lines.advance();
        }
    }
    Ok(hits)
}

/// Calls `visit` with each line of a segment that has `term` and is not deleted.
fn for_each_line(segment: &SegmentReader, term: &Term, mut visit: impl FnMut(DocId)) -> Result<()> {
    if let Some(mut lines) =
        segment.inverted_index(term.field())?.read_postings(term, IndexRecordOption::Basic)?
    {
        while lines.doc() != TERMINATED {
            if !segment.is_deleted(lines.doc()) {
                visit(lines.doc());
            }
            lines.advance();
        }
    }
    Ok(())
}

/// Returns the text of these journals, in their order. Of more than `lines_max` lines it takes the first tenth of that number,
/// and the rest at even distances.
pub(super) fn sample(
    searcher: &Searcher,
    streams: &[u64],
    lines_max: usize,
    line_bytes_max: usize,
) -> Result<String> {
    let mut lines = Vec::new();
    for (segment_number, segment) in searcher.segment_readers().iter().enumerate() {
        let ends = segment.fast_fields().u64("end")?;
        for (place, stream) in streams.iter().enumerate() {
            for_each_line(segment, &Term::from_field_u64(STREAM, *stream), |line| {
                lines.push((place, ends.first(line), DocAddress::new(segment_number as u32, line)));
            })?;
        }
    }
    lines.sort_unstable();
    let (opening, rest) = lines.split_at(lines.len().min(lines_max / 10));
    let step = rest.len().div_ceil(lines_max - opening.len()).max(1);
    let mut sample = String::new();
    for (.., address) in opening.iter().chain(rest.iter().step_by(step)) {
        let document: TantivyDocument = searcher.doc(*address)?;
        let text = document.get_first(TEXT).and_then(|text| text.as_str()).unwrap_or_default();
        if !text.is_empty() {
            sample.extend([&text[..text.floor_char_boundary(line_bytes_max)], "\n"]);
        }
    }
    Ok(sample)
}

/// Counts lines for each scope. Scopes are known by their *place* in the returned lists.
pub(super) struct LinesOfScopes<'a> {
    searcher: &'a Searcher,
    /// For each line of each segment, the place of its scope. That of a line which belongs to none is past the end.
    places: Vec<Vec<u32>>,
    scope_count: usize,
}

impl<'a> LinesOfScopes<'a> {
    pub(super) fn new(
        searcher: &'a Searcher,
        place_of_stream: &HashMap<u64, usize>,
        scope_count: usize,
    ) -> Result<Self> {
        let places_in = |segment: &SegmentReader| {
            let streams = segment.fast_fields().u64("stream")?;
            let place_of = |line| {
                let stream = streams.first(line).filter(|_| !segment.is_deleted(line))?;
                u32::try_from(*place_of_stream.get(&stream)?).ok()
            };
            Ok((0..segment.max_doc()).map(|line| place_of(line).unwrap_or(u32::MAX)).collect())
        };
        let places = searcher.segment_readers().iter().map(places_in).collect::<Result<_>>()?;
        Ok(Self { searcher, places, scope_count })
    }

    pub(super) fn all(&self) -> Vec<u32> {
        let mut counts = vec![0; self.scope_count];
        self.places.iter().flatten().for_each(|place| count_line(&mut counts, *place));
        counts
    }

    pub(super) fn with_word(&self, word: &str) -> Result<Vec<u32>> {
        let (mut counts, term) = (vec![0; self.scope_count], Term::from_field_text(WORDS, word));
        for (segment, places) in self.searcher.segment_readers().iter().zip(&self.places) {
            for_each_line(segment, &term, |line| count_line(&mut counts, places[line as usize]))?;
        }
        Ok(counts)
    }
}

fn count_line(counts: &mut [u32], place: u32) {
    if let Some(count) = counts.get_mut(place as usize) {
        *count += 1;
    }
}
