//! Why the egress proxy does not pass something on.

use std::net::IpAddr;

use http::{Response, StatusCode};

use super::rules::Target;
use super::{Body, full_response};

/// Its text is for the program and its model: what was refused, and how to allow it.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "the proxy takes CONNECT NAME:PORT and http:// URLs, with a plain name of at most 180 characters"
    )]
    Malformed,
    #[error("{0} is refused, because the host cannot store this sandbox's list; is its disk full?")]
    NoList(Target),
    #[error(
        "{target} is refused, because this sandbox has no network; a person can run `stratavore projects set {project} --network listed`"
    )]
    NoNetwork { target: Target, project: String },
    #[error(
        "{target} is not on this sandbox's list. {why}; a person can run `stratavore projects set {project} --allow {target}`"
    )]
    NotListed { target: Target, project: String, why: NoConsent },
    #[error(
        "{target} has the address {address}, which is not public; the host's operator can list it in the setting agent.egress_private"
    )]
    PrivateAddress { target: Target, address: IpAddr },
    #[error("{target} cannot be reached: {cause}")]
    Unreachable { target: Target, cause: String },
    #[error("{0} is this sandbox itself, and nothing listens on that port")]
    NoOwnServer(Target),

    #[error(
        "{url} is not one of the session's repositories, so it gets no token; a person can run `stratavore projects set {project} --remote {url}`, and start the session again"
    )]
    UnknownRepository { url: String, project: String },
    #[error("a sandbox can only fetch and push, and takes no locks of Git LFS")]
    NotGit,
    #[error("the push is signed, or cannot be read")]
    UnreadablePush,
    #[error("the session does not run on this host any more")]
    SessionOver,
    #[error("this transfer of Git LFS has expired; try again")]
    UnknownTransfer,
    /// The server's own words are not passed on, since they might quote the token.
    #[error("{url} answers {status}; {advice}")]
    GitServer { url: String, status: StatusCode, advice: &'static str },
}

/// Why no person has allowed a host that is not listed.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoConsent {
    #[error("A person has denied it")]
    Denied,
    #[error("The request was denied ({0})")]
    DeniedBecause(String),
    #[error("A resting session asks nobody")]
    Resting,
    #[error(
        "This was taken for the coding agent's own fetch of announcements, so try again to have a person asked"
    )]
    Announcements,
    #[error("Nobody can be asked while the host cannot write to its disk")]
    FullDisk,
    #[error("The question waits in `stratavore inbox`, so try again later")]
    Unanswered,
    #[error("Too many questions wait in `stratavore inbox`")]
    TooManyQuestions,
}

impl NoConsent {
    pub(super) const fn reason(&self) -> &'static str {
        match self {
            Self::Denied | Self::DeniedBecause(_) => "denied",
            Self::Resting | Self::TooManyQuestions => "not listed",
            Self::Announcements | Self::FullDisk => "not asked",
            Self::Unanswered => "not answered",
        }
    }
}

impl Refusal {
    pub(super) fn unreachable(target: &Target, cause: impl std::fmt::Display) -> Self {
        Self::Unreachable { target: target.clone(), cause: cause.to_string() }
    }

    /// A few words for the record. `None` if no rule forbids the request.
    pub(super) const fn reason(&self) -> Option<&'static str> {
        match self {
            Self::NoList(_) => Some("no list"),
            Self::NoNetwork { .. } => Some("no network"),
            Self::NotListed { why, .. } => Some(why.reason()),
            Self::PrivateAddress { .. } => Some(stratavore_proto::PRIVATE_ADDRESS_REASON),
            Self::UnknownRepository { .. } => Some("other repository"),
            Self::NotGit => Some("not git"),
            Self::UnreadablePush | Self::SessionOver => Some("push refused"),
            Self::Malformed
            | Self::Unreachable { .. }
            | Self::NoOwnServer(_)
            | Self::UnknownTransfer
            | Self::GitServer { .. } => None,
        }
    }

    pub(super) const fn status(&self) -> StatusCode {
        match (self, self.reason()) {
            (Self::Malformed, _) => StatusCode::BAD_REQUEST,
            (_, Some(_)) => StatusCode::FORBIDDEN,
            (_, None) => StatusCode::BAD_GATEWAY,
        }
    }

    /// Few programs show the body of a refused tunnel, so the status line has the message too.
    pub(super) fn to_response(&self) -> Response<Body> {
        let message = format!("Stratavore: {self}");
        let mut response = full_response(self.status(), "text/plain; charset=utf-8", format!("{message}\n"));
        let line = message.replace(|c: char| !c.is_ascii_graphic(), " ");
        if let Ok(phrase) = hyper::ext::ReasonPhrase::try_from(line) {
            response.extensions_mut().insert(phrase);
        }
        response
    }
}
