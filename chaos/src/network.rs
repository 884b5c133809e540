//! Gives each node and agent of a test cluster its own network namespace on a shared bridge, so that tests can
//! disconnect members or partition them from each other. This needs root.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;
use std::process::{Command, Stdio};

use stratavore_needs as needs;

/// The bridge has the first address of the network; the last octet of member addresses starts at this value.
const FIRST_MEMBER: u8 = 10;

/// The length of the random tag in interface names. With a prefix and the member's number, a name must fit in 15
/// characters.
const TAG_CHARS: usize = 8;

/// A hardware address that no member has.
const NOBODY: &str = "02:00:00:00:00:01";

/// A bridge and its members' namespaces, which are removed on drop.
#[derive(Debug)]
pub struct Network {
    tag: String,
    /// The first three octets of every IPv4 address. An IPv6 prefix is derived from them.
    prefix: [u8; 3],
    is_ipv6: bool,
    members: BTreeMap<String, u8>,
}

impl Network {
    /// Whether this process can create namespaces. If it cannot, tests that need them print a note and pass.
    #[must_use]
    pub fn is_possible() -> bool {
        rustix::process::geteuid().is_root()
            && Command::new("ip").arg("-V").stdout(Stdio::null()).status().is_ok()
    }

    /// Creates a bridge without members, on a random private subnet that is unlikely to be in use.
    ///
    /// # Panics
    /// When it cannot be made.
    #[must_use]
    pub fn create() -> Self {
        Self::create_with(false)
    }

    /// Like [`Self::create`], but the members have IPv4 on their loopback interfaces only.
    ///
    /// # Panics
    /// When it cannot be made.
    #[must_use]
    pub fn create_ipv6() -> Self {
        Self::create_with(true)
    }

    fn create_with(is_ipv6: bool) -> Self {
        let random = uuid::Uuid::new_v4();
        let [second, third, ..] = *random.as_bytes();
        let tag = random.simple().to_string()[..TAG_CHARS].to_owned();
        let network = Self { tag, prefix: [10, 64 + second % 64, third], is_ipv6, members: BTreeMap::new() };
        let bridge = network.bridge();
        ip(&["link", "add", &bridge, "type", "bridge"]);
        network.add_address(&[], 1, &bridge);
        ip(&["link", "set", &bridge, "up"]);
        network
    }

    /// Adds a member unless it exists, and returns its name and address.
    ///
    /// # Panics
    /// When it cannot be made.
    pub fn join(&mut self, name: &str) -> (String, IpAddr) {
        if let Some(number) = self.members.get(name) {
            return (name.to_owned(), self.address(*number));
        }
        let number = FIRST_MEMBER + u8::try_from(self.members.len()).expect("fewer than 240 members");
        self.members.insert(name.to_owned(), number);
        let (namespace, outer, inner) =
            (self.namespace(name), self.link_name(name), self.inner_link_name(name));
        ip(&["netns", "add", &namespace]);
        ip(&["link", "add", &outer, "type", "veth", "peer", "name", &inner]);
        ip(&["link", "set", &inner, "netns", &namespace]);
        ip(&["link", "set", &outer, "master", &self.bridge(), "up"]);
        self.add_address(&["-n", &namespace], number, &inner);
        ip(&["-n", &namespace, "link", "set", "lo", "up"]);
        ip(&["-n", &namespace, "link", "set", &inner, "up"]);
        (name.to_owned(), self.address(number))
    }

    fn add_address(&self, options: &[&str], number: u8, device: &str) {
        let address = format!("{}/{}", self.address(number), if self.is_ipv6 { 64 } else { 24 });
        let mut arguments = options.to_vec();
        arguments.extend(["address", "add", address.as_str(), "dev", device]);
        // Otherwise the address cannot be bound until the search for duplicates is over.
        arguments.extend(self.is_ipv6.then_some("nodad"));
        ip(&arguments);
    }

    /// Makes a member's firewall silently drop the arriving packets that match `condition`, such as `meta l4proto udp`.
    ///
    /// # Panics
    /// When `nft` fails.
    pub fn drop_arriving(&self, name: &str, condition: &str) {
        let chain = "add chain inet firewall input { type filter hook input priority 0; }";
        self.nft(
            name,
            &format!("add table inet firewall; {chain}; add rule inet firewall input {condition} drop"),
        );
    }

    /// Undoes every [`Self::drop_arriving`] of a member.
    ///
    /// # Panics
    /// When it has no firewall.
    pub fn remove_firewall(&self, name: &str) {
        self.nft(name, "delete table inet firewall");
    }

    fn nft(&self, name: &str, commands: &str) {
        needs::require_programs(&["nft"]);
        let output = self.command(name, Path::new("nft")).arg(commands).output().expect("run nft");
        assert!(output.status.success(), "nft {commands}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Builds a command that runs in the member's network namespace. `nsenter` does not fork, so the child's process id
    /// is the program's.
    ///
    /// # Panics
    /// When there is no such member.
    #[must_use]
    pub fn command(&self, name: &str, program: &Path) -> Command {
        assert!(self.members.contains_key(name), "{name} is not on this network");
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.namespace(name))).arg(program);
        command
    }

    /// Runs `work` in a member's namespace, so that the sockets it binds use that member's loopback interface.
    pub fn within<T: Send>(&self, name: &str, work: impl FnOnce() -> T + Send) -> T {
        let namespace = std::fs::File::open(format!("/run/netns/{}", self.namespace(name)))
            .expect("a member's namespace");
        let inside = || {
            rustix::thread::move_into_link_name_space(std::os::fd::AsFd::as_fd(&namespace), None)
                .expect("enter the namespace");
            work()
        };
        std::thread::scope(|scope| scope.spawn(inside).join()).expect("work in a namespace")
    }

    /// Takes the member's network link down.
    ///
    /// # Panics
    /// When there is no such member.
    pub fn cut(&self, name: &str) {
        ip(&["link", "set", &self.link_name(name), "down"]);
    }

    /// Brings the member's network link up again.
    ///
    /// # Panics
    /// When there is no such member.
    pub fn heal(&self, name: &str) {
        ip(&["link", "set", &self.link_name(name), "up"]);
    }

    /// Blocks traffic between two members, without affecting their other connections.
    ///
    /// # Panics
    /// When one of them is not on this network.
    pub fn part(&self, one: &str, other: &str) {
        self.route("add", one, other);
        self.route("add", other, one);
    }

    /// Undoes [`Self::part`].
    ///
    /// # Panics
    /// When traffic between them was not blocked.
    pub fn join_again(&self, one: &str, other: &str) {
        self.route("del", one, other);
        self.route("del", other, one);
    }

    /// Loses the packets from one member to another, without an error for the sender. The other direction still works.
    ///
    /// # Panics
    /// When one of them is not on this network.
    pub fn lose(&self, from: &str, to: &str) {
        let (namespace, link) = (self.namespace(from), self.inner_link_name(from));
        let address = self.address(self.number(to)).to_string();
        ip(&[
            "-n",
            &namespace,
            "neighbour",
            "replace",
            &address,
            "lladdr",
            NOBODY,
            "nud",
            "permanent",
            "dev",
            &link,
        ]);
    }

    /// Undoes [`Self::lose`].
    ///
    /// # Panics
    /// When one of them is not on this network.
    pub fn deliver_again(&self, from: &str, to: &str) {
        let (namespace, link) = (self.namespace(from), self.inner_link_name(from));
        let address = self.address(self.number(to)).to_string();
        ip(&["-n", &namespace, "neighbour", "flush", "to", &address, "nud", "permanent", "dev", &link]);
    }

    fn route(&self, what: &str, from: &str, to: &str) {
        let blocked = self.address(self.number(to)).to_string();
        ip(&["-n", &self.namespace(from), "route", what, "blackhole", &blocked]);
    }

    fn number(&self, name: &str) -> u8 {
        *self.members.get(name).unwrap_or_else(|| panic!("{name} is not on this network"))
    }

    fn address(&self, number: u8) -> IpAddr {
        let [a, b, c] = self.prefix;
        if self.is_ipv6 {
            Ipv6Addr::new(0xfd00, a.into(), b.into(), c.into(), 0, 0, 0, number.into()).into()
        } else {
            [a, b, c, number].into()
        }
    }

    fn bridge(&self) -> String {
        format!("b{}", self.tag)
    }

    fn namespace(&self, name: &str) -> String {
        format!("svx-{}-{name}", self.tag)
    }

    fn link_name(&self, name: &str) -> String {
        format!("o{}{}", self.tag, self.number(name))
    }

    fn inner_link_name(&self, name: &str) -> String {
        format!("i{}{}", self.tag, self.number(name))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for name in self.members.keys() {
            // The veth pair is removed with its namespace once no process is left in it; it is removed explicitly anyway.
            try_ip(&["link", "del", &self.link_name(name)]);
            try_ip(&["netns", "del", &self.namespace(name)]);
        }
        try_ip(&["link", "del", &self.bridge()]);
    }
}

fn try_ip(arguments: &[&str]) -> bool {
    let status = Command::new("ip").args(arguments).stdout(Stdio::null()).stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}

#[track_caller]
fn ip(arguments: &[&str]) {
    let output = Command::new("ip").args(arguments).output().expect("run ip");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "ip {}: {stderr}", arguments.join(" "));
}
