//! Checks the host name and the TLS settings of the Postgres and RabbitMQ servers to which the cluster exports
//! its events. In each function, `section` is the name of the server's section in the node's configuration, for
//! use in error messages.

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use crate::history::error::HistoryError;

/// Refuses a `host` that is a URL or a connection string. The error does not include the value, since the value
/// might contain a password.
pub(crate) fn check_host(section: &str, host: &str) -> Result<(), HistoryError> {
    let is_socket = host.starts_with('/');
    // An IPv6 address has several colons.
    let has_port = host.matches(':').count() == 1;
    if is_socket || !(has_port || host.contains(['@', '/', '=', ' '])) {
        return Ok(());
    }
    Err(HistoryError::needing_operator(
        format!("{section}.host holds more than a host name or an address"),
        format!("put only the host there, and the rest in {section}.port, .user and .password"),
    ))
}

/// Reads a PEM file of CA certificates. This is done for each connection, so a new file takes effect without a restart.
pub(crate) async fn read_ca(section: &str, file: &str) -> Result<String, HistoryError> {
    let unusable_file_error = |why: String| {
        HistoryError::new(
            format!("{section}.ca_file cannot be used: {file}: {why}"),
            "set it to a PEM file that holds the CA certificate and is readable by the node's Unix user",
        )
    };
    let bytes = tokio::fs::read(file).await.map_err(|error| unusable_file_error(error.to_string()))?;
    // Some editors begin a file with a byte order mark.
    let text = String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').to_owned();
    CertificateDer::from_pem_slice(text.as_bytes())
        .map_err(|_| unusable_file_error("it holds no certificate".to_owned()))?;
    Ok(text)
}

/// If `error` says that this node rejected the certificate of `server`, returns an error that explains why.
/// This matches on the text, because the Postgres and RabbitMQ client libraries both wrap the rustls error in
/// several layers.
pub(crate) fn explain_certificate_error(section: &str, server: &str, error: &str) -> Option<HistoryError> {
    let (_, cause) = error.split_once("invalid peer certificate: ")?;
    let (why, next_step) = if cause.contains("UnsupportedCertVersion") {
        (
            "its certificate is X.509 v1",
            "give the server a v3 certificate: run `openssl x509 -req -extfile FILE`, with a subjectAltName in FILE"
                .to_owned(),
        )
    } else if cause.contains("UnknownIssuer") || cause.contains("BadSignature") {
        (
            "its certificate is from an unknown CA",
            format!("set {section}.ca_file to the certificate of that CA"),
        )
    } else if cause.contains("CaUsedAsEndEntity") {
        (
            "its certificate is that of a CA",
            "give the server a certificate with basicConstraints=CA:FALSE".to_owned(),
        )
    } else {
        (
            cause,
            format!("give the server an unexpired certificate whose subjectAltName matches {section}.host"),
        )
    };
    Some(HistoryError::new(format!("no TLS with {server}: {why}"), next_step))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_string_is_refused_without_showing_its_password() {
        for host in ["db.example", "10.0.0.1", "::1", "[fe80::1]", "/run/postgresql"] {
            assert_eq!(check_host("s", host), Ok(()));
        }
        for host in ["postgres://u:hush@db/x", "u:hush@db:1", "host=db password=hush", "u:hush"] {
            assert!(!check_host("s", host).unwrap_err().to_string().contains("hush"));
        }
    }
}
