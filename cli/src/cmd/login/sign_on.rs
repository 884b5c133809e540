//! `login URL`: this machine asks the cluster's web port until the person has confirmed it on the page.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use stratavore_certs::KeyPair;
use stratavore_join::login::{Certificate, PATH, Poll, Progress};
use stratavore_outbound::{Proxied, client_for};
use stratavore_settings::context::{Context, Contexts};
use stratavore_settings::format_error_chain;
use url::Url;

use super::{LoginArgs, context_from_response, create_private_dir, load_contexts, save_context};
use crate::app::App;
use crate::context::contexts_file;
use crate::errors::{Exit, Failure, OK, Result};
use crate::filter::one_line;
use crate::{browser, endpoints, view};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const CONFIRMATION_TIMEOUT: Duration = Duration::from_mins(10);

pub(super) async fn run(app: &App, typed_url: &str, args: &LoginArgs) -> Result<ExitCode> {
    let url = parse_url(typed_url)?;
    let path = contexts_file(&app.globals)?;
    // What would fail at the end fails before the person is sent anywhere.
    create_private_dir(path.parent())?;
    load_contexts(&path)?;
    let key = KeyPair::generate().map_err(unprepared)?;
    let certificate = Poller::new(&url, &key)?.await_confirmation(args).await?;
    if let Some(warning) = &certificate.warning {
        view::print_message(&format!("warning: {}", one_line(warning)));
    }
    let mut context = context_from_response(certificate, key)?;
    let server = format!("{}:{}", url.host_str().unwrap_or_default(), stratavore_join::PORT);
    context.endpoints = endpoints::after_login(&context, &[server]).await;
    let name = context_name(&load_contexts(&path)?, &context, args);
    save_context(&path, &name, context)?;
    OK
}

fn unprepared(error: impl std::error::Error + 'static) -> Failure {
    Failure::new(Exit::Generic, "cannot prepare the login").cause(format_error_chain(&error))
}

/// Any address of the page will do, also without its scheme.
fn parse_url(typed: &str) -> Result<Url> {
    let typed = typed.trim();
    // A token in this place must reach neither a name server nor the screen.
    if typed.starts_with("svt1.") {
        return Err(Failure::usage("a token is not taken as an argument")
            .cause("every user of this machine could read it there")
            .advise("give --server HOST and --token-file FILE"));
    }
    let scheme = if typed.contains("://") { "" } else { "https://" };
    Url::parse(&format!("{scheme}{typed}"))
        .ok()
        .filter(|url| matches!(url.scheme(), "http" | "https"))
        .ok_or_else(|| {
            Failure::usage("that is not the address of a web page")
                .cause("single sign-on begins at the cluster's page")
                .advise("write it like https://farm.example.com")
        })
}

/// Logging in again replaces the person's own context. Any other stays, since it may hold the only key of an admin.
fn context_name(contexts: &Contexts, new: &Context, args: &LoginArgs) -> String {
    let mut name = args.name.clone().unwrap_or_else(|| format!("{:.8}", new.cluster_id));
    while let Some(old) = contexts
        .contexts
        .get(&name)
        .filter(|old| !args.replace && (old.cluster_id != new.cluster_id || old.user != new.user))
    {
        view::print_message(&format!("the context {name} is that of {}, and stays", old.user));
        name = format!("{name}-{}", new.user);
    }
    name
}

struct Poller {
    client: reqwest::Client,
    origin: String,
    poll: Poll,
}

impl Poller {
    fn new(url: &Url, key: &KeyPair) -> Result<Self> {
        let builder = client_for(url, Proxied::HttpsOnly).timeout(REQUEST_TIMEOUT);
        let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let user = std::env::var("USER").map(|user| user + "@").unwrap_or_default();
        Ok(Self {
            client: builder.build().map_err(unprepared)?,
            origin: url.origin().ascii_serialization(),
            poll: Poll { csr_der: key.csr_der().map_err(unprepared)?, name: user + &machine },
        })
    }

    async fn ask(&self) -> Result<Progress> {
        let failure = |exit: Exit| Failure::new(exit, format!("cannot log in at {}", self.origin));
        let unreachable = |error: reqwest::Error| {
            failure(Exit::Unreachable).cause(format_error_chain(&error.without_url())).advise(
                "give the address that opens the page in a browser; for a private CA, set SSL_CERT_FILE",
            )
        };
        let request = self.client.post(format!("{}/api/v1/{PATH}", self.origin)).json(&self.poll);
        let response = request.send().await.map_err(unreachable)?;
        let status = response.status();
        let body = response.bytes().await.map_err(unreachable)?;
        serde_json::from_slice(&body).map_err(|_| {
            let failure = failure(if status.is_server_error() || status == 429 {
                Exit::Unreachable
            } else {
                Exit::Permission
            });
            let answer: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
            // A 401 comes from a server that does not know this request.
            match ["message", "next_step"]
                .map(|field| answer["error"][field].as_str().filter(|_| status != 401))
            {
                [Some(message), Some(next)] => failure.cause(one_line(message)).advise(one_line(next)),
                _ => failure
                    .cause(format!("it answers {status}, and not like a cluster with single sign-on"))
                    .advise("check the address, or ask an admin for a token"),
            }
        })
    }

    async fn await_confirmation(&self, args: &LoginArgs) -> Result<Certificate> {
        if let Progress::Waiting { code, page } = self.ask().await? {
            let page = parse_url(&page)?;
            let code = one_line(&code);
            view::print_message(&format!("open {page} on any device, and enter the code {code}"));
            if !args.no_open && browser::open(&format!("{page}?code={code}")) {
                view::print_message("your browser opens that page now");
            }
            view::print_message(&format!("waiting until you confirm {} there", self.poll.name));
        }
        let began = Instant::now();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let is_late = began.elapsed() > CONFIRMATION_TIMEOUT;
            let (exit, cause) = match self.ask().await {
                Ok(Progress::Confirmed(certificate)) => return Ok(certificate),
                Ok(Progress::Refused) => (Exit::Permission, "it was refused on the page"),
                Ok(Progress::Waiting { .. }) if is_late => {
                    (Exit::Timeout, "nobody has confirmed it within ten minutes")
                }
                // Another node or leader may take over.
                Err(failure) if is_late || !matches!(failure.exit_status(), Exit::Unreachable) => {
                    return Err(failure);
                }
                _ => continue,
            };
            let next = format!("run `stratavore login {}` for a new code", self.origin);
            return Err(Failure::new(exit, "this machine is not logged in").cause(cause).advise(next));
        }
    }
}
