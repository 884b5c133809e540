//! The two sides of `stratavore login URL`: a command line that asks again and again, and the person who confirms it on the page.
//!
//! The code is a hash of the command line's public key. So any node can answer it, and whoever learns the code has no key for it.

use serde::Serialize;
use stratavore_certs::PublicKey;
use stratavore_join::login::{Certificate, Poll, Progress};
use stratavore_model::command::{DecideLogin, RecordCommandLine};
use stratavore_model::identity::sign_on::{CommandLine, LoginDecision, PendingLogin, pending_login};
use stratavore_model::state::canonical;
use stratavore_model::{Actor, Code, Command, ID_ALPHABET, NAME_BYTES_MAX, Rejected, SpkiHash, UserName};
use uuid::Uuid;

use crate::api::Api;
use crate::api::caller::{AnyUser, Authorized};
use crate::error::ApiError;

/// 60 bits, so that nobody finds another key for a code while it counts.
const CODE_LENGTH: usize = 12;

/// What the page shows.
#[derive(Debug, Serialize)]
pub(crate) struct LoginView {
    code: String,
    /// `None` while no command line has come with this code.
    name: Option<String>,
    decision: Option<LoginDecision>,
}

fn grouped(letters: &[u8]) -> String {
    Vec::from_iter(letters.chunks(4).map(String::from_utf8_lossy)).join("-").to_uppercase()
}

fn code_of(key: &SpkiHash) -> String {
    grouped(
        &canonical::hash(&("login code", key)).map(|byte| ID_ALPHABET[usize::from(byte & 31)])[..CODE_LENGTH],
    )
}

/// Reads a code as people type it.
fn parse_code(typed: &str) -> Result<String, Rejected> {
    let typed = typed.to_lowercase().replace('o', "0").replace(['i', 'l'], "1");
    let letters = Vec::from_iter(typed.bytes().filter(u8::is_ascii_alphanumeric));
    if letters.len() == CODE_LENGTH && letters.iter().all(|letter| ID_ALPHABET.contains(letter)) {
        return Ok(grouped(&letters));
    }
    Err(Rejected::bad_argument(
        "code",
        "a code has twelve letters and digits, and no U",
        "compare it with your terminal",
    ))
}

impl Api {
    fn find_login(&self, code: &str) -> Option<(UserName, PendingLogin)> {
        self.raft.read(|state| {
            pending_login(state, code, self.current_time(state))
                .map(|(user, login)| (user.name.clone(), login.clone()))
        })
    }

    /// Answers a command line, which has no identity yet.
    pub(crate) async fn poll_login(&self, poll: Poll) -> Result<Progress, ApiError> {
        self.check_not_quarantined()?;
        let Some(origin) = self.web_origin.as_ref().filter(|_| self.sign_on.issuer().is_some()) else {
            let next = "ask an admin for a token: `stratavore token create --role user`";
            return Err(Rejected::new(Code::WebOff, "this cluster has no single sign-on", next).into());
        };
        let key = PublicKey::from_csr(&poll.csr_der).map_err(|error| {
            Rejected::bad_argument("csr_der", error.to_string(), "use `stratavore login`")
        })?;
        let spki = key.hash().0;
        let code = code_of(&spki);
        match self.find_login(&code) {
            Some((_, PendingLogin { decision: Some(LoginDecision::Refused), .. })) => {
                return Ok(Progress::Refused);
            }
            Some((
                user,
                PendingLogin { decision: Some(LoginDecision::Confirmed), command_line: Some(shown), .. },
            )) if shown.spki == spki => {
                return self.certificate_for(user, &key).map(Progress::Confirmed);
            }
            Some((_, PendingLogin { command_line: None, .. })) => {
                let name =
                    poll.name.chars().map(|letter| if letter.is_ascii_graphic() { letter } else { '?' });
                let command_line = CommandLine { spki, name: name.take(NAME_BYTES_MAX).collect() };
                self.sign_on
                    .commit(Command::RecordCommandLine(RecordCommandLine {
                        code: code.clone(),
                        command_line,
                    }))
                    .await?;
            }
            _ => {}
        }
        Ok(Progress::Waiting { code, page: format!("{origin}/#/login") })
    }

    fn certificate_for(&self, user: UserName, key: &PublicKey) -> Result<Certificate, ApiError> {
        let issued = self.issuer.issue_first(&Actor::User(user.clone()), key, &[])?;
        Ok(self.raft.read(|state| Certificate {
            cluster_id: state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default(),
            user: user.to_string(),
            endpoints: crate::hosts::welcome::node_addresses(state)
                .into_iter()
                .map(|node| node.grpc)
                .collect(),
            ca_der: issued.ca_der,
            certificate_der: issued.certificate_der,
            warning: state.user(&user).and_then(|row| self.sign_on.warning_for(row.sign_on.as_deref()?)),
        }))
    }

    /// Without a decision, this enters the code or looks at it again.
    pub(crate) async fn decide_login(
        &self,
        caller: Authorized<AnyUser>,
        typed: &str,
        decision: Option<LoginDecision>,
    ) -> Result<LoginView, ApiError> {
        let code = parse_code(typed)?;
        let view = || {
            let (_, login) =
                self.find_login(&code).filter(|(user, _)| Actor::User(user.clone()) == *caller.actor())?;
            Some(LoginView {
                code: login.code,
                name: login.command_line.map(|machine| machine.name),
                decision: login.decision,
            })
        };
        if decision.is_some() || view().is_none() {
            let command = Command::DecideLogin(DecideLogin {
                browser: caller.credential_hash(),
                code: code.clone(),
                decision,
            });
            self.propose_and_respond(&caller, &Uuid::new_v4().to_string(), Ok(command), |_, _| Some(()))
                .await?;
        }
        Ok(view().ok_or_else(|| {
            Rejected::new(Code::TokenUsed, "you have entered another code meanwhile", "enter this one again")
        })?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_is_read_as_people_type_it() {
        for typed in ["01AB-CDEF-GH21", " oiab cdef gh2l\n", "O1AB–CDEF–GH2I", "01abcdefgh21"] {
            assert_eq!(parse_code(typed).unwrap(), "01AB-CDEF-GH21");
        }
        assert!(["", "01AB-CDEF", "01AB-CDEF-GH21-2"].iter().all(|typed| parse_code(typed).is_err()));
        assert_eq!(parse_code(&code_of(&[7; 32])).unwrap(), code_of(&[7; 32]));
    }
}
