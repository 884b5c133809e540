//! Handles requests to this node's copy of the session store, from other nodes and from this node itself. A node's replies count
//! towards a majority only if it is caught up: it has fetched all acknowledged data since it was new or lost its files.

use std::sync::Arc;

use crate::archive::Archive;
use crate::node::Node;
use crate::wire::{Cursor, Reply, Request, Verb, not_understood};
use crate::{CHUNK_MAX, Error, Result};

impl Node {
    pub(crate) async fn answer(self: &Arc<Self>, request: Request) -> Result<Reply> {
        let verb = Verb::try_from(request.verb).map_err(|_| not_understood())?;
        match verb {
            Verb::GetState | Verb::Write | Verb::Read => request.key.check()?,
            Verb::List | Verb::Delete => request.key.check_stream_or_scope()?,
            Verb::CatchUp => self.catch_up().await?,
            Verb::Scopes | Verb::Changes | Verb::Found => {}
        }
        check_length(&request.chunk.bytes)?;
        let reply = self.work(move |node| node.serve(verb, &request)).await?;
        let archive_error = self.archive.as_ref().and_then(Archive::own_error);
        Ok(Reply { leads: self.cluster.is_leader(), archive_error, ..reply })
    }

    fn serve(&self, verb: Verb, request: &Request) -> Result<Reply> {
        let (disk, key) = (&self.disk, &request.key);
        // Read the flag before the data, so that data read before the node was caught up does not count.
        let mut reply = Reply { whole: disk.is_caught_up(), ..Reply::default() };
        match verb {
            Verb::GetState => reply.state = disk.state(key)?,
            Verb::Read => reply.chunk = disk.read(key, request.offset, request.max)?,
            Verb::List => reply.entries = disk.catalog().streams_after(key)?,
            Verb::Scopes => reply.entries = disk.catalog().scopes_after(&key.scope),
            Verb::Changes => {
                let mut change = if request.cursor.life == self.life { request.cursor.change } else { 0 };
                reply.entries = disk.catalog().changes(&mut change);
                reply.cursor = Cursor { life: self.life, change };
            }
            Verb::Write => {
                reply.state = disk.write(key, request.base, &request.chunk)?;
                disk.sync()?;
            }
            Verb::Delete => disk.set_tombstone(key).and_then(|()| disk.sync())?,
            Verb::Found => disk.mark_caught_up()?,
            Verb::CatchUp => disk.sync()?,
        }
        Ok(reply)
    }
}

pub(crate) fn check_length(bytes: &[u8]) -> Result<()> {
    match bytes.len() {
        ..=CHUNK_MAX => Ok(()),
        length => {
            Err(Error::Invalid(format!("{length} bytes are too many for one append; send 1 MiB at most")))
        }
    }
}
