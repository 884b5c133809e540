//! Says who wrote each part of what a coding agent was sent. Its transcript has all of it as the words of one person.

use stratavore_adapter::answer::{is_feedback, is_generated};
use stratavore_journal::Record;
use stratavore_proto::v1::{AwaitedMessage, ConversationMessage};

const AWAITED_MAX: usize = 32;
const LINE_BYTES_MAX: usize = 200;

fn key(line: &str) -> &str {
    let line = line.trim();
    &line[..line.floor_char_boundary(LINE_BYTES_MAX)]
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Words,
    /// It ends with its paragraph.
    Notice,
    /// It can have any output of a check, and so ends only where a known message begins.
    Feedback,
}

pub(super) struct Authors {
    pub(super) awaited: Vec<AwaitedMessage>,
}

impl Authors {
    pub(super) fn new(mut awaited: Vec<AwaitedMessage>) -> Self {
        awaited.truncate(AWAITED_MAX);
        Self { awaited }
    }

    pub(super) fn read(&mut self, record: &Record, turn: u32) {
        let (first_line, sender) = match record {
            Record::Begin(begin) if turn == 1 && !begin.chat && !begin.tty && !begin.person.is_empty() => {
                self.awaited.retain(|message| message.first_line.is_some());
                (None, &begin.person)
            }
            Record::Message(message) if let Some(sender) = &message.sender => (
                message
                    .text
                    .lines()
                    .map(key)
                    .find(|line| !line.is_empty())
                    .map(String::from)
                    .or_else(|| Some(String::new())),
                sender,
            ),
            _ => return,
        };
        self.awaited.drain(..(self.awaited.len() + 1).saturating_sub(AWAITED_MAX));
        self.awaited.push(AwaitedMessage { first_line, sender: sender.clone() });
    }

    fn take_sender(&mut self, first_line: Option<&str>) -> Option<String> {
        let at = self.awaited.iter().position(|message| message.first_line.as_deref() == first_line)?;
        Some(self.awaited.remove(at).sender)
    }

    /// Fills in the details of a message of the role `person`.
    pub(super) fn describe(&mut self, message: &mut ConversationMessage) {
        let mut words = String::new();
        let mut notices = String::new();
        let mut part = Part::Words;
        for line in message.text.lines() {
            let sender =
                Some(key(line)).filter(|key| !key.is_empty()).and_then(|key| self.take_sender(Some(key)));
            part = match part {
                _ if is_feedback(line) => Part::Feedback,
                Part::Words | Part::Notice if is_generated(line) => Part::Notice,
                _ if sender.is_some() => Part::Words,
                _ => part,
            };
            message.authors.extend(sender.filter(|sender| !message.authors.contains(sender)));
            let text = if part == Part::Words { &mut words } else { &mut notices };
            text.extend([line, "\n"]);
            if part == Part::Notice && line.trim().is_empty() {
                part = Part::Words;
            }
        }
        if !words.trim().is_empty() {
            let starter = self.take_sender(None);
            message.authors.extend(starter.filter(|_| message.authors.is_empty()));
        }
        message.words = Some(words.trim().into());
        message.notices = Some(notices.trim().to_owned()).filter(|text| !text.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use stratavore_adapter::answer::ROUND_MARK;
    use stratavore_model::session::plan::APPROVAL_TEXT;

    use super::*;

    #[test]
    fn our_text_is_never_a_persons_words() {
        let failed = format!("{ROUND_MARK}\n\nFAILED test_a\n\nassert 1 == 2");
        let retry = "Continue the task. It has not succeeded (a check failed). End with your whole report on the task.";
        for (text, words, authors) in [
            ("Add hours.\n\nPlease.", "Add hours.\n\nPlease.", "owner"),
            ("[Stratavore] Plan first.\nMore of it.\n\nAdd hours.", "Add hours.", "owner"),
            ("[Stratavore] Note that:\n> a\n>\n> b\n\nYes.\n\n[Stratavore] No image.", "Yes.", "first"),
            ("[Stratavore] Note that.\nYes.\nNo.", "Yes.\nNo.", "first second"),
            (&failed, "", ""),
            (&format!("{failed}\nNo."), "No.", "second"),
            (APPROVAL_TEXT, "", ""),
            (retry, "", ""),
            ("Continue the task. Use tabs.", "Continue the task. Use tabs.", "owner"),
        ] {
            let awaited =
                [(None, "owner"), (Some("Yes."), "first"), (Some("No."), "second")].map(|(line, sender)| {
                    AwaitedMessage { first_line: line.map(Into::into), sender: sender.into() }
                });
            let mut message = ConversationMessage { text: text.into(), ..Default::default() };
            Authors::new(awaited.into()).describe(&mut message);
            assert_eq!((message.words(), message.authors.join(" ").as_str()), (words, authors), "{text}");
            let visible = |text: &str| text.split_whitespace().count();
            assert_eq!(visible(message.words()) + visible(message.notices()), visible(text), "{text}");
        }
    }
}
