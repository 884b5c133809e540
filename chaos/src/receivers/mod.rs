//! Fake services on loopback. They record what they receive, and fail on request.

mod embedder;
mod mail;
mod ntfy;
mod oauth;
mod server;
mod steps;
mod telegram;
mod tls;
mod webhook;

use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use self::embedder::Embedder;
pub use self::mail::{Mail, MailServer};
pub use self::ntfy::Ntfy;
pub use self::oauth::OAuthProvider;
pub use self::server::Request;
pub use self::steps::StepServer;
pub use self::telegram::Telegram;
pub use self::tls::TlsProxy;
pub use self::webhook::{Behaviour, Webhook};
use crate::farm::LocalFarm;
use crate::ran::{Ran, run};

/// State that a server's threads share with the test.
#[derive(Debug, Default)]
pub struct Shared<T>(Arc<Mutex<T>>);

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Shared<T> {
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LocalFarm {
    /// Runs the CLI as the administrator, with `input` on stdin.
    #[must_use]
    #[track_caller]
    pub fn cli_with_input(&self, arguments: &[&str], input: &str) -> Ran {
        self.with_input(&self.cli_command(arguments), input)
    }

    /// Runs `command` in the test cluster's environment, with `input` on stdin.
    #[must_use]
    #[track_caller]
    pub fn with_input(&self, command: &Command, input: &str) -> Ran {
        let mut shell = self.command(Path::new("sh"));
        run(shell
            .args(["-c", r#"printf %s "$0" | "$@""#, input])
            .arg(command.get_program())
            .args(command.get_args()))
    }
}
