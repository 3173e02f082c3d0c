//! `console`: serves a page that shows the cluster, until a signal arrives.

use std::io::IsTerminal;
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::program::Invocation;
use ferrite_console::{Console, Options};

use crate::concurrency::Signals;
use crate::console;
use crate::exit::{self, Failure};
use crate::session::Session;

/// The parsed flags.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    listen: SocketAddr,
    write: bool,
    open: bool,
}

/// Parses the flags.
fn plan(values: &ParsedFlags) -> Result<Plan, Failure> {
    let listen = values.text("listen");
    let listen = listen.parse().map_err(|_| {
        Failure::args(format!(
            "--listen must be an IP address and a port, not {listen:?}"
        ))
    })?;
    Ok(Plan {
        listen,
        write: values.bool("write"),
        open: values.bool("open"),
    })
}

/// `console`.
pub async fn run(call: &Invocation) -> Result<(), Failure> {
    let plan = plan(&call.values)?;
    let session = &Session::open(call)?;
    let options = Options {
        listen: plan.listen,
        write: plan.write,
        user: user_name(&session.values.text("user")),
        endpoints: session.members().await?,
        http_tls: session.http_tls()?,
    };
    let client = session.named_client(ferrite_console::USER_AGENT).await?;
    let mut signals = Signals::new()?;
    let page = Console::bind(client, options).await.map_err(|e| {
        Failure::new(
            exit::ERROR,
            format!("cannot listen on {}: {e}", plan.listen),
        )
    })?;
    let address = page.address();
    console::line(&address);
    console::err("Open this address in a browser; it works once. Ctrl-C ends the console.");
    if plan.open {
        open_browser(&address);
    }
    let renewed = |address: &str| {
        if std::io::stdout().is_terminal() {
            console::err("For another browser:");
        }
        console::line(address);
    };
    tokio::select! {
        () = signals.next() => Ok(()),
        ended = page.serve(renewed) => ended.map_err(|e| Failure::new(exit::ERROR, e.to_string())),
    }
}

/// Returns the name in `name[:password]`, if there is one.
fn user_name(user: &str) -> Option<String> {
    let name = user.split(':').next().unwrap_or_default();
    (!name.is_empty()).then(|| name.to_owned())
}

/// Opens the address in a browser if there is a desktop. Ignores errors, because the address is also printed.
fn open_browser(address: &str) {
    let set = |variable| std::env::var_os(variable).is_some_and(|value| !value.is_empty());
    let program = if cfg!(target_os = "macos") {
        "open"
    } else if set("DISPLAY") || set("WAYLAND_DISPLAY") {
        "xdg-open"
    } else {
        return;
    };
    let mut command = Command::new(program);
    command
        .arg(address)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    tokio::task::spawn_blocking(move || command.status());
}
