//! The side that asks: a hook, or the process that drives a task or a chat.

use std::fs::File;
use std::io::Write;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use super::{Answer, Call, FOLDER, Question, Receipt, bell, load, path, save};
use crate::{Error, Result, files};

pub(crate) struct Desk {
    dir: PathBuf,
    /// Random. It begins the keys of its questions, and names its bell.
    name: String,
    bell: Option<UnixDatagram>,
    posted: u32,
}

/// A question that waits. To drop it without a receipt takes the question back.
#[derive(Debug)]
pub(crate) struct Ticket {
    dir: PathBuf,
    key: String,
    lock: Option<File>,
}

impl Desk {
    pub(crate) fn open(dir: &Path) -> Result<Desk> {
        let mut random = [0; 8];
        getrandom::fill(&mut random)
            .map_err(|why| Error::Invalid(format!("there is no randomness: {why}")))?;
        let name = data_encoding::HEXLOWER.encode(&random);
        Ok(Desk { dir: dir.into(), bell: bell::listen(&name), name, posted: 0 })
    }

    /// Readable when an answer may have come.
    pub(crate) fn bell(&self) -> Option<BorrowedFd<'_>> {
        self.bell.as_ref().map(AsFd::as_fd)
    }

    pub(crate) fn silence(&self) {
        self.bell.iter().for_each(|bell| drop(bell.recv(&mut [0])));
    }

    pub(crate) fn post(&mut self, question: &Question, call: Option<&Call>) -> Result<Ticket> {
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
        bell::ring_agent(&self.dir);
        Ok(Ticket { dir: self.dir.clone(), key, lock: Some(lock) })
    }
}

impl Ticket {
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

impl Drop for Ticket {
    fn drop(&mut self) {
        self.lock = None;
        bell::ring_agent(&self.dir);
    }
}
