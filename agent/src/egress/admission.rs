//! Decides whether a target may be reached, however its connection has arrived, and connects to it.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use stratavore_journal::Traffic;
use tokio::net::TcpStream;

use super::address::{self, Reach};
use super::refusal::NoConsent;
use super::rules::{Decision, Rules, Target};
use super::{CONNECT_TIMEOUT, Egress, Refusal, report};

/// How long a connection waits for a person's answer. The question stays open after that.
const ANSWER_TIMEOUT: Duration = Duration::from_mins(1);
const ANSWER_POLL_INTERVAL: Duration = Duration::from_millis(100);
const UNADMITTED_MAX: usize = 256;

/// What a connection is for, which matters if it goes through the host's own proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Tunnel,
    Request,
}

impl Egress {
    /// Also returns the targets that the list has kept `work` from reaching.
    pub(crate) fn with_refused_targets<T>(&self, work: impl FnOnce() -> T) -> (T, Vec<String>) {
        self.unadmitted.lock().clear();
        let result = work();
        (result, self.refused_targets())
    }

    /// Those so far, while [`Self::with_refused_targets`] runs. A connection that still waits counts too.
    pub(crate) fn refused_targets(&self) -> Vec<String> {
        self.unadmitted
            .lock()
            .iter()
            .filter(|(_, count)| **count > 0)
            .map(|(target, _)| target.clone())
            .collect()
    }

    /// The targets of the whole run that were refused and never reached, each with the last reason.
    pub(crate) fn all_refused(&self) -> Vec<(String, String)> {
        let report = self.report.lock();
        let refused =
            report.hosts.iter().filter(|(_, traffic)| traffic.refused > 0 && traffic.connections == 0);
        refused.map(|(target, traffic)| (target.clone(), traffic.reason.clone())).collect()
    }

    fn note_unadmitted(&self, target: &Target) {
        let mut counts = self.unadmitted.lock();
        if counts.len() < UNADMITTED_MAX {
            *counts.entry(target.to_string()).or_default() += 1;
        }
    }

    /// Fails if not even the session's own repositories may be reached.
    pub(super) fn check_has_network(&self, target: &Target, rules: &Rules) -> Result<(), Refusal> {
        match rules.judge(target) {
            Decision::NoNetwork if rules.network.is_empty() => Err(Refusal::NoList(target.clone())),
            Decision::NoNetwork => {
                Err(Refusal::NoNetwork { target: target.clone(), project: self.settings.project.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Waits until the rules allow the target. Nothing is looked up before, since a name in a DNS query is a way out too.
    pub(super) async fn admit(&self, target: &Target) -> Result<(), Refusal> {
        match self.rules().judge(target) {
            Decision::Allow => return Ok(()),
            Decision::Ask => self.check_literal_address(target)?,
            _ => {}
        }
        self.note_unadmitted(target);
        let waiting = Waiting(Some((self, target)));
        let result = self.await_consent(target).await;
        waiting.end();
        result?;
        self.unadmitted.lock().entry(target.to_string()).and_modify(|count| *count = count.saturating_sub(1));
        Ok(())
    }

    /// Nobody is asked about an address that would be refused whatever they answer, such as a cloud's metadata service.
    fn check_literal_address(&self, target: &Target) -> Result<(), Refusal> {
        let Ok(ip) = target.host.parse() else { return Ok(()) };
        let address = SocketAddr::new(ip, target.port);
        if address::may_reach(address, &self.settings.private_addresses, Reach::PublicAndLan) {
            return Ok(());
        }
        Err(Refusal::PrivateAddress { target: target.clone(), address: ip })
    }

    /// True at most once, so that a later connection to the same target becomes a question.
    fn is_fetch_of_announcements(&self, target: &Target) -> bool {
        self.settings.announcements_target == Some(target.to_string())
            && !self.has_refused_announcements.swap(true, Ordering::Relaxed)
    }

    async fn await_consent(&self, target: &Target) -> Result<(), Refusal> {
        let began = Instant::now();
        let why = loop {
            let rules = self.rules();
            match rules.judge(target) {
                Decision::Allow | Decision::NoNetwork => return self.check_has_network(target, &rules),
                Decision::Denied("") => break NoConsent::Denied,
                Decision::Denied(why) => break NoConsent::DeniedBecause(why.into()),
                Decision::Ask if self.settings.runner_dir.is_none() => break NoConsent::Resting,
                Decision::Ask if self.is_fetch_of_announcements(target) => break NoConsent::Announcements,
                Decision::Ask if self.is_unreported.load(Ordering::Relaxed) => break NoConsent::FullDisk,
                Decision::Ask if began.elapsed() > ANSWER_TIMEOUT => break NoConsent::Unanswered,
                Decision::Ask => match self.report.lock().ask(target, &rules) {
                    Ok(true) => self.has_news.notify_one(),
                    Ok(false) => {}
                    Err(report::Full) => break NoConsent::TooManyQuestions,
                },
            }
            tokio::time::sleep(ANSWER_POLL_INTERVAL).await;
        };
        Err(Refusal::NotListed { target: target.clone(), project: self.settings.project.clone(), why })
    }

    /// Connects to an address of the target that was checked, or else to the host's own proxy.
    pub(super) async fn connect(&self, target: &Target, purpose: Purpose) -> Result<TcpStream, Refusal> {
        self.admit(target).await?;
        let connect = async {
            let addresses = self.resolve(target, Reach::Public).await?;
            let stream = match self.routes.proxy_for(&target.to_string()) {
                None => crate::link::route::connect_to_any(addresses).await,
                Some(proxy) => match TcpStream::connect(proxy.address()).await {
                    Ok(stream) if purpose == Purpose::Tunnel => {
                        proxy.open_tunnel(stream, &target.to_string()).await
                    }
                    connected => connected.map_err(|error| proxy.unreachable(&error)),
                },
            };
            stream.map_err(|error| Refusal::unreachable(target, error))
        };
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, Box::pin(connect))
            .await
            .map_err(|_| Refusal::unreachable(target, "it does not answer"))??;
        self.count(target, Traffic { connections: 1, ..Traffic::default() });
        self.resolver.lock().keep(&target.host);
        Ok(stream)
    }

    /// The target's addresses that may be reached. There are none if only the host's own proxy knows the name.
    pub(super) async fn resolve(&self, target: &Target, reach: Reach) -> Result<Vec<SocketAddr>, Refusal> {
        let has_proxy = self.routes.proxy_for(&target.to_string()).is_some();
        let found = match tokio::net::lookup_host((target.host.as_str(), target.port)).await {
            Ok(found) => found,
            Err(_) if has_proxy && !address::looks_numeric(&target.host) => return Ok(Vec::new()),
            Err(error) => return Err(Refusal::unreachable(target, error)),
        };
        let (allowed, refused): (Vec<_>, Vec<_>) =
            found.partition(|address| address::may_reach(*address, &self.settings.private_addresses, reach));
        // The host's proxy chooses among the addresses itself.
        match refused.first().filter(|_| allowed.is_empty() || has_proxy) {
            Some(refused) => Err(Refusal::PrivateAddress { target: target.clone(), address: refused.ip() }),
            None => Ok(allowed),
        }
    }
}

/// Records a connection whose program gives up before the answer comes.
struct Waiting<'a>(Option<(&'a Egress, &'a Target)>);

impl Waiting<'_> {
    fn end(mut self) {
        self.0 = None;
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Some((egress, target)) = self.0 {
            egress.count_refusal(target, NoConsent::Unanswered.reason());
        }
    }
}
