//! The part of a preparation that takes the commits which people have pushed.

use stratavore_adapter::mail::Message;
use stratavore_journal::{MessageRecord, MessageSource, Record};

use super::Preparation;
use crate::sessions::journal::Journal;
use crate::sessions::{Error, pushes};

impl Preparation<'_> {
    /// Notes the push of the launch. Call it before the run's target is settled.
    pub(super) async fn announce_push(&mut self, journal: &mut Journal) -> Result<(), Error> {
        let Some(pack) = self.plan.work.pushed_pack.clone() else { return Ok(()) };
        let lost = || Error::Failed("the store has lost the pushed commits; next: push them again".into());
        let push = pushes::read(self.gateway, &pack).await?.ok_or_else(lost)?;
        let mut records = pushes::records(push.clone(), journal, &self.plan);
        if records.is_empty() {
            return Ok(());
        }
        self.show_and_record_note(push.note());
        // It waits for the model's next turn, which can be in a later run.
        records.push(Record::Message(MessageRecord {
            id: format!("push-{}", push.id()),
            text: push.notice(),
            source: MessageSource::Hint,
            about: String::new(),
            sender: None,
        }));
        self.write(journal, records);
        Ok(())
    }

    /// Imports every push that the tree lacks, and those that the run's first messages announce.
    pub(super) async fn import_pushes(
        &mut self,
        journal: &mut Journal,
        given: &[Message],
    ) -> Result<(), Error> {
        if self.plan.helped_session().is_some() {
            return Ok(());
        }
        let tree = self.plan.start.tree.clone();
        for push in journal.change.pushes.clone() {
            match Box::pin(pushes::import(self.gateway, self.session_dir, &tree, &push)).await {
                Err(Error::Failed(why)) if self.plan.work.pushed_pack.as_ref() != Some(&push.pack) => {
                    self.progress.warn(pushes::describe_loss(&push, &why));
                }
                result => result?,
            }
        }
        for arrival in pushes::receive(self.gateway, self.session_dir, &tree, given).await? {
            let records = arrival.records(journal, &self.plan);
            self.write(journal, records);
        }
        Ok(())
    }

    fn write(&mut self, journal: &mut Journal, records: Vec<Record>) {
        for record in records {
            journal.apply(record.clone());
            self.records.push(record);
        }
    }
}
