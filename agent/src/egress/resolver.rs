//! A sandbox's name server. It gives each name an address from a reserved range, and asks nobody, so no query carries data out.

use std::collections::{HashMap, HashSet, VecDeque};
use std::net::Ipv4Addr;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, OPCODE, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE};

use super::rules::is_name;

/// Set aside for benchmarks by RFC 2544, so no real server is in it.
pub(crate) const RANGE: &str = "198.18.0.0/15";
/// The sandbox's own address in that range.
pub(crate) const OWN_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);
const FIRST_ADDRESS: u32 = Ipv4Addr::new(198, 18, 0, 2).to_bits();
const ADDRESSES: u32 = (1 << 17) - 3;
/// Far fewer than there are addresses, so that a forgotten address leads nowhere for a long time.
const RECENT_MAX: usize = 8192;
const KEPT_MAX: usize = 4096;
const TTL_SECONDS: u32 = 60;

pub(super) fn is_reserved(address: Ipv4Addr) -> bool {
    stratavore_settings::address::is_in_network(address.into(), RANGE)
}

/// Its size is bounded, however many names are looked up.
#[derive(Debug, Default)]
pub(super) struct Resolver {
    addresses: HashMap<String, Ipv4Addr>,
    names: HashMap<Ipv4Addr, String>,
    /// The oldest comes first, and is forgotten first.
    recent: VecDeque<Ipv4Addr>,
    /// Those of hosts that were reached. They are never forgotten, since some programs look a name up only once.
    kept: HashSet<Ipv4Addr>,
    next: u32,
}

impl Resolver {
    pub(super) fn name_of(&self, address: Ipv4Addr) -> Option<String> {
        self.names.get(&address).cloned()
    }

    pub(super) fn keep(&mut self, name: &str) {
        if self.kept.len() < KEPT_MAX {
            self.kept.extend(self.addresses.get(name));
        }
    }

    fn address_of(&mut self, name: &str) -> Ipv4Addr {
        if let Some(address) = self.addresses.get(name) {
            return *address;
        }
        if self.recent.len() >= RECENT_MAX
            && let Some(oldest) = self.recent.pop_front().filter(|oldest| !self.kept.contains(oldest))
            && let Some(forgotten) = self.names.remove(&oldest)
        {
            self.addresses.remove(&forgotten);
        }
        let address = loop {
            let address = Ipv4Addr::from_bits(FIRST_ADDRESS + self.next);
            self.next = (self.next + 1) % ADDRESSES;
            if !self.names.contains_key(&address) {
                break address;
            }
        };
        self.addresses.insert(name.into(), address);
        self.names.insert(address, name.into());
        self.recent.push_back(address);
        address
    }

    /// `None` for what is no query. A name has one IPv4 address, and its other records are unknown.
    pub(super) fn answer(&mut self, query: &[u8], exists: impl Fn(&str) -> bool) -> Option<Vec<u8>> {
        // One question and at most the record of EDNS, since the parser reserves room for as many as the header claims.
        let [_, _, _, _, 0, 1, 0, 0, 0, 0, 0, 0 | 1, ..] = query else { return None };
        let query = Packet::parse(query).ok()?;
        let [question] = &query.questions[..] else { return None };
        if query.has_flags(PacketFlag::RESPONSE) || query.opcode() != OPCODE::StandardQuery {
            return None;
        }
        let labels = question.qname.get_labels().iter().map(|label| String::from_utf8_lossy(label.as_ref()));
        let name = Vec::from_iter(labels).join(".").to_ascii_lowercase();
        let top_level = name.rsplit('.').next()?;
        let mut reply = Packet::new_reply(query.id());
        reply.set_flags(PacketFlag::RECURSION_DESIRED | PacketFlag::RECURSION_AVAILABLE);
        reply.questions.push(question.clone());
        // Tests rely on names below `invalid` not to exist (RFC 6761).
        if !is_name(&name)
            || !exists(&name)
            || top_level == "invalid"
            || question.qtype == QTYPE::TYPE(TYPE::PTR)
        {
            *reply.rcode_mut() = RCODE::NameError;
        } else if question.qtype == QTYPE::TYPE(TYPE::A) {
            let address = if top_level == "localhost" { Ipv4Addr::LOCALHOST } else { self.address_of(&name) };
            reply.answers.push(ResourceRecord::new(
                question.qname.clone(),
                CLASS::IN,
                TTL_SECONDS,
                RData::A(address.into()),
            ));
        } else if question.qtype != QTYPE::TYPE(TYPE::AAAA) {
            // An empty answer would say that the domain has no such record, and e-mail validators would reject it.
            *reply.rcode_mut() = RCODE::ServerFailure;
        }
        reply.build_bytes_vec().ok()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use simple_dns::{Name, Question};

    use super::*;

    fn query(name: &str, kind: TYPE) -> Vec<u8> {
        let mut packet = Packet::new_query(7);
        packet.questions.push(Question::new(Name::new_unchecked(name), kind.into(), CLASS::IN.into(), false));
        packet.build_bytes_vec().unwrap()
    }

    #[test]
    fn a_name_has_one_address_in_any_spelling_and_no_other_record() {
        let mut resolver = Resolver::default();
        for (name, kind, code, address) in [
            ("a.test", TYPE::A, RCODE::NoError, Some([198, 18, 0, 2])),
            ("db", TYPE::A, RCODE::NoError, Some([198, 18, 0, 3])),
            ("A.Test.", TYPE::A, RCODE::NoError, Some([198, 18, 0, 2])),
            ("app.localhost", TYPE::A, RCODE::NoError, Some([127, 0, 0, 1])),
            ("a.test", TYPE::AAAA, RCODE::NoError, None),
            ("a.test", TYPE::TXT, RCODE::ServerFailure, None),
            ("a.test", TYPE::MX, RCODE::ServerFailure, None),
            ("a.invalid", TYPE::MX, RCODE::NameError, None),
            ("a.invalid", TYPE::A, RCODE::NameError, None),
            ("a\r\nb.test", TYPE::A, RCODE::NameError, None),
            ("2.0.18.198.in-addr.arpa", TYPE::PTR, RCODE::NameError, None),
        ] {
            let bytes = resolver.answer(&query(name, kind), |_| true).unwrap();
            let reply = Packet::parse(&bytes).unwrap();
            let expected = address.map(|address| RData::A(Ipv4Addr::from(address).into()));
            assert_eq!(
                (reply.rcode(), reply.answers.first().map(|record| record.rdata.clone())),
                (code, expected),
                "{name}"
            );
        }
    }

    #[test]
    fn x3_a_million_names_take_little_room_and_never_the_address_of_a_host_in_use() {
        let mut resolver = Resolver::default();
        let database = resolver.address_of("db.test");
        resolver.keep("db.test");
        for number in 0..1_000_000 {
            let address = resolver.address_of(&number.to_string());
            assert!(address != database && matches!(address.octets(), [198, 18 | 19, ..]));
        }
        assert_eq!(resolver.name_of(database).as_deref(), Some("db.test"));
        assert_eq!((resolver.names.len(), resolver.addresses.len()), (RECENT_MAX + 1, RECENT_MAX + 1));
    }

    proptest! {
        #[test]
        fn a_damaged_query_adds_only_a_plain_name(changes in prop::collection::vec((0..28usize, any::<u8>()), 0..4), length in 0..60usize) {
            let mut bytes = query("abc.d.test", TYPE::A);
            changes.into_iter().for_each(|(at, byte)| bytes[at] = byte);
            bytes.truncate(length);
            let mut resolver = Resolver::default();
            resolver.answer(&bytes, |_| true);
            prop_assert!(resolver.names.values().all(|name| is_name(name)));
        }
    }
}
