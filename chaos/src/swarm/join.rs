//! Joins thousands of hosts, each with a token from the API and a call to the join port, as `stratavore-agent join` does. A
//! node admits 50 unauthenticated connections a second after a burst of 200, so 20,000 hosts take over two minutes through
//! three nodes. Tokens are listed for a day, 40,000 at most, which limits how many hosts a fresh cluster can be given at
//! once.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use stratavore_certs::{Credentials, JoinToken, KeyPair, Role};
use stratavore_chaos::api;
use stratavore_join::JoinError;
use stratavore_proto::v1;
use stratavore_proto::v1::token_service_client::TokenServiceClient;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

/// The number of concurrent joins per node.
const WORKERS_PER_NODE: usize = 6;
/// The delay before retrying a join that the node's rate limit rejected.
const PAUSE: Duration = Duration::from_millis(50);
/// The timeout for one join. It is long because all other hosts may be admitted first.
const BOUND: Duration = Duration::from_secs(240);

/// A host that has joined the cluster, with its credentials.
#[derive(Debug)]
pub struct Joined {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The cluster's id.
    pub cluster: String,
    /// Key and certificate.
    pub credentials: Credentials,
}

struct Joiner {
    tokens: Channel,
    admin: Credentials,
    next: AtomicUsize,
    count: usize,
    prefix: String,
    slots: u32,
}

/// Joins `count` hosts named `PREFIX-0`, `PREFIX-1` and so on through `servers`, using the administrator's login in
/// `context`. Returns them in the order of their numbers.
///
/// # Errors
/// Creating a token or joining fails, or a node does not answer a join for minutes.
pub async fn hosts(
    context: &Path,
    servers: &[String],
    prefix: &str,
    count: usize,
    slots: u32,
) -> anyhow::Result<Vec<Joined>> {
    let joiner = Arc::new(Joiner {
        tokens: api::connect(context).await?,
        admin: api::credentials(context)?,
        next: AtomicUsize::new(0),
        count,
        prefix: prefix.to_owned(),
        slots,
    });
    let mut workers = JoinSet::new();
    for server in servers.iter().flat_map(|server| std::iter::repeat_n(server, WORKERS_PER_NODE)) {
        workers.spawn(joiner.clone().work(server.clone()));
    }
    let mut all = Vec::with_capacity(count);
    while let Some(done) = workers.join_next().await {
        all.extend(done??);
    }
    all.sort_by_key(|(at, _)| *at);
    Ok(all.into_iter().map(|(_, joined)| joined).collect())
}

impl Joiner {
    async fn work(self: Arc<Self>, server: String) -> anyhow::Result<Vec<(usize, Joined)>> {
        let mut done = Vec::new();
        loop {
            let at = self.next.fetch_add(1, Ordering::AcqRel);
            if at >= self.count {
                return Ok(done);
            }
            done.push((at, self.join(at, &server).await?));
        }
    }

    async fn join(&self, at: usize, server: &str) -> anyhow::Result<Joined> {
        let token = JoinToken::generate(Role::Host, self.admin.cluster(), self.admin.pin()?)?;
        let request = v1::CreateTokenRequest {
            request_id: uuid::Uuid::now_v7().to_string(),
            role: v1::Role::Host.into(),
            token_id: token.id().to_owned(),
            secret_sha256: token.secret_hash().to_vec().into(),
            ..Default::default()
        };
        TokenServiceClient::new(self.tokens.clone()).create_token(request).await?;
        let key = KeyPair::generate()?;
        let request = v1::JoinRequest {
            name: format!("{}-{at}", self.prefix),
            slots: self.slots,
            ..stratavore_join::request(&token, &key)?
        };
        let answer = redeem(server, &token, request).await?;
        let credentials = stratavore_join::credentials(&token, key, &answer)?;
        Ok(Joined { id: answer.id, name: answer.name, cluster: answer.cluster_id, credentials })
    }
}

/// Sends the join request, retrying until the node answers.
async fn redeem(
    server: &str,
    token: &JoinToken,
    request: v1::JoinRequest,
) -> anyhow::Result<v1::JoinResponse> {
    let deadline = Instant::now() + BOUND;
    loop {
        let refused = match stratavore_join::ask(server, token, &request).await {
            // The node closed the connection because of its rate limit.
            Err(JoinError::Unanswered(cause)) => cause,
            answered => return answered.context("a host could not join"),
        };
        anyhow::ensure!(Instant::now() < deadline, "no host can join: {refused}");
        sleep(PAUSE).await;
    }
}
