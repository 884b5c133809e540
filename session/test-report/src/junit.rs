//! Parses JUnit XML. Document types are refused, so no entity is ever expanded.

use std::borrow::Cow;

use encoding_rs::{UTF_16BE, UTF_16LE};
use quick_xml::Reader;
use quick_xml::escape::unescape;
use quick_xml::events::{BytesStart, Event};

use crate::report::Builder;
use crate::{Counts, Doubt, Listing, Report, Status, Test, text};

pub(crate) const BYTES_MAX: usize = 64 << 20;
const DEPTH_MAX: usize = 100;
const ATTRIBUTES_MAX: usize = 64;

/// Reads one file. A file that cannot be read in full gives a report with a doubt.
pub fn from_junit(xml: &[u8]) -> Report {
    let mut parser = Parser::default();
    let doubt = if xml.len() > BYTES_MAX {
        Some(Doubt::TooLarge)
    } else {
        parser.read(&decode(xml)).is_none().then_some(Doubt::MalformedFile)
    };
    let mut report = parser.tests.report;
    if doubt.is_some() {
        report.listing = Listing::Failures;
    }
    report.add_doubt(doubt);
    report
}

fn decode(bytes: &[u8]) -> Cow<'_, str> {
    match bytes {
        [0xff, 0xfe, ..] | [b'<', 0, ..] => UTF_16LE.decode_without_bom_handling(bytes).0,
        [0xfe, 0xff, ..] | [0, b'<', ..] => UTF_16BE.decode_without_bom_handling(bytes).0,
        _ => str::from_utf8(bytes).map_or_else(
            |_| {
                let start = String::from_utf8_lossy(&bytes[..bytes.len().min(80)]).to_lowercase();
                if start.contains("utf-8") {
                    String::from_utf8_lossy(bytes)
                } else {
                    encoding_rs::mem::decode_latin1(bytes)
                }
            },
            Cow::Borrowed,
        ),
    }
}

enum Element {
    Suite(Suite),
    Case,
    Failure,
    Other,
}

struct Suite {
    name: Option<String>,
    file: Option<String>,
    declared_tests: u32,
    declared_failures: u32,
    counts_before: Counts,
    failures_before: u32,
}

#[derive(Default)]
struct Parser {
    tests: Builder,
    open: Vec<Element>,
    case: Option<Test>,
    message: String,
    /// The number of elements that describe a failure. A test can have several.
    failures: u32,
    has_root: bool,
}

impl Parser {
    fn read(&mut self, xml: &str) -> Option<()> {
        let mut reader = Reader::from_str(xml.trim_start_matches('\u{feff}'));
        reader.config_mut().expand_empty_elements = true;
        loop {
            match reader.read_event().ok()? {
                Event::Start(tag) if self.open.len() < DEPTH_MAX => {
                    let element = self.start(&tag)?;
                    self.open.push(element);
                }
                Event::End(_) => self.end()?,
                Event::Text(content) if self.open.is_empty() && !content.trim_ascii().is_empty() => {
                    return None;
                }
                Event::Text(content) => self.text(&content),
                Event::CData(content) => self.text(&content),
                Event::GeneralRef(name) => self.text(&unescape(&format!("&{};", &*name)).ok()?),
                Event::Start(_) | Event::DocType(_) => return None,
                Event::Eof => return (self.has_root && self.open.is_empty()).then_some(()),
                _ => {}
            }
        }
    }

    fn text(&mut self, content: &str) {
        if matches!(self.open.last(), Some(Element::Failure)) && self.message.len() <= text::MESSAGE_MAX {
            self.message.push_str(text::cut(content, 2 * text::MESSAGE_MAX));
        }
    }

    fn start(&mut self, tag: &BytesStart<'_>) -> Option<Element> {
        let mut attributes = Vec::new();
        for attribute in tag.attributes().take(ATTRIBUTES_MAX) {
            let attribute = attribute.ok()?;
            attributes.push((attribute.key.0, unescape(&attribute.value).ok()?.into_owned()));
        }
        let get = |key: &str| {
            attributes
                .iter()
                .find(|(name, value)| *name == key && !value.is_empty())
                .map(|(_, value)| value.as_str())
        };
        let number = |key| get(key).and_then(|value| value.parse::<u32>().ok()).unwrap_or(0);
        let parent = match self.open.last() {
            Some(Element::Suite(suite)) => Some(suite),
            _ => None,
        };
        let suite_name = parent.and_then(|suite| suite.name.as_deref());
        let file = get("file").or_else(|| parent?.file.as_deref());
        match (tag.local_name().as_ref(), &mut self.case) {
            (kind @ ("testsuites" | "testsuite"), None) => {
                self.has_root = true;
                return Some(Element::Suite(Suite {
                    name: get("name")
                        .filter(|_| kind == "testsuite")
                        .map(|name| text::nested(suite_name, name)),
                    file: file.map(text::name),
                    declared_tests: number("tests"),
                    declared_failures: number("failures").saturating_add(number("errors")),
                    counts_before: self.tests.report.counts,
                    failures_before: self.failures,
                }));
            }
            ("testcase", None) if parent.is_some() => {
                let title = get("name")?;
                // Node.js gives every test the class `test`.
                let class = get("classname")
                    .filter(|class| *class != "test")
                    .or(suite_name)
                    .filter(|class| *class != title);
                let status = match get("status") {
                    Some("failed" | "fail" | "error") => Status::Failed,
                    Some("notrun" | "disabled" | "skipped") => Status::Skipped,
                    _ => Status::Passed,
                };
                self.case = Some(Test::new(&text::nested(class, title), status).with_file(file));
                return Some(Element::Case);
            }
            ("testcase", None) | ("testcase" | "testsuite" | "testsuites", Some(_)) => return None,
            ("failure" | "error", Some(case)) => {
                case.status = Status::Failed;
                self.failures += 1;
                if get("message") == Some("collection failure") || case.name.ends_with("initializationError")
                {
                    self.tests.report.add_doubt(Doubt::LoadError);
                }
                if self.message.is_empty()
                    && let Some(message) = get("message")
                {
                    self.message = format!("{message}\n");
                }
                return Some(Element::Failure);
            }
            ("failure" | "error", None) => self.tests.report.add_doubt(Doubt::Crashed),
            ("skipped", Some(case)) if !case.is_failed() => case.status = Status::Skipped,
            _ => {}
        }
        (!self.open.is_empty()).then_some(Element::Other)
    }

    fn end(&mut self) -> Option<()> {
        let report = &mut self.tests.report;
        match self.open.pop()? {
            Element::Case => {
                let case = self.case.take()?.with_message(std::mem::take(&mut self.message).lines());
                report.counts.add(case.status, 1);
                self.tests.push(case);
            }
            Element::Suite(suite) => {
                let failed = report.counts.failed - suite.counts_before.failed;
                if suite.declared_failures > failed.max(self.failures - suite.failures_before) {
                    report.add_doubt(Doubt::UnnamedFailures);
                }
                if suite.declared_tests > report.counts.total() - suite.counts_before.total() {
                    report.listing = Listing::Failures;
                    report.add_doubt((failed > 0).then_some(Doubt::UnnamedFailures));
                }
            }
            Element::Failure | Element::Other => {}
        }
        Some(())
    }
}
