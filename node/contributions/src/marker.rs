//! The hidden markers by which the cluster recognises what it has written on a forge (rules G1 and G3).

use data_encoding::{BASE64_NOPAD, HEXLOWER};
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use stratavore_forge::{Event, EventKind, Thread};
use stratavore_model::forge::ForgeRecord;
use uuid::Uuid;

use crate::events::Heard;

const MEMO: &str = "<!-- stratavore-memo ";
/// Ends the agent's part of a description, and has the digest of that as it was written.
const PROSE: &str = "<!-- stratavore-prose ";
/// Ends the cluster's part of a description, and has a short digest of each of its lines.
const FOOTER: &str = "<!-- stratavore-footer ";
const CLOSE: &str = " -->";

/// Enough of a contribution to go on with it after a restore. The status comment and the description each have one. Writers can edit those,
/// so it is signed: otherwise they could have any session published.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Memo {
    pub(crate) id: String,
    pub(crate) session: Option<Uuid>,
    pub(crate) requester: String,
    pub(crate) issue: u64,
    /// Only in a status comment, and `pushed` only in a description. That saves edits.
    pub(crate) number: u64,
    #[serde(rename = "is_about_pull")]
    pub(crate) is_about_pull_request: bool,
    pub(crate) began_closed: bool,
    pub(crate) pushed_from: Option<String>,
    pub(crate) branch: String,
    pub(crate) base: String,
    pub(crate) pushed: String,
    pub(crate) has_ended: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stack: Option<crate::Stack>,
    /// Of the thread that it stands in.
    pub(crate) heard: Heard,
}

pub(crate) fn digest(text: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(text)[..8])
}

fn sign(forge: &ForgeRecord, text: &str) -> String {
    let mac = Hmac::<Sha256>::new_from_slice(forge.secret_key.reveal())
        .map(|mac| mac.chain_update(text).finalize());
    // HMAC takes a key of any length.
    mac.map(|mac| HEXLOWER.encode(&mac.into_bytes()[..16])).unwrap_or_default()
}

/// With this the forge signs its webhooks. It does not give away the key of the memos.
#[must_use]
pub fn webhook_secret(forge: &ForgeRecord) -> String {
    sign(forge, "the webhook")
}

pub(crate) fn marker(contribution: &str, key: &str) -> String {
    format!("<!-- stratavore {}{CLOSE}", digest(&format!("{contribution} {key}")))
}

/// The comment or review of the cluster that has this marker.
pub(crate) fn find<'a>(thread: &'a Thread, forge: &ForgeRecord, marker: &str) -> Option<&'a Event> {
    thread.events.iter().find(|event| {
        event.by.login.eq_ignore_ascii_case(&forge.login.name)
            && event.posts().any(|(_, text)| text.contains(marker))
    })
}

/// The ids and texts of the comments that the cluster's login has written.
fn own_comments<'a>(thread: &'a Thread, forge: &'a ForgeRecord) -> impl Iterator<Item = (u64, &'a str)> {
    thread.events.iter().filter_map(|event| match &event.kind {
        EventKind::Comment(text) if event.by.login.eq_ignore_ascii_case(&forge.login.name) => {
            Some((event.id, text.as_str()))
        }
        _ => None,
    })
}

impl Memo {
    pub fn write(&self, forge: &ForgeRecord) -> String {
        let content = BASE64_NOPAD.encode(&serde_json::to_vec(self).unwrap_or_default());
        format!("{MEMO}{content} {}{CLOSE}", sign(forge, &content))
    }

    pub fn read(text: &str, forge: &ForgeRecord) -> Option<Self> {
        let (content, signature) = text.split_once(MEMO)?.1.split_once(CLOSE)?.0.split_once(' ')?;
        let json =
            BASE64_NOPAD.decode(content.as_bytes()).ok().filter(|_| signature == sign(forge, content))?;
        serde_json::from_slice(&json).ok()
    }

    /// That of the description, if the cluster has opened this pull request.
    pub(crate) fn of_description(thread: &Thread, forge: &ForgeRecord) -> Option<Self> {
        let request = thread
            .pull_request
            .as_ref()
            .filter(|_| thread.author.login.eq_ignore_ascii_case(&forge.login.name))?;
        Self::read(&thread.body, forge).filter(|memo| memo.branch == request.branch)
    }

    /// Those of the thread's status comments.
    pub(crate) fn of_comments(thread: &Thread, forge: &ForgeRecord) -> Vec<Self> {
        let memos = own_comments(thread, forge).filter_map(|(_, text)| Self::read(text, forge));
        memos
            .filter(|memo| {
                memo.issue == thread.id.number && memo.is_about_pull_request == thread.pull_request.is_some()
            })
            .collect()
    }
}

/// A browser changes line ends whenever it saves.
fn prose_digest(prose: &str) -> String {
    digest(&Vec::from_iter(prose.split_whitespace()).join(" "))
}

/// The agent's part of a description, marked so that an edit shows.
pub(crate) fn sealed_prose(prose: &str) -> String {
    format!("{prose}\n\n{PROSE}{}{CLOSE}", prose_digest(prose))
}

fn line_digest(line: &str) -> String {
    format!("{:.6}", prose_digest(line))
}

/// The cluster's part of a description, marked so that the lines of people can be told from it.
pub(crate) fn sealed_footer(footer: &str) -> String {
    format!("{footer}\n\n{FOOTER}{}{CLOSE}", Vec::from_iter(footer.lines().map(line_digest)).join(" "))
}

/// The lines that people have added to the footer of `part` or changed in it, as a paragraph to follow it.
fn added_to_footer(part: &str) -> Option<String> {
    let (_, rest) = split_after(part, PROSE)?;
    let (above, rest) = rest.rsplit_once(FOOTER)?;
    let (digests, below) = rest.split_once(MEMO)?.0.split_once(CLOSE)?;
    let is_added = |line: &&str| !line.trim().is_empty() && !digests.contains(&line_digest(line));
    let lines = Vec::from_iter(above.lines().chain(below.lines()).filter(is_added));
    (!lines.is_empty()).then(|| format!("\n\n{}", lines.join("\n")))
}

/// Whether `description` shows the footer of `own`.
pub(crate) fn has_footer_of(description: &str, own: &str) -> bool {
    own.rfind(FOOTER).is_some_and(|at| description.contains(&own[at..]))
}

/// Splits after the marker that begins with `start`.
fn split_after<'a>(text: &'a str, start: &str) -> Option<(&'a str, &'a str)> {
    let at = text.find(start)?;
    Some(text.split_at(at + text[at..].find(CLOSE)? + CLOSE.len()))
}

/// Whether a person has changed or replaced the agent's part of a description.
pub(crate) fn is_edited(description: &str, begin: &str) -> bool {
    let Some((part, _)) = description.split_once(begin).and_then(|(_, rest)| split_after(rest, MEMO)) else {
        return true;
    };
    match part.split_once(PROSE) {
        Some((prose, rest)) => !rest.starts_with(&prose_digest(prose)),
        // The first form of a description has no digest, and this footer.
        None => !part.contains("\nMade by session"),
    }
}

/// Brings a description up to date. `own` runs from `begin` to a memo. Whatever people have written stays, also within the agent's
/// part, and moves below the footer if it was within that. If `own` has no such part, the one that is there stays.
pub fn splice(description: &str, begin: &str, own: &str) -> String {
    let new_prose = split_after(own, PROSE);
    let parts =
        description.split_once(begin).and_then(|(before, rest)| Some((before, split_after(rest, MEMO)?)));
    if let Some((before, (part, after))) = parts {
        let after = &(added_to_footer(part).unwrap_or_default() + after);
        if new_prose.is_some() && !is_edited(description, begin) {
            return [before, own, after].concat();
        }
        if let Some((prose, _)) = split_after(part, PROSE).filter(|(prose, _)| !prose.contains(MEMO)) {
            let footer = new_prose.map_or_else(|| own.trim_start_matches(begin), |(_, footer)| footer);
            return [before, begin, prose, footer, after].concat();
        }
    }
    // Only the memo, which no page shows.
    let memo = &own[own.find(MEMO).unwrap_or(own.len())..];
    match description.split_once(MEMO).and_then(|(before, rest)| Some((before, rest.split_once(CLOSE)?.1))) {
        Some((before, after)) => [before, memo, after].concat(),
        None => format!("{description}\n\n{memo}"),
    }
}
