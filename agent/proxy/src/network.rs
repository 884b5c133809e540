//! How the proxy reaches a provider: as the runner would have, through its HTTP proxy and with its certificates.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use reqwest::{Client, NoProxy, Proxy};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};
use rustls_platform_verifier::Verifier;

use crate::route::{Variables, non_empty_value};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// A little longer than the ten minutes that providers allow themselves for a non-streaming response.
const READ_TIMEOUT: Duration = Duration::from_secs(630);

/// The network settings with which the runner would have reached the provider without the model proxy.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(crate) struct Network {
    /// The URL of an HTTP proxy, as in `HTTPS_PROXY`.
    #[prost(string, tag = "1")]
    pub(crate) proxy: String,
    #[prost(string, tag = "2")]
    pub(crate) no_proxy: String,
    #[prost(string, tag = "3")]
    pub(crate) ca_file: String,
    /// Whether the provider's URL uses TLS.
    #[prost(bool, tag = "4")]
    pub(crate) tls: bool,
    /// The content of the CA file. It replaces `ca_file` if the runner runs as a separate Unix user. Given only a path, the model
    /// proxy could be made to open a file that the runner is not allowed to read.
    #[prost(bytes = "vec", tag = "5")]
    pub(crate) ca_bundle: Vec<u8>,
}

impl Network {
    pub(crate) fn from_env(env: &Variables, url: &str) -> Self {
        let first_set = |names: &[&str]| {
            let found = names.iter().find_map(|name| {
                non_empty_value(env, &name.to_lowercase()).or_else(|| non_empty_value(env, name))
            });
            found.unwrap_or_default().to_owned()
        };
        let tls = !url.starts_with("http://");
        Self {
            // `HTTPS_PROXY` is skipped for a URL without TLS.
            proxy: first_set(&["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY"][usize::from(!tls)..]),
            no_proxy: first_set(&["NO_PROXY"]),
            ca_file: first_set(&["NODE_EXTRA_CA_CERTS", "SSL_CERT_FILE"]),
            tls,
            ca_bundle: Vec::new(),
        }
    }

    /// Claude Code also separates the entries of `NO_PROXY` by blanks, and lets them name a port. The HTTP client does neither.
    pub(crate) fn for_url(self, url: &str) -> Self {
        let port = reqwest::Url::parse(url).ok().and_then(|url| url.port_or_known_default());
        let entries =
            self.no_proxy.split(|c: char| c == ',' || c.is_whitespace()).filter(|entry| !entry.is_empty());
        let hosts = entries.filter_map(|entry| match entry.rsplit_once(':') {
            // The colons of an IPv6 address name no port.
            Some((host, number)) if !host.contains(':') || host.ends_with(']') => {
                (number.parse().ok() == port).then_some(host)
            }
            _ => Some(entry),
        });
        let hosts: Vec<_> =
            hosts.map(|host| host.strip_prefix("*.").unwrap_or(host).trim_matches(['[', ']'])).collect();
        // The client's own `*` does not cover addresses.
        let proxy = if hosts.contains(&"*") { String::new() } else { self.proxy.clone() };
        Self { no_proxy: hosts.join(",").to_lowercase(), proxy, ..self }
    }

    /// Builds the HTTP client. It follows no redirects, because a redirect would send the API key elsewhere. It makes no retries,
    /// because the proxy would not count their token usage.
    pub(crate) fn build_client(&self) -> Result<Client, String> {
        let describe = |error: reqwest::Error| stratavore_settings::format_error_chain(&error.without_url());
        let mut builder = Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .retry(reqwest::retry::never())
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(READ_TIMEOUT)
            .no_proxy();
        if !self.proxy.is_empty() {
            builder = builder.proxy(
                Proxy::all(&self.proxy).map_err(describe)?.no_proxy(NoProxy::from_string(&self.no_proxy)),
            );
        }
        // A missing CA file is not an error, because coding agents such as Claude Code also ignore a missing file.
        let ca_path = Some(std::path::Path::new(&self.ca_file)).filter(|path| path.is_file());
        let ca_file_content = ca_path.and_then(|path| std::fs::read(path).ok());
        let roots: Vec<_> =
            CertificateDer::pem_slice_iter(ca_file_content.as_ref().unwrap_or(&self.ca_bundle))
                .flatten()
                .collect();
        if !roots.is_empty() {
            builder = builder.tls_backend_preconfigured(
                trusting(roots).map_err(|error| format!("its certificates: {error}"))?,
            );
        } else if !self.tls {
            // Without TLS, the system's root certificates are not needed, so they are not loaded.
            builder = builder.tls_certs_only([]);
        }
        builder.build().map_err(describe)
    }
}

fn trusting(roots: Vec<CertificateDer<'static>>) -> Result<rustls::ClientConfig, rustls::Error> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let system = Verifier::new_with_extra_roots(roots.clone(), Arc::clone(&provider))?;
    let builder =
        rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let mut config = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ExtraRoots { system, roots }))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// Also accepts a server that shows one of the runner's root certificates itself, as `openssl req -x509` makes them.
#[derive(Debug)]
struct ExtraRoots {
    system: Verifier,
    roots: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for ExtraRoots {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.system.verify_server_cert(shown, intermediates, name, ocsp, now).or_else(|error| {
            // Its dates have been checked by then. Its names need no check, since whoever has a root's key can sign any name.
            let is_root = format!("{error:?}").contains("CaUsedAsEndEntity")
                && self.roots.iter().any(|root| root[..] == shown[..]);
            if is_root { Ok(ServerCertVerified::assertion()) } else { Err(error) }
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.system.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.system.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.system.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_is_read_with_blanks_and_ports() {
        let no_proxy = "a.invalid LocalHost:443, other:8080,*.b.invalid ::1 [::2]:443".into();
        let network = Network { no_proxy, ..Network::default() }.for_url("https://localhost/v1");
        assert_eq!(network.no_proxy, "a.invalid,localhost,b.invalid,::1,::2");
    }
}
