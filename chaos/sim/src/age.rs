//! `stratavore-sim age`: writes what a year of even use leaves on a node, for the benchmarks `year` and `daily`. Every session has a journal, those
//! of the last thirty days have a row, and those of the last week a runner. Every host has a key, and those of the last week a row.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use futures::future::BoxFuture;
use stratavore_model::command::DropSessions;
use stratavore_model::{
    Actor, DAY_MS, HostId, HostRecord, HostState, KeyRecord, Row, RunnerId, RunnerRecord, SessionRecord,
    State, TokenId,
};
use stratavore_store::{Cluster, Config, JOURNAL, Key, Store};
use uuid::Uuid;

use super::random::Random;

const WEEK_MS: u64 = 7 * DAY_MS;

#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// They are named past-1, the newest, to past-N.
    #[arg(long, value_name = "N")]
    sessions: u64,
    #[arg(long, value_name = "N")]
    hosts: u64,
    /// The age of the oldest session and host.
    #[arg(long, value_name = "N", default_value_t = 365)]
    days: u64,
}

/// # Errors
/// When the node runs, or has no session.
pub fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let (state, _) = stratavore_raft::read_applied_state(&arguments.data_dir)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut rows = runtime.block_on(add_sessions(&state, arguments))?;
    rows.extend(past_hosts(&state, arguments.hosts, arguments.days)?);
    Ok(stratavore_raft::fault::add_rows(&arguments.data_dir, &rows)?)
}

const fn age_ms(number: u64, count: u64, days: u64) -> u64 {
    days * DAY_MS * number / count
}

fn random_bytes<const N: usize>(random: &mut Random) -> [u8; N] {
    std::array::from_fn(|_| random.next().to_le_bytes()[0])
}

async fn read_journal(store: &Store, session: &SessionRecord) -> anyhow::Result<(Key, String)> {
    let streams = store.list(&session.id.to_string()).await?;
    let key =
        &streams.iter().rfind(|stream| stream.key.file == JOURNAL).context("a session has no journal")?.key;
    let mut journal = Vec::new();
    while let piece @ [_, ..] = &store.read(key, journal.len() as u64, 1 << 20).await?[..] {
        journal.extend(piece);
    }
    Ok((key.clone(), String::from_utf8(journal)?))
}

/// Copies the cluster's sessions in turn. Writes the journals, and returns the rows.
async fn add_sessions(state: &State, arguments: &Arguments) -> anyhow::Result<Vec<Row>> {
    let config = Config {
        dir: arguments.data_dir.join("store"),
        bytes_max: u64::MAX,
        archive: None,
        searchable_text: |_| None,
    };
    let store = Store::open(config, Arc::new(Alone))?;
    let mut originals = Vec::new();
    for session in state.sessions().filter(|session| !session.spec.is_helper()) {
        let runner = session.runner.and_then(|id| state.runner(id)).context("a session has no runner")?;
        originals.push((session, runner, read_journal(&store, session).await?));
    }
    anyhow::ensure!(!originals.is_empty(), "the cluster has no session to copy");
    let mut random = Random::new(0, "sessions");
    let mut rows = Vec::new();
    for (number, (original, runner, (key, journal))) in (1..=arguments.sessions).zip(originals.iter().cycle())
    {
        let id = Uuid::from_bytes(random_bytes(&mut random));
        let name = format!("past-{number}");
        let copy = journal.replacen(&format!("\"{}\"", original.name), &format!("\"{name}\""), 1);
        store.append(&Key::new(id.to_string(), key.epoch, JOURNAL), 0, copy.into()).await?;
        let age_ms = age_ms(number, arguments.sessions, arguments.days);
        if age_ms >= DropSessions::UNUSED_MS {
            continue;
        }
        let active_at = state.now().minus(age_ms);
        let runner_id = RunnerId::from_random(random_bytes(&mut random));
        let mut session = SessionRecord {
            id,
            name: name.parse()?,
            runner: Some(runner_id),
            created_at: active_at,
            active_at,
            ..(*original).clone()
        };
        Arc::make_mut(&mut session.spec).session.iter_mut().for_each(|spec| spec.id = id);
        if age_ms < WEEK_MS {
            rows.push(Row::from(RunnerRecord {
                id: runner_id,
                name: session.name.clone(),
                spec: session.spec.clone(),
                ended_at: Some(active_at),
                request_id: None,
                ..(*runner).clone()
            }));
        }
        rows.push(session.into());
    }
    store.close().await;
    Ok(rows)
}

fn past_hosts(state: &State, count: u64, days: u64) -> anyhow::Result<Vec<Row>> {
    let original = state.hosts().next().context("the cluster has no host to copy")?;
    let mut random = Random::new(0, "hosts");
    let mut rows = Vec::new();
    for number in 1..=count {
        let id = HostId::from_random(random_bytes(&mut random));
        let spki = random_bytes(&mut random);
        let token = Some(TokenId::from_random(random_bytes(&mut random)));
        let since = state.now().minus(age_ms(number, count, days));
        rows.push(Row::Key(KeyRecord {
            spki,
            identity: Actor::Host(id),
            registered_at: since,
            token,
            removed: true,
            bearer: None,
        }));
        if age_ms(number, count, days) < WEEK_MS {
            rows.push(Row::from(HostRecord {
                id,
                name: format!("spot-{number}").parse()?,
                state: HostState::Removed,
                host_epoch: None,
                ended_host_epoch: original.host_epoch,
                gateway: None,
                spki,
                since,
                ..original.clone()
            }));
        }
    }
    Ok(rows)
}

struct Alone;

impl Cluster for Alone {
    fn own_node_id(&self) -> u64 {
        1
    }

    fn voters(&self) -> Vec<Vec<u64>> {
        vec![vec![1]]
    }

    fn is_leader(&self) -> bool {
        true
    }

    fn is_unused(&self) -> bool {
        false
    }

    fn archive_keys(&self) -> Vec<[u8; 32]> {
        Vec::new()
    }

    fn may_write_archive(&self) -> bool {
        false
    }

    fn call(&self, node: u64, _: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(std::future::ready(Err(format!("there is no node {node}"))))
    }
}
