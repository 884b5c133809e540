//! Maintains the *link*, the host agent's one connection to a node of the cluster. This module dials, reconnects, fails over to
//! another node, and renews the host's certificate. Runners keep running while the link is down.
//!
//! - The agent opens each connection with a *hello* message, and the node accepts it with a *welcome*.
//! - The agent renews the host's lease periodically, and the leader answers each renewal with a *grant*.
//! - A *failover* is a search for another link while the current one stays up.
//! - A host *follows* (obeys) one incarnation of the cluster for as long as the nodes of that incarnation answer.

mod backoff;
mod certificate;
mod choose;
mod dial;
mod failover;
pub(crate) mod followed;
pub(crate) mod http_proxy;
mod live;
mod liveness;
mod reach;
pub(crate) mod route;
mod tcp;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use stratavore_certs::Credentials;
use stratavore_proto::v1;
use stratavore_settings::format_error_chain;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use crate::data_dir::DataDir;
use crate::data_dir::membership::{Gateway, TrustBundle};
use crate::event_loop::Input;
use crate::sessions::Sessions;
use crate::supervisor::{FailoverCause, FailoverRequest};
use backoff::{Backoff, STABLE_AFTER};
use dial::{Dialer, Revoked, Welcomed};
use failover::Failover;
use followed::FollowedIncarnation;
use live::{LinkEnd, LiveLink};
use liveness::LivenessProbe;
use route::Routes;

/// How long the agent still waits for a failover after the old link has ended. The agent then dials all nodes. The wait is
/// limited because a failover can skip the node of the old link, and that node might be the only one that works.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest time between two attempts of a disconnected agent to reach a node: the longest backoff plus one failed handshake.
/// After a restore, the cluster waits longer than this before it starts queued runners, so that hosts that are missing from the
/// backup have time to connect (rule P30 in docs/internals/protocol.md).
pub const REDIAL_INTERVAL_MAX: Duration = backoff::WAIT_MAX.saturating_add(dial::HANDSHAKE_TIMEOUT);

/// The arguments of [`Link::new`].
#[derive(Debug)]
pub(crate) struct LinkParts {
    pub(crate) dir: DataDir,
    pub(crate) credentials: Arc<Credentials>,
    /// The *trust bundle*: the known nodes and their public keys.
    pub(crate) trust: TrustBundle,
    /// Where nodes may answer if they do not at the addresses in `trust`.
    pub(crate) other_addresses: Vec<Gateway>,
    /// Whether to use UDP generic segmentation offload.
    pub(crate) gso: bool,
    pub(crate) routes: Routes,
    /// Sends the events of the link to the agent's main loop.
    pub(crate) inputs: mpsc::Sender<Input>,
    /// The coding-agent sessions on this host. They use the link for their own requests to the cluster.
    pub(crate) sessions: Arc<Sessions>,
    /// The main loop's requests for a failover.
    pub(crate) failover_requests: mpsc::Receiver<FailoverRequest>,
}

/// The task that owns the connection.
#[derive(Debug)]
pub(crate) struct Link {
    parts: LinkParts,
    backoff: Backoff,
    current: Option<LiveLink>,
    /// The failover to another node, if one is in progress.
    failover: Option<Failover>,
    /// The id of the node whose link was lost last. It is dialled after the others.
    last_lost_node: Option<u64>,
    /// Tracks when a node of the followed incarnation last answered.
    followed: FollowedIncarnation,
}

/// An event on an established link.
enum LinkUpdate {
    Ended(LinkEnd),
    FailoverRequested(FailoverRequest),
    /// The failover has finished: with a new connection, with the answer that this host was removed, or with nothing.
    FailoverFinished(Option<Result<Box<Welcomed>, Revoked>>),
    /// A grant has arrived. The duration says how long the host is allowed to pause its lease renewals. It is normally zero. Only
    /// an idle host, which has no runners, is allowed a pause.
    Granted(Duration),
    /// It is time to check whether the certificate needs renewal.
    CertificateCheckDue,
    /// The node has answered a request for a new certificate.
    CertificateAnswered(v1::CertificateResponse),
    /// The list of nodes or of their keys has changed.
    TrustChanged(v1::TrustUpdate),
}

impl Link {
    pub(crate) fn new(parts: LinkParts) -> Self {
        Self {
            parts,
            backoff: Backoff::default(),
            current: None,
            failover: None,
            last_lost_node: None,
            followed: FollowedIncarnation::new(),
        }
    }

    /// Runs until `exit` is cancelled, or until the cluster has removed this host.
    pub(crate) async fn run(mut self, exit: CancellationToken) {
        tokio::select! {
            () = exit.cancelled() => {}
            () = self.stay_connected() => {}
        }
        if let Some(link) = self.current.take() {
            link.close().await;
        }
    }

    async fn stay_connected(&mut self) {
        loop {
            let result =
                if self.current.is_some() { self.serve_link().await } else { self.establish().await };
            if matches!(result, Err(Revoked)) {
                error!("this host's key was removed from the cluster; every runner is stopped");
                self.parts.inputs.send(Input::Revoked).await.ok();
                return;
            }
        }
    }

    /// Makes one attempt to connect: waits for the failover in progress if there is one, and otherwise dials all nodes and backs
    /// off if none accepts.
    async fn establish(&mut self) -> Result<(), Revoked> {
        let new_connection = match &mut self.failover {
            Some(failover) => {
                let outcome = tokio::time::timeout(FAILOVER_TIMEOUT, failover.wait_for_link()).await;
                // `Revoked` is treated as no connection here. The failover might have skipped the node of the old link, and that
                // node might still accept this host. The next attempt dials all nodes, and settles whether the host was removed.
                outcome.ok().flatten().and_then(Result::ok)
            }
            None => {
                if self.parts.trust.nodes.is_empty() {
                    error!(
                        "no known node accepts host agents; join again with a new token and an empty --data-dir"
                    );
                }
                let nodes = choose::with_others(&self.parts.trust.nodes, &self.parts.other_addresses);
                let order = choose::connection_order(&nodes, self.last_lost_node);
                // Only a failover needs to know whether a hello was sent, so nothing reads this flag.
                self.dialer().dial_round(order, &AtomicBool::new(false)).await?.map(Box::new)
            }
        };
        let had_failover = self.failover.take().is_some();
        match new_connection {
            Some(welcomed) => self.switch_to(*welcomed).await,
            None if had_failover => {}
            None => tokio::time::sleep(self.backoff.next_wait()).await,
        }
        Ok(())
    }

    fn dialer(&self) -> Dialer {
        let LinkParts { credentials, trust, gso, routes, inputs, .. } = &self.parts;
        Dialer {
            credentials: Arc::clone(credentials),
            trust: trust.clone(),
            other_addresses: self.parts.other_addresses.clone(),
            followed: self.followed.clone(),
            gso: *gso,
            routes: routes.clone(),
            event_loop_inputs: inputs.clone(),
        }
    }

    /// Handles the events of the current link until it ends or is replaced.
    async fn serve_link(&mut self) -> Result<(), Revoked> {
        let mut certificate_timer = tokio::time::interval(certificate::CHECK_PERIOD);
        let Some(mut liveness) = self.current.as_ref().map(LiveLink::liveness_probe) else { return Ok(()) };
        loop {
            match self.next_update(&mut liveness, &mut certificate_timer).await {
                LinkUpdate::Ended(end) => return self.on_end(end).await,
                LinkUpdate::FailoverRequested(request) => self.start_failover(&request),
                LinkUpdate::Granted(pause) => {
                    // No answers are expected during the pause, so the followed incarnation must not count as silent yet.
                    self.followed.record_idle_grant(pause);
                    // An idle host also asks the cluster less often which sessions were deleted.
                    self.parts.sessions.set_reduce_traffic(!pause.is_zero());
                    if self.failover.as_ref().is_some_and(Failover::is_obsolete) {
                        info!("the current node answers again; the failover is cancelled");
                        self.failover = None;
                    }
                }
                LinkUpdate::FailoverFinished(outcome) => {
                    self.failover = None;
                    match outcome {
                        Some(Ok(welcomed)) => {
                            self.switch_to(*welcomed).await;
                            return Ok(());
                        }
                        // If the followed incarnation had removed this host, the current node would have closed the link. The
                        // node that reports the removal must therefore belong to another incarnation, which has no authority
                        // over this host while the followed one still answers (rule P1).
                        Some(Err(Revoked)) if !self.followed.has_timed_out() => {
                            warn!(
                                "another node says that this host was removed; ignored, since the current node still answers"
                            );
                        }
                        Some(Err(revoked)) => return Err(revoked),
                        None => {}
                    }
                }
                LinkUpdate::CertificateCheckDue => {
                    if let Some((link, request)) =
                        self.current.as_ref().zip(certificate::request_if_due(&self.parts.credentials))
                    {
                        // If the queue is full, the next check asks again.
                        link.outbox.try_send(request).ok();
                    }
                }
                LinkUpdate::CertificateAnswered(response) => self.on_certificate(&response),
                LinkUpdate::TrustChanged(update) => {
                    self.store_trust(self.parts.trust.with_nodes_and_keys(&update.nodes, &update.trusted));
                }
            }
        }
    }

    async fn next_update(
        &mut self,
        liveness: &mut LivenessProbe,
        certificate_timer: &mut tokio::time::Interval,
    ) -> LinkUpdate {
        let Self { current, failover, parts, .. } = self;
        let Some(link) = current else { return std::future::pending().await };
        let failover_finished = async {
            match failover {
                Some(failover) => failover.wait_for_link().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            end = link.ended() => LinkUpdate::Ended(end),
            Some(request) = parts.failover_requests.recv() => LinkUpdate::FailoverRequested(request),
            () = liveness.wait_until_unresponsive() => {
                let reason = "the node does not respond".into();
                LinkUpdate::FailoverRequested(FailoverRequest { reason, cause: FailoverCause::Unresponsive })
            }
            outcome = failover_finished => LinkUpdate::FailoverFinished(outcome),
            Ok(()) = link.idle_renew_ms.changed() => LinkUpdate::Granted(Duration::from_millis((*link.idle_renew_ms.borrow()).into())),
            _ = certificate_timer.tick() => LinkUpdate::CertificateCheckDue,
            Some(response) = link.certificates.recv() => LinkUpdate::CertificateAnswered(response),
            Some(update) = link.trust.recv() => LinkUpdate::TrustChanged(update),
        }
    }

    /// Starts a failover. The current link stays up until another node has answered (rule P17).
    fn start_failover(&mut self, request: &FailoverRequest) {
        let Some(current_node) = self.current.as_ref().map(|link| link.node) else { return };
        // An unresponsive node might have been restarted, so a failover with the cause `Unresponsive` also redials the current
        // node. Such a failover replaces one that has a different cause. No other request interrupts a failover in progress.
        if self.failover.as_ref().is_some_and(|failover| !failover.is_superseded_by(request.cause)) {
            return;
        }
        info!(
            reason = request.reason,
            "trying another link; the current link stays up until the new one works"
        );
        // Once a hello has been sent on a newer connection, the cluster might refuse the current link (rule P14). From then on,
        // the search for another link must not be cancelled. So the new failover inherits `hello_sent` from the one that it
        // replaces.
        let hello_sent = self.failover.take().is_some_and(|failover| failover.has_sent_hello());
        self.failover = Some(Failover::start(self.dialer(), current_node, request.cause, hello_sent));
    }

    /// Replaces the current link with `welcomed`, a new connection that a node has accepted.
    async fn switch_to(&mut self, welcomed: Welcomed) {
        self.followed.record_answer();
        self.store_trust(self.parts.trust.with_welcome(&welcomed.welcome));
        let (dir, credentials) = (&self.parts.dir, &self.parts.credentials);
        // The cluster might have changed to a new CA, which the welcome then names.
        if let Some(with_new_ca) = certificate::trust_new_ca(dir, credentials, &welcomed.welcome.trust_ca_der)
        {
            self.parts.credentials = Arc::new(with_new_ca);
        }
        let sessions = Arc::clone(&self.parts.sessions);
        // This drops and closes the previous link, after `LiveLink::start` has told the main loop about the new one.
        self.current = Some(LiveLink::start(welcomed, self.parts.inputs.clone(), sessions).await);
    }

    async fn on_end(&mut self, end: LinkEnd) -> Result<(), Revoked> {
        let Some(link) = self.current.take() else { return Ok(()) };
        // `serial` is the number that identifies this connection.
        self.parts.inputs.send(Input::LinkDown(link.serial)).await.ok();
        self.last_lost_node = Some(link.node);
        if link.since.elapsed() >= STABLE_AFTER {
            self.backoff.reset();
        }
        // A link ends either because it broke or because the cluster has removed this host.
        let LinkEnd::Broken(reason) = end else { return Err(Revoked) };
        warn!(node = link.node, reason, "the link is lost; runners keep running");
        if self.failover.is_none() {
            // Back off even if another node is available. Many agents can lose their links at the same moment, and they should
            // not all reconnect at once.
            tokio::time::sleep(self.backoff.next_wait()).await;
        }
        Ok(())
    }

    fn store_trust(&mut self, trust: TrustBundle) {
        if trust != self.parts.trust {
            if let Err(error) = trust.save(&self.parts.dir) {
                warn!(
                    error = format_error_chain(&error),
                    "the trust bundle cannot be saved; it is kept in memory until the agent exits"
                );
            }
            self.parts.trust = trust;
        }
    }

    fn on_certificate(&mut self, response: &v1::CertificateResponse) {
        if let Some(renewed) = certificate::accept_renewal(&self.parts.dir, &self.parts.credentials, response)
        {
            self.parts.credentials = Arc::new(renewed);
        }
    }
}
