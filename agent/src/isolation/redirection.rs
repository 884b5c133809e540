//! Makes a sandbox's network lead to the egress proxy, also for programs that know nothing of it (rule X3).
//!
//! A short-lived process outside joins the network namespace and sets it up, so the session has no right to change it. No
//! interface leads out of the namespace: a wrong rule, or one that its Docker engine has changed, closes the network, and cannot open it.

use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};

use rustix::thread::{self, CapabilitySet, LinkNameSpaceType};
use serde::{Deserialize, Serialize};
use stratavore_settings::dirs::CURRENT_EXE;

use super::{REDIRECT, find_system_program, wire};
use crate::egress::Clients;
use crate::egress::resolver::{OWN_ADDRESS, RANGE};

/// On a sandbox's loopback interface, beside the egress proxy's.
const PORT: u16 = 19_130;
const DNS_PORT: u16 = 53;

/// The host's programs that set the redirection up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Redirection {
    pub(super) ip: PathBuf,
    nft: PathBuf,
}

/// They listen inside.
#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) clients: Clients,
    pub(super) connections: OwnedFd,
    pub(super) queries: OwnedFd,
}

impl Redirection {
    pub(super) fn find() -> Option<Self> {
        Some(Self { ip: find_system_program("ip")?, nft: find_system_program("nft")? })
    }

    /// Sets up the namespace to which `socket` belongs. `listed` are redirected beside the resolver's range.
    /// Returns the sockets for the sandbox's own programs, and for `widest` clients.
    pub(super) fn set_up(
        &self,
        socket: BorrowedFd<'_>,
        listed: &[Ipv4Addr],
        widest: Clients,
    ) -> io::Result<Vec<Sockets>> {
        let (channel, other_end) = UnixStream::pair()?;
        wire::send(&channel, &(self, listed, widest), &[socket])?;
        let mut command = Command::new(CURRENT_EXE);
        command.arg(REDIRECT).env_clear().stdin(OwnedFd::from(other_end)).stdout(Stdio::null());
        succeed(command.stderr(Stdio::piped()).spawn()?)?;
        let receive = |clients: &Clients| {
            let (_, sockets) = wire::receive::<()>(&channel)?;
            let [connections, queries] =
                <[OwnedFd; 2]>::try_from(sockets).map_err(|_| io::ErrorKind::InvalidData)?;
            Ok(Sockets { clients: *clients, connections, queries })
        };
        up_to(widest).iter().map(receive).collect()
    }
}

fn up_to(widest: Clients) -> &'static [Clients] {
    match widest {
        Clients::Sandbox => &[Clients::Sandbox],
        Clients::Containers => &[Clients::Sandbox, Clients::Containers],
    }
}

/// The entry point of the process that joins the namespace. Its stdin is a socket.
pub fn main() -> ExitCode {
    ExitCode::from(u8::from(serve().inspect_err(|error| eprintln!("{error}")).is_err()))
}

fn serve() -> io::Result<()> {
    let channel = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let ((programs, listed, widest), sockets): ((Redirection, Vec<Ipv4Addr>, Clients), _) =
        wire::receive(&channel)?;
    join_network_of(sockets.first().ok_or(io::ErrorKind::InvalidInput)?)?;
    let nft = spawn(&programs.nft, "-f", &firewall_rules(&listed, widest))?;
    let ip = spawn(&programs.ip, "-batch", &routes(&listed))?;
    // As under Docker, a server inside may listen on port 80. The host's /proc can be read-only.
    std::fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0").ok();
    succeed(nft)?;
    succeed(ip)?;
    up_to(widest).iter().try_for_each(|clients| {
        let address = if *clients == Clients::Sandbox { Ipv4Addr::LOCALHOST } else { OWN_ADDRESS };
        let connections = TcpListener::bind((address, PORT))?;
        let queries = UdpSocket::bind((address, DNS_PORT))?;
        wire::send(&channel, &(), &[connections.as_fd(), queries.as_fd()])
    })
}

fn join_network_of(socket: &OwnedFd) -> io::Result<()> {
    let (network, user) = crate::shim::namespaces_of(socket)?;
    let is_own = |namespace: &OwnedFd, kind: &str| -> io::Result<bool> {
        Ok(rustix::fs::fstat(namespace)?.st_ino == rustix::fs::stat(format!("/proc/self/ns/{kind}"))?.st_ino)
    };
    if is_own(&network, "net")? {
        return Err(io::Error::other("the sandbox has no network of its own"));
    }
    if !is_own(&user, "user")? {
        thread::move_into_link_name_space(user.as_fd(), Some(LinkNameSpaceType::User))?;
    }
    thread::move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
    // This user need not be the namespace's root, and the programs would then start without the capability.
    let mut sets = thread::capabilities(None)?;
    sets.inheritable = CapabilitySet::NET_ADMIN;
    thread::set_capabilities(None, sets)?;
    Ok(thread::configure_capability_in_ambient_set(CapabilitySet::NET_ADMIN, true)?)
}

fn destinations(listed: &[Ipv4Addr]) -> impl Iterator<Item = String> {
    listed.iter().map(ToString::to_string).chain([RANGE.into()])
}

fn routes(listed: &[Ipv4Addr]) -> String {
    let routes: String =
        destinations(listed).map(|to| format!("route replace {to} dev lo src {OWN_ADDRESS}\n")).collect();
    format!("address add {OWN_ADDRESS}/32 dev lo\n{routes}")
}

/// Traffic within the sandbox is not tracked, so neither a load test nor a flood of queries fills the kernel's table. What is not TCP
/// is dropped, or the sandbox would answer a `ping` of any host itself.
fn firewall_rules(listed: &[Ipv4Addr], widest: Clients) -> String {
    let mut rules = String::from("add table ip stratavore\n");
    for clients in up_to(widest) {
        let (hook, action) = match clients {
            Clients::Sandbox => ("output", format!("redirect to :{PORT}")),
            Clients::Containers => ("prerouting", format!("dnat to {OWN_ADDRESS}:{PORT}")),
        };
        rules += &format!(
            "add chain ip stratavore filter_{hook} {{ type filter hook {hook} priority -300; }}
             add chain ip stratavore nat_{hook} {{ type nat hook {hook} priority -100; }}\n"
        );
        for destination in destinations(listed) {
            let outward = format!("ip daddr {destination} ip daddr != 127.0.0.0/8 ip daddr != {OWN_ADDRESS}");
            rules += &format!(
                "add rule ip stratavore filter_{hook} {outward} meta l4proto != 6 drop
                 add rule ip stratavore nat_{hook} {outward} meta l4proto 6 {action}\n"
            );
        }
    }
    rules + "add rule ip stratavore filter_output ip daddr 127.0.0.0/8 notrack\n"
}

/// `option` makes the program read a script from a file.
fn spawn(program: &Path, option: &str, script: &str) -> io::Result<Child> {
    let mut child =
        Command::new(program).args([option, "-"]).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    // A program that has failed early says why.
    child.stdin.take().map(|mut stdin| stdin.write_all(script.as_bytes()));
    Ok(child)
}

fn succeed(child: Child) -> io::Result<()> {
    let output = child.wait_with_output()?;
    if output.status.success() {
        return Ok(());
    }
    let first_line = String::from_utf8_lossy(&output.stderr).lines().next().map(str::to_owned);
    Err(io::Error::other(first_line.unwrap_or_else(|| output.status.to_string())))
}
