//! Carries the bytes of a tunnel. One address serves many sites, so the name in a TLS hello must be the one that was allowed.

use std::io;
use std::net::IpAddr;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::rules::Target;
use super::{Direction, Egress, splice};

pub(super) const TLS_HANDSHAKE_RECORD: u8 = 22;
const TLS_PORT: u16 = 443;
/// A fatal alert "access denied".
pub(super) const TLS_REFUSAL: [u8; 7] = [21, 3, 3, 0, 2, 2, 49];
const HELLO_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, PartialEq, Eq)]
enum Opening {
    Incomplete,
    Accepted,
    Refused(&'static str),
}

fn judge_opening(mut bytes: &[u8], target: &Target) -> Opening {
    match bytes.first() {
        None => return Opening::Incomplete,
        Some(&TLS_HANDSHAKE_RECORD) if bytes.len() <= HELLO_BYTES_MAX => {}
        Some(first) if *first == TLS_HANDSHAKE_RECORD || target.port == TLS_PORT => {
            return Opening::Refused("no TLS hello");
        }
        Some(_) => return Opening::Accepted,
    }
    let mut acceptor = rustls::server::Acceptor::default();
    while !bytes.is_empty() && acceptor.read_tls(&mut bytes).is_ok() {
        match acceptor.accept() {
            Ok(None) => {}
            Ok(Some(accepted)) => {
                let is_target = |name: &str| name.trim_end_matches('.').eq_ignore_ascii_case(&target.host);
                let is_right = accepted
                    .client_hello()
                    .server_name()
                    .map_or_else(|| target.host.parse::<IpAddr>().is_ok(), is_target);
                return if is_right { Opening::Accepted } else { Opening::Refused("another name in TLS") };
            }
            Err(_) => return Opening::Refused("no TLS hello"),
        }
    }
    Opening::Incomplete
}

impl Egress {
    /// `early` is what the client has sent right after its request.
    pub(super) async fn tunnel(
        &self,
        target: &Target,
        (mut inside, early): (TcpStream, Bytes),
        mut outside: TcpStream,
    ) -> io::Result<()> {
        let (mut opening, count) =
            (early.to_vec(), |direction: Direction, bytes| self.count(target, direction.traffic(bytes)));
        loop {
            match judge_opening(&opening, target) {
                Opening::Accepted => break,
                Opening::Refused(reason) => {
                    self.count_refusal(target, reason);
                    return inside.write_all(&TLS_REFUSAL).await;
                }
                Opening::Incomplete => {}
            }
            let mut greeting = Vec::new();
            tokio::select! {
                read = inside.read_buf(&mut opening) => if read? == 0 {
                    // A client that only listens can still get the rest.
                    outside.shutdown().await?;
                    return splice::one_way(&outside, &inside, |bytes| count(Direction::Received, bytes)).await;
                },
                read = outside.read_buf(&mut greeting) => match read? {
                    0 => return Ok(()),
                    bytes => inside.write_all(&greeting).await.map(|()| count(Direction::Received, bytes))?,
                },
            }
            opening.reserve(4096);
        }
        outside.write_all(&opening).await?;
        count(Direction::Sent, std::mem::take(&mut opening).len());
        splice::both_ways(&inside, &outside, count).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn hello(name: &'static str) -> Vec<u8> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap();
        let config = builder.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth();
        let (mut client, mut bytes) =
            (rustls::ClientConnection::new(config.into(), name.try_into().unwrap()).unwrap(), Vec::new());
        client.write_tls(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn x3_a_tls_hello_must_name_the_host_that_was_allowed() {
        let target = |host: &str, port| Target { host: host.into(), port };
        let (web, own) = (target("a.test", 443), hello("a.test"));
        assert_eq!(judge_opening(&own, &web), Opening::Accepted);
        assert!((0..own.len()).all(|length| judge_opening(&own[..length], &web) == Opening::Incomplete));
        for refused in
            [&hello("b.test")[..], &hello("192.0.2.1"), b"GET / HTTP/1.1\r\n", &[22, 3, 1, 0, 4, 9, 0, 0, 0]]
        {
            assert!(matches!(judge_opening(refused, &web), Opening::Refused(_)));
        }
        assert!(matches!(judge_opening(&hello("b.test"), &target("a.test", 8443)), Opening::Refused(_)));
        assert_eq!(judge_opening(&hello("192.0.2.1"), &target("192.0.2.1", 443)), Opening::Accepted);
        assert_eq!(judge_opening(b"SSH-2.0-x\r\n", &target("a.test", 22)), Opening::Accepted);
    }
}
