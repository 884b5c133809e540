//! Fuzzes frames between an agent and a shim, which may be of another version, and the shim's start request.

use prost::Message;
use stratavore_agent::shim::wire::{self, kind};
use stratavore_proto::v1;

use crate::fuzz::{Form, Target, hash};

pub(super) const TARGET: Target = Target {
    name: "shim",
    about: "frames between agent and shim: a length is never believed, and what was read is written the same",
    form: Form::Bytes,
    run,
    examples,
};

fn run(input: &[u8]) -> u64 {
    let (mut rest, mut result) = (input, 0);
    loop {
        let length = match wire::peek_frame_length(rest, wire::REQUEST_BYTES_MAX) {
            Ok(Some(length)) => length,
            Ok(None) => return result,
            Err(length) => {
                assert!(
                    length == 0 || length > wire::REQUEST_BYTES_MAX,
                    "the valid length {length} was refused"
                );
                return result ^ 1;
            }
        };
        let Some((frame, remainder)) = rest.split_at_checked(length) else { return result ^ 2 };
        result ^= body(frame[4], &frame[wire::HEADER_BYTES..]);
        rest = remainder;
    }
}

fn body(kind: u8, body: &[u8]) -> u64 {
    let decoded = match kind {
        kind::HELLO => round_trip::<wire::Hello>(kind, body),
        kind::ATTACH => round_trip::<wire::Attach>(kind, body),
        kind::SET_LEASE => round_trip::<wire::SetLease>(kind, body),
        kind::STOP => round_trip::<wire::Stop>(kind, body),
        kind::SEND_INPUT => round_trip::<wire::SendInput>(kind, body),
        kind::WELCOME => round_trip::<wire::Welcome>(kind, body),
        kind::STATUS | kind::EXIT => round_trip::<wire::EpochStatus>(kind, body),
        kind::CURRENT_LEASE => round_trip::<wire::Lease>(kind, body),
        kind::REFUSED => round_trip::<wire::Refused>(kind, body),
        kind::OUTPUT => wire::parse_output(body).is_some_and(|(offset, stream, data)| {
            let frame = wire::output_frame(offset, stream, data);
            assert_eq!(wire::parse_output(&frame[wire::HEADER_BYTES..]), Some((offset, stream, data)));
            true
        }),
        _ => round_trip::<wire::Order>(kind, body) | round_trip::<wire::Readiness>(kind, body),
    };
    hash(&[kind, u8::from(decoded)])
}

fn round_trip<M: Message + Default + PartialEq>(kind: u8, body: &[u8]) -> bool {
    let Ok(message) = M::decode(body) else { return false };
    let frame = wire::frame(kind, &message);
    assert_eq!(wire::peek_frame_length(&frame, usize::MAX), Ok(Some(frame.len())));
    assert!(
        M::decode(&frame[wire::HEADER_BYTES..]).as_ref() == Ok(&message),
        "a message of kind {kind} changes when it is encoded and decoded"
    );
    true
}

fn examples() -> Vec<Vec<u8>> {
    let observation = v1::Observation {
        runner: "0123456789".into(),
        epoch: Some(v1::Epoch { incarnation: 1, index: 7 }),
        rev: 3,
        state: v1::RunnerState::Running as i32,
        ..v1::Observation::default()
    };
    let record =
        wire::EpochStatus { observation: Some(observation), boot_id: "boot".into(), ..Default::default() };
    let lease = wire::Lease { deadline_ns: 77, keep: true, hold_ms: 120_000, freezes: true };
    let order = wire::Order {
        runner: "0123456789".into(),
        command: vec!["sh".into(), "-c".into(), "true".into()],
        fence: Some(wire::FenceSettings { pid_namespace: true, ..Default::default() }),
        lease: Some(lease),
        ..Default::default()
    };
    let size = Some(v1::WindowSize { rows: 24, cols: 80 });
    let attach =
        wire::Attach { open: Some(v1::AttachOpen { size, ..Default::default() }), viewer: "me".into() };
    let to_shim = [
        wire::frame(kind::HELLO, &wire::Hello { protocol_min: 1, protocol_max: 1 }),
        wire::frame(kind::ATTACH, &attach),
        wire::raw_frame(kind::INPUT, b"ls\r"),
        wire::frame(kind::SET_LEASE, &wire::SetLease { deadline_ns: 99, lower: true, may_thaw: true }),
        wire::frame(kind::STOP, &wire::Stop { force: false, reason: "killed".into() }),
        wire::frame(
            kind::SEND_INPUT,
            &wire::SendInput { data: b"x".to_vec(), steal: true, viewer: "me".into() },
        ),
    ];
    let from_shim = [
        wire::frame(
            kind::WELCOME,
            &wire::Welcome { protocol: 1, status: Some(record.clone()), lease: Some(lease) },
        ),
        wire::output_frame(5, wire::Stream::Err, b"hello\n"),
        wire::frame(kind::EXIT, &record),
    ];
    vec![to_shim.concat(), from_shim.concat(), wire::frame(200, &order)]
}
