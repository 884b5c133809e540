//! Checks that a join token admits only one key, based on the replies to the machines that presented it
//! (rule I9 in docs/internals/protocol.md).

use std::collections::BTreeMap;

use stratavore_model::TokenId;
use stratavore_model::command::RedeemToken;

use super::Found;

pub(super) fn check(joined: &mut BTreeMap<TokenId, [u8; 32]>, redeem: &RedeemToken, found: &mut Found) {
    let first = *joined.entry(redeem.token).or_insert(redeem.spki);
    if first != redeem.spki {
        found.push(("I9", format!("token {} admitted two keys", redeem.token)));
    }
}
