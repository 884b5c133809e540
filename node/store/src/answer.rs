//! Handles requests to this node's copy of the session store, from other nodes and from this node itself.
//!
//! Reads and writes need replies from a majority of the nodes. A node's reply counts only if the node is *caught up*. A node that
//! is new, or has lost its files, is not caught up until it has fetched all acknowledged data from the other nodes.

use std::sync::Arc;

use crate::archive::Archive;
use crate::node::Node;
use crate::wire::{Cursor, Reply, Request, Verb, not_understood_error};
use crate::{CHUNK_MAX, Error, Result};

impl Node {
    pub(crate) async fn handle_request(self: &Arc<Self>, request: Request) -> Result<Reply> {
        let verb = Verb::try_from(request.verb).map_err(|_| not_understood_error())?;
        match verb {
            Verb::GetState | Verb::Write | Verb::Read => request.key.check()?,
            Verb::List | Verb::Delete => request.key.check_stream_or_scope()?,
            // Fetch missing data from the other nodes here. `execute_on_disk` then only syncs it.
            Verb::CatchUp => self.catch_up(&request.sources).await?,
            Verb::Scopes | Verb::Changes | Verb::Initialize => {}
        }
        check_chunk_length(&request.chunk.bytes)?;
        if request.pauses {
            self.pause();
        }
        let reply = self.run_disk_job(move |node| node.execute_on_disk(verb, &request)).await?;
        // Every reply also reports whether this node has a problem with the archive.
        let archive_error = self.archive.as_ref().and_then(Archive::local_error);
        Ok(Reply { is_leader: self.cluster.is_leader(), archive_error, ..reply })
    }

    fn execute_on_disk(&self, verb: Verb, request: &Request) -> Result<Reply> {
        let (disk, key) = (&self.disk, &request.key);
        // Check `is_caught_up` before reading any data. In the other order, the node could catch up between the two steps, and
        // the reply would present incomplete data as coming from a caught-up node.
        let mut reply = Reply { is_caught_up: disk.is_caught_up(), ..Reply::default() };
        match verb {
            Verb::GetState => {
                reply.state = disk.state(key)?;
                if let missing @ 1.. = request.max.saturating_sub(reply.state.end.offset) {
                    disk.check_capacity(key, missing)?;
                }
            }
            Verb::Read => reply.chunk = disk.read(key, request.offset, request.max)?,
            // The catalog is the index of this node's streams. A listing continues after `key`, in sorted order.
            Verb::List => reply.entries = disk.catalog().streams_after(key)?,
            Verb::Scopes => reply.entries = disk.catalog().scopes_after(&key.scope),
            Verb::Changes => {
                // List the streams that have changed since the cursor. Changes are renumbered whenever the store is opened, which
                // also gives it a new `instance_id`. A cursor from an earlier instance therefore restarts at 0.
                let mut change = if request.cursor.instance_id == self.instance_id {
                    request.cursor.change_number
                } else {
                    0
                };
                reply.entries = disk.catalog().changes_after(&mut change);
                reply.cursor = Cursor { instance_id: self.instance_id, change_number: change };
            }
            Verb::Write => {
                // The archive has all bytes before `request.base`. If this node's stream ends earlier, it skips ahead to there.
                reply.state = disk.write(key, request.base, &request.chunk)?;
                disk.sync()?;
            }
            Verb::Delete => disk.set_tombstone(key).and_then(|()| disk.sync())?,
            // `Initialize` is sent only when the store is first used, so there is no data to catch up on.
            Verb::Initialize => disk.mark_caught_up()?,
            Verb::CatchUp => disk.sync()?,
        }
        if matches!(verb, Verb::Write | Verb::Delete) {
            self.check_not_paused()?;
        }
        Ok(reply)
    }
}

pub(crate) fn check_chunk_length(bytes: &[u8]) -> Result<()> {
    match bytes.len() {
        ..=CHUNK_MAX => Ok(()),
        length => {
            Err(Error::Invalid(format!("{length} bytes are too many for one append; send 1 MiB at most")))
        }
    }
}
