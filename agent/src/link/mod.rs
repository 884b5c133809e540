//! Keeps one link to any node of the cluster: dials, follows, renews, moves. Runners do not depend on it.

mod backoff;
mod certificate;
mod choose;
mod dial;
mod failover;
pub(crate) mod followed;
mod live;
mod liveness;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use stratavore_certs::Credentials;
use stratavore_proto::v1;
use stratavore_settings::chain;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use crate::data_dir::DataDir;
use crate::membership::Trust;
use crate::sessions::Sessions;
use crate::shell::Input;
use crate::supervisor::{Move, MoveKind};
use backoff::{Backoff, STABLE_AFTER};
use dial::{Dialer, Revoked, Welcomed};
use failover::Failover;
use followed::FollowedIncarnation;
use live::{End, LiveLink};
use liveness::LivenessProbe;

/// How long to wait for a failover that was in progress when the link ended, before all nodes are dialled again: it may have left out
/// the very node that is back.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// P30: the pause between two rounds over all nodes, plus one failed round. A restored cluster waits this long for hosts that it does
/// not know, and so does any work that is pending in its backup.
pub const SILENT_MAX: Duration = backoff::WAIT_MAX.saturating_add(dial::HANDSHAKE_TIMEOUT);

/// What the link needs.
#[derive(Debug)]
pub(crate) struct LinkParts {
    pub(crate) dir: DataDir,
    pub(crate) credentials: Arc<Credentials>,
    pub(crate) trust: Trust,
    pub(crate) gso: bool,
    pub(crate) inputs: mpsc::Sender<Input>,
    pub(crate) sessions: Arc<Sessions>,
    /// Requests to find another link while the current one stays up.
    pub(crate) move_on: mpsc::Receiver<Move>,
}

/// Owner of the connection.
#[derive(Debug)]
pub(crate) struct Link {
    parts: LinkParts,
    backoff: Backoff,
    current: Option<LiveLink>,
    /// The failover to another node, if one is in progress.
    search: Option<Failover>,
    /// The node of the link that was lost last.
    avoid: Option<u64>,
    followed: FollowedIncarnation,
}

/// What happened on a link that is up.
enum News {
    Ended(End),
    Move(Move),
    Found(Option<Result<Box<Welcomed>, Revoked>>),
    /// With the pause that the grant allows.
    Granted(Duration),
    CertificateDue,
    Certificate(v1::CertificateResponse),
    Trust(v1::TrustUpdate),
}

impl Link {
    pub(crate) fn new(parts: LinkParts) -> Self {
        Self {
            parts,
            backoff: Backoff::default(),
            current: None,
            search: None,
            avoid: None,
            followed: FollowedIncarnation::new(),
        }
    }

    /// Runs until `leave`, or until the cluster has removed this host.
    pub(crate) async fn run(mut self, leave: CancellationToken) {
        tokio::select! {
            () = leave.cancelled() => {}
            () = self.follow() => {}
        }
        if let Some(link) = self.current.take() {
            link.close().await;
        }
    }

    async fn follow(&mut self) {
        loop {
            let step = if self.current.is_some() { self.keep().await } else { self.establish().await };
            if matches!(step, Err(Revoked)) {
                error!("this host's key was removed from the cluster; every runner is stopped");
                let _ended = self.parts.inputs.send(Input::Revoked).await;
                return;
            }
        }
    }

    /// Uses the link that a failover has already found, else tries one round over all nodes, then pauses.
    async fn establish(&mut self) -> Result<(), Revoked> {
        let found = match &mut self.search {
            Some(search) => {
                let found = tokio::time::timeout(SEARCH_TIMEOUT, search.found()).await;
                // Only a round over all nodes decides whether this host was removed.
                found.ok().flatten().and_then(Result::ok)
            }
            None => {
                if self.parts.trust.nodes.is_empty() {
                    error!(
                        "no node is known that serves agents; join again with a new token and another --data-dir"
                    );
                }
                let order = choose::order(&self.parts.trust.nodes, self.avoid);
                self.dialer().round(order, &AtomicBool::new(false)).await?.map(Box::new)
            }
        };
        let searched = self.search.take().is_some();
        match found {
            Some(welcomed) => self.follow_to(*welcomed).await,
            None if searched => {}
            None => tokio::time::sleep(self.backoff.next()).await,
        }
        Ok(())
    }

    fn dialer(&self) -> Dialer {
        let LinkParts { credentials, trust, gso, inputs, .. } = &self.parts;
        Dialer {
            credentials: Arc::clone(credentials),
            trust: trust.clone(),
            followed: self.followed.clone(),
            gso: *gso,
            inputs: inputs.clone(),
        }
    }

    /// Stays with the link until it ends, or until another has taken its place.
    async fn keep(&mut self) -> Result<(), Revoked> {
        let mut certificate = tokio::time::interval(certificate::CHECK_PERIOD);
        let Some(mut liveness) = self.current.as_ref().map(LiveLink::liveness) else { return Ok(()) };
        loop {
            match self.news(&mut liveness, &mut certificate).await {
                News::Ended(end) => return self.on_end(end).await,
                News::Move(asked) => self.look_for_another(&asked),
                News::Granted(pause) => {
                    self.followed.has_allowed(pause);
                    self.parts.sessions.set_idle(!pause.is_zero());
                    if self.search.as_ref().is_some_and(Failover::is_obsolete) {
                        info!("the present node answers again; the link stays");
                        self.search = None;
                    }
                }
                News::Found(found) => {
                    self.search = None;
                    match found {
                        Some(Ok(welcomed)) => {
                            self.follow_to(*welcomed).await;
                            return Ok(());
                        }
                        // The current node would have ended the link; another incarnation has no authority here (P1).
                        Some(Err(Revoked)) if !self.followed.is_lost() => {
                            warn!(
                                "another node says that this host was removed; the present one still answers it"
                            );
                        }
                        Some(Err(revoked)) => return Err(revoked),
                        None => {}
                    }
                }
                News::CertificateDue => {
                    if let Some((link, request)) =
                        self.current.as_ref().zip(certificate::request_if_due(&self.parts.credentials))
                    {
                        let _full = link.outbox.try_send(request);
                    }
                }
                News::Certificate(response) => self.on_certificate(&response),
                News::Trust(update) => {
                    self.remember(self.parts.trust.updated(&update.nodes, &update.trusted));
                }
            }
        }
    }

    async fn news(&mut self, liveness: &mut LivenessProbe, certificate: &mut tokio::time::Interval) -> News {
        let Self { current, search, parts, .. } = self;
        let Some(link) = current else { return std::future::pending().await };
        let found = async {
            match search {
                Some(search) => search.found().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            end = link.ended() => News::Ended(end),
            Some(asked) = parts.move_on.recv() => News::Move(asked),
            () = liveness.lost() => {
                News::Move(Move { reason: "the node does not respond".into(), kind: MoveKind::Silent })
            }
            found = found => News::Found(found),
            Ok(()) = link.granted.changed() => News::Granted(Duration::from_millis((*link.granted.borrow()).into())),
            _ = certificate.tick() => News::CertificateDue,
            Some(response) = link.certificates.recv() => News::Certificate(response),
            Some(update) = link.trust.recv() => News::Trust(update),
        }
    }

    /// P17: the current link stays up until the other one has answered.
    fn look_for_another(&mut self, asked: &Move) {
        let Some(present) = self.current.as_ref().map(|link| link.node) else { return };
        // A merely advised failover skips the current node; when that link becomes unresponsive, the node may be reachable again.
        if self.search.as_ref().is_some_and(|search| !search.is_superseded_by(asked.kind)) {
            return;
        }
        info!(reason = asked.reason, "another link is tried; the present one stays until that answers");
        let greeted = self.search.take().is_some_and(|search| search.has_greeted());
        self.search = Some(Failover::start(self.dialer(), present, asked.kind, greeted));
    }

    async fn follow_to(&mut self, welcomed: Welcomed) {
        self.followed.has_answered();
        self.remember(self.parts.trust.welcomed(&welcomed.welcome));
        let (dir, present) = (&self.parts.dir, &self.parts.credentials);
        if let Some(trusting) = certificate::follow_ca(dir, present, &welcomed.welcome.trust_ca_der) {
            self.parts.credentials = Arc::new(trusting);
        }
        let sessions = Arc::clone(&self.parts.sessions);
        // The previous link is closed when it is dropped: the shell knows of the new one by then.
        self.current = Some(LiveLink::start(welcomed, self.parts.inputs.clone(), sessions).await);
    }

    async fn on_end(&mut self, end: End) -> Result<(), Revoked> {
        let Some(link) = self.current.take() else { return Ok(()) };
        let _ended = self.parts.inputs.send(Input::Down(link.id)).await;
        self.avoid = Some(link.node);
        if link.since.elapsed() >= STABLE_AFTER {
            self.backoff.reset();
        }
        let End::Broken(reason) = end else { return Err(Revoked) };
        warn!(node = link.node, reason, "the link is lost; runners go on");
        if self.search.is_none() {
            // Not immediately, even when another node is available: a node that closes many links closes them together.
            tokio::time::sleep(self.backoff.next()).await;
        }
        Ok(())
    }

    fn remember(&mut self, trust: Trust) {
        if trust != self.parts.trust {
            if let Err(error) = trust.save(&self.parts.dir) {
                warn!(
                    error = chain(&error),
                    "the trust bundle cannot be stored; it is used until the agent exits"
                );
            }
            self.parts.trust = trust;
        }
    }

    fn on_certificate(&mut self, response: &v1::CertificateResponse) {
        if let Some(renewed) = certificate::accept(&self.parts.dir, &self.parts.credentials, response) {
            self.parts.credentials = Arc::new(renewed);
        }
    }
}
