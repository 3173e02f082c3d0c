//! The program `etcd`: reads the settings, runs a member or a proxy, and chooses the exit status.

use std::process::ExitCode;

use ferrite_cli::arguments::SHADOWED;
use ferrite_cli::{environment, secret};
use ferrite_node::StartError;
use ferrite_os::stdio::{stderr, stdout};
use ferrite_process::allocator;
use ferrite_process::lock_memory::lock_memory;
use ferrite_process::memory;
use ferrite_process::run::{Outcome, RunError, run};
use ferrite_process::startup;
use ferrite_process::startup::GIT_SHA;
use ferrite_proxy::command as proxy;
use ferrite_settings::ConfigError;
use ferrite_settings::flag_docs;
use ferrite_settings::values::{FlagError, FlagNotice, Values};
use ferrite_telemetry::audit;
use ferrite_telemetry::log;
use ferrite_telemetry::log::output::open_targets;

// Release builds must not contain injected bugs.
const _: () = assert!(
    !ferrite_injected_bugs::ON || cfg!(debug_assertions),
    "a release build with the feature of deliberate mistakes"
);

/// The memory that a witness stays below.
const WITNESS_MEMORY_BYTES: u64 = 20 << 20;

fn say(mut out: impl std::io::Write, text: &str) {
    // The reader may have closed the pipe.
    let _closed = writeln!(out, "{}", secret::hide(text));
}

/// Aborts the process when any thread panics. In release builds, the profile already does this.
fn abort_on_panic() {
    if cfg!(panic = "unwind") {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            print(panic);
            std::process::abort();
        }));
    }
}

/// A setting with replaced bytes would name another directory or another member, so it is refused.
fn not_utf8(what: &str) -> FlagError {
    FlagError::Invalid(format!(
        "{what} is not UTF-8; for a path with such bytes, use a symbolic link"
    ))
}

fn arguments() -> Result<Vec<String>, FlagError> {
    let given: Vec<_> = std::env::args_os().skip(1).collect();
    let bytes: Vec<&[u8]> = given.iter().map(|it| it.as_encoded_bytes()).collect();
    let texts = given.iter().enumerate().map(|(at, argument)| {
        argument.to_str().map(str::to_owned).ok_or_else(|| {
            let shown =
                secret::hidden_argument(&bytes, at).unwrap_or_else(|| format!("{argument:?}"));
            not_utf8(&format!("the argument {shown}"))
        })
    });
    texts.collect()
}

/// Reads the settings. Variables that set nothing may hold any bytes.
fn settings(arguments: &[String]) -> Result<Values, FlagError> {
    let is_witness = arguments.first().is_some_and(|word| word == "witness");
    let mut values = Values::parse(
        &arguments[usize::from(is_witness)..],
        environment::variables(),
    )?;
    values.is_witness = is_witness;
    for notice in &values.notices {
        if let FlagNotice::Recognized(name, _) | FlagNotice::Removed { name, .. } = notice
            && std::env::var_os(name).is_some_and(|value| value.to_str().is_none())
        {
            return Err(not_utf8(name));
        }
    }
    Ok(values)
}

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    abort_on_panic();
    let arguments = match arguments() {
        Ok(arguments) => arguments,
        Err(error) => return report(error),
    };
    match proxy::run(&arguments) {
        Some(proxy::Exit::Code(code)) => return code,
        Some(proxy::Exit::Signal(number)) => {
            log::flush();
            return end_by_signal(number);
        }
        None => {}
    }
    let values = match settings(&arguments) {
        Ok(values) => values,
        Err(error) => return report(error),
    };
    if values.bool("version") {
        say(stdout(), &version());
        return ExitCode::SUCCESS;
    }
    let architecture =
        startup::architecture(std::env::consts::ARCH, cfg!(target_endian = "little"));
    if let Err(text) =
        startup::check_architecture(&architecture, std::env::var("ETCD_UNSUPPORTED_ARCH").ok())
    {
        start_default_log();
        tracing::error!(arch = architecture, "{text}");
        log::flush();
        return ExitCode::FAILURE;
    }
    // With a small limit, the allocator returns freed memory at once.
    let limit = values
        .is_witness
        .then_some(WITNESS_MEMORY_BYTES)
        .or(ferrite_settings::memory_limit(&values));
    let memory_limit = memory::usable(limit.or_else(memory::cgroup_limit));
    // SAFETY: the process has one thread until its log is opened below.
    unsafe { allocator::set_purge_delay(memory_limit) };
    let opened = ferrite_settings::log::read_log_config(&values)
        .and_then(|logging| Ok((open_targets(&logging)?, logging)));
    let (outputs, logging) = match opened {
        Ok(opened) => opened,
        Err(text) => return invalid(&text),
    };
    log::start(outputs, logging.min_level, logging.format);
    for note in &values.notices {
        note.log();
    }
    log_arguments();
    #[cfg(feature = "failpoints")]
    if let Err(text) = ferrite_process::failpoints::start() {
        return refused(&text);
    }
    let config = match ferrite_settings::read(&values, memory_limit, startup::default_host) {
        Ok(config) => config,
        Err(ConfigError::Flags(text)) => return refused(&text),
        Err(error @ ConfigError::Start(_)) => {
            log::fatal("discovery failed", &[("error", &error.to_string())])
        }
    };
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    if let Err(text) = audit::start(&values) {
        return refused(&text);
    }
    if config.lock_memory
        && let Err(text) = lock_memory()
    {
        return refused(&text);
    }
    if let Err(text) = startup::log_data_dir(&config) {
        let data_dir = config.node.data_dir.display().to_string();
        log::fatal(text, &[("data-dir", &data_dir)]);
    }
    match run(&config) {
        Ok(Outcome::Removed) => {
            log::flush();
            ExitCode::SUCCESS
        }
        Ok(Outcome::Signal(number)) => {
            log::flush();
            end_by_signal(number)
        }
        Err(error @ RunError::Discovery(_)) => discovery_failed(&config, &error),
        Err(error) => failed(&error),
    }
}

/// Prints the help, or why the settings cannot be read.
fn report(error: FlagError) -> ExitCode {
    match error {
        FlagError::Help => {
            say(stderr(), flag_docs::USAGE);
            say(stdout(), &flag_docs::help());
            ExitCode::SUCCESS
        }
        FlagError::Usage(text) => {
            say(stderr(), &text);
            say(stderr(), flag_docs::USAGE);
            ExitCode::from(2)
        }
        FlagError::Invalid(text) => invalid(&text),
        FlagError::Unlogged(text) => {
            say(stderr(), &text);
            ExitCode::FAILURE
        }
        FlagError::Shadowed(variable) => {
            start_default_log();
            log::fatal(SHADOWED, &[("environment-variable", &variable)]);
        }
    }
}

/// Starts the log with default settings, before the configured ones are known.
fn start_default_log() {
    log::start(
        vec![log::output::Output::Stderr],
        ferrite_settings::log::Severity::Info,
        ferrite_settings::log::Format::Json,
    );
}

fn log_arguments() {
    tracing::info!(args = ?environment::command_line(), "Running: ");
}

/// Reports an invalid configuration before the log is configured.
fn invalid(text: &str) -> ExitCode {
    start_default_log();
    log_arguments();
    refused(text)
}

/// Logs the error of an invalid configuration and returns status 1.
fn refused(text: &str) -> ExitCode {
    tracing::warn!(error = text, "failed to verify flags");
    if text == ferrite_settings::UNSET_ADVERTISE_CLIENT_URLS {
        tracing::warn!(error = text, "advertise client URLs are not set");
    }
    log::flush();
    ExitCode::FAILURE
}

/// Reports a failed discovery. Nothing is on disk, but this member's registration may prevent another attempt with
/// the same token.
fn discovery_failed(config: &ferrite_settings::Config, error: &RunError) -> ExitCode {
    if let Some(meeting) = &config.discovery {
        tracing::warn!(
            "discovery-token" = meeting.token,
            "discovery-endpoints" = ?meeting.endpoints,
            error = %error,
            "failed to bootstrap; discovery token was already used"
        );
    }
    tracing::warn!("do not reuse discovery token; generate a new one to bootstrap a cluster");
    log::flush();
    ExitCode::FAILURE
}

/// Exit status of a member that must be replaced: EX_CONFIG of sysexits.h. The systemd unit does not restart it.
const MUST_BE_REPLACED: u8 = 78;

fn failed(error: &RunError) -> ExitCode {
    let text = error.to_string();
    let message = match error {
        RunError::Start(StartError::LogFault(_)) => {
            tracing::error!(error = text, "the member must be replaced");
            log::flush();
            return ExitCode::from(MUST_BE_REPLACED);
        }
        RunError::SelfSigned { what, .. } => what,
        RunError::Descriptors { .. } => {
            "file descriptor limit of etcd process is too low; please set higher"
        }
        _ => "discovery failed",
    };
    log::fatal(message, &[("error", &text)])
}

/// Ends the process by the signal that it received, so that its parent sees the signal. As the first process of a
/// container, on which the signal has no effect, returns normally.
fn end_by_signal(number: i32) -> ExitCode {
    if std::process::id() == 1 {
        return ExitCode::SUCCESS;
    }
    if signal_hook::low_level::emulate_default_handler(number).is_err() {
        tracing::warn!("the signal could not be raised again");
    }
    ExitCode::from(u8::try_from(128 + number).unwrap_or(1))
}

fn version() -> String {
    format!(
        "etcd Version: {}\nGit SHA: {GIT_SHA}\nGo Version: none (Rust)\nGo OS/Arch: {}/{}\nFerrite Version: {}",
        ferrite_node::config::ETCD_VERSION,
        std::env::consts::OS,
        startup::architecture(std::env::consts::ARCH, cfg!(target_endian = "little")),
        env!("CARGO_PKG_VERSION")
    )
}
