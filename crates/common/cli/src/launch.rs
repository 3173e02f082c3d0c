//! How a member is started on this machine: its ports, flags, variables and log. The playground, the tests and the tools share it.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

/// The name and the URLs of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberSpec {
    /// Its name.
    pub name: String,
    /// The client URL.
    pub client_url: String,
    /// The peer URL that it advertises.
    pub peer_url: String,
}

impl MemberSpec {
    /// Describes a member on 127.0.0.1 without TLS.
    pub fn loopback(name: impl Into<String>, client_port: u16, peer_port: u16) -> Self {
        Self {
            name: name.into(),
            client_url: loopback_url(client_port, false),
            peer_url: loopback_url(peer_port, false),
        }
    }

    /// Returns the flags with its name, its data directory and its URLs.
    pub fn flags(&self, data_dir: &Path) -> Vec<String> {
        self.flags_behind_relay(data_dir, &self.peer_url)
    }

    /// Like [`MemberSpec::flags`], for a member that may listen on another peer URL than it advertises.
    pub fn flags_behind_relay(&self, data_dir: &Path, listen_peer_url: &str) -> Vec<String> {
        vec![
            format!("--name={}", self.name),
            format!("--data-dir={}", data_dir.display()),
            format!("--listen-peer-urls={listen_peer_url}"),
            format!("--initial-advertise-peer-urls={}", self.peer_url),
            format!("--listen-client-urls={}", self.client_url),
            format!("--advertise-client-urls={}", self.client_url),
        ]
    }
}

/// Returns the flags that bootstrap a cluster of these members. Their IDs depend on the token.
pub fn bootstrap_flags<'a>(
    members: impl IntoIterator<Item = &'a MemberSpec>,
    token: &str,
) -> Vec<String> {
    let entry = |member: &MemberSpec| format!("{}={}", member.name, member.peer_url);
    let entries: Vec<_> = members.into_iter().map(entry).collect();
    vec![
        format!("--initial-cluster={}", entries.join(",")),
        format!("--initial-cluster-token={token}"),
        "--initial-cluster-state=new".to_owned(),
    ]
}

/// Returns the URL of a port on 127.0.0.1.
pub fn loopback_url(port: u16, is_encrypted: bool) -> String {
    let scheme = if is_encrypted { "https" } else { "http" };
    format!("{scheme}://127.0.0.1:{port}")
}

/// Returns free ports, chosen by the operating system. All are bound at the same time, so that they differ.
pub fn free_ports(count: usize) -> io::Result<Vec<u16>> {
    let bound = (0..count).map(|_| TcpListener::bind("127.0.0.1:0"));
    let bound: Vec<_> = bound.collect::<io::Result<_>>()?;
    bound.iter().map(|it| Ok(it.local_addr()?.port())).collect()
}

/// Returns a command without input, and without the variables that begin with `prefix`. Every flag has a variable, and one in the
/// user's shell would configure the program.
pub fn command_without(prefix: &str, program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(prefix.as_bytes()) {
            command.env_remove(name);
        }
    }
    command.stdin(Stdio::null());
    command
}

/// Makes a command append its standard output and standard error to a file.
pub fn log_to(command: &mut Command, path: &Path) -> io::Result<()> {
    let log = File::options().append(true).create(true).open(path)?;
    command.stdout(log.try_clone()?).stderr(log);
    Ok(())
}
