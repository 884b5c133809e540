//! Tests that the REST API enforces the table of roles in `docs/reference/roles.md`.

use prost_reflect::{DescriptorPool, DynamicMessage};
use reqwest::Method;
use serde_json::Value;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::rest::{self, Rest};

use super::table::{Ask, Outcome, walk};

fn asking(client: Rest) -> Ask {
    let pool = DescriptorPool::decode(stratavore_proto::DESCRIPTORS).unwrap();
    Box::new(move |service, method, encoded| {
        let descriptor = pool.get_message_by_name(method.input_type()).unwrap();
        let body = serde_json::to_value(DynamicMessage::decode(descriptor, &encoded[..]).unwrap()).unwrap();
        let path = format!("rpc/{}", method.name());
        // A user who has just lost a role loses the connection too.
        eventually(&path, SOON, || {
            let response =
                client.request(Method::POST, &path).json(&body).send().map_err(|error| error.to_string())?;
            let status = response.status().as_u16();
            // A stream may never end.
            let reply: Value = if status == 200 {
                Value::Null
            } else {
                response.json().map_err(|error| error.to_string())?
            };
            let reason = reply["error"]["reason"].as_str().unwrap_or_default();
            assert_eq!(reason == "unknown_path", service == "PeerService", "{path}: {reply}");
            assert!(
                status != 401 && !reply["error"]["message"].to_string().contains("the body is not a "),
                "{path}: {reply}"
            );
            // These come after the role has been accepted, and are about the kind of credential.
            let needs_certificate = ["a device cannot add a channel", "a device cannot create tokens"]
                .iter()
                .any(|words| reply["error"]["message"].to_string().contains(words));
            match reason {
                "interrupted" => Err(reply.to_string()),
                _ => Ok(Outcome {
                    is_denied: (status == 403 && !needs_certificate) || reason == "unknown_path",
                    said: format!("{status} {reply}"),
                }),
            }
        })
    })
}

#[test]
fn rest_gives_certificates_tokens_and_devices_the_roles_that_the_manual_names() {
    let (farm, browser) = rest::farm_with_web(Plan::default());
    walk(&farm, |person| {
        let (id, token) = rest::api_token(&farm, &person.options);
        if person.has_no_role {
            farm.cli(&["users", "set", &format!("api-{id}"), "--as", "none"]).ok();
        }
        vec![
            ("certificate", asking(Rest::certified(&farm, &person.context, true))),
            ("token", asking(Rest::anonymous(&farm).bearing(&token))),
            (
                "device",
                asking(Rest::plain(&browser.base).admitted(&rest::device_link(&farm, &person.context))),
            ),
        ]
    });
}
