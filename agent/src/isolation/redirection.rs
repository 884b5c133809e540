//! Makes a sandbox's network lead to the egress proxy, also for programs that know nothing of it (rule X3).
//!
//! A short-lived process outside joins the network namespace and sets it up, so nothing inside ever has the right to change it. The
//! namespace keeps having only its loopback interface: a wrong rule closes the network, and cannot open it.

use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};

use rustix::thread::{self, CapabilitySet, LinkNameSpaceType};
use serde::{Deserialize, Serialize};
use stratavore_settings::dirs::CURRENT_EXE;

use super::{REDIRECT, find_program, wire};
use crate::egress::resolver::{OWN_ADDRESS, RANGE};

/// On a sandbox's loopback interface, beside the egress proxy's.
const PORT: u16 = 19_130;
const DNS_PORT: u16 = 53;

/// The host's programs that set the redirection up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Redirection {
    ip: PathBuf,
    nft: PathBuf,
}

/// They listen inside.
#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) connections: OwnedFd,
    pub(super) queries: OwnedFd,
}

impl Redirection {
    pub(super) fn find() -> Option<Self> {
        // These are not on the `PATH` of an ordinary user.
        let find = |name: &str| {
            ["/usr/sbin/", "/sbin/", ""].iter().find_map(|dir| find_program(&format!("{dir}{name}")))
        };
        Some(Self { ip: find("ip")?, nft: find("nft")? })
    }

    /// Sets up the namespace to which `socket` belongs. `listed` are redirected beside the resolver's range.
    pub(super) fn set_up(&self, socket: BorrowedFd<'_>, listed: &[Ipv4Addr]) -> io::Result<Sockets> {
        let (channel, other_end) = UnixStream::pair()?;
        wire::send(&channel, &(self, listed), &[socket])?;
        let mut command = Command::new(CURRENT_EXE);
        command.arg(REDIRECT).env_clear().stdin(OwnedFd::from(other_end)).stdout(Stdio::null());
        succeed(command.stderr(Stdio::piped()).spawn()?)?;
        let (_, sockets) = wire::receive::<()>(&channel)?;
        let [connections, queries] =
            <[OwnedFd; 2]>::try_from(sockets).map_err(|_| io::ErrorKind::InvalidData)?;
        Ok(Sockets { connections, queries })
    }
}

/// The entry point of the process that joins the namespace. Its stdin is a socket.
#[must_use]
pub fn main() -> ExitCode {
    ExitCode::from(u8::from(serve().inspect_err(|error| eprintln!("{error}")).is_err()))
}

fn serve() -> io::Result<()> {
    let channel = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let ((programs, listed), sockets): ((Redirection, Vec<Ipv4Addr>), _) = wire::receive(&channel)?;
    join_network_of(sockets.first().ok_or(io::ErrorKind::InvalidInput)?)?;
    let connections = TcpListener::bind((Ipv4Addr::LOCALHOST, PORT))?;
    let queries = UdpSocket::bind((Ipv4Addr::LOCALHOST, DNS_PORT))?;
    let nft = spawn(&programs.nft, "-f", &firewall_rules())?;
    let ip = spawn(&programs.ip, "-batch", &routes(&listed))?;
    // As under Docker, a server inside may listen on port 80. The host's /proc can be read-only.
    std::fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0").ok();
    succeed(nft)?;
    succeed(ip)?;
    wire::send(&channel, &(), &[connections.as_fd(), queries.as_fd()])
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

fn routes(listed: &[Ipv4Addr]) -> String {
    let destinations = listed.iter().map(ToString::to_string).chain([RANGE.into()]);
    let routes: String =
        destinations.map(|to| format!("route replace {to} dev lo src {OWN_ADDRESS}\n")).collect();
    format!("address add {OWN_ADDRESS}/32 dev lo\n{routes}")
}

/// Traffic within the sandbox is not tracked, so neither a load test nor a flood of queries fills the kernel's table. What is not TCP
/// is dropped, or the sandbox would answer a `ping` of any host itself.
fn firewall_rules() -> String {
    let outward = format!("ip daddr != 127.0.0.0/8 ip daddr != {OWN_ADDRESS}");
    format!(
        "add table ip stratavore
         add chain ip stratavore early {{ type filter hook output priority -300; }}
         add rule ip stratavore early ip daddr 127.0.0.0/8 notrack
         add rule ip stratavore early {outward} meta l4proto != 6 drop
         add chain ip stratavore outward {{ type nat hook output priority -100; }}
         add rule ip stratavore outward {outward} meta l4proto 6 redirect to :{PORT}\n"
    )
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
