//! `stratavore exec`, which runs a command or a shell in the working directory of a session. The command runs on the
//! session's host, and its input and output are connected to the user's terminal.

use std::io::IsTerminal;
use std::process::ExitCode;

use clap::Args;
use stratavore_proto::v1::TunnelExec;
use stratavore_proto::v1::attach_request::Message as ToHost;
use stratavore_proto::v1::tunnel_open::Purpose;
use tokio::signal::unix::{SignalKind, signal};

use crate::app::App;
use crate::complete;
use crate::errors::Result;
use crate::session::{self, tunnel};
use crate::term::input::Input;
use crate::term::raw::{self, RawModeGuard, UnbufferedOutput};

/// Shells report death by a signal as this number plus the signal's number.
const SIGNAL_EXIT_BASE: i32 = 128;

#[derive(Debug, Clone, Args)]
pub(crate) struct ExecArgs {
    /// The session's name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// The command to run; by default the host's $SHELL. `stratavore exec` exits with the command's exit code.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

pub(crate) async fn run(app: &App, args: ExecArgs) -> Result<ExitCode> {
    // A session's files might be in the cluster's session store although the replicated state does not list the session, for
    // example after a restore from an older backup. `get_or_adopt` looks the session up, and adds it to the state if necessary.
    let session = session::get_or_adopt(app, &args.session).await?;
    // `None` unless both stdin and stdout are a terminal.
    let window_size = (std::io::stdin().is_terminal() && std::io::stdout().is_terminal())
        .then(|| raw::window_size().unwrap_or_default());
    // The tunnel is a gRPC stream through a cluster node to the session's host.
    let (sender, mut receiver) =
        tunnel::open(app, &session, Purpose::Exec(TunnelExec { command: args.command, size: window_size }))
            .await?;
    // This terminal stays in raw mode until the guard is dropped.
    let _raw_mode_guard = window_size.map(|_| RawModeGuard::new()).transpose()?;
    let (mut input, mut resized) = (Input::open()?, signal(SignalKind::window_change())?);
    let send_input = async {
        loop {
            let message = tokio::select! {
                _ = resized.recv() => ToHost::Resize(raw::window_size().unwrap_or_default()),
                chunk = input.next() => match chunk {
                    Ok(chunk) if !chunk.is_empty() => ToHost::Input(chunk.into()),
                    _ => {
                        // Stdin has ended or failed. Stop reading it, but go on sending resizes.
                        input = Input::Ignored;
                        ToHost::CloseInput(true)
                    }
                },
            };
            sender.send(message).await;
        }
    };
    let show_output = async {
        let mut sinks = [UnbufferedOutput::stdout()?, UnbufferedOutput::stderr()?];
        while let Some(output) = receiver.next().await? {
            sinks[usize::from(output.stderr)].write(&output.data)?;
        }
        let code = receiver.exit.code.unwrap_or_else(|| SIGNAL_EXIT_BASE + receiver.exit.signal.unwrap_or(0));
        Ok(u8::try_from(code).unwrap_or(u8::MAX).into())
    };
    tokio::select! {
        // `send_input` loops forever, so this branch never completes.
        never = send_input => never,
        exit_code = show_output => exit_code,
    }
}
