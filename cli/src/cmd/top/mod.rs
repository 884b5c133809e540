//! `top`: the farm on one screen. This file is the shell around the core in `state`: it waits for keys, updates and calls concurrently,
//! and so never blocks on one of them.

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

/// News are drawn at most this often; keys at once.
const FRAME: Duration = Duration::from_millis(100);

/// Ages move on without news, and a question becomes ready for its answer.
const TICK: Duration = Duration::from_millis(250);

/// Esc is a key of its own when nothing follows for so long.
const KEY_PAUSE: Duration = Duration::from_millis(50);

const MESSAGES_AHEAD: usize = 16;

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
    // A cluster that cannot be reached at all is an ordinary error.
    status::get(app, true).await?;
    let project = args.project.or(args.only).unwrap_or_default();
    let (out, news) = mpsc::channel(MESSAGES_AHEAD);
    let feed = Feed { app, project: &project, out: &out };
    let mut shell = Shell {
        feed,
        news,
        state: State::default(),
        jobs: FuturesUnordered::new(),
        reader: None,
        tab_poller: std::future::pending().boxed_local(),
        needs_repaint: false,
    };
    tokio::select! {
        ended = Box::pin(shell.run()) => ended,
        Err(failure) = Box::pin(feed.run()) => Err(failure),
    }
}

struct Shell<'a> {
    feed: Feed<'a>,
    news: Receiver<Message>,
    state: State,
    /// Changes, which go on whatever is shown.
    jobs: FuturesUnordered<LocalBoxFuture<'a, ()>>,
    /// What fills the open pager; it ends with that.
    reader: Option<LocalBoxFuture<'a, ()>>,
    /// Polls the data that only the current tab needs. It never completes.
    tab_poller: LocalBoxFuture<'a, ()>,
    /// A launch may have printed warnings to stderr, on top of the dashboard.
    needs_repaint: bool,
}

impl Shell<'_> {
    async fn run(&mut self) -> Result<ExitCode> {
        while let Some(words) = self.dashboard().await? {
            let Ok(Action::Command(command)) =
                line::parse(std::iter::once("stratavore".into()).chain(words.into_iter().map(Into::into)))
                    .map(|invocation| invocation.action)
            else {
                continue;
            };
            // The streams keep being read: they share their connection with the command.
            let mut command = super::one(self.feed.app, command).boxed_local();
            let ended = loop {
                tokio::select! {
                    ended = &mut command => break ended,
                    () = self.background() => {}
                }
            };
            if let Err(failure) = ended {
                self.state.take(Message::Done(Err(failure.sentence())));
            }
        }
        OK
    }

    /// Takes one message, or lets one call end. Cancel-safe.
    async fn background(&mut self) {
        let reading = async {
            match &mut self.reader {
                Some(reader) => reader.await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            Some(message) = self.news.recv() => {
                self.state.now_ms = now_ms();
                self.needs_repaint |= matches!(message, Message::Launched(_));
                self.state.take(message);
            }
            Some(()) = self.jobs.next() => {}
            () = &mut self.tab_poller => {}
            () = reading => self.reader = None,
        }
    }

    /// Has the terminal until the person quits, or wants a command run there.
    async fn dashboard(&mut self) -> Result<Option<Vec<String>>> {
        let mut resized = signal(SignalKind::window_change())?;
        let mut continued = signal(SignalKind::from_raw(Signal::CONT.as_raw()))?;
        let mut quit = signal(SignalKind::quit())?;
        let (mut screen, mut input, mut decoder) = (Screen::open()?, Input::open()?, Decoder::default());
        let (mut drawn_at, mut draw_at, mut typed_at) = (Instant::now(), Instant::now(), Instant::now());
        let mut polled_tab = None;
        loop {
            if polled_tab.replace(self.state.tab) != Some(self.state.tab) {
                self.tab_poller = self.feed.poll_for_tab(self.state.tab).boxed_local();
            }
            if std::mem::take(&mut self.needs_repaint) {
                screen.reclaim()?;
                draw_at = Instant::now();
            }
            if draw_at <= Instant::now() {
                self.state.now_ms = now_ms();
                screen.draw(|buffer| draw::draw(&mut self.state, buffer))?;
                drawn_at = Instant::now();
                draw_at = drawn_at + TICK;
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
                () = sleep_until(typed_at + KEY_PAUSE), if decoder.is_undecided() => Vec::from_iter(decoder.pause()),
                _ = quit.recv() => return Err(Failure::interrupted()),
                _ = resized.recv() => screen.reclaim().map(|()| Vec::new())?,
                _ = continued.recv() => screen.reclaim().map(|()| Vec::new())?,
                () = sleep_until(draw_at) => continue,
                () = self.background() => {
                    draw_at = draw_at.min(drawn_at + FRAME);
                    continue;
                }
            };
            draw_at = Instant::now();
            for key in keys {
                let effect = self.state.key(&key);
                if !matches!(self.state.dialog, Some(Dialog::Pager { .. })) {
                    self.reader = None;
                }
                match effect {
                    None => {}
                    Some(Effect::Quit) => return Ok(None),
                    Some(Effect::Redraw) => screen.reclaim()?,
                    Some(Effect::Command(words)) => return Ok(Some(words)),
                    Some(show @ Effect::Show { .. }) => {
                        self.reader = Some(jobs::run(self.feed, show).boxed_local())
                    }
                    Some(call) => self.jobs.push(jobs::run(self.feed, call).boxed_local()),
                }
            }
        }
    }
}
