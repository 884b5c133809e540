//! Sends notifications as plain-text e-mail over SMTP.

use std::net::SocketAddr;

use lettre::message::Mailbox;
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{CertificateStore, Tls, TlsParameters};
use lettre::{Address, AsyncSmtpTransport, AsyncTransport, Tokio1Executor};
use stratavore_model::Rejected;
use stratavore_model::channel::{Destination, Priority};
use stratavore_proto::v1::AddChannelRequest;
use url::Url;

use crate::notify::address;
use crate::notify::http::{ServiceError, TIMEOUT};
use crate::notify::message::Message;

/// The URL query that turns TLS off, for a server that does not support it.
const WITHOUT_TLS: &str = "tls=none";

/// Checks the settings of a new e-mail channel. `url` names the mail server, `from` is the sender's address, and the request's `token`
/// is the SMTP password.
pub(in crate::notify) fn check(url: &Url, request: &AddChannelRequest, from: &str) -> Result<(), Rejected> {
    for (field, address) in [("to", request.to.as_str()), ("from", from)] {
        if address.parse::<Address>().is_err() {
            let message = format!("{field} is not an e-mail address");
            return Err(Rejected::bad_argument(field, message, "give one, like you@example.org"));
        }
    }
    let is_plain = url.scheme() == "smtp" && url.query() == Some(WITHOUT_TLS);
    if !url.username().is_empty() || url.password().is_some() || (url.query().is_some() && !is_plain) {
        let next = format!("write it like smtps://HOST, smtp://HOST:587 or smtp://HOST:25?{WITHOUT_TLS}");
        return Err(Rejected::bad_argument(
            "url",
            "the mail server's URL has a login or an unknown option",
            next,
        ));
    }
    if request.login.is_empty() != request.token.is_empty() {
        return Err(Rejected::bad_argument(
            "login",
            "a login and a password go together",
            "give both or neither",
        ));
    }
    Ok(())
}

/// Builds the mail. Returns `None` if that fails, as for an address that cannot be parsed.
fn compose(destination: &Destination, message: &Message) -> Option<lettre::Message> {
    let header = |name, value: &str| HeaderValue::new(HeaderName::new_from_ascii_str(name), value.into());
    let importance = match message.priority {
        Priority::Min | Priority::Low => "low",
        Priority::Default => "normal",
        Priority::High | Priority::Urgent => "high",
    };
    let from: Address = destination.from.parse().ok()?;
    // The link comes before the text that the coding agent wrote, since that text could contain a fake link.
    let link = message.link.as_ref().map(|link| format!("See the question and answer:\n{link}\n\n"));
    lettre::Message::builder()
        .message_id(Some(format!("<{}@{}>", message.id, from.domain())))
        .from(Mailbox::new(Some("Stratavore".into()), from))
        .to(Mailbox::new(None, destination.to.parse().ok()?))
        .subject(&message.title)
        .header(ContentType::TEXT_PLAIN)
        .raw_header(header("Importance", importance))
        .raw_header(header("Auto-Submitted", "auto-generated"))
        .body(format!("{}\n\n{}{}\n", message.title, link.unwrap_or_default(), message.text()))
        .ok()
}

/// Sends the mail, trying each IP address of the mail server in turn.
pub(super) async fn send(destination: &Destination, message: &Message) -> Result<(), ServiceError> {
    let mail =
        compose(destination, message).ok_or_else(|| ServiceError::new("its addresses cannot be read"))?;
    let url = super::url(destination)?;
    // A URL puts brackets around an IPv6 address.
    let host = address::host(&url).map(|host| host.to_string().replace(['[', ']'], "")).unwrap_or_default();
    let port = url.port().unwrap_or_else(|| if url.scheme() == "smtps" { 465 } else { 587 });
    let mut outcome = Ok(());
    for server in address::resolve(&host, port).await.map_err(ServiceError::new)? {
        let transport = transport(destination, &url, &host, server).map_err(|error| explain(&error))?;
        match tokio::time::timeout(TIMEOUT, transport.send(mail.clone())).await {
            Ok(Ok(_)) => return Ok(()),
            // An SMTP status or a bad certificate is final. Trying the next address would only hide this reason.
            Ok(Err(error)) if error.status().is_some() || ServiceError::of_certificate(&error).is_some() => {
                return Err(explain(&error));
            }
            Ok(Err(error)) => outcome = Err(explain(&error)),
            Err(_) => outcome = Err(ServiceError::timed_out()),
        }
    }
    outcome
}

/// Trusts the machine's CA certificates, as HTTPS does. A machine that has none falls back to the built-in list of public CAs.
fn tls_parameters(host: &str) -> Result<TlsParameters, lettre::transport::smtp::Error> {
    TlsParameters::new(host.into()).or_else(|_| {
        TlsParameters::builder(host.into()).certificate_store(CertificateStore::WebpkiRoots).build()
    })
}

/// Builds an SMTP client for the IP address `server`. `host` is the name that the server's certificate must have.
fn transport(
    destination: &Destination,
    url: &Url,
    host: &str,
    server: SocketAddr,
) -> Result<AsyncSmtpTransport<Tokio1Executor>, lettre::transport::smtp::Error> {
    let tls = match (url.scheme(), url.query()) {
        ("smtps", _) => Tls::Wrapper(tls_parameters(host)?),
        (_, Some(WITHOUT_TLS)) => Tls::None,
        _ => Tls::Required(tls_parameters(host)?),
    };
    // This builder is called "dangerous" because it starts without TLS. TLS is set right here.
    let mut builder = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(server.ip().to_string())
        .port(server.port())
        .tls(tls);
    if !destination.login.is_empty() {
        let credentials = Credentials::new(destination.login.clone(), super::token(destination).into());
        builder = builder.credentials(credentials);
    }
    Ok(builder.build())
}

/// Describes an error without quoting the server's response. A user can name any server that the node can reach, and must not be
/// able to read its responses this way.
fn explain(error: &lettre::transport::smtp::Error) -> ServiceError {
    if let Some(failed) = ServiceError::of_certificate(error) {
        return failed;
    }
    ServiceError::new(match error.status().map(u16::from) {
        Some(code @ (530 | 534 | 535)) => format!("the server refuses the login (SMTP {code})"),
        Some(code @ ..500) => format!("the server cannot take mail at the moment (SMTP {code})"),
        Some(code) => format!("the server refuses the message (SMTP {code})"),
        None if error.is_timeout() => return ServiceError::timed_out(),
        None if error.is_client() => "the server offers no STARTTLS, or no login by password".into(),
        None => {
            "the server cannot be reached, or does not speak SMTP with the TLS that the URL asks for".into()
        }
    })
}
