//! If a forked child fails to start a runner, it sends its parent a report over a pipe. This module defines the report.

/// The length of a report: the step and the errno, four bytes each.
const REPORT_BYTES: usize = 8;

/// The step at which a command failed to start, as sent over the report pipe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StartStep {
    /// Creating the runner's Linux namespaces.
    Namespace,
    /// Connecting the process to its terminal.
    Terminal,
    /// Changing to the working directory.
    Workdir,
    /// Executing the program.
    Program,
    /// Switching to the runner's Unix account.
    Account,
}

impl StartStep {
    /// Encodes the report that this step has failed with `errno`.
    pub(super) fn encode_report(self, errno: i32) -> [u8; REPORT_BYTES] {
        let mut bytes = [0; REPORT_BYTES];
        bytes[..4].copy_from_slice(&self.number().to_le_bytes());
        bytes[4..].copy_from_slice(&errno.to_le_bytes());
        bytes
    }

    const fn number(self) -> i32 {
        match self {
            Self::Namespace => 1,
            Self::Terminal => 2,
            Self::Workdir => 3,
            Self::Program => 4,
            Self::Account => 5,
        }
    }

    /// The inverse of [`Self::number`]. An unknown number is treated like 2, the number of `Terminal`.
    const fn from_number(number: i32) -> Self {
        match number {
            1 => Self::Namespace,
            3 => Self::Workdir,
            4 => Self::Program,
            5 => Self::Account,
            _ => Self::Terminal,
        }
    }
}

/// Decodes a report into the failed step and the errno. Returns `None` if `bytes` is too short to be a report.
pub(super) fn decode_report(bytes: &[u8]) -> Option<(StartStep, i32)> {
    let (step, rest) = bytes.split_first_chunk::<4>()?;
    let errno = rest.first_chunk::<4>()?;
    Some((StartStep::from_number(i32::from_le_bytes(*step)), i32::from_le_bytes(*errno)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_round_trip() {
        for step in [
            StartStep::Namespace,
            StartStep::Terminal,
            StartStep::Workdir,
            StartStep::Program,
            StartStep::Account,
        ] {
            assert_eq!(decode_report(&step.encode_report(13)), Some((step, 13)));
        }
        assert_eq!(decode_report(b""), None, "no report is sent after a successful exec");
    }
}
