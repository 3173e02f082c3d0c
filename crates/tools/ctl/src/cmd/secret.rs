//! `cluster secret` and `cert issue`. Neither calls a member.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::program::Invocation;
use ferrite_client::flags::tls_info;
use ferrite_client::tls::secret::{self, Holder, Port, Secrets, host_name};
use ferrite_client::tls::{TlsError, issuer_name};

use crate::exit::{self, Failure};
use crate::{console, contexts, env};

/// `cluster secret`.
pub async fn generate(_: &Invocation) -> Result<(), Failure> {
    console::line(&secret::generate().map_err(failed)?);
    Ok(())
}

/// `cert issue <name>`.
pub async fn issue(call: &Invocation) -> Result<(), Failure> {
    let name = match &call.words[..] {
        [name] => str::from_utf8(name).ok().filter(|it| !it.is_empty()),
        _ => None,
    };
    let name = name.ok_or_else(|| Failure::args("cert issue needs one name, in UTF-8"))?;
    let holders = holders(name, &call.values)?;
    let directory = match call.values.path("dir") {
        Some(directory) => directory,
        None if !name.contains('/') && !name.starts_with('.') => PathBuf::from(name),
        None => {
            return Err(Failure::args(format!(
                "{name:?} cannot name a directory; add --dir"
            )));
        }
    };
    let mut values = call.values.clone();
    env::apply(&mut values, &call.inherited)?;
    contexts::apply(&mut values)?;
    let secret = (tls_info(&values, "").secret)
        .ok_or_else(|| Failure::args("cert issue needs --cluster-secret-file"))?;
    let secrets = secret.file.read().map_err(failed)?;

    let mut files = Vec::new();
    for holder in &holders {
        let names = match holder.port() {
            Port::Client => ["ca.crt", "tls.crt", "tls.key"],
            Port::Peer => ["peer-ca.crt", "peer.crt", "peer.key"],
        };
        let [ca, certificate, key] = names.map(|it| directory.join(it));
        check_replaceable(&certificate, &key, &secrets, holder.port())?;
        let issued = secrets.issue(holder).map_err(failed)?;
        let previous = match fs::read_to_string(&ca) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => read.map_err(|error| {
                Failure::new(
                    exit::ERROR,
                    format!("cannot read {}: {error}", ca.display()),
                )
            })?,
        };
        let cas = secrets
            .ca_pem(holder.port(), &previous)
            .ok_or_else(|| foreign_file(&ca))?;
        files.push((ca, cas, 0o644));
        files.push((certificate, issued.certificate, 0o644));
        files.push((key, issued.key, 0o600));
    }
    for (path, text, mode) in &files {
        write(&directory, path, text, *mode).map_err(|error| {
            Failure::new(
                exit::ERROR,
                format!("cannot write {}: {error}", path.display()),
            )
        })?;
    }
    let paths = Vec::from_iter(files.iter().map(|it| it.0.display().to_string()));
    console::line(&format!("Wrote {}", paths.join(", ")));
    Ok(())
}

fn holders(name: &str, values: &ParsedFlags) -> Result<Vec<Holder>, Failure> {
    let host = |text: &String| {
        host_name(text).ok_or_else(|| {
            Failure::args(format!(
                "--tls-san: {text:?} is no host name and no IP address"
            ))
        })
    };
    let hosts: Vec<String> = values
        .list("tls-san")
        .iter()
        .map(host)
        .collect::<Result<_, _>>()?;
    match (values.bool("member"), hosts.is_empty()) {
        (true, false) => Ok(vec![Holder::ClientPort(hosts.clone()), Holder::Peer(hosts)]),
        (true, true) => Err(Failure::args(
            "--member needs --tls-san, with the hosts of the member's URLs",
        )),
        (false, false) => Err(Failure::args(
            "--tls-san needs --member, because the certificate of a client names no host",
        )),
        (false, true) => Ok(vec![Holder::Client(
            (!values.bool("no-user")).then(|| name.to_owned()),
        )]),
    }
}

/// Only a key and a certificate that these secrets can issue again are replaced.
fn check_replaceable(
    certificate: &Path,
    key: &Path,
    secrets: &Secrets,
    port: Port,
) -> Result<(), Failure> {
    let issuer = issuer_name(&certificate.to_string_lossy());
    let is_own = issuer.is_ok_and(|it| secrets.names(port).contains(&it));
    let foreign = [certificate, key]
        .into_iter()
        .find(|path| path.exists() && !is_own);
    foreign.map_or(Ok(()), |path| Err(foreign_file(path)))
}

fn foreign_file(path: &Path) -> Failure {
    let text = format!(
        "{} is not from this cluster secret; move it away, or choose another --dir",
        path.display()
    );
    Failure::new(exit::ERROR, text)
}

/// Replaces a file in one step, because its reader may be running.
fn write(directory: &Path, path: &Path, text: &str, mode: u32) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(directory)?;
    let unfinished = path.with_added_extension(format!("{}.tmp", std::process::id()));
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&unfinished)?;
    let written = (file
        .write_all(text.as_bytes())
        .and_then(|()| file.sync_all()))
    .and_then(|()| fs::rename(&unfinished, path));
    written.inspect_err(|_| drop(fs::remove_file(&unfinished)))
}

fn failed(error: TlsError) -> Failure {
    Failure::new(exit::ERROR, error.to_string())
}
