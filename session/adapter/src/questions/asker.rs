//! Posts the questions of a coding agent, such as Claude Code, to the inbox.
//!
//! The *asker* is the process that posts them: either a hook command that the coding agent runs, or the process that drives a
//! coding agent without a terminal. It writes each question to a file in the coding agent's home directory, `dir`. The host agent
//! writes the answer to another file there. After writing, each side sends the other a *wakeup*, a datagram that means "check the
//! files".

use std::fs::File;
use std::io::Write;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FlockOperation, flock};

use super::{Answer, FOLDER, Question, Receipt, ToolCall, load, question_file_path, save, wakeup};
use crate::{Error, Result, files};

/// A wakeup can be lost, so a waiting process checks the files this often.
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 500_000_000 };

pub(crate) struct Asker {
    dir: PathBuf,
    /// A random name. The file names of this asker's questions start with it, and it is also the name of the wakeup socket.
    name: String,
    wakeup_socket: Option<UnixDatagram>,
    /// The number of questions posted so far.
    posted_count: u32,
}

/// A question that waits for its answer. Dropping it without calling `finish` withdraws the question.
#[derive(Debug)]
pub(crate) struct PostedQuestion {
    dir: PathBuf,
    /// The name that all files of this question share. They differ in their extension.
    key: String,
    /// While this file is locked, the host agent knows that the asker is still waiting.
    lock: Option<File>,
}

impl Asker {
    pub(crate) fn open(dir: &Path) -> Result<Asker> {
        let mut random = [0; 8];
        getrandom::fill(&mut random)
            .map_err(|error| Error::Invalid(format!("cannot get random bytes: {error}")))?;
        let name = data_encoding::HEXLOWER.encode(&random);
        Ok(Asker { dir: dir.into(), wakeup_socket: wakeup::listen(&name), name, posted_count: 0 })
    }

    /// A socket that becomes readable when an answer might have arrived.
    pub(crate) fn wakeup_fd(&self) -> Option<BorrowedFd<'_>> {
        self.wakeup_socket.as_ref().map(AsFd::as_fd)
    }

    /// Blocks until a wakeup arrives, but at most for [`POLL_INTERVAL`].
    pub(crate) fn wait_for_wakeup(&self) {
        let mut polled =
            Vec::from_iter(self.wakeup_socket.as_ref().map(|socket| PollFd::new(socket, PollFlags::IN)));
        poll(&mut polled, Some(&POLL_INTERVAL)).ok();
    }

    /// Discards one received wakeup, if there is any. It does not block.
    pub(crate) fn clear_wakeup(&self) {
        self.wakeup_socket.iter().for_each(|socket| drop(socket.recv(&mut [0])));
    }

    /// Writes the question and wakes the host agent.
    ///
    /// `call` is given if Claude Code also shows the question in a dialog of its own, where a person can answer it too.
    /// It identifies the tool call that the question is about, and is stored in the lock file. The host agent looks the call up
    /// in Claude Code's transcript to learn which answer took effect.
    pub(crate) fn post(&mut self, question: &Question, call: Option<&ToolCall>) -> Result<PostedQuestion> {
        self.posted_count += 1;
        let key = format!("{}-{}", self.name, self.posted_count);
        files::make_folder(&self.dir.join(FOLDER))?;
        let lock_path = question_file_path(&self.dir, &key, "lock");
        let locked = File::create_new(&lock_path).and_then(|mut file| {
            flock(&file, FlockOperation::LockExclusive)?;
            file.write_all(&serde_json::to_vec(&call)?).map(|()| file)
        });
        let lock = locked.map_err(files::io_error("write", &lock_path))?;
        save(&self.dir, &key, "json", question)?;
        wakeup::wake_host_agent(&self.dir);
        Ok(PostedQuestion { dir: self.dir.clone(), key, lock: Some(lock) })
    }
}

impl PostedQuestion {
    pub(crate) fn read_answer(&self) -> Option<Answer> {
        load(&self.dir, &self.key, "answer")
    }

    /// Whether the host agent has removed the question's file. It does so when the question no longer needs an answer.
    pub(crate) fn is_removed(&self) -> bool {
        !question_file_path(&self.dir, &self.key, "json").exists()
    }

    /// Writes the receipt, which tells the host agent the outcome of the question. If the write fails, for example on a full
    /// disk, the question counts as withdrawn and the coding agent continues.
    pub(crate) fn finish(self, receipt: &Receipt) {
        save(&self.dir, &self.key, "receipt", receipt).ok();
    }
}

impl Drop for PostedQuestion {
    fn drop(&mut self) {
        self.lock = None;
        wakeup::wake_host_agent(&self.dir);
    }
}
