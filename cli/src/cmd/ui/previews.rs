//! Serves previews under `*.localhost` with the user's certificate. A browser exchanges a one-time link for a cookie that admits it
//! to one preview.

use std::cell::RefCell;
use std::collections::VecDeque;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use http::request::Parts;
use http::uri::Authority;
use http::{StatusCode, header};
use hyper::body::Incoming;
use stratavore_preview::{
    Cluster, Cookie, ENTER_PATH, Endpoint, Problem, Proxy, Response, Site, Target, Tunnel, page,
    query_parameter,
};
use stratavore_proto::PreviewState;
use stratavore_proto::v1::{OpenPreviewRequest, Preview};
use tokio::sync::watch;

use super::listener::Peer;
use crate::client::{self, Client};
use crate::errors::{Exit, Failure};
use crate::filter::one_line;
use crate::token::{new_secret, sha256};

/// When there are more grants, the oldest ends.
const GRANTS_MAX: usize = 256;
const CONNECT: &str = "connect to the preview";

/// The hash of the secret that a browser must show.
#[derive(Debug, PartialEq, Eq)]
enum Secret {
    Ticket([u8; 32]),
    Cookie([u8; 32]),
}

#[derive(Debug)]
struct Grant {
    target: Target,
    secret: Secret,
    /// The login to `stratavore ui` with which the grant ends.
    login: Option<[u8; 32]>,
    /// Dropping it ends the visitor's open streams.
    alive: watch::Sender<()>,
}

#[derive(Debug, Default)]
pub(crate) struct Previews {
    proxy: Proxy,
    grants: RefCell<VecDeque<Grant>>,
    /// The instance whose failure was printed last.
    reported: RefCell<Option<String>>,
}

pub(super) fn requested_host(request: &Parts) -> Option<Authority> {
    request.headers.get(header::HOST)?.to_str().ok()?.parse().ok()
}

/// The preview that a request is addressed to. Any port is accepted, because SSH port forwarding can change it.
pub(super) fn requested_site(request: &Parts) -> Option<Site> {
    let host = requested_host(request)?;
    let target = Target::from_label(host.host().strip_suffix(".localhost")?)?;
    Some(Site { target, origin: format!("http://{host}") })
}

impl Previews {
    pub(crate) fn new_link(&self, target: Target, port: u16, login: Option<[u8; 32]>) -> String {
        let ticket = new_secret();
        let mut grants = self.grants.borrow_mut();
        grants.push_front(Grant {
            target,
            secret: Secret::Ticket(sha256(&ticket)),
            login,
            alive: watch::Sender::new(()),
        });
        grants.truncate(GRANTS_MAX);
        format!("http://{}.localhost:{port}{ENTER_PATH}?ticket={ticket}", target.label())
    }

    pub(super) fn logout(&self, login: [u8; 32]) {
        self.grants.borrow_mut().retain(|grant| grant.login != Some(login));
    }

    /// Uses up a ticket, and returns the cookie's value.
    fn redeem(&self, target: Target, ticket: &str) -> Option<String> {
        let shown = Secret::Ticket(sha256(ticket));
        let mut grants = self.grants.borrow_mut();
        let grant = grants.iter_mut().find(|grant| grant.target == target && grant.secret == shown)?;
        let cookie = new_secret();
        grant.secret = Secret::Cookie(sha256(&cookie));
        Some(cookie)
    }

    /// If the cookie is valid, returns a channel that closes when its grant ends.
    fn admit(&self, target: Target, cookie: &str) -> Option<watch::Receiver<()>> {
        let shown = Secret::Cookie(sha256(cookie));
        let grants = self.grants.borrow();
        grants
            .iter()
            .find(|grant| grant.target == target && grant.secret == shown)
            .map(|grant| grant.alive.subscribe())
    }

    pub(crate) async fn serve(
        &self,
        client: &Client,
        peer: &Peer,
        request: Parts,
        body: Incoming,
    ) -> Response {
        let Some(site) = requested_site(&request) else { return Problem::unknown_address().into_response() };
        // Browsers send the cookie to every port of the host name, including another user's server.
        if peer.is_another_user() {
            let message = "this preview is for the user who started the command";
            return Problem::new(StatusCode::FORBIDDEN, message, "run `stratavore preview SESSION` yourself")
                .into_response();
        }
        if request.uri.path() == ENTER_PATH {
            let mut response = page::redirect("/");
            let ticket = query_parameter(&request, "ticket").unwrap_or_default();
            if let Some(cookie) = self.redeem(site.target, &ticket) {
                site.set_cookie(&mut response, Cookie::Access, &cookie);
            }
            return response;
        }
        let cookies = site.cookies(&request, Cookie::Access);
        let Some(alive) = cookies.iter().find_map(|cookie| self.admit(site.target, cookie)) else {
            return Problem::new(
                StatusCode::UNAUTHORIZED,
                "this browser is not signed in to the preview; each link works only once",
                "press Enter in the terminal that runs `stratavore preview` for a new link, or use the link on the session's page",
            )
            .into_response();
        };
        let visitor = Visitor { client, alive, reported: &self.reported };
        Box::pin(self.proxy.serve(&visitor, &site, request, Proxy::body(body))).await
    }
}

pub(crate) async fn open(client: &Client, request: OpenPreviewRequest) -> Result<Preview, Failure> {
    let call = async |channel| client::sessions(channel).open_preview(request.clone()).await;
    Box::pin(client.read("open the preview", call)).await
}

fn problem(failure: Failure) -> Problem {
    let report = failure.into_report();
    let status = match report.code {
        Exit::Usage => StatusCode::BAD_REQUEST,
        Exit::NotFound => StatusCode::NOT_FOUND,
        Exit::Permission => StatusCode::FORBIDDEN,
        Exit::Conflict => StatusCode::CONFLICT,
        Exit::Quota => StatusCode::TOO_MANY_REQUESTS,
        Exit::Timeout => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    let [_, (_, cause), (_, next_step)] = report.lines();
    Problem::new(status, cause, next_step)
}

struct Visitor<'a> {
    client: &'a Client,
    alive: watch::Receiver<()>,
    reported: &'a RefCell<Option<String>>,
}

impl Cluster for Visitor<'_> {
    async fn open(&self, request: OpenPreviewRequest) -> Result<Preview, Problem> {
        let preview = open(self.client, request).await.map_err(problem)?;
        let instance = Some(preview.instance_id.clone());
        if preview.preview_state() == PreviewState::Failed
            && self.reported.replace(instance.clone()) != instance
        {
            let what = format!("the preview of {} failed", preview.session_name);
            Failure::new(Exit::Generic, what)
                .cause(one_line(&preview.message))
                .advise(one_line(&preview.next_step))
                .print();
        }
        Ok(preview)
    }

    async fn connect(&self, endpoint: Endpoint) -> Result<Tunnel, Problem> {
        let call = async |channel| {
            let (input, requests) = Tunnel::requests(endpoint.clone());
            let response = client::sessions(channel).tunnel(requests).await;
            response.map(|response| response.map(|output| (input, Box::new(output))))
        };
        let (input, output) = Box::pin(self.client.read(CONNECT, call)).await.map_err(problem)?;
        let output = output.map_err(|status| problem(Failure::from_status(&status, CONNECT)));
        Ok(Tunnel { input, output: output.boxed() })
    }

    /// If the user loses access in the cluster, the node ends the tunnels itself.
    fn access_ended(&self) -> BoxFuture<'static, ()> {
        let mut alive = self.alive.clone();
        Box::pin(async move { while alive.changed().await.is_ok() {} })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn x10_a_local_link_admits_one_browser_to_one_preview_until_it_logs_out() {
        let previews = Previews::default();
        let target = Target { session: uuid::Uuid::from_u128(1), base: false };
        let other = Target { base: true, ..target };
        let link = previews.new_link(target, 8080, Some([1; 32]));
        let (_, ticket) = link.split_once("ticket=").unwrap();
        assert!(previews.admit(target, ticket).is_none());
        assert_eq!(previews.redeem(other, ticket), None);

        let cookie = previews.redeem(target, ticket).unwrap();
        assert_eq!(previews.redeem(target, ticket), None);
        assert!(previews.admit(other, &cookie).is_none());
        previews.logout([2; 32]);
        let alive = previews.admit(target, &cookie).unwrap();

        previews.logout([1; 32]);
        assert!(previews.admit(target, &cookie).is_none());
        assert!(alive.has_changed().is_err());
    }
}
