//! The asking side of a question: a hook, or the process that drives a task or a chat.

use std::fs::File;
use std::io::Write;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FlockOperation, flock};

use super::{Answer, Call, FOLDER, Question, Receipt, load, path, save, wakeup};
use crate::{Error, Result, files};

/// A wakeup may be lost, so a waiting process checks the files this often.
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 500_000_000 };

pub(crate) struct Asker {
    dir: PathBuf,
    /// Random. It begins the keys of its questions, and names its wakeup socket.
    name: String,
    wakeup: Option<UnixDatagram>,
    posted: u32,
}

/// A pending question. Dropping it without a receipt withdraws the question.
#[derive(Debug)]
pub(crate) struct Posted {
    dir: PathBuf,
    key: String,
    lock: Option<File>,
}

impl Asker {
    pub(crate) fn open(dir: &Path) -> Result<Asker> {
        let mut random = [0; 8];
        getrandom::fill(&mut random)
            .map_err(|why| Error::Invalid(format!("there is no randomness: {why}")))?;
        let name = data_encoding::HEXLOWER.encode(&random);
        Ok(Asker { dir: dir.into(), wakeup: wakeup::listen(&name), name, posted: 0 })
    }

    /// Readable when an answer may have come.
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

    pub(crate) fn post(&mut self, question: &Question, call: Option<&Call>) -> Result<Posted> {
        self.posted += 1;
        let key = format!("{}-{}", self.name, self.posted);
        files::make_folder(&self.dir.join(FOLDER))?;
        let lock_path = path(&self.dir, &key, "lock");
        let locked = File::create_new(&lock_path).and_then(|mut file| {
            flock(&file, FlockOperation::LockExclusive)?;
            file.write_all(&serde_json::to_vec(&call)?).map(|()| file)
        });
        let lock = locked.map_err(files::failed("write", &lock_path))?;
        save(&self.dir, &key, "json", question)?;
        wakeup::wake_agent(&self.dir);
        Ok(Posted { dir: self.dir.clone(), key, lock: Some(lock) })
    }
}

impl Posted {
    pub(crate) fn answer(&self) -> Option<Answer> {
        load(&self.dir, &self.key, "answer")
    }

    /// The agent has seen it end in another way.
    pub(crate) fn is_over(&self) -> bool {
        !path(&self.dir, &self.key, "json").exists()
    }

    /// A full disk makes it look withdrawn, and the work goes on.
    pub(crate) fn settle(self, receipt: &Receipt) {
        save(&self.dir, &self.key, "receipt", receipt).ok();
    }
}

impl Drop for Posted {
    fn drop(&mut self) {
        self.lock = None;
        wakeup::wake_agent(&self.dir);
    }
}
