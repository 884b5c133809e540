//! Requests to the provider, bounded in time and size. No redirect is followed, since requests carry secrets.

use std::pin::Pin;
use std::time::Duration;

use openidconnect::{AccessToken, AsyncHttpClient, HttpRequest, HttpResponse};
use reqwest::{Client, Request, StatusCode};
use serde::de::DeserializeOwned;
use stratavore_outbound::{Proxied, client_for};
use url::Url;

use crate::{Error, Result};

const TIMEOUT: Duration = Duration::from_secs(20);
const ANSWER_BYTES_MAX: usize = 2 << 20;

#[derive(Debug)]
pub(crate) struct Http(Client);

pub(crate) fn with_causes(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {}", with_causes(cause)))
}

fn unavailable(error: reqwest::Error) -> Error {
    Error::Unavailable(with_causes(&error))
}

impl Http {
    pub(crate) fn new(issuer: &Url) -> Result<Self> {
        client_for(issuer, Proxied::HttpsOnly).timeout(TIMEOUT).build().map(Self).map_err(unavailable)
    }

    async fn send(&self, request: Request) -> Result<HttpResponse> {
        let mut response = self.0.execute(request).await.map_err(unavailable)?;
        let status = response.status();
        let is_limited = response.headers().contains_key("retry-after")
            || response.headers().get("x-ratelimit-remaining").is_some_and(|left| left == "0");
        if status.is_server_error()
            || status == StatusCode::TOO_MANY_REQUESTS
            || (status == StatusCode::FORBIDDEN && is_limited)
        {
            return Err(Error::Unavailable(format!("{} gives {status}", response.url())));
        }
        let mut answer = HttpResponse::default();
        *answer.status_mut() = status;
        answer.headers_mut().clone_from(response.headers());
        while let Some(chunk) = response.chunk().await.map_err(unavailable)? {
            answer.body_mut().extend(chunk);
            if answer.body().len() > ANSWER_BYTES_MAX {
                return Err(Error::Invalid(format!("{} sends more than 2 MiB", response.url())));
            }
        }
        Ok(answer)
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, url: &str, token: Option<&AccessToken>) -> Result<T> {
        let mut request = self.0.get(url).header("accept", "application/json");
        if let Some(token) = token {
            request = request.bearer_auth(token.secret());
        }
        let answer = self.send(request.build().map_err(Error::invalid)?).await?;
        let status = answer.status();
        let text = String::from_utf8_lossy(answer.body());
        // A page comes from a firewall or proxy, which knows nothing of the person.
        let is_about_person =
            token.is_some() && !text.trim_start().starts_with('<') && !text.contains("rate limit");
        match status.as_u16() {
            200 => serde_json::from_str(&text).map_err(|error| Error::Invalid(format!("{url}: {error}"))),
            401 | 403 if is_about_person => Err(Error::Refused(format!("{url} gives {status}"))),
            _ => Err(Error::Invalid(format!("{url} gives {status}"))),
        }
    }
}

impl<'c> AsyncHttpClient<'c> for Http {
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<HttpResponse>> + Send + 'c>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(async move { self.send(request.try_into().map_err(Error::invalid)?).await })
    }
}
