//! The steps for single sign-on. One user stays signed in with a browser and a command line, and another is suspended.

use std::fs;
use std::net::SocketAddr;

use reqwest::Url;
use reqwest::blocking::{Client, Response};
use serde_json::json;

use crate::eventually::{SOON, eventually, eventually_true};
use crate::farm::LocalFarm;
use crate::ports::Ports;
use crate::receivers::OAuthProvider;
use crate::release::automation::Scenario;
use crate::release::life::address;
use crate::rest::Rest;
use crate::spawned::Spawned;

pub const MEMBER: &str = "member";
pub const LEAVER: &str = "leaver";
/// The file with the addresses of the web UI and the identity provider.
pub(super) const SITE: &str = "site.json";
/// The file with the cookie of each user's browser.
pub const COOKIES: &str = "cookies.json";
/// The `XDG_CONFIG_HOME` of the command line with which [`MEMBER`] logged in.
pub const CONTEXTS: &str = "member-config";

/// The cluster's web UI and its identity provider.
#[derive(Debug)]
pub struct Site {
    web: SocketAddr,
    pub provider: OAuthProvider,
}

impl Site {
    pub(super) fn create(farm: &LocalFarm) -> Self {
        let addresses = [(); 2].map(|()| SocketAddr::new(address(9), Ports::free().grpc));
        fs::write(farm.path(SITE), json!(addresses).to_string()).expect("write the addresses");
        Self::open(farm)
    }

    /// Starts the provider at its recorded address, which is part of each user's identity.
    ///
    /// # Panics
    /// When the farm has no recorded addresses.
    #[must_use]
    pub fn open(farm: &LocalFarm) -> Self {
        let recorded = fs::read(farm.path(SITE)).expect("read the addresses");
        let [web, issuer]: [SocketAddr; 2] = serde_json::from_slice(&recorded).expect("two addresses");
        Self { web, provider: OAuthProvider::start_at(issuer, &[MEMBER, LEAVER]) }
    }

    fn url(&self) -> String {
        format!("http://{}", self.web)
    }

    /// Returns the sections `web` and `sign_on` of the node's configuration.
    #[must_use]
    pub fn configuration(&self) -> String {
        let web = json!({"listen": self.web, "url": self.url()});
        let sign_on = json!({
            "issuer": self.provider.url, "protocol": "github", "client_id": "farm", "client_secret": "made-up",
            "check_seconds": 2,
            "roles": [{"group": "team", "role": "viewer"}, {"group": "team", "role": "developer", "projects": ["web"]}],
        });
        format!("web: {web}\nsign_on: {sign_on}\n")
    }

    /// Returns a client that sends what a signed-in browser sends.
    #[must_use]
    pub fn browser(&self, cookie: &str) -> Rest {
        Rest::plain(&self.url()).with("cookie", cookie).with("origin", &self.url())
    }

    /// Signs in as `login`, and returns the browser's cookie.
    ///
    /// # Panics
    /// When the cluster refuses.
    #[must_use]
    pub fn sign_in(&self, login: &str) -> String {
        let builder =
            Client::builder().no_proxy().tls_certs_only([]).redirect(reqwest::redirect::Policy::none());
        let client = builder.build().expect("an HTTP client");
        let started = client.get(format!("{}/sign-in", self.url())).send().expect("an answer");
        let attempt = new_cookie(&started);
        let location = started.headers()["location"].to_str().ok().and_then(|url| Url::parse(url).ok());
        let location = location.expect("the provider's URL");
        let (_, state) = location.query_pairs().find(|(name, _)| name == "state").expect("a state");
        let callback = client.get(format!("{}/sign-in/callback?code={login}&state={state}", self.url()));
        new_cookie(&callback.header("cookie", attempt).send().expect("an answer"))
    }
}

#[track_caller]
fn new_cookie(response: &Response) -> String {
    let mut lines = response.headers().get_all("set-cookie").iter().filter_map(|line| line.to_str().ok());
    let cookie = lines.find(|line| !line.contains("Max-Age=0")).and_then(|line| line.split(';').next());
    cookie.unwrap_or_else(|| panic!("no cookie was set: {response:?}")).to_owned()
}

/// Waits until the cluster has suspended the user `name`.
#[track_caller]
pub fn await_suspension(farm: &LocalFarm, name: &str) {
    eventually_true(&format!("{name} to be suspended"), SOON, || {
        let users = farm.cli_until_ok(&["users", "-o", "json"]).items("UserList");
        users.iter().any(|user| user["name"] == name && user["suspension"].is_string())
    });
}

pub(super) fn run(scenario: &mut Scenario, site: &Site) {
    let farm = &scenario.farm;
    let cookie = site.sign_in(MEMBER);
    let cookies = json!({MEMBER: cookie, LEAVER: site.sign_in(LEAVER)});
    fs::write(farm.path(COOKIES), cookies.to_string()).expect("write the cookies");
    let browser = site.browser(&cookie);
    scenario.seen.answers.add_value("GET whoami", &browser.get("whoami").ok());

    let mut command = farm.bare_command(&["login", &site.url()]);
    command.env("XDG_CONFIG_HOME", farm.path(CONTEXTS));
    let mut login = Spawned::start("login", &mut command, &farm.path("login.log"));
    let code = eventually("the code to confirm", SOON, || {
        let log = login.log();
        let code = log.split_once(" code ").and_then(|(_, rest)| rest.split_once('\n'));
        code.map(|(code, _)| code.to_owned()).ok_or(log)
    });
    eventually_true("the cluster to name the machine", SOON, || {
        browser.post("sign-on/decision", &json!({"code": code})).ok()["name"].is_string()
    });
    let decision = browser.post("sign-on/decision", &json!({"code": code, "confirms": true})).ok();
    scenario.seen.answers.add_value("POST sign-on/decision", &decision);
    assert!(login.wait().success(), "{}", login.log());

    site.provider.revoke(LEAVER);
    await_suspension(farm, LEAVER);
}
