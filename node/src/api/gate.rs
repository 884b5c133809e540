//! Implements `stratavore cluster open-gate`.

use stratavore_model::Command;
use stratavore_model::command::RecordAction;
use stratavore_proto::v1::{OpenGateRequest, OpenGateResponse};

use crate::api::Api;
use crate::api::caller::{Administer, Authorized};
use crate::error::ApiError;
use crate::gate::Shut;

impl Api {
    pub(crate) async fn open_gate(
        &self,
        caller: Authorized<Administer>,
        _: OpenGateRequest,
    ) -> Result<OpenGateResponse, ApiError> {
        let reason = match self.gate.permit() {
            Ok(_) => return Ok(OpenGateResponse { overruled: None }),
            Err(Shut::Trial) => return Err(Shut::Trial.into()),
            Err(Shut::Restored(original)) => original.life.to_string(),
        };
        // The record comes first, so that the gate never opens without one.
        let record = Command::RecordAction(RecordAction {
            action: "open_gate".into(),
            details: format!("although {reason}"),
        });
        let request_id = uuid::Uuid::new_v4().to_string();
        Box::pin(self.propose_and_respond(&caller, &request_id, Ok(record), |_, _| Some(()))).await?;
        self.gate
            .open()
            .map_err(|error| ApiError::Internal(format!("the gate's file cannot be deleted: {error}")))?;
        Ok(OpenGateResponse { overruled: Some(reason) })
    }
}
