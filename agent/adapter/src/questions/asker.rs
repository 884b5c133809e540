//! The asking side of a question for the inbox, the cluster's list of everything that waits for a person. The asker is a hook of
//! the agent program, or the process that runs a task or chat. It writes the question to a file in the program's home directory,
//! `dir`, and the host's agent writes the answer to another file there.

use std::fs::File;
use std::io::Write;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FlockOperation, flock};

use super::{Answer, FOLDER, Question, Receipt, ToolCall, load, path, save, wakeup};
use crate::{Error, Result, files};

/// A wakeup may be lost, so a waiting process checks the files this often.
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 500_000_000 };

pub(crate) struct Asker {
    dir: PathBuf,
    /// A random name. It is the prefix of the keys of this asker's questions, and the name of its wakeup socket.
    name: String,
    wakeup: Option<UnixDatagram>,
    /// The number of questions posted so far.
    posted: u32,
}

/// A question that waits for its answer. Dropping it without a call of `finish` withdraws the question.
#[derive(Debug)]
pub(crate) struct PostedQuestion {
    dir: PathBuf,
    key: String,
    /// The agent sees from this lock that the asker still waits.
    lock: Option<File>,
}

impl Asker {
    pub(crate) fn open(dir: &Path) -> Result<Asker> {
        let mut random = [0; 8];
        getrandom::fill(&mut random)
            .map_err(|why| Error::Invalid(format!("cannot get random bytes: {why}")))?;
        let name = data_encoding::HEXLOWER.encode(&random);
        Ok(Asker { dir: dir.into(), wakeup: wakeup::listen(&name), name, posted: 0 })
    }

    /// A socket that becomes readable when an answer may have arrived.
    pub(crate) fn wakeup(&self) -> Option<BorrowedFd<'_>> {
        self.wakeup.as_ref().map(AsFd::as_fd)
    }

    /// Returns at a wakeup, or after [`POLL_INTERVAL`].
    pub(crate) fn wait_for_wakeup(&self) {
        let mut polled =
            Vec::from_iter(self.wakeup.as_ref().map(|wakeup| PollFd::new(wakeup, PollFlags::IN)));
        poll(&mut polled, Some(&POLL_INTERVAL)).ok();
    }

    pub(crate) fn clear_wakeup(&self) {
        self.wakeup.iter().for_each(|wakeup| drop(wakeup.recv(&mut [0])));
    }

    /// Writes the question and wakes the agent. `call` is given if Claude Code shows its own dialog for the same question.
    pub(crate) fn post(&mut self, question: &Question, call: Option<&ToolCall>) -> Result<PostedQuestion> {
        self.posted += 1;
        let key = format!("{}-{}", self.name, self.posted);
        files::make_folder(&self.dir.join(FOLDER))?;
        let lock_path = path(&self.dir, &key, "lock");
        let locked = File::create_new(&lock_path).and_then(|mut file| {
            flock(&file, FlockOperation::LockExclusive)?;
            file.write_all(&serde_json::to_vec(&call)?).map(|()| file)
        });
        let lock = locked.map_err(files::io_error("write", &lock_path))?;
        save(&self.dir, &key, "json", question)?;
        wakeup::wake_agent(&self.dir);
        Ok(PostedQuestion { dir: self.dir.clone(), key, lock: Some(lock) })
    }
}

impl PostedQuestion {
    pub(crate) fn answer(&self) -> Option<Answer> {
        load(&self.dir, &self.key, "answer")
    }

    /// Whether the agent has removed the question, because it has ended in another way.
    pub(crate) fn is_removed(&self) -> bool {
        !path(&self.dir, &self.key, "json").exists()
    }

    /// Writes the receipt, which tells the agent how the question has ended. If that fails, as on a full disk, the question counts
    /// as withdrawn and the program continues.
    pub(crate) fn finish(self, receipt: &Receipt) {
        save(&self.dir, &self.key, "receipt", receipt).ok();
    }
}

impl Drop for PostedQuestion {
    fn drop(&mut self) {
        self.lock = None;
        wakeup::wake_agent(&self.dir);
    }
}
