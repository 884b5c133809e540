//! Reading small text files.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs::{Encoding, UTF_16BE, UTF_16LE};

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
        [0xff, 0xfe, ..] | [1..=255, 0, ..] => utf16(bytes, UTF_16LE),
        [0xfe, 0xff, ..] | [0, 1..=255, ..] => utf16(bytes, UTF_16BE),
        // A guessed code page would silently produce a different password.
        _ => str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
            let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
            format!("line {line} is not UTF-8 (perhaps Latin-1 or Windows-1252)")
        }),
    };
    let text = text.map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why + "; save it as UTF-8"))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

fn utf16(bytes: &[u8], encoding: &'static Encoding) -> Result<String, String> {
    match encoding.decode_without_bom_handling_and_without_replacement(bytes) {
        Some(text) if !text.contains('\0') => Ok(text.into_owned()),
        _ => Err("it is neither UTF-8 nor UTF-16".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf_16_needs_no_mark_and_invalid_text_is_refused() {
        let valid: [&[u8]; 5] = [
            b"\xef\xbb\xbfa\xc3\xa4",
            b"\xff\xfea\0\xe4\0",
            b"\xfe\xff\0a\0\xe4",
            b"a\0\xe4\0",
            b"\0a\0\xe4",
        ];
        for bytes in valid {
            assert_eq!(decode(bytes).unwrap(), "aä", "{bytes:?}");
        }
        // Latin-1, half a code unit, half a surrogate pair, and UTF-32.
        let invalid: [&[u8]; 4] = [b"a\xe4", b"\xff\xfea\0b", b"\xff\xfe\0\xd8a\0", b"\xff\xfe\0\0a\0\0\0"];
        for bytes in invalid {
            assert_eq!(decode(bytes).unwrap_err().kind(), io::ErrorKind::InvalidData, "{bytes:?}");
        }
    }
}
