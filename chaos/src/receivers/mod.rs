//! Fake notification services on loopback. They record what they receive, and fail on request.

mod mail;
mod ntfy;
mod server;
mod telegram;
mod tls;
mod webhook;

use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use self::mail::{Mail, MailServer};
pub use self::ntfy::Ntfy;
pub use self::server::Request;
pub use self::telegram::Telegram;
pub use self::tls::TlsProxy;
pub use self::webhook::{Behaviour, Webhook};
use crate::farm::LocalFarm;
use crate::ran::{Ran, run};

/// What a server's threads and the test both look at.
#[derive(Debug, Default)]
struct Shared<T>(Arc<Mutex<T>>);

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Shared<T> {
    fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LocalFarm {
    /// The command line as the administrator, with a key on its stdin.
    #[must_use]
    #[track_caller]
    pub fn cli_with_input(&self, arguments: &[&str], input: &str) -> Ran {
        self.with_input(&self.cli_command(arguments), input)
    }

    /// Any command of the farm, with this on its stdin.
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
