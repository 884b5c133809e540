//! `stratavored backup list` and `backup verify`, and the way of an encrypted backup into `restore`.

use std::io::Read;
use std::path::Path;

use tokio::signal::unix::{SignalKind, signal};

use crate::backups::name::timestamp;
use crate::backups::scratch::Scratch;
use crate::config::Config;
use crate::exit::{Code, Failure};
use crate::program::args::BackupCommand;
use crate::program::build_runtime;
use crate::program::fetch::{self, Fetched, Source};
use crate::program::logins::Choices;
use crate::program::read_back::read_back;
use crate::program::restore::{self, Purpose, Request};

/// A longer file is not a password.
const PASSWORD_BYTES_MAX: u64 = 64 << 10;

/// Returns the text to print.
pub(super) fn run(command: BackupCommand, config: Config) -> Result<String, Failure> {
    match command {
        BackupCommand::List => build_runtime()?.block_on(list(&config)),
        BackupCommand::Verify { backup, password_file, removed_keys } => {
            let config = with_password(config, password_file.as_deref())?;
            let request = Request {
                file: backup,
                advertise: None,
                removed_keys,
                logins: Choices::default(),
                incarnation_min: 0,
                purpose: Purpose::Trial,
                segments: None,
                accept_loss: false,
            };
            let scratch =
                create_scratch(&std::env::temp_dir(), "set TMPDIR to a directory that you can write")?;
            until_signal(Box::pin(verify(request, &config, &scratch)))
        }
    }
}

/// Restores any kind of backup, and returns the text to print.
pub(super) fn restore(data_dir: &Path, request: Request, config: &Config) -> Result<String, Failure> {
    let Some(source) = Source::of(&request.file) else {
        return Ok(build_runtime()?.block_on(restore::restore(data_dir, request, config))?.to_string());
    };
    // The decrypted state belongs in the data directory anyway, and a node clears what a killed restore leaves there.
    let scratch = create_scratch(data_dir, "name a --data-dir that you can write")?;
    let Fetched { request, notes } = until_signal(Box::pin(fetch::fetch(source, request, config, &scratch)))?;
    let restored = build_runtime()?.block_on(restore::restore(data_dir, request, config))?;
    Ok(format!("{notes}{restored}"))
}

/// Replaces `backup.password` by the first line of `file`.
pub(super) fn with_password(mut config: Config, file: Option<&Path>) -> Result<Config, Failure> {
    let Some(file) = file else { return Ok(config) };
    let mut text = String::new();
    let read = match file.to_str() {
        Some("-") => std::io::stdin().read_line(&mut text),
        _ => {
            std::fs::File::open(file).and_then(|file| file.take(PASSWORD_BYTES_MAX).read_to_string(&mut text))
        }
    };
    read.map_err(|error| {
        let what = format!("cannot read the password in {}", file.display());
        Failure::new(Code::Usage, what, error.to_string(), "name a file whose first line is the password")
    })?;
    config.backup.password = text.lines().next().unwrap_or_default().into();
    Ok(config)
}

async fn list(config: &Config) -> Result<String, Failure> {
    let shelf = fetch::configured_shelf(config)?;
    let backups = fetch::backups_among(&fetch::list(&shelf).await?);
    let Some(width) = backups.iter().map(|(name, _)| name.to_string().len()).max() else {
        return Ok(format!("no backups in {shelf}\n"));
    };
    let mut text = format!("{:width$}  {:20}  BYTES\n", "NAME", "TAKEN");
    for (name, size) in backups {
        let file = name.to_string();
        text.push_str(&format!("{file:width$}  {}  {size}\n", timestamp(name.at_ms)));
    }
    Ok(text)
}

async fn verify(request: Request, config: &Config, scratch: &Scratch) -> Result<String, Failure> {
    let Fetched { request, notes } = match Source::of(&request.file) {
        Some(source) => Box::pin(fetch::fetch(source, request, config, scratch)).await?,
        None => Fetched { notes: format!("backup: {}\n", request.file.display()), request },
    };
    // Only the backups and the archive are read.
    let no_servers =
        Config { backup: config.backup.clone(), sessions: config.sessions.clone(), ..Config::default() };
    let data_dir = scratch.join("node");
    let restored = Box::pin(restore::restore(&data_dir, request, &no_servers)).await?;

    let sessions = read_back(&data_dir, config, scratch).await?;
    Ok(format!(
        "{notes}taken: {}, of cluster {}, at Raft index {}\nholds: {}\n{}\n{sessions}\n\
         the backup is good: it was restored in a temporary directory, which is deleted\n",
        timestamp(restored.taken_at_ms),
        restored.cluster_id,
        restored.index,
        restored.contents,
        restored.revocations
    ))
}

fn create_scratch(parent: &Path, next: &str) -> Result<Scratch, Failure> {
    Scratch::create_in(parent).map_err(|error| {
        Failure::new(Code::Generic, format!("cannot write in {}", parent.display()), error.to_string(), next)
    })
}

/// Runs `job`, and turns a signal into an error, so that the caller still deletes what is decrypted. The runtime's threads have
/// ended when this returns.
fn until_signal<T>(job: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    build_runtime()?.block_on(async {
        let listen_for =
            |kind| signal(kind).map_err(|error| Failure::generic("cannot watch for signals", &error));
        let mut interrupt = listen_for(SignalKind::interrupt())?;
        let mut terminate = listen_for(SignalKind::terminate())?;
        let mut hangup = listen_for(SignalKind::hangup())?;
        tokio::select! {
            outcome = job => return outcome,
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
        Err(Failure::new(
            Code::Generic,
            "the command was interrupted",
            "it received a signal",
            "run it again",
        ))
    })
}
