//! The audit chain, which makes tampering with the event log detectable. Each event carries a hash, which is called its *link*.
//! When a person's request causes events, the first of them also carries an [`AuditRecord`] that describes the request.
//!
//! A link is the SHA-256 of the previous link followed by the event's *canonical bytes*. These bytes are a deterministic
//! serialisation of the event, including its id, its actor (who caused it) and its command.
//!
//! The event log is divided into *segments*, which are runs of consecutive events, and is trimmed by whole segments. For each
//! segment, the replicated state stores two links:
//!
//! - The link that precedes the segment's first event. Verification starts from it once older segments have been trimmed.
//! - The link of the segment's last event. Snapshots and backups of the state therefore always contain the newest link.
//!
//! The texts in an [`AuditRecord`] are hashed into links, and nodes of different releases must compute the same links. Their
//! wording can therefore change only with a new cluster version (rule P22 in docs/internals/protocol.md).

use std::borrow::Cow;
use std::fmt::{self, Write};

use serde::Serialize;

use crate::command::Command;
use crate::event::RecordedEvent;
use crate::id::EventId;
use crate::limits::TEXT_BYTES_MAX;
use crate::state::State;
use crate::state::canonical;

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

/// Describes a request that was made by a person, or by a program with a person's identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AuditRecord {
    /// The command's name.
    pub verb: Cow<'static, str>,
    /// Space-separated `name=value` pairs, at most [`TEXT_BYTES_MAX`] bytes. They contain no secrets: an environment variable
    /// appears only by its name, and a key or access token only by its identifier.
    pub arguments: String,
    /// `done` or `refused`.
    pub outcome: Cow<'static, str>,
}

/// The outcome of a request that was applied.
pub(crate) const DONE: &str = "done";

/// The outcome of a request that was refused. It omits the reason, because a reworded message in a later version would otherwise
/// change the replicated state (rule P22).
pub(crate) const REFUSED: &str = "refused";

/// The suffix of arguments that were truncated. Complete arguments never end like this, because a value that contains a space is
/// quoted, and so ends in `"`.
const TRUNCATION_MARK: &str = " [truncated]";

impl AuditRecord {
    /// Builds the record of a command. Arguments that are too long are truncated. With `mark_truncation`, they
    /// then end in [`TRUNCATION_MARK`].
    pub(crate) fn from_command(command: &Command, outcome: &'static str, mark_truncation: bool) -> Self {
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

/// Computes the link of an event from the previous link and the canonical bytes of the event.
pub(crate) fn compute_link(previous: &Link, event_bytes: &[u8]) -> Link {
    canonical::sha256([previous, event_bytes])
}

impl RecordedEvent {
    /// Computes the link that this event has if the previous link is `previous`.
    #[must_use]
    pub fn link_after(&self, previous: &Link) -> Link {
        compute_link(previous, &self.canonical_bytes())
    }

    /// The bytes that the link hashes: every field of the event except the link itself.
    #[must_use]
    pub fn canonical_bytes(&self) -> Vec<u8> {
        canonical::to_bytes(self)
    }
}

impl State {
    /// The newest link of the audit chain.
    #[must_use]
    pub fn audit_head(&self) -> Option<Link> {
        self.segments().next_back().and_then(|newest| newest.chain).map(|chain| chain.head)
    }

    /// Returns the link that precedes the event `first`. Returns `None` unless `first` begins a segment that has links.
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
    pub(crate) fn add_quoted(&mut self, name: &str, values: impl IntoIterator<Item = impl AsRef<str>>) {
        for (index, value) in values.into_iter().enumerate() {
            if index == 0 {
                self.push_name(name);
            } else {
                self.0.push(',');
            }
            self.push_value(value.as_ref());
            if self.0.len() > TEXT_BYTES_MAX {
                return;
            }
        }
    }

    /// Writes the value, in quotes if it would otherwise be ambiguous. Does not use `{:?}`, whose escaping differs between Rust
    /// versions.
    fn push_value(&mut self, value: &str) {
        let is_plain = |byte: u8| (byte > b' ') & !matches!(byte, 0x7f | b'"' | b',' | b'\\');
        // `fold` and `&` avoid short-circuiting, so that the compiler can check many bytes at once.
        if !value.is_empty() && value.bytes().fold(true, |all, byte| all & is_plain(byte)) {
            return self.0.push_str(value);
        }
        self.0.push('"');
        for char in value.chars() {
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
    //! `Lab` is an in-memory cluster. A test name that begins with `i15` refers to invariant I15 in docs/internals/protocol.md.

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

    fn newest_kind_and_audit(lab: &Lab) -> (EventKind, Option<AuditRecord>) {
        let event = lab.changes.events().last().unwrap();
        (event.kind, event.audit.as_deref().cloned())
    }

    fn audit_record(verb: &'static str, arguments: &str, outcome: &'static str) -> Option<AuditRecord> {
        Some(AuditRecord { verb: verb.into(), arguments: arguments.into(), outcome: outcome.into() })
    }

    #[test]
    fn i15_every_event_is_chained_whoever_caused_it() {
        let mut lab = Lab::new();
        let host = lab.add_connected_host("a", 4);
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
        let count_before = lab.changes.events().len();
        lab.launch("web", 2);
        let events = &lab.changes.events()[count_before..];
        assert!(events.len() > 1 && events[1..].iter().all(|event| event.audit.is_none()));
        assert_eq!(events[0].audit.as_deref().cloned(), audit_record("launch", "project=web count=2", DONE));
    }

    #[test]
    fn commands_that_are_refused_or_change_nothing_are_audited() {
        let mut lab = Lab::new();
        lab.add_connected_host("a", 4);
        let before = lab.state.clone();
        assert_eq!(lab.set_quota("nothing", 4).unwrap_err().code, Code::ProjectNotFound);
        let refused = audit_record("set_quota", "project=nothing max_runners=4", REFUSED);
        assert_eq!(newest_kind_and_audit(&lab), (EventKind::CommandRefused, refused));
        let rows_except_segments = |state: &State| {
            state.rows().filter(|row| row.table() != crate::Table::Segment).collect::<Vec<_>>()
        };
        assert_eq!(rows_except_segments(&lab.state), rows_except_segments(&before));
        // This command is accepted but changes nothing, because the host is not cordoned.
        lab.cordon("a", false).unwrap();
        let applied = audit_record("cordon_host", "host=a cordoned=false", DONE);
        assert_eq!(newest_kind_and_audit(&lab), (EventKind::CommandApplied, applied));
        // Refusals of commands from nodes and hosts are routine, and are not recorded.
        let event_count = lab.changes.events().len();
        let quota = SetQuota { project: "web".parse().unwrap(), max_runners: 1 };
        lab.as_node(Command::SetQuota(quota)).unwrap_err();
        assert_eq!(lab.changes.events().len(), event_count);
    }

    #[test]
    fn a_retry_is_audited_once() {
        let mut lab = Lab::new();
        lab.create_project("web", 2).unwrap();
        // A new request id, which is a UUID v7.
        let request_id = lab.request_id_with_age(0);
        lab.launch_with_request("web", request_id).unwrap();
        let event_count = lab.changes.events().len();
        lab.launch_with_request("web", request_id).unwrap();
        assert_eq!(lab.changes.events().len(), event_count);
    }

    #[test]
    fn secrets_are_not_audited() {
        let mut lab = Lab::new();
        lab.create_project("web", 2).unwrap();
        let mut launch = lab.launch_command("web", 1);
        launch.spec.env = vec![("API_KEY".into(), "sk-secret".into()), ("B".into(), "sk-secret".into())];
        lab.apply_as_admin(Command::Launch(launch)).unwrap();
        let token = lab.create_token(Role::User);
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
            repository: None,
        };
        let audited = AuditRecord::from_command(&Command::CreateProject(create), DONE, true).arguments;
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
            repository: None,
        };
        for mark_truncation in [false, true] {
            let audited =
                AuditRecord::from_command(&Command::CreateProject(long.clone()), DONE, mark_truncation)
                    .arguments;
            assert!((TEXT_BYTES_MAX - 3..=TEXT_BYTES_MAX).contains(&audited.len()), "{}", audited.len());
            assert_eq!(audited.ends_with(TRUNCATION_MARK), mark_truncation);
        }
    }

    #[test]
    fn a_trimmed_log_can_still_be_verified() {
        let mut lab = Lab::new();
        // Checking the invariants after each of the many commands would be slow, so they are checked once at the end.
        lab.checks_invariants = false;
        lab.create_project("web", 5).unwrap();
        for _ in 0..3000 {
            lab.set_quota("web", 7).unwrap();
        }
        let events = EventRetention { age_ms: 0, count: 500, bytes: 0 };
        lab.apply_as_system(Command::Trim(Trim { elapsed_ms: 0, events })).unwrap();
        let first = lab.state.segments().next().unwrap().first;
        let first_kept_index = lab.changes.events().iter().position(|event| event.id == first).unwrap();
        assert!(
            first_kept_index > 0
                && is_unbroken(&lab, first_kept_index, lab.state.link_before(first).unwrap())
        );
        assert_eq!(crate::state::invariant::check(&lab.state), []);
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
