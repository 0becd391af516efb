//! The hosts, each a network namespace, and the router between them.
//!
//! Packets are dropped in the router, so that a sender's kernel notices nothing and retransmits as on a real network.

use std::fmt;
use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::execute;

/// The initial TCP retransmission timeout for connections to the S3 server. The value is chosen so that an upload whose
/// packets a fault has dropped reaches the server only after the master has unlocked the file's path.
///
/// The timeout doubles with each attempt. So the seventh retransmission comes after 36 s, while the fault still drops
/// packets, and the eighth gets through after 72 s. With the default of 200 ms, the eighth would get through after 51
/// s, when a busy master may still hold the lock.
const STORE_RTO_MIN_MS: u32 = 280;

pub(crate) const MASTERS: [Host; 3] = [Host::new("m1", 11), Host::new("m2", 12), Host::new("m3", 13)];
pub(crate) const WORKERS: [Host; 4] =
    [Host::new("w1", 21), Host::new("w2", 22), Host::new("w3", 23), Host::new("w4", 24)];
pub(crate) const CLIENTS: [Host; 3] = [Host::new("c1", 31), Host::new("c2", 32), Host::new("c3", 33)];
pub(crate) const STORE: Host = Host::new("store", 5);
/// The host from which this test harness monitors the cluster.
pub(crate) const OPERATOR: Host = Host::new("operator", 6);
pub(crate) const HOSTS: [&[Host]; 4] = [&MASTERS, &WORKERS, &CLIENTS, &[STORE, OPERATOR]];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Host {
    pub(crate) name: &'static str,
    subnet: u8,
}

impl Host {
    const fn new(name: &'static str, subnet: u8) -> Self {
        Self { name, subnet }
    }

    pub(crate) fn address(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, self.subnet, 2)
    }

    /// Whether `HOST:PORT` is an address of this host.
    pub(crate) fn has(self, address: &str) -> bool {
        address.starts_with(&format!("{}:", self.address()))
    }

    /// Moves the calling thread to this host, and with it the threads that it starts from now on.
    pub(crate) fn enter(self) -> Result<()> {
        let namespace = File::open(format!("/run/netns/{self}"))?;
        Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
    }

    /// Builds a command that runs the shell code `setup` on this host, and then execs the program that the caller
    /// appends.
    pub(super) fn command(self, setup: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{self}")).args(["unshare", "--uts"]);
        // Client hosts get no mount namespace of their own, because the workload's programs must see their FUSE mounts.
        command.args((!CLIENTS.contains(&self)).then_some("--mount")).args(["sh", "-ec"]);
        command.arg(format!("hostname {self}; {setup}; exec \"$@\"")).arg("sh");
        // Run the command in a process group of its own. Faults pause processes, and when the shell that started this
        // run exits, the kernel sends SIGHUP to a whole group if one of its processes is paused.
        command.process_group(0);
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

pub(super) fn create() -> Result<()> {
    let mut script =
        "ip netns add router; ip netns exec router sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'\n".to_owned();
    let store = STORE.address();
    for host in HOSTS.concat() {
        let address = host.address();
        let gateway = Ipv4Addr::new(10, 77, host.subnet, 1);
        script += &format!(
            "ip netns add {host}
             ip -n router link add name to-{host} up type veth peer name eth0 netns {host}
             ip -n router address add {gateway}/24 dev to-{host}
             ip -n {host} address add {address}/24 dev eth0
             ip -n {host} link set eth0 up
             ip -n {host} link set lo up
             ip -n {host} route add default via {gateway}
             ip -n {host} route add {store} via {gateway} rto_min {STORE_RTO_MIN_MS}ms\n"
        );
    }
    execute("sh", &["-ec", &script])
}

/// Rules of the router that drop packets. Several can be in force at once.
#[must_use]
pub(crate) struct Loss {
    table: String,
}

impl Loss {
    /// Drops all packets between two groups of hosts.
    pub(crate) fn between(one: &[Host], other: &[Host]) -> Result<Self> {
        Self::start(&[(one, other), (other, one)], "")
    }

    /// Drops a share of the packets in one direction.
    pub(crate) fn one_way(from: &[Host], to: &[Host], percent: usize) -> Result<Self> {
        Self::start(&[(from, to)], &format!("numgen random mod 100 <= {}", percent - 1))
    }

    /// Drops large packets in one direction, as a link with a wrong MTU does. Connections can still be opened, but
    /// uploads stall.
    pub(crate) fn of_large_packets(from: Host, to: Host) -> Result<Self> {
        Self::start(&[(&[from][..], &[to][..])], "meta length > 900")
    }

    pub(crate) fn heal(self) -> Result<()> {
        nft(&format!("delete table ip {}", self.table))
    }

    fn start(directions: &[(&[Host], &[Host])], condition: &str) -> Result<Self> {
        static TABLES: AtomicU64 = AtomicU64::new(0);
        let table = format!("loss{}", TABLES.fetch_add(1, Ordering::Relaxed));
        let set = |hosts: &[Host]| hosts.iter().map(|host| host.address().to_string()).collect::<Vec<_>>().join(",");
        let mut rules =
            format!("add table ip {table}; add chain ip {table} cut {{ type filter hook forward priority 0; }}");
        for (from, to) in directions {
            let from = set(from);
            let to = set(to);
            rules += &format!("; add rule ip {table} cut ip saddr {{ {from} }} ip daddr {{ {to} }} {condition} drop");
        }
        nft(&rules)?;
        Ok(Self { table })
    }
}

fn nft(rules: &str) -> Result<()> {
    execute("nsenter", &["--net=/run/netns/router", "nft", rules])
}
