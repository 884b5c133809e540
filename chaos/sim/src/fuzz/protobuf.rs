//! Mutates a protobuf message without knowing its schema. Fields are added, removed, repeated, moved and
//! copied at any depth, and every length prefix stays correct.

use super::mutate::change_bytes;
use crate::random::Random;

/// The deepest nesting that is mutated; no message of the product is deeper.
const DEPTH_MAX: usize = 12;

const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const BYTES: u64 = 2;
const FIXED32: u64 = 5;

/// Boundary values.
const EDGE_VALUES: [u64; 10] =
    [0, 1, 2, 127, 65_536, 1 << 31, (1 << 32) - 1, 1 << 32, i64::MAX as u64, u64::MAX];

#[derive(Debug, Clone)]
struct Field {
    number: u64,
    value: Value,
}

#[derive(Debug, Clone)]
enum Value {
    Number(u64),
    /// A fixed-width value of four or eight bytes.
    Fixed(Vec<u8>),
    Bytes(Vec<u8>),
}

/// A mutated message; input that is not a message is mutated as plain bytes.
pub(super) fn change(random: &mut Random, message: &[u8], other: &[u8]) -> Vec<u8> {
    change_within(random, message, other, 0)
}

fn change_within(random: &mut Random, message: &[u8], other: &[u8], depth: usize) -> Vec<u8> {
    let Some(mut fields) = parse(message).filter(|fields| !fields.is_empty()) else {
        return change_bytes(random, message.to_vec(), other);
    };
    let at = random.index(fields.len());
    match random.below(16) {
        0 => drop(fields.remove(at)),
        1 => fields.insert(at, fields[at].clone()),
        2 => {
            let to = random.index(fields.len());
            fields.swap(at, to);
        }
        3 => fields.extend(parse(other).and_then(|others| random.pick(&others).cloned())),
        4 => fields[at].number = 1 + random.below(40),
        5 => {
            // Copy a value from elsewhere, since the same id often has to appear in several fields.
            let from = if random.chance(500) { message } else { other };
            if let Some(value) = leaf(random, from, 0) {
                fields[at].value = value;
            }
        }
        _ => change_value(random, &mut fields[at].value, other, depth),
    }
    write(&fields)
}

fn change_value(random: &mut Random, value: &mut Value, other: &[u8], depth: usize) {
    match value {
        Value::Number(number) if random.chance(500) => {
            *number = random.pick(&EDGE_VALUES).copied().unwrap_or_default();
        }
        Value::Number(number) => *number = number.wrapping_add(random.below(5)).wrapping_sub(2),
        Value::Fixed(bytes) => {
            let at = random.index(bytes.len());
            bytes[at] = random.next().to_le_bytes()[0];
        }
        Value::Bytes(bytes) if depth < DEPTH_MAX => *bytes = change_within(random, bytes, other, depth + 1),
        Value::Bytes(bytes) => *bytes = change_bytes(random, std::mem::take(bytes), other),
    }
}

/// Picks a random value from the message, usually one that is not itself a message.
fn leaf(random: &mut Random, message: &[u8], depth: usize) -> Option<Value> {
    let fields = parse(message)?;
    let value = &random.pick(&fields)?.value;
    let inner = match value {
        Value::Bytes(bytes) if depth < DEPTH_MAX && random.chance(900) => leaf(random, bytes, depth + 1),
        _ => None,
    };
    inner.or_else(|| Some(value.clone()))
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    prost::encoding::decode_varint(bytes).ok()
}

fn take<'a>(bytes: &mut &'a [u8], length: u64) -> Option<&'a [u8]> {
    let (taken, rest) = bytes.split_at_checked(usize::try_from(length).ok()?)?;
    *bytes = rest;
    Some(taken)
}

fn parse(mut bytes: &[u8]) -> Option<Vec<Field>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let key = varint(&mut bytes)?;
        let value = match key & 7 {
            VARINT => Value::Number(varint(&mut bytes)?),
            FIXED64 => Value::Fixed(take(&mut bytes, 8)?.to_vec()),
            FIXED32 => Value::Fixed(take(&mut bytes, 4)?.to_vec()),
            BYTES => {
                let length = varint(&mut bytes)?;
                Value::Bytes(take(&mut bytes, length)?.to_vec())
            }
            _ => return None,
        };
        fields.push(Field { number: (key >> 3 > 0).then_some(key >> 3)?, value });
    }
    Some(fields)
}

fn write(fields: &[Field]) -> Vec<u8> {
    let mut out = Vec::new();
    let put = |number: u64, out: &mut Vec<u8>| prost::encoding::encode_varint(number, out);
    for Field { number, value } in fields {
        let kind = match value {
            Value::Number(_) => VARINT,
            Value::Fixed(bytes) if bytes.len() == 8 => FIXED64,
            Value::Fixed(_) => FIXED32,
            Value::Bytes(_) => BYTES,
        };
        put(number << 3 | kind, &mut out);
        match value {
            Value::Number(number) => put(*number, &mut out),
            Value::Fixed(bytes) => out.extend_from_slice(bytes),
            Value::Bytes(bytes) => {
                put(bytes.len() as u64, &mut out);
                out.extend_from_slice(bytes);
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use stratavore_proto::v1::{Epoch, Observation, Observed};

    use super::*;

    fn sample() -> Vec<u8> {
        let runner = |name: &str| Observation {
            runner: name.into(),
            epoch: Some(Epoch { incarnation: 1, index: 300 }),
            ..Observation::default()
        };
        let runners = vec![runner("abcdefghjk"), runner("0123456789")];
        Observed { runners, full: true, seen: Some(Epoch { incarnation: 1, index: 7 }) }.encode_to_vec()
    }

    #[test]
    fn a_message_is_written_as_it_was_read() {
        assert_eq!(write(&parse(&sample()).unwrap()), sample());
    }

    /// Decoding fails only for invalid UTF-8 and changed field types.
    #[test]
    fn most_changed_messages_still_decode() {
        let mut random = Random::new(1, "test");
        let changed = (0..1000).map(|_| change(&mut random, &sample(), &sample()));
        let decoded: Vec<Observed> =
            changed.filter_map(|bytes| Observed::decode(bytes.as_slice()).ok()).collect();
        assert!(decoded.len() > 500, "{}", decoded.len());
        let sample = Observed::decode(sample().as_slice()).unwrap();
        assert!(decoded.iter().filter(|one| **one != sample).count() > 300);
    }
}
