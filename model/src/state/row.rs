//! Rows and their tables. The replicated state is persisted, hashed and sent to other nodes row by row.

use std::sync::Arc;

use serde::Serialize;
use uuid::Uuid;

use crate::apply::dedup::DedupRecord;
use crate::cluster::{ClockRecord, ClusterRecord, NodeRecord};
use crate::event::SegmentRecord;
use crate::event::history::ExportRecord;
use crate::forge::outcome::OutcomeRecord;
use crate::forge::{ContributionRecord, ForgeRecord};
use crate::host::HostRecord;
use crate::id::{EventId, HostId, HostName, NodeId, ProjectName, RunnerId, TokenId, UserName};
use crate::identity::secret::SecretRecord;
use crate::identity::token::TokenRecord;
use crate::identity::{Actor, KeyRecord, SpkiHash, UserRecord};
use crate::inbox::channel::ChannelRecord;
use crate::inbox::{PolicyRecord, QuestionRecord};
use crate::pool::{OrderRecord, PoolRecord};
use crate::profile::ProfileRecord;
use crate::project::ProjectRecord;
use crate::runner::RunnerRecord;
use crate::runner::schedule::ScheduleRecord;
use crate::session::SessionRecord;
use crate::session::mailbox::Mailbox;
use crate::spending::Spending;

/// The tables of replicated state. Their numbers are stored on disk, so a table's number must never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[repr(u8)]
pub enum Table {
    Cluster = 1,
    /// The cluster's time.
    Clock = 2,
    Node = 3,
    User = 4,
    Host = 5,
    /// The registered public keys of nodes, hosts and users.
    Key = 6,
    /// Join tokens.
    Token = 7,
    Project = 8,
    Runner = 9,
    /// Remembered requests, so that a retry is not applied twice.
    Dedup = 10,
    /// Metadata (id range, count, size) about each segment of consecutive events in the event log. The events are not rows.
    Segment = 11,
    /// How far the event log has been exported to external systems, such as Postgres.
    History = 12,
    Session = 13,
    Secret = 14,
    /// Schedules that start runners at a later time, once or repeatedly.
    Schedule = 15,
    /// What sessions spend at AI model providers, with budgets and prices.
    Spending = 16,
    /// Questions that coding agents ask people.
    Question = 100,
    /// Rules that answer such questions automatically.
    Policy = 101,
    /// Ways of notifying a person, such as a webhook.
    Channel = 110,
    /// The messages that wait for a session.
    Mailbox = 120,
    Forge = 130,
    Pull = 131,
    Pool = 132,
    /// The machines of pools.
    Order = 133,
    Profile = 170,
    /// What has become of each pull.
    Outcome = 171,
}

impl Table {
    /// Every table.
    pub const ALL: [Self; 26] = [
        Self::Cluster,
        Self::Clock,
        Self::Node,
        Self::User,
        Self::Host,
        Self::Key,
        Self::Token,
        Self::Project,
        Self::Runner,
        Self::Dedup,
        Self::Segment,
        Self::History,
        Self::Session,
        Self::Secret,
        Self::Schedule,
        Self::Spending,
        Self::Question,
        Self::Policy,
        Self::Channel,
        Self::Mailbox,
        Self::Forge,
        Self::Pull,
        Self::Pool,
        Self::Order,
        Self::Profile,
        Self::Outcome,
    ];

    /// The number under which this table is stored.
    #[must_use]
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// The table with this number, if there is one.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|table| table.number() == number)
    }
}

/// The primary key of a row, which includes its table.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum RowKey {
    Cluster,
    Clock,
    Node(NodeId),
    User(UserName),
    Host(HostId),
    /// A public key is identified by its hash.
    Key(SpkiHash),
    Token(TokenId),
    Project(ProjectName),
    Runner(RunnerId),
    /// A request is identified by its id and its sender.
    Dedup(Uuid, Actor),
    /// A segment of the event log is identified by its first event.
    Segment(EventId),
    History,
    Session(Uuid),
    /// A secret is identified by its holder (a user or a project) and its name.
    Secret(String, String),
    Schedule(String),
    Spending(String),
    Question(String),
    Policy(String),
    Channel(String),
    Mailbox(Uuid),
    Forge(ProjectName),
    Pull(String),
    Pool(HostName),
    Order(TokenId),
    /// Its holder and its name.
    Profile(String, String),
    Outcome(String),
}

impl RowKey {
    /// The table that this key belongs to.
    #[must_use]
    pub const fn table(&self) -> Table {
        match self {
            Self::Cluster => Table::Cluster,
            Self::Clock => Table::Clock,
            Self::Node(_) => Table::Node,
            Self::User(_) => Table::User,
            Self::Host(_) => Table::Host,
            Self::Key(_) => Table::Key,
            Self::Token(_) => Table::Token,
            Self::Project(_) => Table::Project,
            Self::Runner(_) => Table::Runner,
            Self::Dedup(..) => Table::Dedup,
            Self::Segment(_) => Table::Segment,
            Self::History => Table::History,
            Self::Session(_) => Table::Session,
            Self::Secret(..) => Table::Secret,
            Self::Schedule(_) => Table::Schedule,
            Self::Spending(_) => Table::Spending,
            Self::Question(_) => Table::Question,
            Self::Policy(_) => Table::Policy,
            Self::Channel(_) => Table::Channel,
            Self::Mailbox(_) => Table::Mailbox,
            Self::Forge(_) => Table::Forge,
            Self::Pull(_) => Table::Pull,
            Self::Pool(_) => Table::Pool,
            Self::Order(_) => Table::Order,
            Self::Profile(..) => Table::Profile,
            Self::Outcome(_) => Table::Outcome,
        }
    }

    /// Encodes the key as bytes. Within one table, different keys have different encodings, which sort in the order of the keys.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        match self {
            Self::Cluster | Self::Clock | Self::History => Vec::new(),
            Self::Node(id) => id.0.to_be_bytes().to_vec(),
            Self::User(name) => name.as_str().as_bytes().to_vec(),
            Self::Host(id) => id.as_str().as_bytes().to_vec(),
            Self::Session(id) | Self::Mailbox(id) => id.as_bytes().to_vec(),
            Self::Schedule(id) | Self::Question(id) | Self::Policy(id) => id.clone().into_bytes(),
            Self::Secret(holder, name) | Self::Profile(holder, name) => {
                format!("{holder}\0{name}").into_bytes()
            }
            Self::Spending(key) => key.as_bytes().to_vec(),
            Self::Channel(id) | Self::Pull(id) | Self::Outcome(id) => id.clone().into_bytes(),
            Self::Key(spki) => spki.to_vec(),
            Self::Pool(name) => name.as_str().as_bytes().to_vec(),
            Self::Token(id) | Self::Order(id) => id.as_str().as_bytes().to_vec(),
            Self::Project(name) | Self::Forge(name) => name.as_str().as_bytes().to_vec(),
            Self::Runner(id) => id.as_str().as_bytes().to_vec(),
            // The id has a fixed length, so no separator is needed.
            Self::Dedup(id, actor) => [id.as_bytes().as_slice(), actor.to_string().as_bytes()].concat(),
            // An event id consists of the cluster's incarnation, the Raft log index, and the event's position within that log
            // entry.
            Self::Segment(first) => [
                first.incarnation.to_be_bytes().as_slice(),
                &first.index.to_be_bytes(),
                &first.ordinal.to_be_bytes(),
            ]
            .concat(),
        }
    }
}

/// One row of replicated state. Large rows are behind an `Arc` to avoid copies: a changed row is shared by the in-memory state,
/// the pending disk write, and the list of changes with which a transaction can be rolled back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Row {
    Cluster(Arc<ClusterRecord>),
    Clock(ClockRecord),
    Node(Arc<NodeRecord>),
    User(UserRecord),
    Host(Arc<HostRecord>),
    Key(KeyRecord),
    Token(Arc<TokenRecord>),
    Project(Arc<ProjectRecord>),
    Runner(Arc<RunnerRecord>),
    Dedup(Arc<DedupRecord>),
    Segment(SegmentRecord),
    History(Arc<ExportRecord>),
    Session(Arc<SessionRecord>),
    Secret(Arc<SecretRecord>),
    Schedule(Arc<ScheduleRecord>),
    Spending(Arc<Spending>),
    Question(Arc<QuestionRecord>),
    Policy(Arc<PolicyRecord>),
    Channel(Arc<ChannelRecord>),
    Mailbox(Arc<Mailbox>),
    Forge(Arc<ForgeRecord>),
    Pull(Arc<ContributionRecord>),
    Pool(Arc<PoolRecord>),
    Order(Arc<OrderRecord>),
    Profile(Arc<ProfileRecord>),
    Outcome(Arc<OutcomeRecord>),
}

impl Row {
    /// The row's primary key.
    #[must_use]
    pub fn key(&self) -> RowKey {
        match self {
            Self::Cluster(_) => RowKey::Cluster,
            Self::Clock(_) => RowKey::Clock,
            Self::Node(node) => RowKey::Node(node.id),
            Self::User(user) => RowKey::User(user.name.clone()),
            Self::Host(host) => RowKey::Host(host.id),
            Self::Channel(row) => RowKey::Channel(row.id.clone()),
            Self::Key(key) => RowKey::Key(key.spki),
            Self::Token(token) => RowKey::Token(token.id),
            Self::Project(project) => RowKey::Project(project.name.clone()),
            Self::Runner(runner) => RowKey::Runner(runner.id),
            Self::Dedup(dedup) => RowKey::Dedup(dedup.request_id, dedup.actor.clone()),
            Self::Segment(segment) => RowKey::Segment(segment.first),
            Self::History(_) => RowKey::History,
            Self::Session(session) => RowKey::Session(session.id),
            Self::Schedule(row) => RowKey::Schedule(row.id.clone()),
            Self::Secret(secret) => RowKey::Secret(secret.holder.clone(), secret.name.clone()),
            Self::Spending(row) => RowKey::Spending(row.key()),
            Self::Question(row) => RowKey::Question(row.id.clone()),
            Self::Policy(row) => RowKey::Policy(row.id.clone()),
            Self::Mailbox(row) => RowKey::Mailbox(row.session),
            Self::Forge(row) => RowKey::Forge(row.project.clone()),
            Self::Outcome(row) => RowKey::Outcome(row.id.clone()),
            Self::Pull(row) => RowKey::Pull(row.id.clone()),
            Self::Pool(row) => RowKey::Pool(row.name.clone()),
            Self::Order(row) => RowKey::Order(row.id),
            Self::Profile(row) => RowKey::Profile(row.holder.clone(), row.name.clone()),
        }
    }

    /// The table that this row belongs to.
    #[must_use]
    pub fn table(&self) -> Table {
        self.key().table()
    }
}

macro_rules! from_record {
    ($($variant:ident $record:ty,)*) => {
        $(impl From<$record> for Row {
            fn from(record: $record) -> Self {
                Self::$variant(Arc::new(record))
            }
        })*
    };
}

from_record! {
    Cluster ClusterRecord,
    Node NodeRecord,
    Host HostRecord,
    Channel ChannelRecord,
    Token TokenRecord,
    Project ProjectRecord,
    Runner RunnerRecord,
    Dedup DedupRecord,
    History ExportRecord,
    Session SessionRecord,
    Secret SecretRecord,
    Schedule ScheduleRecord,
    Question QuestionRecord,
    Policy PolicyRecord,
    Mailbox Mailbox,
    Forge ForgeRecord,
    Pull ContributionRecord,
    Pool PoolRecord,
    Order OrderRecord,
    Profile ProfileRecord,
    Outcome OutcomeRecord,
}
