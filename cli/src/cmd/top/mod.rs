//! `stratavore top`: a full-screen dashboard of the cluster. This file is its event loop. The loop passes key presses and the
//! cluster's updates to `State`, draws the result, and makes the API calls that `State` requests. The loop waits for keys,
//! updates and calls concurrently, so a slow call never delays a key press.

mod chart;
mod data;
mod dialog;
mod draw;
mod feed;
mod form;
mod jobs;
mod keys;
mod list;
mod message;
mod screen;
mod state;
#[cfg(test)]
mod tests;
mod text;

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use futures::future::{FutureExt, LocalBoxFuture};
use futures::stream::{FuturesUnordered, StreamExt};
use rustix::process::Signal;
use stratavore_settings::clock::signed_unix_ms as now_ms;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{self, Receiver};
use tokio::time::{Instant, sleep_until};

use self::dialog::Dialog;
use self::feed::Feed;
use self::keys::Decoder;
use self::message::{Effect, Message};
use self::screen::Screen;
use self::state::State;
use super::{Action, status};
use crate::app::App;
use crate::args::Output;
use crate::errors::{Failure, Result};
use crate::term::input::Input;
use crate::{command_line, complete, session};

/// Updates from the cluster cause a redraw at most this often. A key causes one immediately.
const FRAME_INTERVAL: Duration = Duration::from_millis(100);

/// The screen is also redrawn this often without updates, because parts of it depend on the time. It shows elapsed times, for
/// example. And the dialog for a coding agent's question accepts input only after a short delay.
const TICK_INTERVAL: Duration = Duration::from_millis(250);

/// An ESC byte counts as the Esc key, and not as the start of a sequence, if no byte follows within this time.
const ESC_TIMEOUT: Duration = Duration::from_millis(50);

const UPDATE_QUEUE_CAPACITY: usize = 16;

#[derive(Debug, Clone, Args)]
pub(crate) struct TopArgs {
    /// Show only this project's sessions and their coding agents' questions.
    #[arg(value_name = "PROJECT", add = complete::projects())]
    only: Option<String>,
    /// Show only this project's sessions and their coding agents' questions.
    #[arg(long, conflicts_with = "only", add = complete::projects())]
    project: Option<String>,
}

pub(crate) async fn run(app: &App, args: TopArgs) -> Result<ExitCode> {
    let has_terminal = std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    if !has_terminal || session::env_variable("TERM").as_deref() == Some("dumb") {
        return Err(Failure::usage("top needs a terminal")
            .cause("its input or output is a file, a pipe, or a terminal that cannot move the cursor")
            .advise("run `stratavore watch`, which prints the same changes line by line"));
    }
    if app.output() != Output::Table {
        let failure =
            Failure::usage("top does not support this output format").cause("it draws on the terminal");
        return Err(failure.advise("run `stratavore watch -o json` or `stratavore top -o table`"));
    }
    // Report an unreachable cluster as an ordinary error, before the dashboard takes over the terminal. Any node's reply
    // will do, even an outdated one.
    let allow_stale = true;
    status::fetch(app, allow_stale).await?;
    // `only` is the positional form of `--project`.
    let project = args.project.or(args.only).unwrap_or_default();
    let (sender, updates) = mpsc::channel(UPDATE_QUEUE_CAPACITY);
    let feed = Feed { app, project: &project, sender: &sender };
    let mut event_loop = EventLoop {
        feed,
        updates,
        state: State::default(),
        calls: FuturesUnordered::new(),
        pager_call: None,
        tab_poller: std::future::pending().boxed_local(),
        needs_repaint: false,
    };
    tokio::select! {
        outcome = Box::pin(event_loop.run()) => outcome,
        Err(failure) = Box::pin(feed.run()) => Err(failure),
    }
}

struct EventLoop<'a> {
    /// Reads from the cluster, and sends what it reads to `updates`.
    feed: Feed<'a>,
    updates: Receiver<Message>,
    state: State,
    /// API calls in progress, such as killing or launching a session. They continue when the user opens another view.
    calls: FuturesUnordered<LocalBoxFuture<'a, ()>>,
    /// The call that fetches the text for the open pager. Closing the pager cancels it.
    pager_call: Option<LocalBoxFuture<'a, ()>>,
    /// Polls the data that only the current tab needs. It never completes.
    tab_poller: LocalBoxFuture<'a, ()>,
    /// Whether the whole screen must be repainted. It is set after a launch, which might have printed warnings over the
    /// dashboard.
    needs_repaint: bool,
}

impl EventLoop<'_> {
    /// Shows the dashboard until the user quits. When a key requests another command, runs that command and then returns to the
    /// dashboard.
    async fn run(&mut self) -> Result<ExitCode> {
        while let Some(arguments) = self.show_dashboard().await? {
            // Parse the arguments as if they had been given on the command line.
            let Ok(Action::Command(command)) = command_line::parse(
                std::iter::once("stratavore".into()).chain(arguments.into_iter().map(Into::into)),
            )
            .map(|invocation| invocation.action) else {
                continue;
            };
            // Keep reading the dashboard's updates while the command runs. The dashboard and the command share one connection, so
            // unread updates would block the command.
            let mut command = super::dispatch(self.feed.app, command).boxed_local();
            let outcome = loop {
                tokio::select! {
                    outcome = &mut command => break outcome,
                    () = self.poll_background() => {}
                }
            };
            if let Err(failure) = outcome {
                self.state.update(Message::Notice(Err(failure.render_one_line())));
            }
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Applies one update, or polls the calls until one completes. Cancel-safe.
    async fn poll_background(&mut self) {
        let pager_done = async {
            match &mut self.pager_call {
                Some(pager_call) => pager_call.await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            Some(message) = self.updates.recv() => {
                self.state.now_ms = now_ms();
                self.needs_repaint |= matches!(message, Message::Launched(_));
                self.state.update(message);
            }
            Some(()) = self.calls.next() => {}
            () = &mut self.tab_poller => {}
            () = pager_done => self.pager_call = None,
        }
    }

    /// Shows the dashboard. Returns `None` when the user quits. If a key requests a `stratavore` command that needs the terminal,
    /// such as `attach`, returns that command's arguments.
    async fn show_dashboard(&mut self) -> Result<Option<Vec<String>>> {
        let mut resize_signal = signal(SignalKind::window_change())?;
        let mut continue_signal = signal(SignalKind::from_raw(Signal::CONT.as_raw()))?;
        let mut quit_signal = signal(SignalKind::quit())?;
        let (mut screen, mut input, mut decoder) = (Screen::open()?, Input::open()?, Decoder::default());
        let (mut last_draw_at, mut next_draw_at, mut last_input_at) =
            (Instant::now(), Instant::now(), Instant::now());
        let mut polled_tab = None;
        loop {
            // Replace the poller whenever the user has switched tabs.
            if polled_tab.replace(self.state.tab) != Some(self.state.tab) {
                self.tab_poller = self.feed.poll_for_tab(self.state.tab).boxed_local();
            }
            if std::mem::take(&mut self.needs_repaint) {
                screen.reinitialize()?;
                next_draw_at = Instant::now();
            }
            if next_draw_at <= Instant::now() {
                self.state.now_ms = now_ms();
                screen.draw(|buffer| draw::draw(&mut self.state, buffer))?;
                last_draw_at = Instant::now();
                next_draw_at = last_draw_at + TICK_INTERVAL;
            }
            let keys = tokio::select! {
                biased;
                bytes = input.next() => match bytes? {
                    bytes if bytes.is_empty() => return Ok(None),
                    bytes => {
                        last_input_at = Instant::now();
                        decoder.push(&bytes)
                    }
                },
                () = sleep_until(last_input_at + ESC_TIMEOUT), if decoder.has_pending_esc() => {
                    Vec::from_iter(decoder.on_timeout())
                }
                _ = quit_signal.recv() => return Err(Failure::interrupted()),
                _ = resize_signal.recv() => screen.reinitialize().map(|()| Vec::new())?,
                _ = continue_signal.recv() => screen.reinitialize().map(|()| Vec::new())?,
                () = sleep_until(next_draw_at) => continue,
                () = self.poll_background() => {
                    next_draw_at = next_draw_at.min(last_draw_at + FRAME_INTERVAL);
                    continue;
                }
            };
            next_draw_at = Instant::now();
            for key in keys {
                let effect = self.state.handle_key(&key);
                if !matches!(self.state.dialog, Some(Dialog::Pager { .. })) {
                    self.pager_call = None;
                }
                match effect {
                    None => {}
                    Some(Effect::Quit) => return Ok(None),
                    Some(Effect::Redraw) => screen.reinitialize()?,
                    Some(Effect::RunCommand(arguments)) => return Ok(Some(arguments)),
                    Some(fetch @ Effect::FetchPagerText { .. }) => {
                        self.pager_call = Some(jobs::run(self.feed, fetch).boxed_local())
                    }
                    Some(call) => self.calls.push(jobs::run(self.feed, call).boxed_local()),
                }
            }
        }
    }
}
