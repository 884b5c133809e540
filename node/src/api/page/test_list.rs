//! The `ListTests` call.

use stratavore_journal::Record;
use stratavore_journal::conversation::{self, Records};
use stratavore_proto::v1::{ListTestsRequest, ListTestsResponse};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::error::ApiError;

impl Api {
    pub(crate) async fn list_tests(
        &self,
        caller: Authorized<Operate>,
        request: ListTestsRequest,
    ) -> Result<ListTestsResponse, ApiError> {
        let session = self.get_session_checked(&caller, request.session).await?;
        let store = &self.sessions;
        let end = conversation::journal_ends(store, &session.id).await?.pop();
        let mut records = Records::until(store, &session.id, end).await?;
        let mut page = ListTestsResponse::default();
        while let Some(record) = records.next(store).await? {
            match record {
                Record::Tests(list) => page = list.page(request.skip),
                // The session has gone on.
                Record::Verdict(_) => page = ListTestsResponse::default(),
                _ => {}
            }
        }
        Ok(page)
    }
}
