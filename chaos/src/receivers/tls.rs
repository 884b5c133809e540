//! A proxy that adds TLS in front of one of the fake notification services, with a certificate for 127.0.0.1 from a private CA.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;

use super::server;
use crate::services::Authority;

/// A running proxy. It ends with the test's process.
#[derive(Debug)]
pub struct TlsProxy {
    pub port: u16,
}

impl TlsProxy {
    /// Starts a proxy that speaks TLS from the first byte, as `https://` and `smtps://` do.
    #[must_use]
    pub fn implicit(authority: &Authority, service_url: &str) -> Self {
        Self::start(authority, service_url, false)
    }

    /// Starts a proxy for a mail server that begins in plain SMTP and switches to TLS at the command STARTTLS.
    #[must_use]
    pub fn starttls(authority: &Authority, service_url: &str) -> Self {
        Self::start(authority, service_url, true)
    }

    fn start(authority: &Authority, service_url: &str, starttls: bool) -> Self {
        let service_url: reqwest::Url = service_url.parse().expect("a URL");
        let (service_port, acceptor) = (service_url.port().expect("a port"), acceptor(authority));
        Self { port: server::accept(move |client| drop(forward(client, &acceptor, service_port, starttls))) }
    }
}

fn acceptor(authority: &Authority) -> TlsAcceptor {
    let certificate = CertificateDer::from_pem_file(authority.path("v3.crt")).expect("a certificate");
    let key = PrivateKeyDer::from_pem_file(authority.path("server.key")).expect("a key");
    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(vec![certificate], key));
    Arc::new(config.expect("a TLS configuration")).into()
}

fn forward(client: TcpStream, acceptor: &TlsAcceptor, service_port: u16, starttls: bool) -> io::Result<()> {
    let service = TcpStream::connect((Ipv4Addr::LOCALHOST, service_port))?;
    if starttls {
        // SMTP has no second greeting after the handshake, so the mail server's greeting is passed on now.
        (&client).write_all(read_line(&service)?.as_bytes())?;
        let replies = [("EHLO", "250-hello\r\n250 STARTTLS\r\n"), ("STARTTLS", "220 ready\r\n")];
        for (command, reply) in replies {
            if !read_line(&client)?.starts_with(command) {
                return (&client).write_all(b"530 use STARTTLS first\r\n");
            }
            (&client).write_all(reply.as_bytes())?;
        }
    }
    client.set_nonblocking(true)?;
    service.set_nonblocking(true)?;
    tokio::runtime::Builder::new_current_thread().enable_io().build()?.block_on(async {
        let mut client = acceptor.accept(tokio::net::TcpStream::from_std(client)?).await?;
        let mut service = tokio::net::TcpStream::from_std(service)?;
        tokio::io::copy_bidirectional(&mut client, &mut service).await.map(drop)
    })
}

/// The buffer may be dropped after one line, since an SMTP peer waits for a reply before it sends more.
fn read_line(stream: &TcpStream) -> io::Result<String> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    Ok(line)
}
