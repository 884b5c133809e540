//! Parses a terminal control sequence, which is an escape sequence that starts with `ESC [` (the Control Sequence Introducer,
//! CSI).

/// The parts of a control sequence, whose form is `ESC [ prefix params intermediate action`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Csi<'a> {
    /// One of `< = > ?`, or 0 if the sequence has no prefix.
    pub(crate) prefix: u8,
    /// The parameters, separated by semicolons. Each consists of digits, and can have several parts that are separated by colons.
    pub(crate) params: &'a [u8],
    /// The intermediate byte (0x20 to 0x2f), or 0 if there is none. The standard allows several, but that does not occur in
    /// practice.
    pub(crate) intermediate: u8,
    /// The final byte, which selects what the sequence does.
    pub(crate) action: u8,
}

impl<'a> Csi<'a> {
    /// Parses the bytes after `ESC [`. Returns `None` if they do not form a valid control sequence.
    pub(crate) fn parse(body: &'a [u8]) -> Option<Self> {
        let (&action, rest) = body.split_last()?;
        let (prefix, rest) = match rest {
            [prefix @ b'<'..=b'?', rest @ ..] => (*prefix, rest),
            _ => (0, rest),
        };
        let (params, intermediate) = match rest {
            [params @ .., intermediate @ 0x20..=0x2f] => (params, *intermediate),
            _ => (rest, 0),
        };
        let is_valid = params.iter().all(|byte| matches!(byte, b'0'..=b';'));
        is_valid.then_some(Self { prefix, params, intermediate, action })
    }

    /// Returns the bytes of each parameter, including any colons. If the sequence has no parameters, this yields one empty slice.
    pub(crate) fn raw_params(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.params.split(|byte| *byte == b';')
    }

    /// Returns the number in the parameter at `index` (before any colon), or 0 if the parameter is absent or empty.
    pub(crate) fn param(&self, index: usize) -> u16 {
        self.raw_params().nth(index).map_or(0, leading_number)
    }

    /// Like [`Csi::param`], but returns `default` instead of 0.
    pub(crate) fn param_or(&self, index: usize, default: u16) -> u16 {
        match self.param(index) {
            0 => default,
            value => value,
        }
    }
}

/// Parses the digits at the start of a parameter. Returns 0 if there are none.
pub(crate) fn leading_number(param: &[u8]) -> u16 {
    let digits = param.iter().take_while(|byte| byte.is_ascii_digit());
    digits.fold(0u16, |value, byte| value.saturating_mul(10).saturating_add(u16::from(byte - b'0')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_are_parsed_into_their_parts() {
        let csi = Csi::parse(b"?1049;25h").unwrap();
        assert_eq!(
            (csi.prefix, csi.action, csi.param(0), csi.param(1), csi.param(2)),
            (b'?', b'h', 1049, 25, 0)
        );
        let csi = Csi::parse(b"?12$p").unwrap();
        assert_eq!((csi.intermediate, csi.action), (b'$', b'p'));
        assert_eq!(Csi::parse(b"99999999m").unwrap().param(0), u16::MAX);
        assert_eq!(Csi::parse(b"1<m"), None);
        assert_eq!(Csi::parse(b""), None);
    }
}
