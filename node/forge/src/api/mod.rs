//! Requests about one repository under one login, whatever the forge.

mod cache;
mod calls;
mod downloads;
mod pages;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::multipart::{Form, Part};
use reqwest::{Client, Method};
use serde::de::DeserializeOwned;
use serde_json::Value;
use stratavore_outbound::AddressRule;
use tokio::time::{Instant, timeout};
use url::Url;

use crate::address::{checked_api_url, is_repository};
use crate::app::{App, Purpose};
use crate::http::{self, Answer, REDIRECTS};
use crate::limits::Limits;
use crate::wire::{Id, Repository};
use crate::{Address, Call, Error, Kind, Login, Result, STALL_MAX, Time, WRITE_TIMEOUT};

pub(crate) use calls::{Assigned, since};
pub(crate) use pages::List;

pub(crate) enum Request<'a> {
    Get,
    /// Only so many bytes at the end of the answer.
    GetEnd(usize),
    Send(Method, &'a Value),
    /// Like `Send`, but the answer may take longer.
    Write(Method, &'a Value),
    Attach {
        name: &'a str,
        content: &'a [u8],
    },
}

pub(crate) enum Identity {
    Token(String),
    App(App),
}

pub(crate) struct Api {
    kind: Kind,
    pub(crate) base: String,
    /// Where the web pages are, without a last slash.
    pub(crate) site: String,
    pub(crate) account: tokio::sync::OnceCell<crate::Account>,
    client: Client,
    pub(crate) rule: AddressRule,
    pub(crate) identity: Identity,
    pub(crate) limits: Arc<Limits>,
    /// Follows a rename.
    repository: Mutex<String>,
    project_id: tokio::sync::OnceCell<u64>,
    cache: Mutex<cache::Cache>,
    /// By how many seconds the forge's clock is ahead of ours.
    clock_lead: AtomicI64,
}

impl Api {
    pub(crate) fn new(address: &Address, login: &Login, rule: AddressRule) -> Result<Self> {
        let Address { kind, repository, .. } = address;
        let base = checked_api_url(&address.api_url)?;
        if !is_repository(*kind, repository) {
            return Err(Error::Refused(format!("{repository:?} is not a repository's OWNER/NAME")));
        }
        let trimmed = |text: &str| text.trim_start_matches('\u{feff}').trim().to_owned();
        let (identity, account) = match login {
            Login::Token(token) => {
                let token = trimmed(token);
                if token.is_empty() || !token.bytes().all(|c| c.is_ascii_graphic()) {
                    return Err(Error::Login("the token must be one word of ASCII characters".into()));
                }
                (Identity::Token(token.clone()), token)
            }
            Login::App { .. } if *kind != Kind::GitHub => {
                return Err(Error::Login("only GitHub has Apps; the other forges need a token".into()));
            }
            Login::App { id, key_pem } => {
                // Each owner's installation has limits of its own.
                let owner = repository.split('/').next().unwrap_or_default().to_ascii_lowercase();
                (Identity::App(App::new(&trimmed(id), &trimmed(key_pem))?), format!("{id} {owner}"))
            }
        };
        let url = http::url(&base)?;
        Ok(Self {
            kind: *kind,
            site: address.git_url.trim_end_matches(&format!("/{repository}.git")).into(),
            account: tokio::sync::OnceCell::new(),
            client: http::client(&url, rule.reach(&url))?,
            rule,
            limits: Limits::of(*kind, &base, &account),
            base,
            identity,
            repository: repository.clone().into(),
            project_id: tokio::sync::OnceCell::new(),
            cache: Mutex::default(),
            clock_lead: AtomicI64::new(0),
        })
    }

    pub(crate) fn repository(&self) -> String {
        self.repository.lock().clone()
    }

    pub(crate) fn now(&self) -> Time {
        jiff::Timestamp::now().as_second() + self.clock_lead.load(Ordering::Relaxed)
    }

    pub(crate) fn url(&self, path: &str) -> Result<Url> {
        http::url(&format!("{}{path}", self.base))
    }

    /// The client for the API's origin, if that may be called now.
    pub(crate) async fn client(&self) -> Result<&Client> {
        let url = self.url("")?;
        http::check(&url, self.rule.reach(&url)).await?;
        Ok(&self.client)
    }

    /// The only place that sends a token.
    pub(crate) fn send<'a>(&'a self, url: Url, request: &'a Request<'a>, token: &'a str) -> Call<'a, Answer> {
        Box::pin(async move {
            if url.origin() != self.url("")?.origin() {
                return Err(foreign_redirect(&url));
            }
            self.limits.check()?;
            let client = self.client().await?;
            let accept =
                if self.kind == Kind::GitHub { "application/vnd.github+json" } else { "application/json" };
            let begin =
                |method| client.request(method, url.clone()).bearer_auth(token).header("accept", accept);
            let mut answer = match request {
                Request::Get => cache::fetch(&self.cache, &url, begin(Method::GET)).await,
                Request::GetEnd(bytes) => Answer::fetch_end(begin(Method::GET), *bytes).await,
                Request::Send(method, body) => Answer::fetch(begin(method.clone()).json(body)).await,
                Request::Write(method, body) => {
                    Answer::fetch(begin(method.clone()).json(body).timeout(WRITE_TIMEOUT)).await
                }
                Request::Attach { name, content } => {
                    let field = if self.kind == Kind::GitLab { "file" } else { "attachment" };
                    let form =
                        Form::new().part(field, Part::bytes(content.to_vec()).file_name((*name).to_owned()));
                    Answer::fetch(begin(Method::POST).multipart(form).timeout(WRITE_TIMEOUT)).await
                }
            }?;
            if answer.status >= 300 {
                // Some versions of Gitea repeat a token that they do not know.
                answer.body = String::from_utf8_lossy(&answer.body).replace(token, "TOKEN").into();
            }
            self.clock_lead.store(answer.now() - jiff::Timestamp::now().as_second(), Ordering::Relaxed);
            self.limits.observe(&answer)?;
            Ok(answer)
        })
    }

    pub(crate) async fn follow(&self, mut url: Url, token: &str) -> Result<Answer> {
        for _ in 0..REDIRECTS {
            let answer = self.send(url, &Request::Get, token).await?;
            let Some(next) = answer.redirect() else { return Ok(answer) };
            url = next;
        }
        Err(Error::Unavailable("the forge redirects in a circle".into()))
    }

    async fn token(&self) -> Result<String> {
        match &self.identity {
            Identity::Token(token) => Ok(token.clone()),
            Identity::App(app) => Box::pin(app.token(self, Purpose::Api)).await,
        }
    }

    pub(crate) async fn logged_in(&self, url: Url, request: &Request<'_>) -> Result<Answer> {
        let answer = self.send(url.clone(), request, &self.token().await?).await?;
        match &self.identity {
            Identity::App(app) if answer.status == 401 => {
                app.forget_tokens().await;
                self.send(url, request, &self.token().await?).await
            }
            _ => Ok(answer),
        }
    }

    /// GitLab's number of the repository. After a rename, it takes no write under the old name.
    pub(crate) async fn project_id(&self) -> Result<u64> {
        let look_up = || async {
            let url = self.url(&format!("/projects/{}", http::escaped(&self.repository())))?;
            Ok(self.follow(url, &self.token().await?).await?.ok()?.parse::<Id>()?.id)
        };
        self.project_id.get_or_try_init(look_up).await.copied()
    }

    async fn ask_gitlab(&self, path: &str, request: &Request<'_>) -> Result<Answer> {
        let url = self.url(&format!("/projects/{}{path}", self.project_id().await?))?;
        let answer = self.logged_in(url, request).await?;
        match answer.redirect() {
            Some(_) if matches!(request, Request::GetEnd(_)) => Ok(answer),
            Some(target) if target.origin() != answer.url.origin() => Err(foreign_redirect(&target)),
            Some(_) if answer.status == 301 => {
                Err(Error::Gone(format!("{}{path} has moved", self.repository())))
            }
            _ => answer.ok(),
        }
    }

    /// `path` is below the repository. Its redirect is not followed, since that of a transferred issue leads into another repository.
    pub(crate) async fn ask(&self, path: &str, request: &Request<'_>) -> Result<Answer> {
        if self.kind == Kind::GitLab {
            return Box::pin(self.ask_gitlab(path, request)).await;
        }
        for _ in 0..REDIRECTS {
            let name = self.repository();
            let answer = self.logged_in(self.url(&format!("/repos/{name}{path}"))?, request).await?;
            // Gitea fails on the comments and the timeline of an issue that was deleted.
            if answer.status == 500
                && let Some((number, _)) = path.strip_prefix("/issues/").and_then(|rest| rest.split_once('/'))
                && number != "comments"
            {
                let issue =
                    self.logged_in(self.url(&format!("/repos/{name}/issues/{number}"))?, &Request::Get).await;
                if let Err(gone @ Error::Gone(_)) = issue.and_then(Answer::ok) {
                    return Err(gone);
                }
            }
            if answer.redirect().is_none() {
                return answer.ok();
            }
            if matches!(request, Request::GetEnd(_)) && answer.status != 301 {
                return Ok(answer);
            }
            let repository = self.follow(self.url(&format!("/repos/{name}"))?, &self.token().await?).await?;
            let new_name = repository.ok()?.parse::<Repository>()?.full_name;
            if new_name == name || !is_repository(self.kind, &new_name) {
                let is_for_good = matches!(answer.status, 301 | 307 | 308);
                return Err(if is_for_good {
                    Error::Gone(format!("{name}{path} has moved"))
                } else {
                    answer.error()
                });
            }
            *self.repository.lock() = new_name;
        }
        Err(Error::Unavailable("the forge redirects in a circle".into()))
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.ask(path, &Request::Get).await?.parse()
    }

    /// `path` is below the API, and not below the repository.
    pub(crate) async fn get_global(&self, path: &str) -> Result<Answer> {
        self.logged_in(self.url(path)?, &Request::Get).await?.ok()
    }

    pub(crate) async fn write(&self, method: Method, path: &str, body: Value) -> Result<Answer> {
        let _turn = self.limits.turn(method == Method::POST).await?;
        self.ask(path, &Request::Write(method, &body)).await
    }

    pub(crate) async fn post(&self, path: &str, body: Value) -> Result<Answer> {
        self.write(Method::POST, path, body).await
    }
}

fn foreign_redirect(target: &Url) -> Error {
    let other = target.origin().ascii_serialization();
    Error::Unavailable(format!("the forge redirects to {other}, to which the login is not sent"))
}

/// Limits a whole call that writes, with the reads before its write.
pub(crate) fn in_time<'a, T>(call: impl Future<Output = Result<T>> + Send + 'a) -> Call<'a, T> {
    let began = Instant::now();
    let mut call = Box::pin(call);
    Box::pin(async move {
        let mut awake_at = began;
        while began.elapsed() < WRITE_TIMEOUT {
            // The clock comes first, so that a process that was frozen sends nothing when it wakes.
            let guarded = std::future::poll_fn(|context| {
                if awake_at.elapsed() >= STALL_MAX {
                    return Poll::Ready(Err(Error::Unavailable(
                        "this node has stood still during a write".into(),
                    )));
                }
                awake_at = Instant::now();
                call.as_mut().poll(context)
            });
            if let Ok(result) = timeout(Duration::from_secs(1), guarded).await {
                return result;
            }
        }
        let minutes = WRITE_TIMEOUT.as_secs() / 60;
        Err(Error::Unavailable(format!("the forge has not answered within {minutes} minutes")))
    })
}

/// `None` if the forge lacks it, or denies it to the login.
pub(crate) fn if_allowed<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::Gone(_) | Error::Refused(_)) => Ok(None),
        result => result.map(Some),
    }
}
