//! Transfers whole objects and files to and from the session store on the nodes. The store holds append-only byte streams, grouped by scope
//! (usually a session's id), and each call to it carries at most one piece of a stream.

use std::io::{Cursor, SeekFrom};
use std::path::Path;

use bytes::Bytes;
use futures::future::try_join_all;
use futures::{Stream, StreamExt};
use stratavore_proto::v1::store_request::Verb;
use stratavore_proto::v1::{StoreKey, StoreRequest, StoreResponse, StoreStream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeek, AsyncSeekExt, AsyncWriteExt};

/// Bytes per call: well below the 1 MiB message limit, and a few seconds on a slow connection.
pub const PIECE_BYTES: u32 = 512 * 1024;
/// How many answers without progress an upload tolerates before it fails.
const STALLS_MAX: u32 = 8;
/// How many objects [`get_all`] reads at once.
const READS_AT_ONCE: usize = 8;
/// How many pieces of a download are under way at once.
const PIECES_AHEAD: usize = 4;
/// How often [`get_all`] begins again because an object was deleted after it was listed.
const LISTINGS_MAX: usize = 16;

/// An error with a local file, or data that is missing from the store.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct RemoteError(pub String);

impl RemoteError {
    pub fn of(error: impl std::fmt::Display) -> Self {
        Self(error.to_string())
    }
}

/// A connection to the store. Nodes, hosts and the command line each have their own implementation.
pub trait Remote {
    type Error: From<RemoteError>;

    fn call(&self, request: StoreRequest) -> impl Future<Output = Result<StoreResponse, Self::Error>>;

    /// Reports progress: `done` of `total` bytes have been transferred.
    fn report_progress(&self, _done: u64, _total: u64) {}
}

/// Makes one call to the store.
pub async fn call_store<R: Remote>(
    remote: &R,
    key: &StoreKey,
    offset: u64,
    verb: Verb,
) -> Result<StoreResponse, R::Error> {
    Box::pin(remote.call(StoreRequest {
        key: Some(key.clone()),
        offset,
        total: 0,
        following: 0,
        verb: Some(verb),
    }))
    .await
}

/// Lists the streams in the key's scope whose file names begin with `key.file`.
pub async fn list<R: Remote>(remote: &R, key: &StoreKey) -> Result<Vec<StoreStream>, R::Error> {
    let mut all = Vec::new();
    loop {
        let page = call_store(remote, key, all.len() as u64, Verb::List(true)).await?;
        let is_last = page.streams.is_empty();
        all.extend(page.streams);
        if is_last || all.len() as u64 >= page.length {
            return Ok(all);
        }
    }
}

/// Reads up to one piece from `offset`. The stream must be at least `end` bytes long.
pub async fn read_piece<R: Remote>(
    remote: &R,
    key: &StoreKey,
    offset: u64,
    end: u64,
) -> Result<Bytes, R::Error> {
    let bytes_max = u32::try_from(end - offset).unwrap_or(u32::MAX).min(PIECE_BYTES);
    let data = call_store(remote, key, offset, Verb::Read(bytes_max)).await?.data;
    if data.is_empty() {
        let StoreKey { scope, file, .. } = key;
        return Err(
            RemoteError(format!("the store has only {offset} of {end} bytes of {scope}/{file}")).into()
        );
    }
    Ok(data)
}

/// Reads the bytes `from..end` of a stream.
pub async fn get<R: Remote>(remote: &R, key: &StoreKey, from: u64, end: u64) -> Result<Vec<u8>, R::Error> {
    let mut all = Vec::new();
    while from + (all.len() as u64) < end {
        all.extend_from_slice(&read_piece(remote, key, from + all.len() as u64, end).await?);
    }
    Ok(all)
}

/// Reads the bytes `from..end` of a stream in order, and several pieces ahead.
pub fn read_ahead<R: Remote>(
    remote: &R,
    key: &StoreKey,
    from: u64,
    end: u64,
) -> impl Stream<Item = Result<Vec<u8>, R::Error>> {
    let offsets = futures::stream::iter((from..end).step_by(PIECE_BYTES as usize));
    offsets.map(move |at| get(remote, key, at, end.min(at + u64::from(PIECE_BYTES)))).buffered(PIECES_AHEAD)
}

/// Reads all objects whose file names begin with `key.file` into memory. An object that is still being written comes back incomplete.
pub async fn get_all<R: Remote>(remote: &R, key: &StoreKey) -> Result<Vec<Vec<u8>>, R::Error> {
    for _ in 0..LISTINGS_MAX {
        let mut all = Vec::new();
        for streams in list(remote, key).await?.chunks(READS_AT_ONCE) {
            let mut reads = Vec::new();
            for stream in streams {
                reads.push(get_unless_deleted(
                    remote,
                    StoreKey { file: stream.file.clone(), ..key.clone() },
                    stream.length,
                ));
            }
            all.extend(try_join_all(reads).await?);
        }
        // Another object may have replaced a deleted one, so the others alone are no answer.
        if let Some(all) = all.into_iter().collect() {
            return Ok(all);
        }
    }
    Err(RemoteError(format!("the store lists objects in {}/{} that it cannot read", key.scope, key.file))
        .into())
}

async fn get_unless_deleted<R: Remote>(
    remote: &R,
    key: StoreKey,
    end: u64,
) -> Result<Option<Vec<u8>>, R::Error> {
    let mut all = Vec::new();
    while (all.len() as u64) < end {
        let data = call_store(remote, &key, all.len() as u64, Verb::Read(PIECE_BYTES)).await?.data;
        if data.is_empty() {
            return Ok(None);
        }
        all.extend_from_slice(&data);
    }
    Ok(Some(all))
}

/// Stores a whole object.
pub async fn put<R: Remote>(remote: &R, key: &StoreKey, content: &[u8]) -> Result<(), R::Error> {
    send(remote, key, Cursor::new(content), 0, content.len() as u64).await
}

/// Stores a file up to `end`. `from` is the length that the store is assumed to have; if it has less, the missing part is sent too (rule S6
/// in docs/internals/protocol.md).
pub async fn upload<R: Remote>(
    remote: &R,
    key: &StoreKey,
    path: &Path,
    from: u64,
    end: u64,
) -> Result<(), R::Error> {
    send(remote, key, tokio::fs::File::open(path).await.map_err(file_error(path))?, from, end).await
}

async fn send<R: Remote>(
    remote: &R,
    key: &StoreKey,
    mut source: impl AsyncRead + AsyncSeek + Unpin,
    mut offset: u64,
    end: u64,
) -> Result<(), R::Error> {
    let (name, mut stalls) = (Path::new(&key.file), 0);
    while offset < end {
        let mut data = vec![0; (end - offset).min(PIECE_BYTES.into()) as usize];
        source.seek(SeekFrom::Start(offset)).await.map_err(file_error(name))?;
        source.read_exact(&mut data).await.map_err(file_error(name))?;
        let request = StoreRequest {
            key: Some(key.clone()),
            offset,
            total: end,
            following: 0,
            verb: Some(Verb::Append(data.into())),
        };
        let length = Box::pin(remote.call(request)).await?.length;
        stalls += u32::from(length <= offset);
        if stalls > STALLS_MAX {
            return Err(RemoteError(format!("the store is not saving the data sent for {}", key.file)).into());
        }
        offset = length;
        remote.report_progress(offset.min(end), end);
    }
    Ok(())
}

/// Extends a local file to `end`, keeping its existing bytes.
pub async fn download<R: Remote>(remote: &R, key: &StoreKey, path: &Path, end: u64) -> Result<(), R::Error> {
    let mut file =
        tokio::fs::OpenOptions::new().create(true).append(true).open(path).await.map_err(file_error(path))?;
    let mut offset = file.metadata().await.map_err(file_error(path))?.len();
    let mut pieces = read_ahead(remote, key, offset, end);
    while let Some(data) = pieces.next().await {
        let data = data?;
        file.write_all(&data).await.map_err(file_error(path))?;
        file.flush().await.map_err(file_error(path))?;
        offset += data.len() as u64;
        remote.report_progress(offset, end);
    }
    Ok(())
}

fn file_error(path: &Path) -> impl Fn(std::io::Error) -> RemoteError {
    move |error| RemoteError(format!("{}: {error}", path.display()))
}
