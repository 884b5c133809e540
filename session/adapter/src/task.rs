//! A task whose caller has work to do after the program, and may start it again for another turn of the same conversation.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::drive::UserInput;
use crate::run::{inspect_host, run_program};
use crate::{Kind, Mode, Result, Start, status};

/// The program is always a child process, and the mailbox stays open until [`Task::last_call`].
pub struct Task {
    start: Start,
    user_input: UserInput,
    has_run: bool,
}

impl std::fmt::Debug for Task {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Task").field("start", &self.start).finish_non_exhaustive()
    }
}

impl Task {
    pub fn new(start: Start) -> Task {
        let mut user_input = UserInput::new(&start);
        user_input.mail.stays_open = true;
        user_input.mail.queue.given = Some(Vec::from_iter(start.message.clone()));
        Task { start, user_input, has_run: false }
    }

    /// Whether the run begins with something for the program to do.
    pub fn has_work(&self) -> bool {
        let Start { kind, message, mail, is_woken, .. } = &self.start;
        if *kind == Kind::Command {
            return !is_woken;
        }
        let gets_prompt = !is_woken || self.start.prompt().is_some();
        message.is_some() || !mail.queued.is_empty() || (gets_prompt && !self.has_conversation())
    }

    /// A program that has run without keeping a conversation would begin again with its prompt.
    pub fn takes_messages(&self) -> bool {
        self.start.kind != Kind::Command && (!self.has_run || self.has_conversation())
    }

    fn has_conversation(&self) -> bool {
        inspect_host(&self.start).has_conversation
    }

    /// Runs the program with `message`, or else with what the run begins with. Returns its exit code.
    pub fn run(&mut self, message: Option<String>) -> Result<u8> {
        let message = message.or_else(|| self.start.message.take());
        let code = run_program(Start { message, ..self.start.clone() }, &mut self.user_input)?;
        (self.start.own_id, self.start.new_conversation) = (status::load(&self.start.dir).own_id, false);
        self.has_run = true;
        Ok(code)
    }

    /// The messages that the model has got since the last call, at the start of a turn or during one.
    pub fn take_given(&mut self) -> Vec<String> {
        self.user_input.mail.queue.given.replace(Vec::new()).unwrap_or_default()
    }

    /// Runs `work`, and sets `has_message` as soon as a message waits. [`Self::last_call`] then returns it.
    pub fn listen_during<T>(&mut self, has_message: &AtomicBool, work: impl FnOnce() -> T) -> T {
        if !self.start.mail.is_on || !self.takes_messages() {
            return work();
        }
        let Self { start, user_input, .. } = self;
        has_message.store(user_input.mail.queue.has_waiting(), Ordering::Relaxed);
        let (working, ended) = std::sync::mpsc::sync_channel::<()>(0);
        let listen = move || {
            while ended.try_recv() != Err(std::sync::mpsc::TryRecvError::Disconnected) {
                user_input.read_typed(start);
                if user_input.mail.await_briefly() {
                    return has_message.store(true, Ordering::Relaxed);
                }
            }
        };
        std::thread::scope(|scope| {
            // Without the thread, a message waits for the end of `work`.
            let listener = std::thread::Builder::new().spawn_scoped(scope, listen);
            let outcome = work();
            drop(working);
            listener.iter().for_each(|listener| listener.thread().unpark());
            outcome
        })
    }

    /// Returns the messages that have arrived meanwhile. If there are none, the mailbox is closed.
    pub fn last_call(&mut self) -> Option<String> {
        if !self.start.mail.is_on || !self.takes_messages() {
            return None;
        }
        self.user_input.read_typed(&self.start);
        let mail = &mut self.user_input.mail;
        mail.stays_open = false;
        let message = mail.await_last_message(Mode::Task);
        mail.stays_open = true;
        message
    }
}
