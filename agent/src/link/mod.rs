//! Keeps the *link*, the agent's one connection to a node of the cluster: dials, reconnects, fails over to another node, and renews the
//! host's certificate. Runners keep running while the link is down.
//!
//! The agent opens each connection with a *hello* message, and the node accepts it with a *welcome*. The agent renews the host's lease
//! periodically, and the leader answers each renewal with a *grant*. The cluster's *incarnation* is a number that each restore or
//! forced recovery raises. A host *follows* one incarnation for as long as its nodes answer.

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
use crate::supervisor::{FailoverCause, FailoverRequest};
use backoff::{Backoff, STABLE_AFTER};
use dial::{Dialer, Revoked, Welcomed};
use failover::Failover;
use followed::FollowedIncarnation;
use live::{End, LiveLink};
use liveness::LivenessProbe;

/// How long to wait for a failover that was in progress when the link ended, before all nodes are dialled again. The failover may be
/// skipping the previous node, which may be the only one that works.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest time between two attempts of a disconnected agent to reach a node: the longest backoff plus one failed handshake. A
/// restored cluster waits longer than this for hosts that it does not know before it starts pending runners (rule P30 in
/// docs/protocol.md).
pub const REDIAL_INTERVAL_MAX: Duration = backoff::WAIT_MAX.saturating_add(dial::HANDSHAKE_TIMEOUT);

/// The arguments of [`Link::new`].
#[derive(Debug)]
pub(crate) struct LinkParts {
    pub(crate) dir: DataDir,
    pub(crate) credentials: Arc<Credentials>,
    /// The known nodes and their keys.
    pub(crate) trust: Trust,
    /// Whether to use UDP generic segmentation offload.
    pub(crate) gso: bool,
    /// The queue of the agent's main loop, which learns from it what happens on the link.
    pub(crate) inputs: mpsc::Sender<Input>,
    pub(crate) sessions: Arc<Sessions>,
    /// Requests to find another link while the current one stays up.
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
    avoid: Option<u64>,
    followed: FollowedIncarnation,
}

/// An event on an established link.
enum LinkUpdate {
    Ended(End),
    /// A failover is wanted.
    Move(FailoverRequest),
    /// The failover has finished: with a new connection, with the answer that this host was removed, or with nothing.
    Found(Option<Result<Box<Welcomed>, Revoked>>),
    /// A grant arrived. It allows a host without runners to pause its renewals for this long.
    Granted(Duration),
    /// It is time to check whether the certificate needs renewal.
    CertificateDue,
    /// The node has answered a request for a new certificate.
    Certificate(v1::CertificateResponse),
    /// The list of nodes or of their keys has changed.
    Trust(v1::TrustUpdate),
}

impl Link {
    pub(crate) fn new(parts: LinkParts) -> Self {
        Self {
            parts,
            backoff: Backoff::default(),
            current: None,
            failover: None,
            avoid: None,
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
            let step = if self.current.is_some() { self.serve_link().await } else { self.establish().await };
            if matches!(step, Err(Revoked)) {
                error!("this host's key was removed from the cluster; every runner is stopped");
                let _ended = self.parts.inputs.send(Input::Revoked).await;
                return;
            }
        }
    }

    /// Makes one attempt to connect: waits for the failover in progress if there is one, and otherwise dials all nodes and backs off if
    /// none accepts.
    async fn establish(&mut self) -> Result<(), Revoked> {
        let found = match &mut self.failover {
            Some(failover) => {
                let found = tokio::time::timeout(FAILOVER_TIMEOUT, failover.found()).await;
                // A `Revoked` result is ignored here: only dialling all nodes can show that this host was removed.
                found.ok().flatten().and_then(Result::ok)
            }
            None => {
                if self.parts.trust.nodes.is_empty() {
                    error!("no known node serves agents; join again with a new token and another --data-dir");
                }
                let order = choose::order(&self.parts.trust.nodes, self.avoid);
                // Only a failover needs to know whether a hello was sent, so nothing reads this flag.
                self.dialer().dial_round(order, &AtomicBool::new(false)).await?.map(Box::new)
            }
        };
        let had_failover = self.failover.take().is_some();
        match found {
            Some(welcomed) => self.switch_to(*welcomed).await,
            None if had_failover => {}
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

    /// Handles the events of the current link until it ends or is replaced.
    async fn serve_link(&mut self) -> Result<(), Revoked> {
        let mut certificate_timer = tokio::time::interval(certificate::CHECK_PERIOD);
        let Some(mut liveness) = self.current.as_ref().map(LiveLink::liveness) else { return Ok(()) };
        loop {
            match self.next_update(&mut liveness, &mut certificate_timer).await {
                LinkUpdate::Ended(end) => return self.on_end(end).await,
                LinkUpdate::Move(requested) => self.start_failover(&requested),
                LinkUpdate::Granted(pause) => {
                    self.followed.record_idle_grant(pause);
                    self.parts.sessions.set_idle(!pause.is_zero());
                    if self.failover.as_ref().is_some_and(Failover::is_obsolete) {
                        info!("the present node answers again; the link stays");
                        self.failover = None;
                    }
                }
                LinkUpdate::Found(found) => {
                    self.failover = None;
                    match found {
                        Some(Ok(welcomed)) => {
                            self.switch_to(*welcomed).await;
                            return Ok(());
                        }
                        // If this host had been removed, the current node would have closed the link. So the other node is of another
                        // incarnation, which has no authority over this host while the followed one still answers (rule P1).
                        Some(Err(Revoked)) if !self.followed.has_timed_out() => {
                            warn!(
                                "another node says that this host was removed; the present one still answers it"
                            );
                        }
                        Some(Err(revoked)) => return Err(revoked),
                        None => {}
                    }
                }
                LinkUpdate::CertificateDue => {
                    if let Some((link, request)) =
                        self.current.as_ref().zip(certificate::request_if_due(&self.parts.credentials))
                    {
                        // If the queue is full, the next check asks again.
                        let _full = link.outbox.try_send(request);
                    }
                }
                LinkUpdate::Certificate(response) => self.on_certificate(&response),
                LinkUpdate::Trust(update) => {
                    self.store_trust(self.parts.trust.updated(&update.nodes, &update.trusted));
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
        let found = async {
            match failover {
                Some(failover) => failover.found().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            end = link.ended() => LinkUpdate::Ended(end),
            Some(requested) = parts.failover_requests.recv() => LinkUpdate::Move(requested),
            () = liveness.unresponsive() => {
                LinkUpdate::Move(FailoverRequest { reason: "the node does not respond".into(), kind: FailoverCause::Unresponsive })
            }
            found = found => LinkUpdate::Found(found),
            Ok(()) = link.granted.changed() => LinkUpdate::Granted(Duration::from_millis((*link.granted.borrow()).into())),
            _ = certificate_timer.tick() => LinkUpdate::CertificateDue,
            Some(response) = link.certificates.recv() => LinkUpdate::Certificate(response),
            Some(update) = link.trust.recv() => LinkUpdate::Trust(update),
        }
    }

    /// Starts a failover. The current link stays up until another node has answered (rule P17).
    fn start_failover(&mut self, requested: &FailoverRequest) {
        let Some(current_node) = self.current.as_ref().map(|link| link.node) else { return };
        // A failover in progress continues, unless it skips the current node and the link has now become unresponsive: then a new
        // connection to that same node may help.
        if self.failover.as_ref().is_some_and(|failover| !failover.is_superseded_by(requested.kind)) {
            return;
        }
        info!(reason = requested.reason, "another link is tried; the present one stays until that answers");
        let hello_sent = self.failover.take().is_some_and(|failover| failover.has_sent_hello());
        self.failover = Some(Failover::start(self.dialer(), current_node, requested.kind, hello_sent));
    }

    /// Makes a connection that a node has welcomed the current link.
    async fn switch_to(&mut self, welcomed: Welcomed) {
        self.followed.record_answer();
        self.store_trust(self.parts.trust.welcomed(&welcomed.welcome));
        let (dir, credentials) = (&self.parts.dir, &self.parts.credentials);
        // The cluster may have changed to a new CA, which the welcome then names.
        if let Some(with_new_ca) = certificate::follow_ca(dir, credentials, &welcomed.welcome.trust_ca_der) {
            self.parts.credentials = Arc::new(with_new_ca);
        }
        let sessions = Arc::clone(&self.parts.sessions);
        // This drops and closes the previous link, after `start` has announced the new one.
        self.current = Some(LiveLink::start(welcomed, self.parts.inputs.clone(), sessions).await);
    }

    async fn on_end(&mut self, end: End) -> Result<(), Revoked> {
        let Some(link) = self.current.take() else { return Ok(()) };
        let _ended = self.parts.inputs.send(Input::LinkDown(link.id)).await;
        self.avoid = Some(link.node);
        if link.since.elapsed() >= STABLE_AFTER {
            self.backoff.reset();
        }
        let End::Broken(reason) = end else { return Err(Revoked) };
        warn!(node = link.node, reason, "the link is lost; runners keep running");
        if self.failover.is_none() {
            // Back off even if another node is available: a node that closes many links closes them all at once.
            tokio::time::sleep(self.backoff.next()).await;
        }
        Ok(())
    }

    fn store_trust(&mut self, trust: Trust) {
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
