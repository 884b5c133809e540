//! Decides what an error of the token endpoint says about the person.

use openidconnect::RequestTokenError;
use serde::{Deserialize, Serialize};

use crate::Error;

/// Entra's codes for a refresh token that has expired through inactivity, a sign-in frequency policy, or the age of its MFA.
const ENTRA_EXPIRED: [u64; 4] = [70_008, 700_082, 70_043, 50_078];
/// Google's subtypes for the end of a session length that an admin has set.
const GOOGLE_EXPIRED: [&str; 2] = ["invalid_rapt", "rapt_required"];

/// The fields of RFC 6749, and those that Entra and Google add.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ErrorResponse {
    error: String,
    error_description: Option<String>,
    error_subtype: Option<String>,
    #[serde(default)]
    error_codes: serde_json::Value,
}

impl openidconnect::ErrorResponse for ErrorResponse {}

impl std::fmt::Display for ErrorResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.error)?;
        self.error_description.iter().try_for_each(|description| write!(f, ": {description}"))
    }
}

impl ErrorResponse {
    fn is_expiry(&self) -> bool {
        let in_description =
            || self.error_description.as_ref()?.strip_prefix("AADSTS")?.split(':').next()?.parse().ok();
        self.error_codes[0].as_u64().or_else(in_description).is_some_and(|code| ENTRA_EXPIRED.contains(&code))
            || self.error_subtype.as_deref().is_some_and(|subtype| GOOGLE_EXPIRED.contains(&subtype))
    }
}

/// A wrong secret of the cluster must sign nobody out, so only the errors that concern the person count as a refusal.
pub(crate) fn token_error(error: RequestTokenError<Error, ErrorResponse>) -> Error {
    let response = match error {
        RequestTokenError::Request(error) => return error,
        RequestTokenError::ServerResponse(response) => response,
        // GitHub sends its errors with status 200.
        RequestTokenError::Parse(error, body) => match serde_json::from_slice(&body) {
            Ok(response) => response,
            Err(_) => {
                return Error::Invalid(format!(
                    "the token endpoint's answer is malformed at {}",
                    error.path()
                ));
            }
        },
        RequestTokenError::Other(text) => return Error::Invalid(text),
    };
    let text =
        String::from_iter(response.to_string().chars().filter(|letter| !letter.is_control()).take(200));
    match response.error.as_str() {
        "invalid_grant" | "interaction_required" if response.is_expiry() => Error::Expired(text),
        "invalid_grant"
        | "access_denied"
        | "interaction_required"
        | "bad_refresh_token"
        | "bad_verification_code" => Error::Refused(text),
        // Gitea and Dex have no codes for these cases, so only their descriptions tell them from a wrong request.
        "unauthorized_client" if text.contains("refresh token") || text.contains("already used") => {
            Error::Refused(text)
        }
        "invalid_request" if text.contains("Refresh token is invalid") => Error::Refused(text),
        "invalid_request" if text.contains("Refresh token expired") => Error::Expired(text),
        _ => Error::Invalid(text),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_fault_of_the_cluster_or_the_provider_is_no_refusal_of_the_person() {
        let described = |text| json!({"error_description": text});
        for (error, mut fields, expected) in [
            ("invalid_grant", json!({}), "Refused"),
            ("invalid_grant", described("Token has been expired or revoked."), "Refused"),
            ("invalid_grant", json!({"error_codes": [50057]}), "Refused"),
            ("invalid_grant", json!({"error_codes": "odd"}), "Refused"),
            (
                "invalid_grant",
                described("AADSTS50173: The grant has expired, because it was revoked"),
                "Refused",
            ),
            ("invalid_grant", json!({"error_codes": [70043]}), "Expired"),
            ("invalid_grant", described("AADSTS700082: inactive"), "Expired"),
            ("invalid_grant", json!({"error_subtype": "invalid_rapt"}), "Expired"),
            ("bad_refresh_token", json!({}), "Refused"),
            ("unauthorized_client", described("unable to parse refresh token"), "Refused"),
            ("unauthorized_client", described("invalid client secret"), "Invalid"),
            ("invalid_client", json!({}), "Invalid"),
            ("incorrect_client_credentials", json!({}), "Invalid"),
            ("invalid_request", described("server error"), "Invalid"),
            ("invalid_request", described("Refresh token is invalid or has already been claimed"), "Refused"),
            ("invalid_request", described("Refresh token expired."), "Expired"),
            ("temporarily_unavailable", json!({}), "Invalid"),
        ] {
            fields["error"] = error.into();
            let found =
                token_error(RequestTokenError::ServerResponse(ErrorResponse::deserialize(&fields).unwrap()));
            assert!(format!("{found:?}").starts_with(expected), "{fields}: {found:?}");
        }
    }
}
