//! The audit chain, which makes tampering with the event log detectable. Each event has a hash, its link, and the first event of a person's
//! request also records that request.
//!
//! A link is the SHA-256 of the previous link and the event's canonical bytes. Those are a deterministic serialisation of the event,
//! including its id, actor and command.
//!
//! The event log is counted and trimmed in *segments*, which are runs of consecutive events. Each segment's row stores two links. The link
//! before its first event lets a trimmed log be verified. The link of its last event puts the newest link into snapshots and backups.
//!
//! The text written here is hashed into links, so the wording for an existing cluster version must never change (rule P22 in
//! docs/protocol.md).

use std::borrow::Cow;
use std::fmt::{self, Write};

use serde::Serialize;

use crate::canonical;
use crate::command::Command;
use crate::event::RecordedEvent;
use crate::id::EventId;
use crate::limits::TEXT_BYTES_MAX;
use crate::state::State;

/// The hash of one event and of the link before it.
pub type Link = [u8; 32];

/// The predecessor of a cluster's first link.
pub const CHAIN_START: Link = [0; 32];

/// The links of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct ChainRecord {
    /// The link before the segment's first event.
    pub before: Link,
    /// The link of the segment's last event.
    pub head: Link,
}

/// A request by a person, or by a program with a person's identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AuditRecord {
    /// The command's name.
    pub verb: Cow<'static, str>,
    /// Space-separated `name=value` pairs, at most [`TEXT_BYTES_MAX`] bytes. No secrets: only the names of environment variables, and
    /// the identifiers of keys and tokens.
    pub arguments: String,
    /// `done` or `refused`.
    pub outcome: Cow<'static, str>,
}

/// The outcome of a request that was applied.
pub(crate) const DONE: &str = "done";

/// The outcome of a request that was refused. It omits the reason, because a reworded message in a later version would otherwise change the
/// replicated state (rule P22).
pub(crate) const REFUSED: &str = "refused";

/// The suffix of arguments that were truncated. Complete arguments never end like this, because a value with a space is quoted.
const TRUNCATION_MARK: &str = " [truncated]";

impl AuditRecord {
    /// Builds the record of a command. With `mark_truncation`, arguments that are too long end in [`TRUNCATION_MARK`].
    pub(crate) fn of(command: &Command, outcome: &'static str, mark_truncation: bool) -> Self {
        let mut arguments = Arguments(String::with_capacity(128));
        command.audit_arguments(&mut arguments);
        let mut arguments = arguments.0;
        let mark = if mark_truncation && arguments.len() > TEXT_BYTES_MAX { TRUNCATION_MARK } else { "" };
        arguments.truncate(arguments.floor_char_boundary(TEXT_BYTES_MAX - mark.len()));
        arguments.push_str(mark);
        Self { verb: Cow::Borrowed(command.name()), arguments, outcome: Cow::Borrowed(outcome) }
    }
}

/// Whether events are chained yet, which they are from the moment the cluster is created.
pub(crate) fn is_chain_started(state: &State) -> bool {
    state.cluster().is_some()
}

/// The link of the event with these canonical bytes.
pub(crate) fn link(before: &Link, event: &[u8]) -> Link {
    canonical::sha256([before, event])
}

impl RecordedEvent {
    /// This event's link when it follows `before`.
    #[must_use]
    pub fn link_after(&self, before: &Link) -> Link {
        link(before, &self.canonical())
    }

    /// The bytes that the link hashes: every field of the event except the link itself.
    #[must_use]
    pub fn canonical(&self) -> Vec<u8> {
        canonical::bytes(self)
    }
}

impl State {
    /// The newest link of the audit chain.
    #[must_use]
    pub fn audit_head(&self) -> Option<Link> {
        self.segments().next_back().and_then(|newest| newest.chain).map(|chain| chain.head)
    }

    /// The link before the event `first`; `None` unless a segment of the audit chain begins with that event.
    #[must_use]
    pub fn link_before(&self, first: EventId) -> Option<Link> {
        self.segments()
            .find(|segment| segment.first == first)
            .and_then(|segment| segment.chain)
            .map(|chain| chain.before)
    }
}

/// Builder for [`AuditRecord::arguments`].
pub(crate) struct Arguments(String);

impl Arguments {
    /// Begins a pair by writing `name=`.
    fn push_name(&mut self, name: &str) {
        if !self.0.is_empty() {
            self.0.push(' ');
        }
        self.0.push_str(name);
        self.0.push('=');
    }

    pub(crate) fn add(&mut self, name: &str, value: impl fmt::Display) {
        self.push_name(name);
        // Writing to a string cannot fail.
        write!(self.0, "{value}").ok();
    }

    /// Adds user-supplied values, separated by commas and quoted where needed. Adds nothing if there are none.
    pub(crate) fn add_quoted(&mut self, name: &str, words: impl IntoIterator<Item = impl AsRef<str>>) {
        for (at, word) in words.into_iter().enumerate() {
            if at == 0 {
                self.push_name(name);
            } else {
                self.0.push(',');
            }
            self.push_word(word.as_ref());
            if self.0.len() > TEXT_BYTES_MAX {
                return;
            }
        }
    }

    /// Writes the word, in quotes if it would otherwise be ambiguous. Does not use `{:?}`, whose escaping differs between compilers.
    fn push_word(&mut self, word: &str) {
        let plain = |byte: u8| (byte > b' ') & !matches!(byte, 0x7f | b'"' | b',' | b'\\');
        // `fold` and `&` avoid short-circuiting, so that the compiler can check many bytes at once.
        if !word.is_empty() && word.bytes().fold(true, |all, byte| all & plain(byte)) {
            return self.0.push_str(word);
        }
        self.0.push('"');
        for char in word.chars() {
            match char {
                '"' | '\\' => self.0.extend(['\\', char]),
                '\0'..'\u{20}' | '\u{7f}' => write!(self.0, "\\x{:02x}", u32::from(char)).unwrap_or_default(),
                _ => self.0.push(char),
            }
        }
        self.0.push('"');
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{CreateProject, EventRetention, SetQuota, Trim};
    use crate::event::EventKind;
    use crate::lab::{Lab, admin};
    use crate::{Code, Reply, Role};

    /// Whether the events from index `first` on form an unbroken chain from the link `before` to the newest link in the state.
    fn is_unbroken(lab: &Lab, first: usize, mut before: Link) -> bool {
        lab.changes.events()[first..].iter().all(|event| {
            let follows = event.link == Some(event.link_after(&before));
            before = event.link.unwrap_or_default();
            follows
        }) && lab.state.audit_head() == Some(before)
    }

    fn newest(lab: &Lab) -> (EventKind, Option<AuditRecord>) {
        let event = lab.changes.events().last().unwrap();
        (event.kind, event.audit.as_deref().cloned())
    }

    fn record(verb: &'static str, arguments: &str, outcome: &'static str) -> Option<AuditRecord> {
        Some(AuditRecord { verb: verb.into(), arguments: arguments.into(), outcome: outcome.into() })
    }

    #[test]
    fn i15_every_event_is_chained_whoever_caused_it() {
        let mut lab = Lab::new();
        let host = lab.host("a", 4);
        lab.create_project("web", 2).unwrap();
        let runners = lab.launch("web", 3);
        lab.assign(runners[0], host).unwrap();
        lab.kill(&runners, true).unwrap();
        assert!(is_unbroken(&lab, 0, CHAIN_START));
        assert_eq!(State::from_rows(lab.state.rows()).audit_head(), lab.state.audit_head());
    }

    #[test]
    fn a_persons_command_is_recorded_on_its_first_event() {
        let mut lab = Lab::new();
        lab.create_project("web", 2).unwrap();
        let before = lab.changes.events().len();
        lab.launch("web", 2);
        let events = &lab.changes.events()[before..];
        assert!(events.len() > 1 && events[1..].iter().all(|event| event.audit.is_none()));
        assert_eq!(events[0].audit.as_deref().cloned(), record("launch", "project=web count=2", DONE));
    }

    #[test]
    fn refused_and_ineffective_commands_are_audited() {
        let mut lab = Lab::new();
        lab.host("a", 4);
        let before = lab.state.clone();
        assert_eq!(lab.set_quota("nothing", 4).unwrap_err().code, Code::ProjectNotFound);
        let refused = record("set_quota", "project=nothing max_runners=4", REFUSED);
        assert_eq!(newest(&lab), (EventKind::CommandRefused, refused));
        let other_rows = |state: &State| {
            state.rows().filter(|row| row.table() != crate::Table::Segment).collect::<Vec<_>>()
        };
        assert_eq!(other_rows(&lab.state), other_rows(&before));
        lab.cordon("a", false).unwrap();
        let applied = record("cordon_host", "host=a cordoned=false", DONE);
        assert_eq!(newest(&lab), (EventKind::CommandApplied, applied));
        // Refusals of commands from nodes and hosts are routine, and are not recorded.
        let events = lab.changes.events().len();
        let quota = SetQuota { project: "web".parse().unwrap(), max_runners: 1 };
        lab.as_node(Command::SetQuota(quota)).unwrap_err();
        assert_eq!(lab.changes.events().len(), events);
    }

    #[test]
    fn a_retry_is_audited_once() {
        let mut lab = Lab::new();
        lab.create_project("web", 2).unwrap();
        // A new request id, which is a UUID v7.
        let request = lab.v7(0);
        lab.launch_with_request("web", request).unwrap();
        let events = lab.changes.events().len();
        lab.launch_with_request("web", request).unwrap();
        assert_eq!(lab.changes.events().len(), events);
    }

    #[test]
    fn secrets_are_not_audited() {
        let mut lab = Lab::new();
        lab.create_project("web", 2).unwrap();
        let mut launch = lab.launch_command("web", 1);
        launch.spec.env = vec![("API_KEY".into(), "sk-secret".into()), ("B".into(), "sk-secret".into())];
        lab.user(Command::Launch(launch)).unwrap();
        let token = lab.token(Role::User);
        let audited: Vec<_> =
            lab.changes.events().iter().filter_map(|event| event.audit.as_deref()).collect();
        let [.., launched, created] = audited[..] else { panic!("{audited:?}") };
        assert_eq!(launched.arguments, "project=web count=1 env=API_KEY,B");
        assert_eq!(created.arguments, format!("token={token} role=user ttl_ms=0"));
    }

    #[test]
    fn user_input_is_quoted_and_truncated_unambiguously() {
        let create = CreateProject {
            name: "web".parse().unwrap(),
            path: "/srv/a b".into(),
            command: vec!["sh".into(), "a,b".into(), "\"\n\u{e9}\\".into(), String::new()],
            max_runners: 1,
            agent: String::new(),
            max_memory_bytes: 0,
            time_zone: String::new(),
        };
        let audited = AuditRecord::of(&Command::CreateProject(create), DONE, true).arguments;
        let command = r#"command=sh,"a,b","\"\x0aé\\","""#;
        assert_eq!(audited, format!(r#"project=web path="/srv/a b" max_runners=1 {command}"#));
        let long = CreateProject {
            name: "web".parse().unwrap(),
            path: "/é".repeat(900),
            command: vec![],
            max_runners: 1,
            agent: String::new(),
            max_memory_bytes: 0,
            time_zone: String::new(),
        };
        for mark_truncation in [false, true] {
            let audited =
                AuditRecord::of(&Command::CreateProject(long.clone()), DONE, mark_truncation).arguments;
            assert!((TEXT_BYTES_MAX - 3..=TEXT_BYTES_MAX).contains(&audited.len()), "{}", audited.len());
            assert_eq!(audited.ends_with(TRUNCATION_MARK), mark_truncation);
        }
    }

    #[test]
    fn a_trimmed_log_can_still_be_verified() {
        let mut lab = Lab::new();
        lab.checked = false;
        lab.create_project("web", 5).unwrap();
        for _ in 0..3000 {
            lab.set_quota("web", 7).unwrap();
        }
        let events = EventRetention { age_ms: 0, count: 500, bytes: 0 };
        lab.system(Command::Trim(Trim { elapsed_ms: 0, events })).unwrap();
        let first = lab.state.segments().next().unwrap().first;
        let kept = lab.changes.events().iter().position(|event| event.id == first).unwrap();
        assert!(kept > 0 && is_unbroken(&lab, kept, lab.state.link_before(first).unwrap()));
        assert_eq!(crate::invariant::check(&lab.state), []);
    }

    #[test]
    fn each_command_of_a_batch_is_audited() {
        let mut lab = Lab::new();
        let quota = |name: &str| {
            let command = Command::SetQuota(SetQuota { project: name.parse().unwrap(), max_runners: 1 });
            crate::Entry { actor: admin(), request_id: None, at: lab.now, term: None, command }
        };
        let batch = Command::Batch(vec![quota("one"), quota("two")]);
        let outcome = lab.apply(crate::Actor::System, None, batch);
        assert!(matches!(outcome.reply, Reply::Batch(_)));
        let ordinals: Vec<_> = outcome.events.iter().map(|event| event.id.ordinal).collect();
        assert_eq!((ordinals, is_unbroken(&lab, 0, CHAIN_START)), (vec![0, 1], true));
    }
}
