//! Whole objects and files over the store's calls, which carry a piece each.

use std::io::{Cursor, SeekFrom};
use std::path::Path;

use bytes::Bytes;
use stratavore_proto::v1::store_request::Verb;
use stratavore_proto::v1::{StoreKey, StoreRequest, StoreResponse, StoreStream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeek, AsyncSeekExt, AsyncWriteExt};

/// Bytes per call: well within a frame, and a few seconds on a slow line.
pub const PIECE_BYTES: u32 = 512 * 1024;
/// How many answers without progress an upload tolerates before it fails.
const SETBACKS_MAX: u32 = 8;

/// What is wrong with a local file, or missing in the store.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct RemoteError(pub String);

/// A way to the store.
pub trait Remote {
    type Error: From<RemoteError>;

    fn call(&self, request: StoreRequest) -> impl Future<Output = Result<StoreResponse, Self::Error>>;

    /// Bytes of a transfer so far, and in all.
    fn moved(&self, _done: u64, _total: u64) {}
}

/// One call.
pub async fn ask<R: Remote>(
    remote: &R,
    key: &StoreKey,
    offset: u64,
    verb: Verb,
) -> Result<StoreResponse, R::Error> {
    Box::pin(remote.call(StoreRequest { key: Some(key.clone()), offset, total: 0, verb: Some(verb) })).await
}

/// The streams of the key's scope whose names begin with the key's.
pub async fn list<R: Remote>(remote: &R, key: &StoreKey) -> Result<Vec<StoreStream>, R::Error> {
    let mut all = Vec::new();
    loop {
        let page = ask(remote, key, all.len() as u64, Verb::List(true)).await?;
        let is_last = page.streams.is_empty();
        all.extend(page.streams);
        if is_last || all.len() as u64 >= page.length {
            return Ok(all);
        }
    }
}

/// Some bytes from `offset` on, of a stream that is known to reach `end`.
pub async fn piece<R: Remote>(remote: &R, key: &StoreKey, offset: u64, end: u64) -> Result<Bytes, R::Error> {
    let most = u32::try_from(end - offset).unwrap_or(u32::MAX).min(PIECE_BYTES);
    let data = ask(remote, key, offset, Verb::Read(most)).await?.data;
    if data.is_empty() {
        let StoreKey { scope, file, .. } = key;
        return Err(
            RemoteError(format!("the store has only {offset} of {end} bytes of {scope}/{file}")).into()
        );
    }
    Ok(data)
}

/// A range of a stream.
pub async fn get<R: Remote>(remote: &R, key: &StoreKey, from: u64, end: u64) -> Result<Vec<u8>, R::Error> {
    let mut all = Vec::new();
    while from + (all.len() as u64) < end {
        all.extend_from_slice(&piece(remote, key, from + all.len() as u64, end).await?);
    }
    Ok(all)
}

/// All small objects whose names begin with the key's. One that is being written is incomplete.
pub async fn get_all<R: Remote>(remote: &R, key: &StoreKey) -> Result<Vec<Vec<u8>>, R::Error> {
    let mut all = Vec::new();
    for StoreStream { file, length, .. } in list(remote, key).await? {
        all.push(get(remote, &StoreKey { file, ..key.clone() }, 0, length).await?);
    }
    Ok(all)
}

/// Stores a whole object.
pub async fn put<R: Remote>(remote: &R, key: &StoreKey, content: &[u8]) -> Result<(), R::Error> {
    send(remote, key, Cursor::new(content), 0, content.len() as u64).await
}

/// Stores a file up to `end`. `from` is the length that the store is assumed to have; if it has less, the missing part is sent too (S6).
pub async fn upload<R: Remote>(
    remote: &R,
    key: &StoreKey,
    path: &Path,
    from: u64,
    end: u64,
) -> Result<(), R::Error> {
    send(remote, key, tokio::fs::File::open(path).await.map_err(at(path))?, from, end).await
}

async fn send<R: Remote>(
    remote: &R,
    key: &StoreKey,
    mut source: impl AsyncRead + AsyncSeek + Unpin,
    mut offset: u64,
    end: u64,
) -> Result<(), R::Error> {
    let (name, mut setbacks) = (Path::new(&key.file), 0);
    while offset < end {
        let mut data = vec![0; (end - offset).min(PIECE_BYTES.into()) as usize];
        source.seek(SeekFrom::Start(offset)).await.map_err(at(name))?;
        source.read_exact(&mut data).await.map_err(at(name))?;
        let request = StoreRequest {
            key: Some(key.clone()),
            offset,
            total: end,
            verb: Some(Verb::Append(data.into())),
        };
        let length = Box::pin(remote.call(request)).await?.length;
        setbacks += u32::from(length <= offset);
        if setbacks > SETBACKS_MAX {
            return Err(
                RemoteError(format!("the store does not keep what it is given of {}", key.file)).into()
            );
        }
        offset = length;
        remote.moved(offset.min(end), end);
    }
    Ok(())
}

/// Extends a local file to `end`, keeping its existing bytes.
pub async fn download<R: Remote>(remote: &R, key: &StoreKey, path: &Path, end: u64) -> Result<(), R::Error> {
    let mut file =
        tokio::fs::OpenOptions::new().create(true).append(true).open(path).await.map_err(at(path))?;
    let mut offset = file.metadata().await.map_err(at(path))?.len();
    while offset < end {
        let data = piece(remote, key, offset, end).await?;
        file.write_all(&data).await.map_err(at(path))?;
        file.flush().await.map_err(at(path))?;
        offset += data.len() as u64;
        remote.moved(offset, end);
    }
    Ok(())
}

fn at(path: &Path) -> impl Fn(std::io::Error) -> RemoteError {
    move |error| RemoteError(format!("{}: {error}", path.display()))
}
