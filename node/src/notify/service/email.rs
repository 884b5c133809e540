//! Sends notifications as plain-text e-mail over SMTP.

use std::net::SocketAddr;

use lettre::message::Mailbox;
use lettre::message::header::{ContentType, HeaderName, HeaderValue, MIME_VERSION_1_0};
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{CertificateStore, Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::{Address, AsyncSmtpTransport, AsyncTransport, Tokio1Executor};
use stratavore_model::Rejected;
use stratavore_model::inbox::channel::{Destination, Priority};
use stratavore_outbound::{Reach, parse_host, port_of};
use stratavore_proto::v1::AddChannelRequest;
use url::Url;

use crate::gate::Permit;
use crate::notify::http::{ServiceError, TIMEOUT};
use crate::notify::message::Message;

/// The URL query that turns TLS off, for a server that does not support it.
const WITHOUT_TLS: &str = "tls=none";

/// Checks the settings of a new notification channel that uses e-mail. `url` names the mail server, and `from` is the sender's
/// address. `request.login` is the SMTP user name, and `request.token` is the SMTP password.
pub(in crate::notify) fn check_settings(
    url: &Url,
    request: &AddChannelRequest,
    from: &str,
) -> Result<(), Rejected> {
    for (field, address) in [("to", request.to.as_str()), ("from", from)] {
        if address.parse::<Address>().is_err() {
            let message = format!("{field} is not an e-mail address");
            return Err(Rejected::bad_argument(field, message, "give an address such as you@example.org"));
        }
    }
    let is_without_tls = url.scheme() == "smtp" && url.query() == Some(WITHOUT_TLS);
    if !url.username().is_empty() || url.password().is_some() || (url.query().is_some() && !is_without_tls) {
        let next = format!("write it like smtps://HOST, smtp://HOST:587 or smtp://HOST:25?{WITHOUT_TLS}");
        return Err(Rejected::bad_argument(
            "url",
            "the mail server's URL contains a user name, a password or an unknown option",
            next,
        ));
    }
    if request.login.is_empty() != request.token.is_empty() {
        return Err(Rejected::bad_argument(
            "login",
            "the mail server needs both a login name and a password, or neither",
            "give both or neither",
        ));
    }
    Ok(())
}

/// Builds the mail. Returns `None` if that fails, for example because an e-mail address cannot be parsed.
fn compose(destination: &Destination, message: &Message) -> Option<lettre::Message> {
    let header = |name, value: &str| HeaderValue::new(HeaderName::new_from_ascii_str(name), value.into());
    let importance = match message.priority {
        Priority::Min | Priority::Low => "low",
        Priority::Default => "normal",
        Priority::High | Priority::Urgent => "high",
    };
    let from: Address = destination.from.parse().ok()?;
    // The link leads to the page where the user can answer a coding agent's question. It comes before `message.text()`, which the
    // coding agent wrote and which could contain a fake link.
    let link = message.link.as_ref().map(|link| format!("See the question and answer:\n{link}\n\n"));
    lettre::Message::builder()
        .message_id(Some(format!("<{}@{}>", message.id, from.domain())))
        .from(Mailbox::new(Some("Stratavore".into()), from))
        .to(Mailbox::new(None, destination.to.parse().ok()?))
        .subject(&message.title)
        .header(MIME_VERSION_1_0)
        .header(ContentType::TEXT_PLAIN)
        .raw_header(header("Importance", importance))
        .raw_header(header("Auto-Submitted", "auto-generated"))
        .body(format!("{}\n\n{}{}\n", message.title, link.unwrap_or_default(), message.text()))
        .ok()
}

/// Sends the mail, trying each IP address of the mail server in turn.
pub(super) async fn send(
    permit: Permit,
    destination: &Destination,
    reach: Reach,
    message: &Message,
) -> Result<(), ServiceError> {
    let mail = compose(destination, message)
        .ok_or_else(|| ServiceError::new("the sender's or the recipient's e-mail address is invalid"))?;
    let url = super::parse_url(destination)?;
    // A URL puts brackets around an IPv6 address.
    let host = parse_host(&url).map(|host| host.to_string().replace(['[', ']'], "")).unwrap_or_default();
    let mut outcome = Ok(());
    for address in reach.addresses(&url).await.map_err(ServiceError::new)? {
        let server = SocketAddr::new(address, port_of(&url));
        let transport = build_transport(permit, destination, &url, &host, server)
            .map_err(|error| to_service_error(&error))?;
        match tokio::time::timeout(TIMEOUT, transport.send(mail.clone())).await {
            Ok(Ok(_)) => return Ok(()),
            // Stop at an SMTP error reply or a bad certificate. An error from the next IP address would only hide this one.
            Ok(Err(error))
                if error.status().is_some() || ServiceError::from_certificate_error(&error).is_some() =>
            {
                return Err(to_service_error(&error));
            }
            Ok(Err(error)) => outcome = Err(to_service_error(&error)),
            Err(_) => outcome = Err(ServiceError::timed_out()),
        }
    }
    outcome
}

/// Returns TLS settings that trust this machine's CA certificates. If the machine has none, they trust a built-in list of public
/// CAs.
fn tls_parameters(host: &str) -> Result<TlsParameters, lettre::transport::smtp::Error> {
    TlsParameters::new(host.into()).or_else(|_| {
        TlsParameters::builder(host.into()).certificate_store(CertificateStore::WebpkiRoots).build()
    })
}

/// Builds an SMTP client for the IP address `server`. `host` is the name that the server's certificate must have.
fn build_transport(
    _: Permit,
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
    // This builder is called "dangerous" because it starts without TLS. The `.tls` call below configures it.
    let mut builder = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(server.ip().to_string())
        .port(server.port())
        .tls(tls);
    // Some relays refuse the default greeting, `[127.0.0.1]`, and a host name without a domain.
    if let Ok(from) = destination.from.parse::<Address>()
        && from.domain().bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte))
    {
        builder = builder.hello_name(ClientId::Domain(from.domain().into()));
    }
    if !destination.login.is_empty() {
        // The destination's token is the SMTP password.
        let credentials = Credentials::new(destination.login.clone(), super::credential(destination).into());
        builder = builder.credentials(credentials);
    }
    Ok(builder.build())
}

/// Describes an error without quoting the server's response. A user can name any server that the node can reach, and must not be
/// able to read its responses this way.
fn to_service_error(error: &lettre::transport::smtp::Error) -> ServiceError {
    if let Some(certificate_error) = ServiceError::from_certificate_error(error) {
        return certificate_error;
    }
    let status = error.status().map(u16::from);
    let reason = match status {
        Some(code @ (530 | 534 | 535)) => format!("the server refuses the login (SMTP {code})"),
        Some(code @ ..500) => format!("the server cannot take mail at the moment (SMTP {code})"),
        Some(code) => format!("the server refuses the message (SMTP {code})"),
        None if error.is_timeout() => return ServiceError::timed_out(),
        None if error.is_client() => "the server offers no STARTTLS, or no login by password".into(),
        None => {
            "the server cannot be reached, or does not speak SMTP with the TLS that the URL asks for".into()
        }
    };
    ServiceError {
        status: status.filter(|_| !blames_mailbox(&error.to_string())),
        ..ServiceError::new(reason)
    }
}

/// Whether the reply's enhanced status code (RFC 3463) says that an address is wrong, or that the mailbox is disabled or full.
fn blames_mailbox(reply: &str) -> bool {
    reply.split_whitespace().any(|word| word.starts_with("5.1.") || ["5.2.1", "5.2.2"].contains(&word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_or_unknown_mailbox_is_not_the_fault_of_a_message() {
        for (reply, expected) in [
            ("permanent error (550): 5.1.1 user unknown", true),
            ("permanent error (550): 5.2.1 account disabled", true),
            ("permanent error (552): 5.2.2 mailbox full", true),
            ("permanent error (552): 5.3.4 message too big", false),
            ("permanent error (554): 5.7.1 looks like spam", false),
            ("permanent error (554): rejected", false),
        ] {
            assert_eq!(blames_mailbox(reply), expected, "{reply}");
        }
    }
}
