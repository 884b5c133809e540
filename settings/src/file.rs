//! Reading small text files.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Our files have a few KiB. The limit keeps a wrong path (a disk image, `/dev/zero`) from filling memory.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 20;

/// The text of a file in UTF-8 or UTF-16, without its byte order mark. `None` when it has more than 1 MiB.
///
/// # Errors
/// Read errors, and [`io::ErrorKind::InvalidData`] for another encoding.
pub fn read(path: &Path) -> io::Result<Option<String>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    (bytes.len() as u64 <= FILE_BYTES_MAX).then(|| decode(&bytes)).transpose()
}

/// As [`read`], for bytes that have already been read.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`].
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let text = match bytes {
        [0xff, 0xfe, ..] | [1..=255, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=255, ..] => utf16(bytes, u16::from_be_bytes),
        // A guessed code page would silently produce a different password.
        _ => str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
            let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
            format!("line {line} is not UTF-8 (perhaps Latin-1 or Windows-1252)")
        }),
    };
    let text = text.map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why + "; save it as UTF-8"))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Option<String> = char::decode_utf16(pairs.iter().copied().map(unit)).map(Result::ok).collect();
    text.filter(|text| rest.is_empty() && !text.contains('\0'))
        .ok_or_else(|| "it is neither UTF-8 nor UTF-16".into())
}
