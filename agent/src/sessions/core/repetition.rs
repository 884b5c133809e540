//! Names what a run does again although the previous one may have begun it: a message, the prompt, or a plain command (rule S11 in
//! docs/internals/protocol.md). A transcript proves nothing here: a host can die before it stores one, and on a full disk a program works
//! without writing it.

use stratavore_adapter::mail::NOTICE_MARK;
use stratavore_journal::{MessageRecord, MessageSource, Record};

use super::History;
use super::interruption::describe_cause;
use super::opening::Circumstances;

/// Begins the id of the notice. Its `about` is a remark for the result.
pub(super) const ID_PREFIX: &str = "repeated-";
const NOTICE_TEXT: &str = "A message of the user might have reached you before: the session was stopped before this conversation \
    recorded it, so it is sent again. Check whether some or all of its work is done already, before you repeat anything.";
const NAME_CHARS_MAX: usize = 60;

pub(super) fn is_notice(record: &MessageRecord) -> bool {
    record.id.starts_with(ID_PREFIX)
}

/// The records that tell the person and the model. `coming` are the ids of the cluster's messages that this run will get.
pub(super) fn records(found: &Circumstances, history: &History, coming: &[&String]) -> Vec<Record> {
    let Some(run) = &history.previous_run else { return Vec::new() };
    let was_in_setup = run.stop.as_ref().is_some_and(|stop| stop.was_in_setup);
    // A host agent that has restarted opens the same run again.
    if was_in_setup || history.current_run().records_messages {
        return Vec::new();
    }
    let messages = &history.messages;
    let was_unread = |id| run.stop.as_ref().is_some_and(|stop| stop.unread.contains(id));
    let sent =
        messages.unrecorded.iter().filter(|record| coming.contains(&&record.id) && !was_unread(&record.id));
    // The journal does not say whether a typed line was still waiting for its turn.
    let typed = messages.pending().filter(|record| record.source == MessageSource::Typed);
    let texts =
        Vec::from_iter(sent.chain(typed).map(|record| record.text.lines().next().unwrap_or_default()));
    let starts_again =
        !run.exited_by_itself && !found.has_action && history.reader.summary().own_id.is_none();
    let what = match texts[..] {
        [] if starts_again && found.runs_command => "its command was run again".to_owned(),
        [] if starts_again && found.prompt.is_some() => "its prompt was sent again".to_owned(),
        [] => return Vec::new(),
        [only] => format!("the message `{only:.NAME_CHARS_MAX$}` was sent again"),
        [first, ..] => {
            format!("the message `{first:.NAME_CHARS_MAX$}` and {} more were sent again", texts.len() - 1)
        }
    };
    let about = format!("{what}, because {}; its effects may have happened twice", describe_cause(run));
    let id = format!("{ID_PREFIX}{}", found.epoch);
    // No model reads the notice, or an earlier one still waits for it.
    let unread =
        (found.runs_command || messages.pending().any(is_notice)).then(|| Record::Delivered(id.clone()));
    let note = Record::Said { role: "note".into(), text: about.clone() };
    let text = format!("{NOTICE_MARK}{NOTICE_TEXT}");
    let notice = MessageRecord { id, text, source: MessageSource::Hint, about, sender: None };
    [note, Record::Message(notice)].into_iter().chain(unread).collect()
}
