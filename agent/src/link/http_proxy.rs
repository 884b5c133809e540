//! Opens a tunnel through an HTTP proxy with `CONNECT`. No message of this module contains the proxy's credentials.

use std::{fmt, io};

use data_encoding::BASE64;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use url::Url;

/// The port of a URL that names none.
const DEFAULT_PORT: u16 = 80;
/// The size limit of the status line and headers of the proxy's answer.
const ANSWER_BYTES_MAX: usize = 16 * 1024;

/// Why a text is not a proxy's URL. It does not quote the text, which might contain a password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidProxy {
    #[error("only http:// proxies are supported")]
    Scheme,
    #[error("it does not have the form http://[USER:PASSWORD@]HOST:PORT")]
    Form,
}

#[derive(Clone)]
pub(crate) struct HttpProxy {
    /// `HOST:PORT`.
    address: String,
    /// `USER:PASSWORD` in Base64.
    credentials: Option<String>,
}

impl fmt::Debug for HttpProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpProxy").field("address", &self.address).finish_non_exhaustive()
    }
}

impl HttpProxy {
    pub(super) fn parse(url: &str) -> Result<Self, InvalidProxy> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        if !scheme.eq_ignore_ascii_case("http") {
            return Err(InvalidProxy::Scheme);
        }
        // People paste passwords with `/` or `#` unescaped, and a URL's parser would take their beginning for the host.
        let (login, authority) = rest.rsplit_once('@').unwrap_or(("", rest));
        let url = Url::parse(&format!("http://{}", authority.trim_end_matches('/')))
            .map_err(|_| InvalidProxy::Form)?;
        let host =
            url.host_str().filter(|_| &url[url::Position::BeforePath..] == "/").ok_or(InvalidProxy::Form)?;
        let address = format!("{host}:{}", url.port().unwrap_or(DEFAULT_PORT));
        let credentials = (!login.is_empty()).then(|| {
            let (user, password) = login.split_once(':').unwrap_or((login, ""));
            BASE64.encode(&Vec::from_iter(percent_decode_str(&format!("{user}:{password}"))))
        });
        Ok(Self { address, credentials })
    }

    /// The value of the header `Proxy-Authorization`.
    pub(crate) fn authorization(&self) -> Option<String> {
        self.credentials.as_ref().map(|login| format!("Basic {login}"))
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    pub(crate) fn unreachable(&self, error: &io::Error) -> io::Error {
        self.failure(&format!("cannot be reached ({error}); check agent.http_proxy or HTTPS_PROXY"))
    }

    fn failure(&self, what: &str) -> io::Error {
        io::Error::other(format!("the HTTP proxy {} {what}", self.address))
    }

    /// Asks the proxy at the other end of `stream` to connect it to `target`. The proxy resolves the name, which this host might
    /// be unable to do.
    pub(crate) async fn open_tunnel<S>(&self, mut stream: S, target: &str) -> io::Result<S>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        // Anything else could add lines to the request.
        if !target.bytes().all(|byte| is_name_byte(byte) || b":[]".contains(&byte)) {
            return Err(io::Error::other(format!("{target:?} is not HOST:PORT")));
        }
        let authorization = self.authorization().map(|value| format!("Proxy-Authorization: {value}\r\n"));
        let request = format!(
            "CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{}\r\n",
            authorization.unwrap_or_default()
        );
        let status = exchange(&mut stream, &request).await.map_err(|error| {
            self.failure(&format!("gave no usable answer ({error}); check agent.http_proxy or HTTPS_PROXY"))
        })?;
        let advice = match status {
            200..300 => return Ok(stream),
            401 | 407 if self.credentials.is_some() => "check the user and password in the proxy's URL",
            401 | 407 => "add USER:PASSWORD@ to the proxy's URL",
            400..500 => "ask its administrator to allow CONNECT to that address and port",
            _ => "check that the node runs, and that the proxy can reach that port over TCP",
        };
        Err(self.failure(&format!("refused a tunnel to {target} with status {status}; {advice}")))
    }
}

/// Sends the request, and returns the status of the answer.
async fn exchange<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S, request: &str) -> io::Result<u16> {
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    // Byte by byte, because whatever follows the empty line belongs to the tunnel.
    while !answer.ends_with(b"\n\r\n") && !answer.ends_with(b"\n\n") {
        if answer.len() == ANSWER_BYTES_MAX {
            return Err(io::Error::other("its headers are too long"));
        }
        answer.push(stream.read_u8().await?);
    }
    let text = String::from_utf8_lossy(&answer);
    let status = text.strip_prefix("HTTP/1.").and_then(|rest| rest.split_whitespace().nth(1)?.parse().ok());
    status.ok_or_else(|| io::Error::other("it is not HTTP"))
}

/// Splits `HOST`, `HOST:PORT`, `IPV6`, `[IPV6]` or `[IPV6]:PORT` into the host, without brackets, and the port.
pub(crate) fn split_port(address: &str) -> (&str, Option<&str>) {
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, Some(port)),
        _ => (address, None),
    };
    (host.trim_matches(['[', ']']), port)
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b".-_".contains(&byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the request, and either the first bytes of the tunnel or the error.
    async fn tunnel(url: &str, target: &str, answer: &str) -> (String, Result<String, String>) {
        let (near, mut far) = tokio::io::duplex(2 * ANSWER_BYTES_MAX);
        far.write_all(answer.as_bytes()).await.unwrap();
        far.shutdown().await.unwrap();
        let proxy = HttpProxy::parse(url).unwrap();
        let result = match proxy.open_tunnel(near, target).await {
            Ok(mut stream) => {
                let mut rest = String::new();
                stream.read_to_string(&mut rest).await.unwrap();
                Ok(rest)
            }
            Err(error) => Err(error.to_string()),
        };
        let mut request = String::new();
        far.read_to_string(&mut request).await.unwrap();
        (request, result)
    }

    #[test]
    fn urls_are_parsed() {
        let address = |url: &str| HttpProxy::parse(url).map(|proxy| proxy.address);
        assert_eq!(address("HTTP://proxy.example:3128/").unwrap(), "proxy.example:3128");
        assert_eq!(address("proxy.example").unwrap(), "proxy.example:80");
        assert_eq!(address("http://a:p@ss@[fd00::1]:8080").unwrap(), "[fd00::1]:8080");
        assert_eq!(address("https://proxy.example"), Err(InvalidProxy::Scheme));
        for bad in ["http://", "http://a:b", "http://a:1/path", "http://a b:1", "http://user:secret@"] {
            assert_eq!(address(bad), Err(InvalidProxy::Form), "{bad}");
        }
        let login = HttpProxy::parse("a%40b:c/#%zz%@proxy").unwrap().credentials;
        assert_eq!(login, Some(BASE64.encode(b"a@b:c/#%zz%")));
    }

    #[tokio::test]
    async fn the_request_has_the_name_and_the_credentials_and_the_tunnel_loses_no_byte() {
        let (request, result) =
            tunnel("http://ann:p%40ss@proxy:1", "node:7", "HTTP/1.0 200 OK\r\nVia: x\r\n\r\nfirst").await;
        assert_eq!(
            request,
            "CONNECT node:7 HTTP/1.1\r\nHost: node:7\r\nProxy-Authorization: Basic YW5uOnBAc3M=\r\n\r\n"
        );
        assert_eq!(result.unwrap(), "first");
    }

    #[tokio::test]
    async fn failures_say_why_and_show_no_credentials() {
        let (url, endless) = ("http://ann:hunter2@proxy:1", "x".repeat(ANSWER_BYTES_MAX + 1));
        for (answer, words) in [
            ("HTTP/1.1 407 hunter2\r\n\r\n", "user and password"),
            ("HTTP/1.1 403 Forbidden\r\n\r\n", "allow CONNECT"),
            ("HTTP/1.1 502 Bad Gateway\n\n", "status 502"),
            ("SSH-2.0\r\n\r\n", "not HTTP"),
            ("HTTP/1.1 200", "no usable answer"),
            (endless.as_str(), "too long"),
        ] {
            let error = tunnel(url, "node:7", answer).await.1.unwrap_err();
            assert!(error.contains(words) && !error.contains("hunter2"), "{error}");
        }
        assert_eq!(
            format!("{:?}", HttpProxy::parse(url).unwrap()),
            r#"HttpProxy { address: "proxy:1", .. }"#
        );
        let (request, result) = tunnel(url, "node:7\r\nX: y", "").await;
        assert!(request.is_empty() && result.is_err());
    }
}
