//! Parses Markdown, and writes anew what a page shows of it.
//!
//! Cutting the hidden parts out would need a list of all hiding places, such as a table's surplus cells or a link's second definition.

use std::collections::HashMap;

use html5gum::{StartTag, Token, Tokenizer};
use pulldown_cmark::{CodeBlockKind, Event, LinkType, Options, Parser, Tag, TagEnd};

use super::{Link, plain, split_while};

/// Elements whose content a forge drops, or a browser does not show.
const HIDING: &str = "audio frameset iframe math noembed noframes noscript nostyle object rp script style svg template textarea title video xmp";
/// Forges drop these tags, and show what follows. Their author most likely talks about the element, so its name is kept.
const DROPPED: &str = "applet body button canvas datalist dialog form head html label meter option progress select slot template";
/// With the other lists, the elements that people write as markup. Any other tag was meant as text, as in `List<Key>`.
const FORMATTING: &str = "a abbr b big caption center cite colgroup del dl em figcaption figure font i ins mark ol picture rt ruby s section small span strike strong sub sup table tbody td tfoot th thead time u ul var";
const HIDING_STYLES: &str =
    "display visibility opacity color font position clip overflow indent transform \\";
/// A browser sees no markup in these. If they have some, it may end them at another place than we would.
const RAW: &str = "iframe noembed noframes noscript script style textarea title xmp";
const WITHOUT_END: &str = "area base br col embed hr img input link meta source track wbr";
const QUOTING: &str = "blockquote code kbd pre q samp tt";
const BREAKING: &str = "blockquote br dd details div dt h1 h2 h3 h4 h5 h6 hr li p pre summary tr";
/// Each line repeats its margins, so without a limit the output could be quadratic.
const MARGINS: usize = 12;
/// A page shows neither an address nor a code block's language, so these get little room.
const ADDRESS_BYTES: usize = 300;
const LANGUAGE_BYTES: usize = 16;
/// The one character for which there is no entity.
const END: char = '\0';

/// The attributes that are no text for a reader, as long as their value is one word.
const LAYOUT_ATTRIBUTES: &str = "align alt height open src width";

/// How a `<details>` block without `open` is read.
#[derive(Default, PartialEq)]
pub(super) enum Collapsed {
    #[default]
    Expanded,
    Closed,
}

/// The place in the outermost closed block. Only a summary at its very beginning is shown.
#[derive(Default, PartialEq)]
enum Summary {
    #[default]
    Absent,
    Due,
    Open,
}

#[derive(Default)]
pub(super) struct Page {
    collapsed: Collapsed,
    summary: Summary,
    /// The words of the source that only lay the page out, such as the names of tags.
    pub(super) markup: String,
    pub(super) markdown: String,
    /// The words outside code and quotes. Invisible characters remain, because they break a mention.
    pub(super) prose: String,
    pub(super) links: Vec<Link>,
    /// Where a `template` is closed, it is markup and no word.
    has_template: bool,
    /// What each open quote or list item puts before a line.
    margins: Vec<String>,
    /// Line ends that are due before the next text.
    breaks: usize,
    /// How many margins were open throughout those line ends.
    lasting_margins: usize,
    is_after_marker: bool,
    /// For each open Markdown element, where its content begins and the text that closes it.
    open: Vec<(usize, String)>,
    quotes: usize,
    html_quotes: usize,
    /// The open HTML elements, from the outermost hidden one on.
    hidden: Vec<String>,
    /// How many of them began before the present table cell, in which a browser ignores their end tags.
    hidden_before_cell: usize,
    /// A tag or comment was left open, and may swallow all that follows.
    is_cut_off: bool,
    columns: usize,
    /// A page shows numbers in place of their labels.
    footnotes: HashMap<String, usize>,
}

pub(super) fn read(markdown: &str) -> Page {
    read_with(markdown, Collapsed::Expanded)
}

pub(super) fn read_with(markdown: &str, collapsed: Collapsed) -> Page {
    let markdown = markdown.replace("\r\n", "\n").replace('\r', "\n");
    let mut page = Page {
        has_template: markdown.to_ascii_lowercase().contains("</template"),
        collapsed,
        ..Page::default()
    };
    let mut events =
        Parser::new_ext(&markdown, Options::ENABLE_TABLES | Options::ENABLE_FOOTNOTES).into_offset_iter();
    let mut text_end = 0;
    while let Some((event, range)) = events.next().filter(|_| !page.is_cut_off) {
        let source = &markdown[range.clone()];
        let mut content = || content(events.by_ref().map(|(event, _)| event));
        if !matches!(event, Event::Text(_) | Event::InlineHtml(_)) {
            page.prose.push(' ');
        }
        match event {
            Event::Start(Tag::HtmlBlock) => {
                page.end_line(2);
                page.html(&content());
                page.end_line(2);
            }
            Event::Start(Tag::CodeBlock(kind)) => page.code_block(&kind, &plain(&content())),
            Event::Start(Tag::Image { dest_url, .. }) => {
                page.note_name(&content());
                page.image(&dest_url);
            }
            Event::Start(Tag::FootnoteDefinition(label)) => {
                match page.footnotes.get_mut(&label.to_lowercase()) {
                    // Only the first definition counts.
                    Some(number) if *number > 0 => {
                        let marker = format!("[^{}]: ", std::mem::take(number));
                        page.begin_container(&marker, "    ");
                        page.open.push(Default::default());
                    }
                    _ => drop(content()),
                }
            }
            Event::Start(tag) => page.start(&tag, source),
            Event::End(tag) => page.end(tag),
            Event::Text(text) => {
                if range.start > text_end && markdown[..range.start].ends_with('\\') {
                    page.write("\\");
                }
                text_end = range.end;
                page.hear(&text);
                // Decoded, `&lt;` would be markup.
                let is_markup = source.starts_with('&') && text.bytes().all(|c| c.is_ascii_punctuation());
                page.write(if is_markup { source } else { &text });
            }
            Event::Code(code) => {
                let ticks = split_while(source, |c| c == '`').0;
                let pad = if code.starts_with('`') || code.ends_with('`') { " " } else { "" };
                page.write(&format!("{ticks}{pad}{}{pad}{ticks}", plain(&code)));
            }
            Event::InlineHtml(html) => page.html(&html),
            Event::FootnoteReference(label) if page.hidden.is_empty() => page.footnote_reference(&label),
            Event::SoftBreak | Event::HardBreak => page.end_line(1),
            Event::Rule => {
                page.end_line(2);
                page.write("---");
                page.end_line(2);
            }
            _ => {}
        }
    }
    page
}

/// Takes the events up to the end of the element that has just begun, and returns their text.
fn content<'a>(events: impl Iterator<Item = Event<'a>>) -> String {
    let (mut content, mut depth) = (String::new(), 0_usize);
    for event in events {
        match event {
            Event::Start(_) => depth += 1,
            Event::End(_) if depth == 0 => break,
            Event::End(_) => depth -= 1,
            Event::Text(text) | Event::Html(text) => content.push_str(&text),
            _ => {}
        }
    }
    content
}

impl Page {
    /// Whether a tag or comment that was left open has hidden all that follows it.
    pub(super) const fn loses_rest(&self) -> bool {
        self.is_cut_off || !self.hidden.is_empty()
    }

    /// Notes a single word that names something, such as a tag, a footnote or an image.
    fn note_name(&mut self, name: &str) {
        if !name.contains(char::is_whitespace) {
            self.markup.extend([" ", name]);
        }
    }

    /// A label appears where it is used, and where it is defined.
    fn note_label(&mut self, label: &str) {
        self.markup.extend([" ", label, " ", label]);
    }

    fn footnote_reference(&mut self, label: &str) {
        self.note_label(label);
        let next = self.footnotes.len() + 1;
        let number = *self.footnotes.entry(label.to_lowercase()).or_insert(next);
        self.write(&format!("[^{number}]"));
    }

    fn link(&mut self, url: &str, is_image: bool) {
        self.links.extend(self.hidden.is_empty().then(|| Link { url: url.into(), is_image }));
    }

    fn image(&mut self, url: &str) {
        self.link(url, true);
        self.write(&format!("![]({})", address(url)));
    }

    fn write(&mut self, text: &str) {
        if !self.hidden.is_empty() {
            return;
        }
        for (index, line) in plain(text).split('\n').enumerate() {
            self.breaks += usize::from(index > 0);
            if line.is_empty() {
                continue;
            }
            let breaks = std::mem::take(&mut self.breaks);
            for left in (0..if self.markdown.is_empty() { 0 } else { breaks }).rev() {
                let depth = if left == 0 { self.margins.len() } else { self.lasting_margins };
                let margin = self.margins[..depth.min(MARGINS)].concat();
                self.markdown.extend(["\n", if left == 0 { &margin } else { margin.trim_end() }]);
            }
            self.markdown.push_str(line);
            (self.is_after_marker, self.lasting_margins) = (false, self.margins.len());
        }
    }

    fn hear(&mut self, text: &str) {
        if self.hidden.is_empty() {
            self.prose.push_str(if self.quotes + self.html_quotes == 0 { text } else { " " });
        }
    }

    fn end_line(&mut self, breaks: usize) {
        if !self.is_after_marker {
            self.breaks = self.breaks.max(breaks);
        }
    }

    fn begin_container(&mut self, marker: &str, margin: &str) {
        self.forgo_summary();
        self.end_line(1);
        self.write(marker);
        self.margins.push(margin.to_owned());
        self.is_after_marker = true;
    }

    fn start(&mut self, tag: &Tag<'_>, source: &str) {
        let mut closing = String::new();
        self.forgo_summary();
        match tag {
            Tag::Heading { level, .. } => {
                self.end_line(2);
                self.write(&format!("{} ", "#".repeat(*level as usize)));
            }
            Tag::BlockQuote(_) => {
                self.quotes += 1;
                self.begin_container("> ", "> ");
            }
            Tag::Item => {
                let marker =
                    split_while(source.trim_start(), |c| c.is_ascii_digit() || "-+*.)".contains(c)).0;
                let marker = if marker.is_empty() { "-" } else { marker };
                self.begin_container(&format!("{marker} "), &" ".repeat(marker.len() + 1));
            }
            Tag::Table(columns) => {
                self.end_line(2);
                self.columns = columns.len();
            }
            Tag::TableHead => closing = format!("|\n{}|\n", "|---".repeat(self.columns)),
            Tag::TableRow => closing.push_str("|\n"),
            Tag::TableCell => {
                self.hidden_before_cell = self.hidden.len();
                self.write("| ");
                closing.push(' ');
            }
            Tag::Emphasis | Tag::Strong => {
                // As written, since `__init__` is seldom meant as emphasis.
                closing.extend(source.chars().take(if *tag == Tag::Strong { 2 } else { 1 }));
                self.write(&closing);
            }
            Tag::Link { link_type: LinkType::Autolink | LinkType::Email, .. } => {}
            Tag::Link { dest_url, id, .. } => {
                self.note_label(id);
                self.write("[");
                closing = format!("]({})", address(dest_url));
            }
            _ => {}
        }
        self.open.push((self.markdown.len(), closing));
    }

    fn end(&mut self, tag: TagEnd) {
        let (start, closing) = self.open.pop().unwrap_or_default();
        let is_empty_link = tag == TagEnd::Link && self.markdown[start..].trim_start().is_empty();
        if let Some(url) =
            closing.strip_prefix("](").and_then(|rest| rest.strip_suffix(')')).filter(|_| !is_empty_link)
        {
            self.link(url, false);
        }
        self.write(if is_empty_link { "]()" } else { &closing });
        if matches!(tag, TagEnd::BlockQuote(_) | TagEnd::Item | TagEnd::FootnoteDefinition) {
            self.margins.pop();
            self.lasting_margins = self.lasting_margins.min(self.margins.len());
            self.is_after_marker = false;
            self.end_line(1);
        }
        match tag {
            TagEnd::BlockQuote(_) => {
                self.quotes -= 1;
                self.end_line(2);
            }
            TagEnd::TableCell => self.hidden_before_cell = 0,
            TagEnd::Paragraph | TagEnd::Heading(_) | TagEnd::Table => self.end_line(2),
            TagEnd::List(_) if self.margins.last().is_none_or(|margin| margin == "> ") => self.end_line(2),
            _ => {}
        }
    }

    fn code_block(&mut self, kind: &CodeBlockKind<'_>, code: &str) {
        let language = match kind {
            CodeBlockKind::Fenced(info) => {
                split_while(info, |c| c.is_ascii_alphanumeric() || "+#-".contains(c)).0
            }
            CodeBlockKind::Indented => "",
        };
        let language = if language.len() > LANGUAGE_BYTES { "" } else { language };
        let fence = "`".repeat(code.split(|c| c != '`').map(str::len).fold(2, usize::max) + 1);
        self.end_line(1);
        self.write(&format!("{fence}{language}\n{}\n{fence}", code.strip_suffix('\n').unwrap_or(code)));
        self.end_line(2);
    }

    fn html(&mut self, html: &str) {
        // The added character comes out as text only if all before it is complete.
        let html = format!("{}{END}", html.trim_end().replace(END, "\x01"));
        self.is_cut_off = true;
        for Ok(token) in Tokenizer::new(html.as_str()) {
            let raw = self.hidden.last().filter(|open| is_among(RAW, open));
            match (&token, raw) {
                (Token::String(_) | Token::Error(_), _) | (_, None) => {}
                (Token::EndTag(tag), Some(raw)) if tag.name.as_slice() == raw.as_bytes() => {}
                _ => return,
            }
            match token {
                Token::StartTag(tag) => self.start_element(&tag),
                Token::EndTag(tag) => self.end_element(&String::from_utf8_lossy(&tag.name)),
                Token::String(text) => {
                    let text = String::from_utf8_lossy(&text);
                    self.is_cut_off = !text.ends_with(END);
                    self.hear(text.trim_end_matches(END));
                    self.write(&text.replace('<', "&lt;"));
                }
                _ => {}
            }
        }
    }

    fn forgo_summary(&mut self) {
        if self.summary == Summary::Due {
            self.summary = Summary::Absent;
        }
    }

    /// Returns whether the element is a closed block.
    fn begins_closed_block(&mut self, name: &str, tag: &StartTag<()>) -> bool {
        let has = |key: &str| tag.attributes.contains_key(key.as_bytes());
        // Of the blocks that share a name, only one can be open.
        let is_open = has("open") && !has("name") && self.summary != Summary::Open;
        let is_closed = name == "details" && self.collapsed == Collapsed::Closed && !is_open;
        if is_closed && self.hidden.is_empty() && self.summary == Summary::Absent {
            self.summary = Summary::Due;
        } else if name == "summary" && self.summary == Summary::Due {
            self.summary = Summary::Open;
            self.hidden.clear();
        } else {
            self.forgo_summary();
        }
        is_closed
    }

    fn note_markup(&mut self, name: &str, tag: &StartTag<()>) {
        if is_markup(name) {
            self.note_name(name);
        }
        for (key, value) in &tag.attributes {
            let key = String::from_utf8_lossy(key);
            if is_among(LAYOUT_ATTRIBUTES, &key) {
                self.note_name(&key);
                self.note_name(&String::from_utf8_lossy(value));
            }
        }
    }

    fn start_element(&mut self, tag: &StartTag<()>) {
        let name = String::from_utf8_lossy(&tag.name);
        self.note_markup(&name, tag);
        let hides = tag.attributes.iter().any(|(key, value)| {
            let value = String::from_utf8_lossy(value).to_ascii_lowercase();
            match key.as_slice() {
                b"hidden" | b"popover" | b"color" => true,
                b"style" => HIDING_STYLES.split(' ').any(|style| value.contains(style)),
                b"class" => {
                    ["hid", "sr-only", "d-none", "invisible"].iter().any(|class| value.contains(class))
                }
                _ => false,
            }
        });
        // A block that is hidden as a whole shows no summary.
        let hides = self.begins_closed_block(if hides { "" } else { &name }, tag) || hides;
        let attribute =
            |key: &str| tag.attributes.get(key.as_bytes()).map(|value| String::from_utf8_lossy(value));
        let is_tiny = ["width", "height"]
            .into_iter()
            .filter_map(attribute)
            .any(|size| matches!(size.trim_end_matches("px"), "0" | "1"));
        if let Some(url) = attribute("src").filter(|_| is_among("img video", &name) && !hides && !is_tiny) {
            self.image(&url);
        }
        if is_among(DROPPED, &name)
            && !hides
            && self.hidden.is_empty()
            && !(name == "template" && self.has_template)
        {
            self.write(&format!("`<{name}>`"));
            self.hear(" ");
        } else if (hides || !self.hidden.is_empty() || is_among(HIDING, &name))
            && !is_among(WITHOUT_END, &name)
        {
            self.hidden.push(name.into_owned());
        } else {
            // The page does not show its name, so that could be a hidden instruction.
            if !is_markup(&name) {
                self.write("(hidden tag)");
            }
            self.html_quotes += usize::from(is_among(QUOTING, &name));
            self.separate(&name);
        }
    }

    fn end_element(&mut self, name: &str) {
        if is_markup(name) {
            self.note_name(name);
        }
        self.forgo_summary();
        if name == "summary" && self.summary == Summary::Open {
            self.summary = Summary::Absent;
            self.hidden.insert(0, "details".into());
            self.end_line(1);
        } else if name == "details" && self.hidden.len() > 1 && self.hidden[self.hidden.len() - 2] == name {
            // A paragraph needs no end tag.
            self.hidden.pop_if(|open| open == "p");
        }
        if self.hidden.is_empty() {
            self.html_quotes = self.html_quotes.saturating_sub(usize::from(is_among(QUOTING, name)));
            self.separate(name);
        }
        // A browser ignores many an end tag that is out of order.
        if self.hidden.len() > self.hidden_before_cell {
            self.hidden.pop_if(|open| open == name);
        }
    }

    fn separate(&mut self, element: &str) {
        if is_among(BREAKING, element) {
            self.end_line(1);
        } else if is_among("td th", element) {
            self.write(" ");
        }
        self.hear(" ");
    }
}

fn is_markup(name: &str) -> bool {
    [FORMATTING, QUOTING, BREAKING, WITHOUT_END].iter().any(|names| is_among(names, name))
}

fn is_among(names: &str, name: &str) -> bool {
    names.split(' ').any(|known| known == name)
}

fn address(url: &str) -> &str {
    let is_ordinary =
        url.len() <= ADDRESS_BYTES && !url.contains(|c: char| c.is_whitespace() || "<>\"".contains(c));
    if is_ordinary { url } else { "" }
}
