//! Reads the frames of a streamed response from Bedrock.

const AWS_PRELUDE_BYTES: usize = 12;
const AWS_CHECKSUM_BYTES: usize = 4;

/// The length and the payload of the frame at the start of `bytes`, or `None` if it is incomplete or damaged.
pub(crate) fn aws_frame(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let length_at = |at: usize| usize::try_from(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?)).ok();
    let frame = bytes.get(..length_at(0)?)?;
    Some((
        frame.len(),
        frame.get(
            AWS_PRELUDE_BYTES.checked_add(length_at(4)?)?..frame.len().checked_sub(AWS_CHECKSUM_BYTES)?,
        )?,
    ))
}

/// The name of the exception that a whole frame carries, such as `throttlingException`.
pub(crate) fn aws_exception(frame: &[u8]) -> Option<String> {
    /// The length of the header's name, the name, and the type of a string.
    const HEADER: &[u8] = b"\x0f:exception-type\x07";
    let length = usize::try_from(u32::from_be_bytes(*frame.get(4..)?.first_chunk()?)).ok()?;
    let headers = frame.get(AWS_PRELUDE_BYTES..)?.get(..length)?;
    let at = headers.windows(HEADER.len()).position(|bytes| bytes == HEADER)?;
    let (length, rest) = headers[at + HEADER.len()..].split_first_chunk()?;
    String::from_utf8(rest.get(..u16::from_be_bytes(*length).into())?.into()).ok()
}
