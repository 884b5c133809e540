//! Streams LCOV, Cobertura XML and Go's coverage profiles.

use std::io::{BufRead, Read};
use std::ops::RangeInclusive;

use quick_xml::Reader;
use quick_xml::events::{BytesStart, Event};

use super::CoverageProblem::{self, Malformed};

/// Longer than any path or function name.
const LINE_BYTES_MAX: u64 = 1 << 20;
const SOURCES_MAX: usize = 64;
const DEPTH_MAX: usize = 64;
const BYTE_ORDER_MARK: &str = "\u{feff}";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Lcov,
    Cobertura,
    Go,
}

/// Receives a report, file by file.
pub(super) trait Sink {
    /// `roots` are the directories that the report's paths are relative to. Returns whether the file's lines are wanted.
    fn begin_file(&mut self, path: &str, roots: &[String]) -> bool;
    fn add_lines(&mut self, lines: RangeInclusive<u32>, has_run: bool);
}

impl Format {
    /// `head` is the start of a file.
    pub(super) fn detect(head: &str) -> Option<Self> {
        let head = head.trim_start_matches(BYTE_ORDER_MARK).trim_start();
        if head.starts_with("mode: ") {
            Some(Self::Go)
        } else if head.starts_with("TN:") || head.starts_with("SF:") {
            Some(Self::Lcov)
        } else {
            // Clover has the same root element.
            (head.starts_with('<') && head.contains("<coverage") && head.contains("line-rate"))
                .then_some(Self::Cobertura)
        }
    }

    pub(super) fn read(self, input: impl BufRead, sink: &mut impl Sink) -> Result<(), CoverageProblem> {
        match self {
            Self::Lcov => read_lcov(input, sink),
            Self::Cobertura => read_cobertura(input, sink),
            Self::Go => read_go(input, sink),
        }
        .ok_or(Malformed)
    }
}

/// Calls `visit` with each line that is not empty. Returns whether the input ends with a line break.
fn for_each_line(mut input: impl BufRead, mut visit: impl FnMut(&str) -> Option<()>) -> Option<bool> {
    let mut bytes = Vec::new();
    let mut is_terminated = false;
    loop {
        bytes.clear();
        match (&mut input).take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes).ok()? as u64 {
            0 => return Some(is_terminated),
            LINE_BYTES_MAX => return None,
            _ => is_terminated = bytes.ends_with(b"\n"),
        }
        let line = String::from_utf8_lossy(bytes.trim_ascii());
        let line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&line);
        if !line.is_empty() {
            visit(line)?;
        }
    }
}

/// Some tools write large counts with an exponent.
fn has_run(count: &str) -> Option<bool> {
    count.trim().parse::<f64>().ok().filter(|count| !count.is_nan()).map(|count| count != 0.0)
}

fn read_lcov(input: impl BufRead, sink: &mut impl Sink) -> Option<()> {
    // Within a record, whether its lines are wanted.
    let mut record = None;
    let mut is_complete = false;
    for_each_line(input, |line| {
        is_complete = line == "end_of_record";
        if is_complete {
            record.take()?;
        } else if let Some(path) = line.strip_prefix("SF:") {
            record.replace(sink.begin_file(path, &[])).is_none().then_some(())?;
        } else if let Some(data) = line.strip_prefix("DA:")
            && record?
        {
            let mut fields = data.split(',');
            let number = fields.next()?.parse().ok()?;
            sink.add_lines(number..=number, has_run(fields.next()?)?);
        }
        Some(())
    })?;
    is_complete.then_some(())
}

/// Each line is `FILE:LINE.COLUMN,LINE.COLUMN STATEMENTS COUNT`.
fn read_go(input: impl BufRead, sink: &mut impl Sink) -> Option<()> {
    let mut current = String::new();
    let mut is_wanted = false;
    let line_of = |position: &str| position.split_once('.')?.0.parse::<u32>().ok();
    let is_terminated = for_each_line(input, |line| {
        // Profiles are often concatenated.
        if line.starts_with("mode: ") {
            return Some(());
        }
        let (path, block) = line.rsplit_once(':')?;
        if path != current {
            is_wanted = sink.begin_file(path, &[]);
            path.clone_into(&mut current);
        }
        let mut fields = block.split(' ');
        let (start, end) = fields.next()?.split_once(',')?;
        let statements = fields.next()?;
        let count = fields.next()?;
        if is_wanted && statements != "0" {
            sink.add_lines(line_of(start)?..=line_of(end)?, has_run(count)?);
        }
        Some(())
    })?;
    is_terminated.then_some(())
}

fn attribute(element: &BytesStart<'_>, name: &str) -> Option<String> {
    let found = element.try_get_attribute(name).ok()??;
    Some(quick_xml::escape::unescape(&found.value).ok()?.into_owned())
}

fn read_cobertura(input: impl BufRead, sink: &mut impl Sink) -> Option<()> {
    // The limit is renewed for each event, which the reader holds in memory.
    let mut reader = Reader::from_reader(input.take(LINE_BYTES_MAX));
    let mut buffer = Vec::new();
    let mut roots = Vec::new();
    let mut source: Option<String> = None;
    let mut depth = 0_usize;
    let mut is_wanted = false;
    let mut is_in_method = false;
    loop {
        buffer.clear();
        reader.get_mut().set_limit(LINE_BYTES_MAX);
        let event = reader.read_event_into(&mut buffer).ok()?;
        let is_open = matches!(event, Event::Start(_));
        match event {
            Event::Start(element) | Event::Empty(element) => {
                depth = Some(depth + usize::from(is_open)).filter(|depth| *depth <= DEPTH_MAX)?;
                match element.name().as_ref() {
                    "source" if is_open => source = Some(String::new()),
                    "class" => is_wanted = sink.begin_file(&attribute(&element, "filename")?, &roots),
                    // Istanbul counts the calls of a function there, under the line of its declaration.
                    "method" => is_in_method = is_open,
                    "line" if is_wanted && !is_in_method => {
                        let number = attribute(&element, "number")?.parse().ok()?;
                        sink.add_lines(number..=number, has_run(&attribute(&element, "hits")?)?);
                    }
                    _ => {}
                }
            }
            Event::Text(text) if let Some(source) = &mut source => source.push_str(&text),
            Event::GeneralRef(name) if let Some(source) = &mut source => {
                source.push_str(&quick_xml::escape::unescape(&format!("&{};", &*name)).ok()?);
            }
            Event::End(element) => {
                is_in_method &= element.name().as_ref() != "method";
                roots.extend(
                    source.take().filter(|_| roots.len() < SOURCES_MAX).map(|root| root.trim().to_owned()),
                );
                depth = depth.checked_sub(1)?;
                if depth == 0 {
                    return Some(());
                }
            }
            Event::Eof => return None,
            _ => {}
        }
        if source.as_ref().is_some_and(|source| source.len() as u64 > LINE_BYTES_MAX) {
            return None;
        }
    }
}
