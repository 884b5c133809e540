//! Fuzzes the stream that carries QUIC over TCP, which a node reads before the peer has shown a certificate.

use futures::executor::block_on;
use stratavore_proto::datagrams::{DATAGRAM_BYTES_MAX, DatagramReader, PREFACE};

use crate::fuzz::{Form, Target, kind_of};

pub(super) const TARGET: Target = Target {
    name: "datagrams",
    about: "QUIC over TCP: the datagrams are exactly what the stream holds, and none is too large",
    form: Form::Bytes,
    run,
    examples,
};

fn run(input: &[u8]) -> u64 {
    let mut reader = DatagramReader::new(input);
    if block_on(reader.expect_preface()).is_err() {
        assert!(!input.starts_with(PREFACE));
        return 0;
    }
    let mut datagrams = Vec::new();
    let end = loop {
        match block_on(reader.read()) {
            Ok(datagram) => datagrams.push(datagram.to_vec()),
            Err(error) => break error,
        }
    };
    assert!(datagrams.iter().all(|datagram| (1..=DATAGRAM_BYTES_MAX).contains(&datagram.len())));
    assert!(input.starts_with(&stream_of(&datagrams)), "the datagrams are not those of the stream");
    kind_of(&end.to_string()) ^ datagrams.len().min(8) as u64
}

fn stream_of(datagrams: &[Vec<u8>]) -> Vec<u8> {
    let framed = |datagram: &Vec<u8>| [&(datagram.len() as u16).to_be_bytes()[..], datagram].concat();
    PREFACE.iter().copied().chain(datagrams.iter().flat_map(framed)).collect()
}

fn examples() -> Vec<Vec<u8>> {
    vec![stream_of(&[b"one".to_vec(), b"and two".to_vec()]), stream_of(&[vec![b'x'; DATAGRAM_BYTES_MAX]])]
}
