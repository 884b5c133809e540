//! `stratavore top`: a full-screen dashboard of the cluster. This file is its event loop. The loop passes keys and updates from the
//! cluster to `State`, draws the result, and runs the calls that `State` requests. It waits for all of these concurrently, so a slow call
//! never delays a key.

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
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{self, Receiver};
use tokio::time::{Instant, sleep_until};

use self::dialog::Dialog;
use self::feed::Feed;
use self::keys::Decoder;
use self::message::{Effect, Message};
use self::screen::Screen;
use self::state::State;
use super::{Action, OK, status};
use crate::app::App;
use crate::args::Output;
use crate::errors::{Failure, Result};
use crate::term::input::Input;
use crate::{complete, line, session};

/// Updates from the cluster cause a redraw at most this often. A key causes one immediately.
const FRAME_INTERVAL: Duration = Duration::from_millis(100);

/// The screen is also redrawn this often without updates, because the ages that it shows grow, and a question accepts an answer only
/// after a short delay.
const TICK_INTERVAL: Duration = Duration::from_millis(250);

/// An ESC byte counts as the Esc key, and not as the start of a sequence, if no byte follows within this time.
const ESC_TIMEOUT: Duration = Duration::from_millis(50);

const UPDATE_QUEUE_CAPACITY: usize = 16;

#[derive(Debug, Clone, Args)]
pub(crate) struct TopArgs {
    /// Only this project's sessions and questions.
    #[arg(value_name = "PROJECT", add = complete::projects())]
    only: Option<String>,
    /// Only this project's sessions and questions.
    #[arg(long, conflicts_with = "only", add = complete::projects())]
    project: Option<String>,
}

fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

pub(crate) async fn run(app: &App, args: TopArgs) -> Result<ExitCode> {
    let has_terminal = std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    if !has_terminal || session::variable("TERM").as_deref() == Some("dumb") {
        return Err(Failure::usage("top needs a terminal")
            .cause("its input or output is a file, a pipe, or a terminal that cannot move the cursor")
            .next("stratavore watch prints the same changes as lines"));
    }
    if app.output() != Output::Table {
        let failure = Failure::usage("top has no such output format").cause("it draws on the terminal");
        return Err(failure.next("stratavore watch -o json, or stratavore top -o table"));
    }
    // Report an unreachable cluster as an ordinary error, before the dashboard takes over the terminal.
    let allow_stale = true;
    status::get(app, allow_stale).await?;
    let project = args.project.or(args.only).unwrap_or_default();
    let (sender, updates) = mpsc::channel(UPDATE_QUEUE_CAPACITY);
    let feed = Feed { app, project: &project, sender: &sender };
    let mut event_loop = EventLoop {
        feed,
        updates,
        state: State::default(),
        jobs: FuturesUnordered::new(),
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
    /// Calls in progress, such as a kill or a launch. They continue when the user opens another view.
    jobs: FuturesUnordered<LocalBoxFuture<'a, ()>>,
    /// The call that fetches the text for the open pager. Closing the pager cancels it.
    pager_call: Option<LocalBoxFuture<'a, ()>>,
    /// Polls the data that only the current tab needs. It never completes.
    tab_poller: LocalBoxFuture<'a, ()>,
    /// A launch may have printed warnings to stderr, on top of the dashboard.
    needs_repaint: bool,
}

impl EventLoop<'_> {
    /// Shows the dashboard until the user quits. When a key requests another command, runs that command and then returns to the dashboard.
    async fn run(&mut self) -> Result<ExitCode> {
        while let Some(words) = self.dashboard().await? {
            let Ok(Action::Command(command)) =
                line::parse(std::iter::once("stratavore".into()).chain(words.into_iter().map(Into::into)))
                    .map(|invocation| invocation.action)
            else {
                continue;
            };
            // Keep reading the dashboard's streams. They share a connection with the command, and unread data would block it.
            let mut command = super::dispatch(self.feed.app, command).boxed_local();
            let outcome = loop {
                tokio::select! {
                    outcome = &mut command => break outcome,
                    () = self.poll_background() => {}
                }
            };
            if let Err(failure) = outcome {
                self.state.update(Message::Done(Err(failure.render_one_line())));
            }
        }
        OK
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
            Some(()) = self.jobs.next() => {}
            () = &mut self.tab_poller => {}
            () = pager_done => self.pager_call = None,
        }
    }

    /// Shows the dashboard. Returns `None` when the user quits, or the arguments of a `stratavore` command, such as `attach`, that needs
    /// the terminal next.
    async fn dashboard(&mut self) -> Result<Option<Vec<String>>> {
        let mut resized = signal(SignalKind::window_change())?;
        let mut continued = signal(SignalKind::from_raw(Signal::CONT.as_raw()))?;
        let mut quit = signal(SignalKind::quit())?;
        let (mut screen, mut input, mut decoder) = (Screen::open()?, Input::open()?, Decoder::default());
        // The times of the last draw, of the next draw, and of the last input.
        let (mut drawn_at, mut draw_at, mut typed_at) = (Instant::now(), Instant::now(), Instant::now());
        let mut polled_tab = None;
        loop {
            // Replace the poller whenever the user has switched tabs.
            if polled_tab.replace(self.state.tab) != Some(self.state.tab) {
                self.tab_poller = self.feed.poll_for_tab(self.state.tab).boxed_local();
            }
            if std::mem::take(&mut self.needs_repaint) {
                screen.reinitialize()?;
                draw_at = Instant::now();
            }
            if draw_at <= Instant::now() {
                self.state.now_ms = now_ms();
                screen.draw(|buffer| draw::draw(&mut self.state, buffer))?;
                drawn_at = Instant::now();
                draw_at = drawn_at + TICK_INTERVAL;
            }
            let keys = tokio::select! {
                biased;
                bytes = input.next() => match bytes? {
                    bytes if bytes.is_empty() => return Ok(None),
                    bytes => {
                        typed_at = Instant::now();
                        decoder.push(&bytes)
                    }
                },
                () = sleep_until(typed_at + ESC_TIMEOUT), if decoder.is_undecided() => Vec::from_iter(decoder.on_timeout()),
                _ = quit.recv() => return Err(Failure::interrupted()),
                _ = resized.recv() => screen.reinitialize().map(|()| Vec::new())?,
                _ = continued.recv() => screen.reinitialize().map(|()| Vec::new())?,
                () = sleep_until(draw_at) => continue,
                () = self.poll_background() => {
                    draw_at = draw_at.min(drawn_at + FRAME_INTERVAL);
                    continue;
                }
            };
            draw_at = Instant::now();
            for key in keys {
                let effect = self.state.handle_key(&key);
                if !matches!(self.state.dialog, Some(Dialog::Pager { .. })) {
                    self.pager_call = None;
                }
                match effect {
                    None => {}
                    Some(Effect::Quit) => return Ok(None),
                    Some(Effect::Redraw) => screen.reinitialize()?,
                    Some(Effect::Command(words)) => return Ok(Some(words)),
                    Some(show @ Effect::Show { .. }) => {
                        self.pager_call = Some(jobs::run(self.feed, show).boxed_local())
                    }
                    Some(call) => self.jobs.push(jobs::run(self.feed, call).boxed_local()),
                }
            }
        }
    }
}
