//! A web server that sandboxes can reach. It shows how often a step really ran, and can hold a step up.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use super::Shared;
use super::server::{self, respond};
use crate::eventually::eventually_true;
use crate::sessions::TIMEOUT;

/// It answers 200 unless a path has been given another status. Paths have no leading slash.
#[derive(Clone, Debug)]
pub struct StepServer {
    pub address: String,
    /// The paths, oldest first.
    pub requests: Shared<Vec<String>>,
    statuses: Shared<BTreeMap<String, u16>>,
}

impl StepServer {
    #[must_use]
    pub fn start() -> Self {
        let mut server =
            Self { address: String::new(), requests: Shared::default(), statuses: Shared::default() };
        // A sandbox keeps 127.0.0.1 to itself.
        let url = server.serve((Ipv4Addr::new(127, 0, 0, 2), 0).into(), |_| ());
        server.address = url.replace("http://", "");
        server
    }

    /// Serves at the same address in the network namespace of this thread too. `hear` gets each path that arrives there.
    pub fn listen_here(&self, hear: impl Fn(&str) + Send + Sync + 'static) {
        self.serve(self.address.parse().expect("the server's address"), hear);
    }

    fn serve(&self, address: SocketAddr, hear: impl Fn(&str) + Send + Sync + 'static) -> String {
        let shared = self.clone();
        server::start_at(address, move |request, stream| {
            let path = request.path.trim_start_matches('/');
            let status = shared.statuses.lock().get(path).copied().unwrap_or(200);
            shared.requests.lock().push(path.into());
            hear(path);
            respond(stream, status, "Content-Length: 0\r\n", "");
        })
    }

    pub fn set(&self, path: &str, status: u16) {
        self.statuses.lock().insert(path.into(), status);
    }

    /// A command that waits until the path is set to 200.
    #[must_use]
    pub fn gate(&self, path: &str) -> String {
        self.set(path, 404);
        format!("until curl -sf {}/{path}; do sleep 0.5; done", self.address)
    }

    pub fn await_request(&self, path: &str) {
        eventually_true(path, TIMEOUT, || self.requests.lock().iter().any(|seen| seen == path));
    }
}
