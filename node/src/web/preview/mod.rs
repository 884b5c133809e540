//! Serves previews on the browser port, and signs their visitors in (X10). Any node can take any of these steps:
//!
//! 1. The link on the web UI's host checks the visitor, and redirects to the preview's host.
//! 2. Without an access cookie, that host sets a nonce cookie and redirects back with the nonce's hash, the *challenge*.
//! 3. The link redirects to the preview's host again, with a ticket for that challenge.
//! 4. The preview's host exchanges the ticket for an access cookie.

mod grant;

use std::time::Duration;

use axum::body::Body;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{Method, StatusCode};
use stratavore_model::SpkiHash;
use stratavore_preview::{
    Cluster, Cookie, ENTER_PATH, Endpoint, Problem, Proxy, Response, Site, Target, Tunnel, page, return_path,
    with_query,
};
use stratavore_proto::v1::{OpenPreviewRequest, Preview};
use tokio::time::Instant;

use self::grant::{Grant, Signer, challenge_for};
use super::access::{AuthMethod, BrowserPort, Caller, new_secret, requested_authority};
use super::connection::Connection;
use super::{Web, header_text, query_parameter, reply};
use crate::api::caller::{Authorized, Operate};
use crate::identity::admission::Peer;

/// Where a browser lands whose ticket was refused.
const REFUSED_PATH: &str = "/.stratavore/refused";
const ACCESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

fn problem(error: impl Into<reply::Problem>) -> Problem {
    let error: reply::Problem = error.into();
    error.for_preview()
}

impl BrowserPort {
    /// The first label of the request's host name, if that name is in the preview domain.
    pub(super) fn preview_label(&self, request: &Parts) -> Option<String> {
        self.preview_domain.as_ref()?.label_of(requested_authority(request))
    }

    fn preview_site(&self, target: Target) -> Result<Site, Problem> {
        let Some(domain) = &self.preview_domain else {
            let flag = if target.base { " --base" } else { "" };
            return Err(Problem::new(
                StatusCode::NOT_FOUND,
                "this node has no domain for previews",
                format!(
                    "run `stratavore preview {}{flag}`, or ask an admin to set `web.preview_url`",
                    target.session
                ),
            ));
        };
        Ok(Site { target, origin: domain.origin(&target.label()) })
    }
}

/// Answers a request that has no valid access cookie.
fn ask_for_ticket(port: &BrowserPort, site: &Site, request: &Parts) -> Result<Response, Problem> {
    let link = format!("{}{}", port.origin, site.target.link_path());
    let is_tab =
        request.method == Method::GET && matches!(header_text(request, "sec-fetch-dest"), "" | "document");
    if !is_tab || request.uri.path() == REFUSED_PATH {
        return Err(Problem::new(
            StatusCode::UNAUTHORIZED,
            "this browser is not signed in to the preview, or its sign-in has expired",
            format!("allow cookies for this site, and open {link}"),
        ));
    }
    // Tabs that sign in at the same time share the nonce.
    let nonce = site.cookies(request, Cookie::Nonce).pop().map_or_else(new_secret, Ok).map_err(problem)?;
    let challenge = challenge_for(&nonce);
    let to = request.uri.path_and_query().map_or("/", PathAndQuery::as_str);
    let mut response = page::redirect(&with_query(&link, &[("to", to), ("challenge", challenge.as_str())]));
    site.set_cookie(&mut response, Cookie::Nonce, &nonce);
    Ok(response)
}

/// Redirects even if the ticket is refused, because the application's scripts could read the address of an error page (X11).
fn redeem_ticket(signer: &Signer, site: &Site, request: &Parts) -> Response {
    let ticket = query_parameter(request, "ticket").unwrap_or_default();
    let nonces = site.cookies(request, Cookie::Nonce);
    let credential = nonces
        .iter()
        .find_map(|nonce| signer.verify(Grant::Ticket { challenge: &challenge_for(nonce) }, &ticket));
    let Some(credential) = credential else { return page::redirect(REFUSED_PATH) };
    let mut response = page::redirect(&return_path(request));
    site.set_cookie(&mut response, Cookie::Access, &signer.sign(Grant::Cookie, &credential));
    response
}

/// A browser that comes from another site withholds the web UI's cookie, so it first repeats the request from a page of ours. If
/// it still has no cookie, it goes to the web UI, which signs it in and returns to the link.
fn sign_in(target: Target, request: &Parts) -> Response {
    let link = target.link_path();
    let to = return_path(request);
    let challenge = query_parameter(request, "challenge");
    let mut pairs = vec![("to", to.as_str())];
    if query_parameter(request, "repeated").is_some() {
        return page::sign_in_at(&with_query(&format!("/#{link}"), &pairs));
    }
    pairs.push(("repeated", "1"));
    pairs.extend(challenge.as_deref().map(|challenge| ("challenge", challenge)));
    page::sign_in_at(&with_query(&link, &pairs))
}

impl Web {
    /// Answers a request for a path under `/preview/` on the web UI's host. It starts nothing.
    pub(super) async fn follow_preview_link(
        &self,
        port: &BrowserPort,
        request: &Parts,
        connection: &Connection,
    ) -> Result<Response, Problem> {
        let target = Target::from_link_path(request.uri.path()).ok_or_else(Problem::unknown_address)?;
        let site = port.preview_site(target)?;
        let caller = match Box::pin(self.authenticate(request, connection)).await.map_err(problem) {
            Err(refusal) if refusal.status == StatusCode::UNAUTHORIZED => {
                return Ok(sign_in(target, request));
            }
            result => result?,
        };
        let visitor = self.admit_visitor(caller, target).await?;
        let to = return_path(request);
        let Some(challenge) = query_parameter(request, "challenge") else {
            return Ok(page::redirect(&format!("{}{to}", site.origin)));
        };
        let ticket =
            self.signer(target)?.sign(Grant::Ticket { challenge: &challenge }, &visitor.caller.peer.spki);
        let path = with_query(ENTER_PATH, &[("ticket", ticket.as_str()), ("to", to.as_str())]);
        Ok(page::redirect(&format!("{}{path}", site.origin)))
    }

    /// Answers any request to a host in the preview domain.
    pub(super) async fn serve_preview(
        &self,
        port: &BrowserPort,
        label: &str,
        request: Parts,
        body: Body,
        connection: &Connection,
    ) -> Result<Response, Problem> {
        let target = Target::from_label(label).ok_or_else(Problem::unknown_address)?;
        let site = port.preview_site(target)?;
        let signer = self.signer(target)?;
        if request.uri.path() == ENTER_PATH {
            return Ok(redeem_ticket(&signer, &site, &request));
        }
        site.check_request(&request)?;
        let cookies = site.cookies(&request, Cookie::Access);
        let caller = cookies.iter().find_map(|cookie| self.holder_of(signer.verify(Grant::Cookie, cookie)?));
        let Some(caller) = caller else { return ask_for_ticket(port, &site, &request) };
        let visitor = self.admit_visitor(caller, target).await?;
        if request.uri.path() == REFUSED_PATH {
            // Another tab has signed in meanwhile.
            return Ok(page::redirect("/"));
        }
        connection.register_caller(&visitor.caller, &self.connections).map_err(problem)?;
        Ok(Box::pin(port.previews.serve(&visitor, &site, request, Proxy::body(body))).await)
    }

    fn signer(&self, target: Target) -> Result<Signer, Problem> {
        let now = self.api.clock.now();
        self.api.raft.read(|state| Signer::from_state(state, target, now)).ok_or_else(|| {
            Problem::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "this node is still joining the cluster",
                "reload the page",
            )
        })
    }

    /// The holder of the device or token with this hash, while it is valid.
    fn holder_of(&self, credential: SpkiHash) -> Option<Caller> {
        let now = self.api.clock.now();
        self.api.raft.read(|state| {
            let record = state.key(&credential).filter(|record| !record.is_suspended(state))?;
            let time_left =
                Duration::from_millis(record.valid_bearer(now)?.expires_at.0.saturating_sub(now.0));
            Some(Caller {
                peer: Peer { actor: record.identity.clone(), spki: credential },
                auth_method: AuthMethod::Device,
                valid_until: Some(Instant::now() + time_left),
            })
        })
    }

    /// Checks that the caller may open the preview.
    async fn admit_visitor(&self, caller: Caller, target: Target) -> Result<Visitor, Problem> {
        let authorized = self.api.authorize(&caller.peer, "open_preview").await.map_err(problem)?;
        let visitor = Visitor { web: self.clone(), caller, authorized, target };
        visitor.check_access()?;
        Ok(visitor)
    }
}

#[derive(Clone)]
struct Visitor {
    web: Web,
    caller: Caller,
    authorized: Authorized<Operate>,
    target: Target,
}

impl Visitor {
    fn check_access(&self) -> Result<(), Problem> {
        self.web.check_credential_still_valid(&self.caller).map_err(problem)?;
        self.web.api.check_preview_access(&self.authorized, self.target.session).map_err(problem)
    }
}

impl Cluster for Visitor {
    async fn open(&self, request: OpenPreviewRequest) -> Result<Preview, Problem> {
        Box::pin(self.web.api.open_preview(self.authorized.clone(), request)).await.map_err(problem)
    }

    async fn connect(&self, endpoint: Endpoint) -> Result<Tunnel, Problem> {
        let (input, requests) = Tunnel::requests(endpoint);
        let output =
            Box::pin(self.web.api.tunnel(self.authorized.clone(), requests)).await.map_err(problem)?;
        Ok(Tunnel { input, output: output.map_err(problem).boxed() })
    }

    fn access_ended(&self) -> BoxFuture<'static, ()> {
        let visitor = self.clone();
        Box::pin(async move {
            let stop = visitor.web.tasks.cancellation_token();
            while stop.run_until_cancelled(tokio::time::sleep(ACCESS_CHECK_INTERVAL)).await.is_some()
                && visitor.check_access().is_ok()
            {}
        })
    }
}
