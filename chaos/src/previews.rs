//! Opens previews without a browser. The applications for tests and benchmarks are in `chaos/previews`.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use reqwest::Url;
use reqwest::blocking::{Client, Response};
use reqwest::header::HeaderMap;
use reqwest::redirect::Policy;

use crate::eventually::eventually;
use crate::farm::LocalFarm;
use crate::ran::run;
use crate::rest::Rest;
use crate::sessions::TIMEOUT;
use crate::spawned::Spawned;

const REDIRECTS_MAX: usize = 10;

#[must_use]
pub fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("previews").join(name)
}

/// The program of Node.js, and the `node_modules` directory that has Vite.
#[must_use]
pub fn node_and_modules() -> [PathBuf; 2] {
    crate::page::tools("install");
    let node = run(Command::new("node").args(["-p", "process.execPath"])).ok().stdout;
    let modules = Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/ui/node_modules");
    [node.trim().into(), modules.canonicalize().expect("the tools of the web page")]
}

/// Starts `stratavore preview`, which runs until the farm ends, and returns the URL that it prints.
#[must_use]
#[track_caller]
pub fn serve(farm: &LocalFarm, arguments: &str) -> String {
    let log = farm.path(&format!("logs/preview-{}.log", uuid::Uuid::new_v4().simple()));
    let mut command = farm.cli_command(&["preview", "--no-open"]);
    let mut process = Spawned::start("preview", command.args(arguments.split(' ')), &log);
    eventually("`stratavore preview` to print its URL", TIMEOUT, || {
        assert!(process.ended().is_none(), "{}", process.log());
        let output = process.log();
        let line =
            output.split_inclusive('\n').find(|line| line.starts_with("http://") && line.ends_with('\n'));
        line.map(|line| line.trim().to_owned()).ok_or(output)
    })
}

#[derive(Debug)]
pub struct Page {
    pub status: u16,
    pub text: String,
}

/// Follows redirects and keeps cookies, like a browser's tab. Every host name leads to loopback.
#[derive(Debug, Clone)]
pub struct Visitor {
    url: Url,
    /// By host and name.
    cookies: BTreeMap<String, BTreeMap<String, String>>,
}

impl Visitor {
    #[must_use]
    pub fn new(url: &str) -> Self {
        Self { url: url.parse().expect("a URL"), cookies: BTreeMap::new() }
    }

    /// Another visitor at the same address, who has no cookies.
    #[must_use]
    pub fn stranger(&self) -> Self {
        Self::new(self.url.as_str())
    }

    /// Signs in to the web UI at the current address, with a link from [`crate::rest::device_link`].
    #[track_caller]
    pub fn sign_in(&mut self, link: &str) {
        let answer = Rest::plain(&self.url.origin().ascii_serialization()).login(link);
        self.keep_cookies(&answer.headers);
        answer.ok();
    }

    fn keep_cookies(&mut self, headers: &HeaderMap) {
        let cookies = self.cookies.entry(self.url.host_str().expect("a host").into()).or_default();
        let lines = headers.get_all("set-cookie").iter();
        let new = lines.filter_map(|line| line.to_str().ok()?.split(';').next()?.split_once('='));
        cookies.extend(new.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }

    fn send(&mut self) -> Response {
        let host = self.url.host_str().expect("a host");
        let client =
            Client::builder().no_proxy().tls_certs_only([]).timeout(TIMEOUT).redirect(Policy::none());
        let client =
            client.resolve(host, SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).build().expect("an HTTP client");
        let cookies = self.cookies.entry(host.into()).or_default();
        let pairs = Vec::from_iter(cookies.iter().map(|(name, value)| format!("{name}={value}")));
        let response = client
            .get(self.url.clone())
            .header("accept", "text/html")
            .header("sec-fetch-mode", "navigate")
            .header("sec-fetch-dest", "document")
            .header("sec-fetch-site", "none")
            .header("cookie", pairs.join("; "))
            .send()
            .expect("a response");
        self.keep_cookies(response.headers());
        response
    }

    /// Loads the current address.
    #[track_caller]
    pub fn reload(&mut self) -> Page {
        for _ in 0..REDIRECTS_MAX {
            let response = self.send();
            let Some(next) = response.headers().get("location") else {
                return Page { status: response.status().as_u16(), text: response.text().expect("a body") };
            };
            self.url = self.url.join(next.to_str().expect("ASCII")).expect("a URL");
        }
        panic!("too many redirects at {}", self.url)
    }

    /// Reloads until the progress page has given way to the application or an error.
    #[track_caller]
    pub fn settle(&mut self) -> Page {
        let began = std::time::Instant::now();
        loop {
            let page = self.reload();
            if !page.text.contains(r#"<main data-preview="starting""#) {
                return page;
            }
            assert!(began.elapsed() < TIMEOUT, "the preview has not started: {}", page.text);
            // `eventually` would pause for long enough to blur a benchmark.
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
    }

    /// Loads another path of the same site.
    #[track_caller]
    pub fn open(&mut self, path: &str) -> Page {
        self.url = self.url.join(path).expect("a path");
        self.reload()
    }

    /// Returns what the application answers at `path`.
    #[track_caller]
    pub fn read(&mut self, path: &str) -> String {
        // The first address leads to the preview's host.
        if self.cookies.is_empty() {
            self.reload();
        }
        self.url = self.url.join(path).expect("a path");
        let page = self.settle();
        assert_eq!(page.status, 200, "{path}: {}", page.text);
        page.text.trim().into()
    }
}
