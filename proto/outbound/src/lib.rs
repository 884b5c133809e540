//! The HTTP client with which nodes and the command line call other systems.
//!
//! Loopback is reached directly. Everything else follows `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`. The trusted CAs are
//! the machine's, or those of `SSL_CERT_FILE` and `SSL_CERT_DIR`.

mod reach;

use reqwest::{Client, ClientBuilder};
use url::{Host, Url};

pub use reach::{AddressError, AddressRule, Reach, parse_host, port_of};

/// Which requests may go through the environment's proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proxied {
    All,
    /// For sign-ins, whose tokens a proxy could read in plain HTTP.
    HttpsOnly,
}

/// A client for the server of `url`. It follows no redirect, which could take secrets elsewhere or turn a write into a read.
pub fn client_for(url: &Url, proxied: Proxied) -> ClientBuilder {
    let is_plain = url.scheme() == "http";
    let mut builder = Client::builder()
        .user_agent(concat!("stratavore/", env!("CARGO_PKG_VERSION")))
        .redirect(reqwest::redirect::Policy::none());
    if is_plain {
        // It then works on a system that has no certificates.
        builder = builder.tls_certs_only([]);
    }
    if is_loopback(url) || (is_plain && proxied == Proxied::HttpsOnly) { builder.no_proxy() } else { builder }
}

#[must_use]
pub fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        host => host == Some(Host::Domain("localhost")),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, TcpListener};
    use std::process::Command;
    use std::sync::mpsc::{SyncSender, sync_channel};

    use super::*;

    /// Reports `name` for each connection, and then closes that.
    fn serve(name: &'static str, reached: SyncSender<&'static str>) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || listener.incoming().try_for_each(|_stream| reached.send(name)));
        address
    }

    /// Each request is made by a child process, which has its own environment.
    #[test]
    fn the_url_and_the_environment_choose_the_proxy() {
        if let Ok(case) = std::env::var("PROXY_CASE") {
            let (url, proxied) = case.split_once(' ').unwrap();
            let proxied = if proxied == "All" { Proxied::All } else { Proxied::HttpsOnly };
            let builder = client_for(&url.parse().unwrap(), proxied)
                .tls_certs_only([])
                .resolve("git.corp.invalid", ([127, 0, 0, 1], 0).into());
            reqwest::blocking::ClientBuilder::from(builder).build().unwrap().get(url).send().unwrap_err();
            return;
        }
        let (sender, reached) = sync_channel(8);
        let [server, http, https] = ["server", "http", "https"].map(|name| serve(name, sender.clone()));
        for (origin, proxied, no_proxy, expected) in [
            ("https://git.corp.invalid", Proxied::All, "", "https"),
            ("https://git.corp.invalid", Proxied::HttpsOnly, "other.invalid", "https"),
            ("https://git.corp.invalid", Proxied::All, "other.invalid, .corp.invalid", "server"),
            ("http://git.corp.invalid", Proxied::All, "", "http"),
            ("http://git.corp.invalid", Proxied::HttpsOnly, "", "server"),
            ("https://127.0.0.1", Proxied::HttpsOnly, "", "server"),
            ("http://127.0.0.1", Proxied::All, "", "server"),
        ] {
            let output = Command::new(std::env::current_exe().unwrap())
                .arg("the_url_and_the_environment_choose_the_proxy")
                .env("PROXY_CASE", format!("{origin}:{} {proxied:?}", server.port()))
                .env("HTTP_PROXY", format!("http://{http}"))
                .env("HTTPS_PROXY", format!("http://{https}"))
                .env("NO_PROXY", no_proxy)
                .output()
                .unwrap();
            assert!(output.status.success(), "{output:?}");
            assert_eq!(Vec::from_iter(reached.try_iter()), [expected], "{origin} {proxied:?} {no_proxy}");
        }
    }
}
