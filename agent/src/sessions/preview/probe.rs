//! Asks a preview's server for its first page, and finds the ports that are open.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::Duration;

use stratavore_settings::project::PreviewServer;
use url::{Position, Url};

use crate::isolation::start_log::Answer;

const REDIRECTS_MAX: usize = 5;
const HEAD_BYTES_MAX: u64 = 1 << 16;
const BODY_BYTES_MAX: u64 = 1 << 20;
const DRAIN_TIMEOUT: Duration = Duration::from_millis(25);

/// `None` while the server does not answer. Any status counts, because the reviewer should see its own error page.
pub(super) fn ask(server: &PreviewServer, timeout: Duration) -> Option<Answer> {
    let (host, status) = accepted_host(server, |host| final_status(host, server.port, timeout))?;
    Some(Answer { name: server.name.clone(), port: server.port, host: host.into(), status })
}

fn accepted_host(server: &PreviewServer, status_of: impl Fn(&str) -> Option<u16>) -> Option<(&str, u16)> {
    const ADDRESS: &str = "127.0.0.1";
    // Django refuses an unknown host with 400, and Vite and Rails with 403.
    let is_refusal = |status| matches!(status, 400 | 403);
    let host = server.host.as_deref().unwrap_or("localhost");
    let status = status_of(host)?;
    let by_address = (is_refusal(status) && server.host.is_none()).then(|| status_of(ADDRESS)).flatten();
    Some(by_address.filter(|status| !is_refusal(*status)).map_or((host, status), |status| (ADDRESS, status)))
}

/// Follows redirects within the server, because a login page is often the first to need the database.
fn final_status(host: &str, port: u16, timeout: Duration) -> Option<u16> {
    let mut url = Url::parse(&format!("http://{host}:{port}/")).ok()?;
    let (mut status, mut location) = request(&url, port, timeout)?;
    for _ in 0..REDIRECTS_MAX {
        let next = location.filter(|_| (300..400).contains(&status)).and_then(|to| url.join(&to).ok());
        let Some(next) = next.filter(|next| next.origin() == url.origin()) else { break };
        url = next;
        let Some(answer) = request(&url, port, timeout) else { break };
        (status, location) = answer;
    }
    Some(status)
}

/// Returns the status and the `Location` header.
fn request(url: &Url, port: u16, timeout: Duration) -> Option<(u16, Option<String>)> {
    let loopback: [SocketAddr; 2] = [(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()];
    let mut stream = TcpStream::connect(&loopback[..]).ok()?;
    stream.set_read_timeout(Some(timeout)).ok()?;
    let path = &url[Position::BeforePath..Position::AfterQuery];
    let host = url.host_str()?;
    let head = format!(
        "GET {path} HTTP/1.1\r\nHost: {host}:{port}\r\nAccept: text/html, */*\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).ok()?;
    let mut lines = BufReader::new((&stream).take(HEAD_BYTES_MAX)).lines().map_while(Result::ok);
    let status = lines.next()?.strip_prefix("HTTP/")?.split(' ').nth(1)?.parse().ok()?;
    let location = lines.take_while(|line| !line.is_empty()).find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("location").then(|| value.trim().to_owned())
    });
    // Some servers log a traceback if the rest is not read.
    stream.set_read_timeout(Some(DRAIN_TIMEOUT)).ok()?;
    io::copy(&mut stream.take(BODY_BYTES_MAX), &mut io::sink()).ok();
    Some((status, location))
}

/// The TCP ports that are open in this network namespace.
pub(super) fn listening_ports() -> BTreeSet<u16> {
    const LISTEN: &str = "0A";
    let port_of = |line: &str| {
        let mut columns = line.split_whitespace();
        let (_, port) = columns.nth(1)?.rsplit_once(':')?;
        u16::from_str_radix(port, 16).ok().filter(|_| columns.nth(1) == Some(LISTEN))
    };
    let tables =
        ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| std::fs::read_to_string(path).unwrap_or_default());
    tables.iter().flat_map(|table| table.lines()).filter_map(port_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_replaces_only_a_refused_default_host() {
        for (configured, by_name, by_address, expected) in [
            (None, None, 200, None),
            (None, Some(500), 200, Some(("localhost", 500))),
            (None, Some(400), 302, Some(("127.0.0.1", 302))),
            (None, Some(403), 403, Some(("localhost", 403))),
            (Some("shop.test"), Some(403), 200, Some(("shop.test", 403))),
        ] {
            let server = PreviewServer { host: configured.map(Into::into), ..Default::default() };
            let status_of = |host: &str| if host == "127.0.0.1" { Some(by_address) } else { by_name };
            assert_eq!(accepted_host(&server, status_of), expected);
        }
    }
}
