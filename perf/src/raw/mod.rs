//! The baselines. Each does one job as carefully written code would, without anything that Citius adds: no namespace,
//! checksums, tiers or access control. Servers run in separate processes, on one core.

pub(crate) mod echo;
pub(crate) mod fio;
pub(crate) mod get;
pub(crate) mod log;
pub(crate) mod memcpy;
pub(crate) mod plain;
pub(crate) mod rclone;
pub(crate) mod tcp;
pub(crate) mod tls;

use crate::child::report_port;
use crate::cpu;
use crate::memory::{PageKind, WorkingSet};
use anyhow::Result;
use clap::{Args, Subcommand};
use std::net::{Ipv4Addr, TcpListener};

/// The server to run, and its core.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub(crate) struct Serve {
    /// The core to pin all threads to.
    #[arg(long)]
    pub(crate) core: usize,
    /// The service to run.
    #[command(subcommand)]
    pub(crate) service: Service,
}

/// The service of a baseline's server.
#[derive(Subcommand, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    /// Send ranges of a working set; see [`tcp`].
    Tcp {
        /// Size of the working set in bytes.
        #[arg(long)]
        bytes: usize,
        /// Kind of page for the working set.
        #[arg(long)]
        pages: PageKind,
    },
    /// The same inside TLS; see [`tls`].
    Tls {
        /// Size of the working set in bytes.
        #[arg(long)]
        bytes: usize,
        /// Kind of page for the working set.
        #[arg(long)]
        pages: PageKind,
    },
    /// Send fixed-size replies to fixed-size requests; see [`echo`].
    Echo {
        /// Size of a request in bytes.
        #[arg(long)]
        request_bytes: usize,
        /// Size of a reply in bytes.
        #[arg(long)]
        reply_bytes: usize,
    },
}

impl Serve {
    /// The command line arguments that parse to this value.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let words = match self.service {
            Service::Tcp { bytes, pages } => format!("tcp --bytes {bytes} --pages {pages}"),
            Service::Tls { bytes, pages } => format!("tls --bytes {bytes} --pages {pages}"),
            Service::Echo { request_bytes, reply_bytes } => {
                format!("echo --request-bytes {request_bytes} --reply-bytes {reply_bytes}")
            }
        };
        format!("--core {} {words}", self.core).split(' ').map(str::to_owned).collect()
    }
}

/// Serves until standard input ends, which ends the process.
pub(crate) fn serve(serve: &Serve) -> Result<()> {
    cpu::pin(serve.core)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    match serve.service {
        Service::Tcp { bytes, pages } => {
            let set = WorkingSet::new(bytes, pages)?;
            report_port(&listener)?;
            tcp::serve(&listener, &set, Ok)
        }
        Service::Tls { bytes, pages } => {
            let set = WorkingSet::new(bytes, pages)?;
            report_port(&listener)?;
            tcp::serve(&listener, &set, tls::accept)
        }
        Service::Echo { request_bytes, reply_bytes } => {
            report_port(&listener)?;
            echo::serve(listener, echo::Sizes { request_bytes, reply_bytes })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        serve: Serve,
    }

    #[test]
    fn command_line_arguments_parse_back() {
        let services = [
            Service::Tcp { bytes: 2 << 20, pages: PageKind::Hugetlb },
            Service::Tcp { bytes: 4 << 20, pages: PageKind::Small },
            Service::Tls { bytes: 4 << 20, pages: PageKind::Small },
            Service::Echo { request_bytes: 80, reply_bytes: 144 },
        ];
        for service in services {
            let serve = Serve { core: 3, service };
            let words = std::iter::once("serve".to_owned()).chain(serve.arguments());
            assert_eq!(Line::try_parse_from(words).unwrap().serve, serve);
        }
    }
}
