//! Reads the beginning of a `git push`, which lists the refs that it changes, and words git's own form of a refusal. See
//! `gitprotocol-pack`: each packet begins with its length in four hexadecimal digits, and `0000` ends a list.

const FLUSH: &[u8] = b"0000";
/// The most bytes of that list.
pub(super) const LIST_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Push {
    refs: Vec<String>,
    capabilities: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Malformed;

impl Push {
    /// Returns `None` if the list has not ended yet. A signed push counts as malformed, since its refs stand elsewhere.
    pub fn parse(mut bytes: &[u8]) -> Result<Option<Self>, Malformed> {
        let mut push = Self::default();
        while let Some(digits) = bytes.get(..4) {
            if digits == FLUSH {
                return Ok(Some(push));
            }
            let digits = str::from_utf8(digits)
                .ok()
                .filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
            let length = digits
                .and_then(|digits| usize::from_str_radix(digits, 16).ok())
                .filter(|length| *length > 4)
                .ok_or(Malformed)?;
            let Some(line) = bytes.get(4..length) else { break };
            let line = str::from_utf8(line).map_err(|_| Malformed)?.trim_end_matches('\n');
            let (command, capabilities) = line.split_once('\0').unwrap_or((line, ""));
            push.capabilities.extend(capabilities.split_whitespace().map(Into::into));
            let is_id =
                |id: &str| matches!(id.len(), 40 | 64) && id.bytes().all(|byte| byte.is_ascii_hexdigit());
            match command.splitn(3, ' ').collect::<Vec<_>>()[..] {
                ["shallow", id] if is_id(id) => {}
                [old, new, name] if is_id(old) && is_id(new) && name.len() < 4096 => {
                    push.refs.push(name.into())
                }
                _ => return Err(Malformed),
            }
            bytes = &bytes[length..];
        }
        Ok(None)
    }

    fn has(&self, capability: &str) -> bool {
        self.capabilities.iter().any(|named| named.starts_with(capability))
    }

    /// Why a session that owns `branch` may not do this. One that has a pull request owns none (rule G2).
    pub fn objection(&self, branch: &str) -> Option<String> {
        if branch.is_empty() {
            Some("the cluster publishes this session's commits when its turn ends".into())
        } else if self.refs.iter().any(|name| name.strip_prefix("refs/heads/") != Some(branch)) {
            Some(format!("a sandbox may push only its own branch: git push origin HEAD:refs/heads/{branch}"))
        } else {
            // With options, a push can change a repository's settings or merge a request.
            self.has("push-options").then(|| "a sandbox may not push with options".into())
        }
    }

    /// The answer with which git prints `reason` beside each ref.
    pub fn rejection(&self, reason: &str) -> Vec<u8> {
        let packet = |content: &[u8]| [format!("{:04x}", content.len() + 4).as_bytes(), content].concat();
        let lines = ["unpack ok\n".into()]
            .into_iter()
            .chain(self.refs.iter().map(|name| format!("ng {name} Stratavore: {reason}\n")));
        let report: Vec<u8> =
            lines.flat_map(|line| packet(line.as_bytes())).chain(FLUSH.iter().copied()).collect();
        if !self.has("side-band") {
            return report;
        }
        report
            .chunks(990)
            .flat_map(|chunk| packet(&[&[1], chunk].concat()))
            .chain(FLUSH.iter().copied())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn list(lines: &[&str]) -> Vec<u8> {
        let packet = |line: &&str| {
            let line = line.replace("ID", &"a".repeat(40));
            format!("{:04x}{line}", line.len() + 4)
        };
        (lines.iter().map(packet).collect::<String>() + "0000PACK").into()
    }

    #[test]
    fn x5_only_the_sessions_own_branch_is_pushed() {
        let objection = |lines: &[&str]| {
            Push::parse(&list(lines)).map(|push| push.unwrap().objection("stratavore/a").is_some())
        };
        assert_eq!(objection(&["shallow ID", "ID ID refs/heads/stratavore/a\0 report-status\n"]), Ok(false));
        assert_eq!(objection(&[]), Ok(false));
        for other in [
            "refs/heads/main",
            "refs/tags/stratavore/a",
            "refs/heads/stratavore/ab",
            "refs/heads/stratavore/a x",
            "refs/for/main",
        ] {
            assert_eq!(
                objection(&["ID ID refs/heads/stratavore/a\0", &format!("ID ID {other}")]),
                Ok(true),
                "{other}"
            );
        }
        assert_eq!(objection(&["ID ID refs/heads/stratavore/a\0 push-options"]), Ok(true));
        assert_eq!(objection(&["push-cert\0 report-status", "ID ID refs/heads/main"]), Err(Malformed));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(36), ..ProptestConfig::default() })]
        #[test]
        fn a_damaged_push_to_main_is_never_let_through(at in 0_usize..110, byte: u8, length in 0_usize..130) {
            let mut bytes = list(&["ID ID refs/heads/main\0 x"]);
            bytes[at] = byte;
            bytes.truncate(length);
            let push = Push::parse(&bytes).ok().flatten();
            prop_assert!(push.is_none_or(|push| push.refs.is_empty() || push.objection("stratavore/a").is_some()));
        }
    }
}
