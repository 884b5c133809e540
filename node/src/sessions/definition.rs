//! Makes and reads the *definition* of a run: the session's row and budgets, which go into its journal so that they outlast a restore
//! (rule S17 in docs/internals/protocol.md).
//!
//! A host writes the journal, and after a restore nothing else says what was in it. So a node signs the definition, and believes no other.

use std::sync::Arc;

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use stratavore_journal::restoring::{Definition, Encoded};
use stratavore_journal::{Begin, Record};
use stratavore_model::session::Summary;
use stratavore_model::session::run::Conversation;
use stratavore_model::spending::{self, Budget, Spending};
use stratavore_model::{Epoch, RestartPolicy, Row, SessionRecord, State};
use stratavore_raft::stored::{decode_row, encode_row};
use uuid::Uuid;

/// Keeps the key from serving any other purpose.
const PURPOSE: &[u8] = b"stratavore definitions of runs, 1";
/// The size of key that `Mac::new` takes.
const BLOCK_BYTES: usize = 64;
/// The record shares a frame with the journal's first.
const RECORD_BYTES_MAX: usize = 384 * 1024;

/// A journal does not name the person's settings. No object has this name, so the next start says that they are missing, and `resume`
/// sends them.
pub(super) const UNKNOWN_SETTINGS: &str = "home.unknown";

/// The key comes from the cluster's first CA, which every backup has and no host sees.
pub(super) struct Signer(Hmac<Sha256>);

impl Signer {
    pub(super) fn of(state: &State) -> Self {
        Self::with_secret(state.cluster().map_or(&[][..], |cluster| cluster.first_ca().1.reveal()))
    }

    pub(super) fn with_secret(secret: &[u8]) -> Self {
        let mut key = [0; BLOCK_BYTES];
        key[..32].copy_from_slice(&Sha256::new().chain_update(PURPOSE).chain_update(secret).finalize());
        Self(Hmac::new(&key.into()))
    }

    /// Appends a signature to a JSON object, which no signature of a definition can cover.
    pub(super) fn seal(&self, mut object: Vec<u8>) -> Vec<u8> {
        let mut mac = self.0.clone();
        mac.update(&object);
        object.extend_from_slice(&mac.finalize().into_bytes());
        object
    }

    /// What a node of this cluster has given to [`Self::seal`].
    pub(super) fn unseal<'a>(&self, sealed: &'a [u8]) -> Option<&'a [u8]> {
        let (object, signature) = sealed.split_last_chunk::<32>()?;
        let mut mac = self.0.clone();
        mac.update(object);
        mac.verify_slice(signature).ok().map(|()| object)
    }

    /// The command and the variables can be long, so only `begin` has them.
    fn mac(&self, rows: &[Encoded], begin: &Begin) -> Hmac<Sha256> {
        let mut mac = self.0.clone();
        // Serialising strings cannot fail.
        mac.update(&serde_json::to_vec(&(rows, &begin.command, &begin.env)).unwrap_or_default());
        mac
    }

    fn sign(&self, session: &SessionRecord, budgets: Vec<Budget>, begin: &Begin) -> Definition {
        let budgets = budgets.into_iter().map(|budget| Row::from(Spending::Budget(budget)));
        let rows = std::iter::once(Row::from(lasting_part(session))).chain(budgets);
        let rows = Vec::from_iter(rows.map(|row| Encoded::new(&encode_row(&row))));
        let signature = Encoded::new(&self.mac(&rows, begin).finalize().into_bytes());
        Definition { rows, signature }
    }

    /// The row and the budgets, if a node of this cluster has made `definition` for this run.
    pub(super) fn open(
        &self,
        definition: &Definition,
        begin: &Begin,
        id: Uuid,
        epoch: Epoch,
    ) -> Option<(SessionRecord, Vec<Budget>)> {
        self.mac(&definition.rows, begin).verify_slice(&definition.signature.bytes()?).ok()?;
        let (mut session, mut budgets) = (None, Vec::new());
        for row in &definition.rows {
            match decode_row(&row.bytes()?).ok()? {
                Row::Session(row) => session = Some(Arc::unwrap_or_clone(row)),
                Row::Spending(row) => {
                    if let Spending::Budget(budget) = Arc::unwrap_or_clone(row) {
                        budgets.push(budget);
                    }
                }
                _ => {}
            }
        }
        let mut session = session
            .filter(|row| row.id == id && row.resume_point.is_some_and(|point| point.epoch == epoch))?;
        let spec = Arc::make_mut(&mut session.spec);
        spec.command.clone_from(&begin.command);
        spec.env.clone_from(&begin.env);
        Some((session, budgets))
    }
}

/// The line that follows `begin` in the journal of the session's newest run. It is empty if the run gets no definition.
pub(super) fn record(state: &State, session: &SessionRecord, begin: &Begin) -> Vec<u8> {
    let mut line = Vec::new();
    // A preview or a check run is made again when it is needed.
    if !session.spec.is_helper() {
        let budgets = spending::budgets(state, Some(&format!("session:{}", session.id))).cloned().collect();
        Record::Definition(Box::new(Signer::of(state).sign(session, budgets, begin))).write(&mut line);
    }
    if line.len() > RECORD_BYTES_MAX { Vec::new() } else { line }
}

/// Leaves out what can hold a secret, what only an operator can grant, and what refers to rows that a restore loses too.
fn lasting_part(session: &SessionRecord) -> SessionRecord {
    let mut row = session.clone();
    let spec = Arc::make_mut(&mut row.spec);
    spec.command.clear();
    spec.env.clear();
    spec.exemption.clear();
    spec.priority = spec.priority.min(0);
    spec.together = false;
    spec.restart = RestartPolicy::Never;
    if let Some(own) = &mut spec.session {
        own.run.message.clear();
        own.run.conversation = Conversation::Continued;
        if !own.home.is_empty() {
            own.home = UNKNOWN_SETTINGS.into();
        }
    }
    row.summary = Summary::default();
    row.former_variables.clear();
    row.overlaps.clear();
    row.step = None;
    row.task.result = None;
    row.task.check_runs.clear();
    row
}

#[cfg(test)]
mod tests {
    use stratavore_journal::Totals;
    use stratavore_model::HostId;
    use stratavore_model::session::checks::Checks;

    use super::super::store_only::build_row;
    use super::*;

    const EPOCH: Epoch = Epoch { incarnation: 1, index: 9 };

    fn signed() -> (Definition, Begin) {
        let begin = Begin {
            name: "a".into(),
            project: "web".into(),
            agent: "claude".into(),
            host: HostId::from_random([1; 10]).to_string(),
            command: vec!["claude".into()],
            ..Begin::default()
        };
        let mut row = build_row(Uuid::max(), 1 << 48 | 9, begin.clone(), Totals::default(), false).unwrap();
        let spec = Arc::make_mut(&mut row.spec);
        spec.env = vec![("API_KEY".into(), "rhubarb".into())];
        (spec.exemption, spec.priority) = ("rhubarb".into(), 5);
        let own = spec.session.as_mut().unwrap();
        (own.home, own.run.message) = ("home.rhubarb".into(), "rhubarb".into());
        own.checks = Some(Box::new(Checks { commands: vec!["false".into()], rounds: None }));
        (Signer::with_secret(b"ours").sign(&row, Vec::new(), &begin), begin)
    }

    #[test]
    fn s17_a_definition_has_the_checks_and_neither_secrets_nor_privileges() {
        let (definition, begin) = signed();
        let (row, _) = Signer::with_secret(b"ours").open(&definition, &begin, Uuid::max(), EPOCH).unwrap();
        assert_eq!(row.spec.session.as_ref().unwrap().checks.as_ref().unwrap().commands, ["false"]);
        assert_eq!((&row.spec.command, row.spec.priority), (&begin.command, 0));
        assert!(!format!("{row:?}").contains("rhubarb"));
    }

    #[test]
    fn s17_a_definition_holds_only_unchanged_and_for_its_own_cluster_and_run() {
        let (definition, begin) = signed();
        let doubled =
            Definition { rows: [&definition.rows[..], &definition.rows[..]].concat(), ..definition.clone() };
        let other_command = Begin { command: vec!["sh".into()], ..begin.clone() };
        let other_env = Begin { env: vec![("A".into(), "b".into())], ..begin.clone() };
        for (secret, definition, begin, id, epoch) in [
            ("theirs", &definition, &begin, Uuid::max(), EPOCH),
            ("ours", &doubled, &begin, Uuid::max(), EPOCH),
            ("ours", &definition, &other_command, Uuid::max(), EPOCH),
            ("ours", &definition, &other_env, Uuid::max(), EPOCH),
            ("ours", &definition, &begin, Uuid::nil(), EPOCH),
            ("ours", &definition, &begin, Uuid::max(), Epoch { index: 10, ..EPOCH }),
        ] {
            assert_eq!(Signer::with_secret(secret.as_bytes()).open(definition, begin, id, epoch), None);
        }
    }
}
