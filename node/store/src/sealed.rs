//! Encrypts a file of any size with a password. The archive's own sealing does not fit: its key is in the cluster, and it takes
//! one small object at a time. docs/internals/formats.md describes the format.

use std::io::{self, Read, Write};
use std::num::NonZeroU32;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::{constant_time, hmac, pbkdf2, rand};

const MAGIC: &[u8] = b"stratavore sealed 1\n";
/// What the first line of every version of the format begins with.
const MAGIC_STEM: &[u8] = b"stratavore sealed ";
/// OWASP's recommendation for PBKDF2 with HMAC-SHA-256.
const ITERATIONS: u32 = 600_000;
/// A file cannot make its reader compute for more than a few seconds.
const ITERATIONS_MAX: u32 = 20_000_000;
const SALT_BYTES: usize = 32;
const CHECK_BYTES: usize = 32;
const TAG_BYTES: usize = 16;
const CHUNK_BYTES: usize = 1 << 20;
/// The bit of a chunk's length that marks the last chunk.
const LAST: u32 = 1 << 31;

/// Why a file cannot be decrypted.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("it does not start like an encrypted backup")]
    NotSealed,
    #[error("a newer release wrote it")]
    Newer,
    #[error("it was encrypted with another password")]
    WrongPassword,
    #[error("it is truncated")]
    Truncated,
    #[error("its content was changed or damaged")]
    Damaged,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Whether `input` begins like the output of [`seal`].
pub fn is_sealed(mut input: impl Read) -> bool {
    let mut start = [0; MAGIC_STEM.len()];
    input.read_exact(&mut start).is_ok() && start == MAGIC_STEM
}

/// Encrypts `input` into `output`. Blocks for a fraction of a second even for a small input.
pub fn seal(password: &str, input: impl Read, output: impl Write) -> io::Result<()> {
    seal_with(ITERATIONS, password, input, output)
}

/// Like [`seal`], but quick, for a secret that is random and too long to guess.
pub(crate) fn seal_with_secret(secret: &str, input: &[u8]) -> io::Result<Vec<u8>> {
    let mut output = Vec::new();
    seal_with(1, secret, input, &mut output).map(|()| output)
}

fn seal_with(
    iterations: u32,
    password: &str,
    mut input: impl Read,
    mut output: impl Write,
) -> io::Result<()> {
    let failed = || io::Error::other("the encryption failed");
    let mut salt = [0; SALT_BYTES];
    rand::fill(&mut salt).map_err(|_| failed())?;
    let (key, check) = derive(password, iterations, &salt).ok_or_else(failed)?;
    let header = [MAGIC, &iterations.to_be_bytes(), &salt, check.as_ref()].concat();
    output.write_all(&header)?;
    output.write_all(&crc32fast::hash(&header).to_be_bytes())?;
    let mut chunk = Vec::new();
    for number in 0..u64::MAX {
        chunk.clear();
        let length = input.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
        let is_last = length < CHUNK_BYTES;
        let prefix = (length as u32 | if is_last { LAST } else { 0 }).to_be_bytes();
        key.seal_in_place_append_tag(nonce(number), Aad::from(prefix), &mut chunk).map_err(|_| failed())?;
        output.write_all(&prefix)?;
        output.write_all(&chunk)?;
        if is_last {
            break;
        }
    }
    output.flush()
}

/// Decrypts `input` into `output`. After an error, `output` holds only a part, which the caller must discard.
pub fn open(password: &str, mut input: impl Read, mut output: impl Write) -> Result<(), OpenError> {
    let key = read_header(password, &mut input)?;
    let mut chunk = Vec::new();
    for number in 0..u64::MAX {
        let prefix: [u8; 4] = read_array(&mut input)?;
        let word = u32::from_be_bytes(prefix);
        let length = (word & !LAST) as usize;
        if length > CHUNK_BYTES {
            return Err(OpenError::Damaged);
        }
        chunk.resize(length + TAG_BYTES, 0);
        fill(&mut input, &mut chunk)?;
        let plain = key
            .open_in_place(nonce(number), Aad::from(prefix), &mut chunk)
            .map_err(|_| OpenError::Damaged)?;
        output.write_all(plain)?;
        if word & LAST != 0 {
            break;
        }
    }
    if input.take(1).read_to_end(&mut chunk)? > 0 {
        return Err(OpenError::Damaged);
    }
    Ok(output.flush()?)
}

fn read_header(password: &str, input: &mut impl Read) -> Result<LessSafeKey, OpenError> {
    let magic: [u8; MAGIC.len()] = read_array(input)?;
    if magic != MAGIC {
        return Err(if magic.starts_with(MAGIC_STEM) { OpenError::Newer } else { OpenError::NotSealed });
    }
    let iterations: [u8; 4] = read_array(input)?;
    let salt: [u8; SALT_BYTES] = read_array(input)?;
    let check: [u8; CHECK_BYTES] = read_array(input)?;
    // Without the checksum, a damaged header would look like a wrong password.
    if crc32fast::hash(&[MAGIC, &iterations, &salt, &check].concat())
        != u32::from_be_bytes(read_array(input)?)
    {
        return Err(OpenError::Damaged);
    }
    let (key, expected) =
        derive(password, u32::from_be_bytes(iterations), &salt).ok_or(OpenError::Damaged)?;
    constant_time::verify_slices_are_equal(expected.as_ref(), &check)
        .map_err(|_| OpenError::WrongPassword)?;
    Ok(key)
}

/// Returns the file's key, and a value by which the right password is recognised. `None` for an absurd `iterations`.
fn derive(password: &str, iterations: u32, salt: &[u8]) -> Option<(LessSafeKey, hmac::Tag)> {
    let iterations = NonZeroU32::new(iterations).filter(|count| count.get() <= ITERATIONS_MAX)?;
    let mut master = [0; 32];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, password.as_bytes(), &mut master);
    let master = hmac::Key::new(hmac::HMAC_SHA256, &master);
    let key = UnboundKey::new(&AES_256_GCM, hmac::sign(&master, b"key").as_ref()).ok()?;
    Some((LessSafeKey::new(key), hmac::sign(&master, b"check")))
}

/// The salt gives each file a key of its own, so a counter is a unique nonce. It also fixes the order of the chunks.
fn nonce(number: u64) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[NONCE_LEN - 8..].copy_from_slice(&number.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

fn read_array<const N: usize>(input: &mut impl Read) -> Result<[u8; N], OpenError> {
    let mut bytes = [0; N];
    fill(input, &mut bytes)?;
    Ok(bytes)
}

fn fill(input: &mut impl Read, bytes: &mut [u8]) -> Result<(), OpenError> {
    input.read_exact(bytes).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => OpenError::Truncated,
        _ => OpenError::Io(error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER_BYTES: usize = MAGIC.len() + 4 + SALT_BYTES + CHECK_BYTES + 4;
    const FRAME_BYTES: usize = 4 + CHUNK_BYTES + TAG_BYTES;

    fn sealed(plain: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        seal_with(2, "password", plain, &mut bytes).unwrap();
        bytes
    }

    fn opened(bytes: &[u8]) -> Result<Vec<u8>, OpenError> {
        let mut plain = Vec::new();
        open("password", bytes, &mut plain).map(|()| plain)
    }

    #[test]
    fn every_size_comes_back_and_no_two_files_are_alike() {
        for size in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, 2 * CHUNK_BYTES + 1] {
            let plain = vec![7; size];
            assert!(opened(&sealed(&plain)).unwrap() == plain, "{size}");
        }
        assert_ne!(sealed(b"same")[HEADER_BYTES..], sealed(b"same")[HEADER_BYTES..]);
        assert!(is_sealed(sealed(b"").as_slice()) && !is_sealed(b"stratavore backup 1\n".as_slice()));
    }

    #[test]
    fn a_wrong_password_is_told_from_damage() {
        let bytes = sealed(b"the state");
        assert!(matches!(open("another", bytes.as_slice(), io::sink()), Err(OpenError::WrongPassword)));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(!matches!(opened(&changed), Ok(_) | Err(OpenError::WrongPassword)), "byte {at}");
            assert!(matches!(opened(&bytes[..at]), Err(OpenError::Truncated)), "{at} bytes");
        }
    }

    #[test]
    fn chunks_cannot_be_dropped_swapped_or_added() {
        let bytes = sealed(&vec![7; 2 * CHUNK_BYTES]);
        let (header, rest) = bytes.split_at(HEADER_BYTES);
        let frames: Vec<&[u8]> = rest.chunks(FRAME_BYTES).collect();
        assert!(matches!(opened(&[header, frames[0], frames[1]].concat()), Err(OpenError::Truncated)));
        for order in [&[0, 2][..], &[1, 0, 2], &[0, 1, 2, 2]] {
            let parts: Vec<&[u8]> = order.iter().map(|at: &usize| frames[*at]).collect();
            assert!(
                matches!(opened(&[header, &parts.concat()].concat()), Err(OpenError::Damaged)),
                "{order:?}"
            );
        }
    }
}
