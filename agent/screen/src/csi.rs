//! Parses a control sequence (CSI).

/// `ESC [ prefix params intermediate action`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Csi<'a> {
    /// One of `< = > ?`, else 0.
    pub(crate) prefix: u8,
    /// Digits, semicolons and colons.
    pub(crate) params: &'a [u8],
    /// The single intermediate, else 0. Sequences with more than one do not exist in practice.
    pub(crate) intermediate: u8,
    pub(crate) action: u8,
}

impl<'a> Csi<'a> {
    /// Parses the bytes after `ESC [`; `None` if they are not a sequence.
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
        let valid = params.iter().all(|byte| matches!(byte, b'0'..=b';'));
        valid.then_some(Self { prefix, params, intermediate, action })
    }

    /// Each parameter with its colon-separated parts. No parameter counts as one that is empty.
    pub(crate) fn fields(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.params.split(|byte| *byte == b';')
    }

    /// First part of parameter `at`, 0 when absent.
    pub(crate) fn param(&self, at: usize) -> u16 {
        self.fields().nth(at).map_or(0, number)
    }

    /// As [`Csi::param`], with 0 standing for `default`.
    pub(crate) fn param_or(&self, at: usize, default: u16) -> u16 {
        match self.param(at) {
            0 => default,
            value => value,
        }
    }
}

/// The number that a field begins with; 0 without one.
pub(crate) fn number(field: &[u8]) -> u16 {
    let digits = field.iter().take_while(|byte| byte.is_ascii_digit());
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
