//! Handles signals. SIGTERM and SIGINT shut the member down. SIGHUP reloads the settings that can change while it
//! runs. SIGQUIT logs the state of every thread and queue, and the member continues. SIGUSR1, SIGUSR2 and SIGALRM are
//! ignored, as in Go programs; by default, each would end the process.
//!
//! SIGHUP and SIGQUIT are handled on a thread of their own, because they are most needed when other threads hang.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use ferrite_node::Node;
use ferrite_tls::{CertUsage, ServerTls, TlsInfo, UnixTime, examine};
use parking_lot::Mutex;
use signal_hook::consts::{SIGINT, SIGTERM};
use tokio::signal::unix::{Signal, SignalKind, signal};

use ferrite_api::grpc::limits::FileLimiter;
use ferrite_api::http::debug;
use ferrite_api::net::client_listener::ThreadLoads;
use ferrite_api::net::connection_limit::ConnectionLimit;
use ferrite_settings::urls::Url;
use ferrite_telemetry::{log, metrics};

/// SIGTERM or SIGINT has arrived, whether or not a task has received it.
static IS_STOP_REQUESTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);
/// While this is set, the handlers of SIGTERM and SIGINT end the process.
static EXITS_AT_ONCE: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Ends the process if SIGTERM or SIGINT has arrived, and lets a later one end it at once. `exec` would discard a handled signal.
pub fn exit_on_stop_request() {
    EXITS_AT_ONCE.store(true, Ordering::SeqCst);
    if IS_STOP_REQUESTED.load(Ordering::SeqCst) {
        signal_hook::low_level::exit(0);
    }
}

/// Receives the signals that shut the member down.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Installs the signal handlers.
    ///
    /// # Errors
    /// Returns the system's error.
    pub fn new() -> std::io::Result<Self> {
        for ignored in [
            SignalKind::user_defined1(),
            SignalKind::user_defined2(),
            SignalKind::alarm(),
        ] {
            // The handler stays installed when the stream is dropped.
            drop(signal(ignored)?);
        }
        let signals = Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        };
        for stop in [SIGTERM, SIGINT] {
            signal_hook::flag::register(stop, Arc::clone(&IS_STOP_REQUESTED))?;
            signal_hook::flag::register_conditional_shutdown(stop, 0, Arc::clone(&EXITS_AT_ONCE))?;
        }
        Ok(signals)
    }

    /// Waits for the next signal and returns its number.
    pub async fn recv(&mut self) -> i32 {
        let (number, name) = tokio::select! {
            _ = self.terminate.recv() => (SIGTERM, "terminated"),
            _ = self.interrupt.recv() => (SIGINT, "interrupt"),
        };
        tracing::info!(signal = name, "received signal; shutting down");
        number
    }
}

/// The parts of the process that SIGHUP and SIGQUIT act on. Each part is added when it has been created.
#[derive(Clone, Default)]
pub struct SignalTargets {
    node: Arc<OnceLock<Node>>,
    connection_limit: Arc<OnceLock<ConnectionLimit>>,
    limiter: Arc<OnceLock<Arc<FileLimiter>>>,
    certificates: Arc<Mutex<Vec<Arc<ServerTls>>>>,
    config_file: Option<PathBuf>,
    examined: Arc<Mutex<Vec<(TlsInfo, CertUsage)>>>,
    loads: ThreadLoads,
}

impl SignalTargets {
    /// Creates the targets of a process that was configured by this file, if any.
    pub fn of(config_file: Option<&str>) -> Self {
        SignalTargets {
            config_file: config_file.map(PathBuf::from),
            ..SignalTargets::default()
        }
    }

    /// Returns the load of the serving threads.
    pub fn loads(&self) -> &ThreadLoads {
        &self.loads
    }

    /// Sets the node.
    pub fn set_node(&self, node: &Node) {
        // This is only called once.
        let _second = self.node.set(node.clone());
    }

    /// Sets the limit of client connections.
    pub fn set_connection_limit(&self, connection_limit: &ConnectionLimit) {
        let _second = self.connection_limit.set(connection_limit.clone());
    }

    /// Sets the limiter whose file SIGHUP reads again, and returns it. The file is read once more, because a SIGHUP
    /// may have come during the recovery.
    pub fn set_limiter(&self, limiter: FileLimiter) -> Arc<FileLimiter> {
        let limiter = self.limiter.get_or_init(|| Arc::new(limiter));
        limiter.reload();
        Arc::clone(limiter)
    }

    /// Adds certificates that SIGHUP reloads.
    pub fn add_certificates(&self, tls: &Arc<ServerTls>) {
        self.certificates.lock().push(Arc::clone(tls));
    }

    /// Logs these certificates and their problems, now and on every SIGHUP, and reports their expiry in the metrics.
    pub fn check_certificates(&self, info: &TlsInfo, used: CertUsage) {
        if info.is_empty() {
            return;
        }
        log_certificates(info, &used);
        metrics::report_expiry(info);
        self.examined.lock().push((info.clone(), used));
    }

    fn report(&self) {
        let lines = debug::report(self.node.get(), self.connection_limit.get(), &self.loads);
        tracing::info!(lines = lines.len(), "received SIGQUIT; what is going on:");
        for line in lines {
            tracing::info!("{line}");
        }
    }

    /// Reloads certificates, limits and log settings. Changed files would also be read when they are next used; reading them
    /// now shows the operator at once whether they are valid.
    fn reload(&self) {
        // Reopen the log first, so that the following lines go to the new files.
        log::reopen(self.config_file.as_deref());
        tracing::info!("received SIGHUP; reading certificates and settings again");
        if let Some(limiter) = self.limiter.get() {
            limiter.reload();
        }
        let all = self.certificates.lock().clone();
        let examined = self.examined.lock().clone();
        let good: Vec<bool> = examined
            .iter()
            .map(|(info, used)| log_certificates(info, used))
            .collect();
        for tls in all {
            let file = tls.info().cert_file.clone();
            let refused = examined
                .iter()
                .zip(&good)
                .any(|((info, _), good)| info.cert_file == file && !good);
            match tls.reload() {
                // The reason was logged above.
                Ok(()) if refused => {}
                Ok(()) => tracing::info!("cert-file" = file, "the certificates can be used"),
                Err(error) => tracing::warn!(
                    "cert-file" = file,
                    error = %error,
                    "the certificates cannot be used; keeping the previous ones"
                ),
            }
        }
    }
}

/// Logs each certificate and each problem with it. Returns whether there is no problem.
fn log_certificates(info: &TlsInfo, used: &CertUsage) -> bool {
    let examined = match examine(info, used, UnixTime::now()) {
        Ok(examined) => examined,
        // The error is logged when the files are loaded for use.
        Err(_) => return true,
    };
    for found in &examined {
        tracing::info!(
            "cert-file" = found.file,
            "not-before" = found.not_before,
            "not-after" = found.not_after,
            "common-name" = found.common_name,
            names = ?found.names,
            issuer = found.issuer,
            "read a certificate"
        );
        for fault in &found.faults {
            tracing::warn!(
                "cert-file" = found.file,
                "not-before" = found.not_before,
                "not-after" = found.not_after,
                error = fault,
                "others will refuse the certificate"
            );
        }
        for warning in &found.warnings {
            tracing::warn!(
                "cert-file" = found.file,
                "not-after" = found.not_after,
                error = warning,
                "others may refuse the certificate"
            );
        }
    }
    examined.iter().all(|found| found.faults.is_empty())
}

/// Returns the hosts of the URLs that use TLS.
pub fn encrypted_hosts(urls: &[Url]) -> Vec<String> {
    let mut hosts: Vec<String> = urls
        .iter()
        .filter(|url| url.is_encrypted())
        .filter_map(|url| url.host_port().map(|(host, _)| host.to_owned()))
        .collect();
    hosts.sort();
    hosts.dedup();
    hosts
}

/// Starts a thread that handles SIGHUP and SIGQUIT until the process ends.
///
/// # Errors
/// Fails if the thread or its runtime cannot be created.
pub fn spawn_handler(subjects: SignalTargets) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    let (mut hangup, mut quit) = {
        let _inside = runtime.enter();
        (signal(SignalKind::hangup())?, signal(SignalKind::quit())?)
    };
    std::thread::Builder::new()
        .name("signals".into())
        .spawn(move || {
            runtime.block_on(async {
                loop {
                    tokio::select! {
                        Some(()) = hangup.recv() => subjects.reload(),
                        Some(()) = quit.recv() => subjects.report(),
                        else => return,
                    }
                }
            });
        })?;
    Ok(())
}
