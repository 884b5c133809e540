//! Asks some hosts to keep the environment of a project's base branch ready. Nothing about that is replicated: every leader chooses
//! the same hosts, and a host that has the environment only fetches the branch.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use stratavore_model::{Actor, HostId, HostRecord, HostState, Isolation, State};
use stratavore_proto::GIT_TOKEN;
use stratavore_proto::v1::{EnvVar, WarmProblem, WarmStream, stream_header};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::convert::repository::warm_request;
use crate::forges::Forges;
use crate::peer::environments::EnvironmentCalls;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// After a request that was not answered.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const REQUESTS_AT_ONCE: usize = 256;

/// A host with the number of its connection, so that an agent that has restarted is asked again at once.
type Candidate = (HostId, u64);

/// What a host must offer for a project's build.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Level {
    isolation: Isolation,
    needs_docker: bool,
}

/// What decides who is asked for what.
#[derive(Default, PartialEq)]
struct Wishes {
    /// Each project's request, with its level and its number of hosts.
    projects: Vec<(WarmStream, Level, usize)>,
    candidates: BTreeMap<Level, Vec<Candidate>>,
}

/// By project and host, the request and when it is due.
type Orders = BTreeMap<(String, Candidate), (WarmStream, Instant)>;

impl Wishes {
    fn of(state: &State, default_level: Isolation) -> Self {
        let mut wishes = Self::default();
        for project in state.projects() {
            let Some(repository) = project.repository.as_ref().filter(|repository| repository.keep_warm > 0)
            else {
                continue;
            };
            let isolation = project.isolation.max(default_level).max(Isolation::Sandbox);
            let level = Level { isolation, needs_docker: project.has_docker_at(isolation) };
            wishes.projects.push((
                warm_request(state, project, isolation),
                level,
                repository.keep_warm as usize,
            ));
            wishes.candidates.entry(level).or_insert_with(|| {
                state
                    .hosts()
                    .filter(|host| is_candidate(host, level))
                    .map(|host| (host.id, host.connection))
                    .collect()
            });
        }
        wishes
    }

    /// Orders that have not changed keep their time, and the others are due now.
    async fn orders(&self, mut former: Orders) -> Orders {
        let mut orders = Orders::new();
        for (request, level, count) in &self.projects {
            for host in choose(&request.project, &self.candidates[level], *count) {
                let key = (request.project.clone(), host);
                let unchanged = former.remove(&key).filter(|(sent, _)| sent == request);
                orders.insert(key, unchanged.unwrap_or_else(|| (request.clone(), Instant::now())));
            }
            // Each choice looks at every host, and renewals of leases share this thread.
            tokio::task::yield_now().await;
        }
        orders
    }
}

/// The projects that ask for more hosts than can serve them. These problems name no host.
pub(crate) fn shortages(state: &State, default_level: Isolation) -> Vec<WarmProblem> {
    let Wishes { projects, candidates } = Wishes::of(state, default_level);
    let short = projects.into_iter().filter(|(_, level, count)| candidates[level].len() < *count);
    let describe = |(request, level, count): (WarmStream, Level, usize)| {
        let found = candidates[&level].len();
        let level =
            format!("{}{}", level.isolation.as_str(), if level.needs_docker { " with Docker" } else { "" });
        let hosts = format!("{found} ready hosts without a cordon or taint");
        let problem = format!("--keep-warm is {count}, but {hosts} offer --isolation {level}");
        WarmProblem { host: String::new(), project: request.project, problem }
    };
    short.map(describe).collect()
}

fn is_candidate(host: &HostRecord, level: Level) -> bool {
    host.state == HostState::Ready
        && !host.cordoned
        && host.taints.is_empty()
        && level.isolation.is_offered_by(host)
        && (!level.needs_docker || level.isolation.has_docker_on(host))
}

/// Chooses by rendezvous hashing, so that a host that comes or goes changes at most one of a project's hosts.
fn choose(project: &str, candidates: &[Candidate], count: usize) -> Vec<Candidate> {
    // The standard library's hash may differ between releases, which would move environments at an upgrade.
    let mix = |hash: u64, byte: u8| {
        let product = (hash ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        product ^ (product >> 32)
    };
    let seed = project.bytes().fold(0, mix);
    let mut ranked =
        Vec::from_iter(candidates.iter().map(|host| (host.0.as_str().bytes().fold(seed, mix), *host)));
    if count < ranked.len() {
        ranked.select_nth_unstable(count);
    }
    ranked.into_iter().take(count).map(|(_, host)| host).collect()
}

pub(crate) async fn run(
    calls: EnvironmentCalls,
    forges: Forges,
    default_level: Isolation,
    stop: CancellationToken,
) {
    let (calls, forges, caller) = (&calls, &forges, &Actor::Node(calls.node));
    let (mut wishes, mut orders, mut under_way) = (Wishes::default(), Orders::new(), FuturesUnordered::new());
    let send = |key: (String, Candidate), mut request: WarmStream| async move {
        if request.secrets.iter().all(|secret| secret.name != GIT_TOKEN)
            && let Ok(project) = request.project.parse()
            && let Some(login) = forges.fetch_login(&calls.raft, &project).await
        {
            let login = [("GIT_USERNAME", login.username), (GIT_TOKEN, login.token)];
            request.secrets.extend(login.map(|(name, value)| EnvVar { name: name.into(), value }));
        }
        let (host, _) = key.1;
        let is_answered = calls.ask(host, caller, stream_header::Request::Warm(request)).await.is_some();
        (key, is_answered)
    };
    let mut ticks = tokio::time::interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let now = Instant::now();
        let room = REQUESTS_AT_ONCE - under_way.len();
        for (key, (request, due)) in orders.iter_mut().filter(|(_, (_, due))| *due <= now).take(room) {
            *due = now + REPEAT_INTERVAL;
            under_way.push(send(key.clone(), request.clone()));
        }
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                _ = ticks.tick() => break,
                Some((key, is_answered)) = under_way.next() => {
                    if !is_answered && let Some((_, due)) = orders.get_mut(&key) {
                        *due = Instant::now() + RETRY_INTERVAL;
                    }
                }
            }
        }
        let current = calls.raft.read(|state| Wishes::of(state, default_level));
        if current != wishes {
            orders = current.orders(orders).await;
            wishes = current;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn hosts() -> Vec<Candidate> {
        (0..10).map(|n| (HostId::from_random([n; _]), 1)).collect()
    }

    #[test]
    fn a_host_that_leaves_changes_only_its_own_place() {
        let chosen = BTreeSet::from_iter(choose("web", &hosts(), 3));
        for gone in hosts() {
            let rest = Vec::from_iter(hosts().into_iter().rev().filter(|host| *host != gone));
            let after = BTreeSet::from_iter(choose("web", &rest, 3));
            assert_eq!(after.len(), 3);
            assert!(chosen.difference(&after).all(|host| *host == gone));
        }
        assert_eq!(choose("web", &hosts(), 11).len(), 10);
        assert!(choose("web", &[], 1).is_empty());
    }

    #[test]
    fn projects_are_spread_over_all_hosts() {
        let chosen = Vec::from_iter((0..1000).flat_map(|n| choose(&format!("p{n}"), &hosts(), 1)));
        for host in hosts() {
            assert!((50..150).contains(&chosen.iter().filter(|one| **one == host).count()));
        }
    }
}
