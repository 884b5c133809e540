//! The servers of a preview share its origin. The first has every path, and each other one is under `/.servers/NAME`.

use stratavore_proto::PREVIEW_SERVERS_PATH;
use stratavore_proto::v1::Preview;

const LOOPBACK_NAMES: [&str; 4] = ["localhost", "127.0.0.1", "0.0.0.0", "[::1]"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Server {
    pub(crate) name: Option<String>,
    host: String,
    pub(crate) port: u32,
    /// What stands before its paths in the browser.
    pub(crate) prefix: String,
}

impl Server {
    /// The value of `Host` in its requests.
    pub(crate) fn authority(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

/// What follows `start` in `url`, if `start` ends with a whole host or path segment there.
pub(crate) fn after<'a>(url: &'a str, start: &str) -> Option<&'a str> {
    url.strip_prefix(start).filter(|rest| rest.is_empty() || rest.starts_with(['/', '?', '#']))
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Servers {
    first: Server,
    others: Vec<Server>,
}

impl Servers {
    pub(crate) fn of(preview: &Preview) -> Self {
        let first = Server {
            name: None,
            host: preview.host.as_deref().unwrap_or("localhost").into(),
            port: preview.port,
            prefix: String::new(),
        };
        let others = preview.servers.iter().skip(1).map(|server| Server {
            name: server.name.clone(),
            host: server.host.clone(),
            port: server.port,
            prefix: format!("{PREVIEW_SERVERS_PATH}{}", server.name()),
        });
        Self { first, others: others.collect() }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Server> {
        std::iter::once(&self.first).chain(&self.others)
    }

    /// The server for a path and query of the browser, and the path and query that it gets.
    pub(crate) fn route(&self, path: &str) -> (&Server, String) {
        let named = self.others.iter().find_map(|server| Some((server, after(path, &server.prefix)?)));
        match named {
            Some((server, rest)) if rest.starts_with('/') => (server, rest.into()),
            Some((server, rest)) => (server, format!("/{rest}")),
            None => (&self.first, path.into()),
        }
    }

    /// The browser's path for an absolute URL, if that is the address of one of the servers.
    pub(crate) fn path_of(&self, url: &str) -> Option<String> {
        let address = url.trim_start_matches("http:").trim_start_matches("https:");
        self.iter().find_map(|server| {
            let mut hosts = LOOPBACK_NAMES.into_iter().chain([server.host.as_str()]);
            let rest = hosts.find_map(|host| after(address, &format!("//{host}:{}", server.port)))?;
            Some(format!("{}{rest}", server.prefix))
        })
    }
}
