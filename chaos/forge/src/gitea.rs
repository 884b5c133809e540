//! Runs the real Gitea.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{RwLock, RwLockReadGuard};
use serde_json::{Value, json};
use stratavore_needs as needs;

use crate::front::Front;
use crate::git::run;
use crate::{OWNER, Reply, Request, TIMEOUT, USERS, isolated, items, text, wait_for};

/// Of every user.
pub const PASSWORD: &str = "made-up-pw-1";
/// The cheapest hash and queue, and no requests to other servers.
const SETTINGS: &str = "[database]\nDB_TYPE = sqlite3\nSQLITE_JOURNAL_MODE = WAL\nSQLITE_TIMEOUT = 60000\n\
    [security]\nINSTALL_LOCK = true\nPASSWORD_HASH_ALGO = pbkdf2_v1\n[cron.update_checker]\nENABLED = false\n\
    [queue]\nTYPE = channel\n[indexer]\nISSUE_INDEXER_TYPE = db\n[log]\nLEVEL = Warn\n\
    [repository]\nENABLE_PUSH_CREATE_USER = true\nDEFAULT_PUSH_CREATE_PRIVATE = true\n\
    [attachment]\nALLOWED_TYPES = */*\nMAX_SIZE = 300\n[server]\nOFFLINE_MODE = true\nDISABLE_SSH = true\n";

/// The files of a Gitea with one administrator, for a test that starts the server itself.
#[derive(Debug)]
pub struct Installation {
    dir: PathBuf,
    /// The administrator's.
    pub token: String,
}

impl Installation {
    /// `listen` has lines for the section `[server]`.
    pub fn create(dir: &Path, administrator: &str, listen: &str) -> Self {
        fs::create_dir_all(dir).expect("a directory");
        fs::write(dir.join("app.ini"), format!("{SETTINGS}{listen}\n")).expect("the settings");
        let this = Self { dir: dir.into(), token: String::new() };
        let gitea = |line: &str| {
            run(&mut this.command(|program| isolated(program, dir), line), b"")
                .expect("Gitea, which `make test-tools` installs")
        };
        gitea("migrate");
        let said = gitea(&format!(
            "admin user create --admin --username {administrator} --password {PASSWORD} --email {administrator}@example.invalid \
             --must-change-password=false --access-token"
        ));
        let said = String::from_utf8_lossy(&said);
        let token = said.split_whitespace().rfind(|word| word.len() == 40).expect("a token").to_owned();
        Self { token, ..this }
    }

    /// `begin` makes the command for a program, such as in another network.
    pub fn server(&self, begin: impl FnOnce(&Path) -> Command) -> Command {
        self.command(begin, "web")
    }

    fn command(&self, begin: impl FnOnce(&Path) -> Command, line: &str) -> Command {
        let gitea = needs::require(needs::program("gitea"));
        // Gitea refuses to run as root.
        let is_root = rustix::process::geteuid().is_root();
        let mut command = begin(if is_root { "unshare".as_ref() } else { &gitea });
        if is_root {
            command.args(["--map-user=65534", "--map-group=65534"]).arg(&gitea);
        }
        command.arg("-w").arg(&self.dir).arg("-c").arg(self.dir.join("app.ini")).args(line.split(' '));
        command.env("USER", "nobody").env("HOME", &self.dir).env_remove("XDG_CONFIG_HOME");
        command
    }

    /// The directory of `OWNER/NAME`.
    pub fn repository(&self, name: &str) -> PathBuf {
        self.dir.join(format!("data/gitea-repositories/{}.git", name.to_lowercase()))
    }
}

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

/// It listens on a Unix socket, which no other test can take while it restarts.
pub(crate) struct Gitea {
    pub(crate) files: Installation,
    process: RwLock<Option<Process>>,
    client: reqwest::Client,
    runtime: tokio::runtime::Handle,
    url: String,
    tokens: AtomicU64,
}

impl Gitea {
    pub(crate) fn start(dir: &Path, front: &Front) -> Self {
        let socket = dir.join("socket");
        let listen = format!(
            "PROTOCOL = http+unix\nHTTP_ADDR = {}\nROOT_URL = {}/\nLFS_START_SERVER = true",
            socket.display(),
            front.url
        );
        let client =
            reqwest::Client::builder().unix_socket(socket).no_proxy().tls_certs_only([]).timeout(TIMEOUT);
        let this = Self {
            files: Installation::create(dir, OWNER, &listen),
            process: RwLock::default(),
            client: client
                .redirect(reqwest::redirect::Policy::none())
                .pool_max_idle_per_host(0)
                .build()
                .expect("a client"),
            runtime: front.handle.clone(),
            url: front.url.clone(),
            tokens: AtomicU64::new(0),
        };
        this.restart();
        for (name, _) in USERS {
            let email = format!("{name}@example.invalid");
            let user = json!({"username": name, "email": email, "password": PASSWORD, "must_change_password": false});
            this.with_password(OWNER, "POST", "/admin/users", &user);
        }
        this
    }

    pub(crate) fn kill(&self) {
        *self.process.write() = None;
    }

    pub(crate) fn restart(&self) {
        let mut process = self.process.write();
        *process = None;
        let path = self.files.dir.join("gitea.log");
        let log = || fs::File::options().create(true).append(true).open(&path).expect("a log");
        let mut server = self.files.server(|program| isolated(program, &self.files.dir));
        let started = process
            .insert(Process(server.stdin(Stdio::null()).stdout(log()).stderr(log()).spawn().expect("Gitea")));
        wait_for("Gitea to start", || {
            assert!(
                matches!(started.0.try_wait(), Ok(None)),
                "Gitea has ended: {:?}",
                fs::read_to_string(&path)
            );
            (self.answer(&Request::new("GET", "/api/v1/version", &Value::Null)).status == 200).then_some(())
        });
    }

    /// Holds off a restart.
    pub(crate) fn keep_running(&self) -> RwLockReadGuard<'_, impl Sized> {
        self.process.read()
    }

    pub(crate) fn answer(&self, request: &Request) -> Reply {
        let Request { method, path, query, mut headers, body } = request.clone();
        headers.remove("transfer-encoding");
        let url = format!("{}{path}?{query}", self.url);
        let request = self.client.request(method.parse().expect("a method"), url).headers(headers).body(body);
        let task = self.runtime.spawn(async move {
            let response = request.send().await.ok()?;
            let (status, mut headers) = (response.status().as_u16(), response.headers().clone());
            headers.remove("transfer-encoding");
            Some(Reply { status, headers, body: response.bytes().await.ok()?.into(), filler: 0 })
        });
        // Within an async test, tokio's budget would run out and never be renewed.
        let reply = futures::executor::block_on(tokio::task::coop::unconstrained(task));
        reply.ok().flatten().unwrap_or_else(|| Reply::new(Reply::BROKEN, ""))
    }

    pub(crate) fn as_user(&self, user: &str, request: Request) -> Reply {
        let _running = self.keep_running();
        self.answer(&request.with("authorization", &format!("token {}", self.files.token)).with("sudo", user))
    }

    fn with_password(&self, user: &str, method: &str, path: &str, body: &Value) -> Value {
        let _running = self.keep_running();
        let login =
            format!("Basic {}", data_encoding::BASE64.encode(format!("{user}:{PASSWORD}").as_bytes()));
        let reply =
            self.answer(&Request::new(method, &format!("/api/v1{path}"), body).with("authorization", &login));
        assert!(reply.status < 300, "{method} {path}: {}", reply.text());
        reply.value()
    }

    pub(crate) fn new_token(&self, user: &str, scopes: &[&str]) -> String {
        let token =
            json!({"name": format!("t{}", self.tokens.fetch_add(1, Ordering::Relaxed)), "scopes": scopes});
        text(&self.with_password(user, "POST", &format!("/users/{user}/tokens"), &token)["sha1"]).to_owned()
    }

    pub(crate) fn revoke_tokens(&self, user: &str) {
        for token in items(&self.with_password(user, "GET", &format!("/users/{user}/tokens"), &Value::Null)) {
            self.with_password(
                user,
                "DELETE",
                &format!("/users/{user}/tokens/{}", token["id"]),
                &Value::Null,
            );
        }
    }

    /// Signs in and sends a form as a browser does, for what the API lacks. Without fields, it only opens the page.
    pub(crate) fn submit(&self, user: &str, path: &str, fields: &[(&str, &str)]) -> String {
        let mut page = String::new();
        let _running = self.keep_running();
        let mut cookies = BTreeMap::<String, String>::new();
        let login = [("user_name", user), ("password", PASSWORD)];
        for (method, path, fields) in [
            ("POST", "/user/login", &login[..]),
            ("GET", "/user/settings", &[]),
            (if fields.is_empty() { "GET" } else { "POST" }, path, fields),
        ] {
            let mut form = url::form_urlencoded::Serializer::new(String::new());
            let body =
                form.extend_pairs(fields).extend_pairs(cookies.get_key_value("_csrf")).finish().into_bytes();
            let jar: Vec<_> = cookies.iter().map(|(name, value)| format!("{name}={value}")).collect();
            let request = Request { body, ..Request::new(method, path, &Value::Null) };
            let reply = self.answer(
                &request
                    .with("content-type", "application/x-www-form-urlencoded")
                    .with("cookie", &jar.join("; ")),
            );
            assert!(reply.status < 400, "{method} {path}: {} {}", reply.status, reply.text());
            let set = reply.headers.get_all("set-cookie").into_iter();
            let pairs = set.filter_map(|cookie| cookie.to_str().ok()?.split(';').next()?.split_once('='));
            cookies.extend(pairs.map(|(name, value)| (name.into(), value.into())));
            page = reply.text();
        }
        page
    }
}
