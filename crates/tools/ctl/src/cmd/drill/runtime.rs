//! Stops and starts members where they run: as processes of this machine, found through `/proc`, or as containers,
//! controlled by `docker`. This module does not use etcd's API.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// Maximum time for a member to stop after SIGTERM; the same as the default of `docker stop`.
const STOP_LIMIT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(2);
/// File name of the server program.
const PROGRAM: &str = "etcd";

/// The process or container that runs a member.
pub enum MemberRuntime {
    /// A process of this machine.
    Process(Box<Process>),
    /// A container.
    Container {
        /// Name of the container.
        container: String,
        /// Arguments with which the container was started.
        arguments: Vec<String>,
    },
}

impl MemberRuntime {
    /// The value of a flag, if the command line or environment sets it.
    pub fn setting(&self, name: &str) -> Option<String> {
        match self {
            Self::Process(process) => process.setting(name),
            Self::Container { arguments, .. } => flag(arguments, name),
        }
    }

    /// Describes the process or container for people.
    pub fn describe(&self) -> String {
        match self {
            Self::Process(process) => format!("process {}", process.pid),
            Self::Container { container, .. } => format!("container {container}"),
        }
    }

    /// Stops or kills the member, and returns when it has exited.
    pub async fn stop(&mut self, kill: bool) -> Result<(), String> {
        match self {
            Self::Process(process) => process.stop(kill).await,
            Self::Container { container, .. } => {
                let word = if kill { "kill" } else { "stop" };
                docker(&[word, container]).await.map(drop)
            }
        }
    }

    /// Waits until a member that is being stopped has exited, and starts it again.
    pub async fn start_after_exit(&mut self) -> Result<(), String> {
        match self {
            Self::Process(process) => process.wait().await?,
            // An earlier `docker stop` may still be running. A second one returns at the same time.
            Self::Container { container, .. } => docker(&["stop", container]).await.map(drop)?,
        }
        self.start().await
    }

    /// Starts a stopped member.
    pub async fn start(&mut self) -> Result<(), String> {
        match self {
            Self::Process(process) => process.start(),
            Self::Container { container, .. } => docker(&["start", container]).await.map(drop),
        }
    }
}

/// Runs `docker` and returns its output.
async fn docker(words: &[&str]) -> Result<String, String> {
    let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
    let without_form = words.iter().filter(|word| !word.starts_with(['-', '{']));
    let shown: Vec<&str> = without_form.map(String::as_str).collect();
    let shown = format!("docker {}", shown.join(" "));
    let run = move || {
        Command::new("docker")
            .args(&words)
            .stdin(Stdio::null())
            .output()
    };
    let output = tokio::task::spawn_blocking(run)
        .await
        .map_err(|e| format!("{shown}: {e}"))?
        .map_err(|e| format!("{shown}: {e}"))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{shown}: {}", stderr.trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Finds a container by its name.
pub async fn container(name: &str) -> Result<MemberRuntime, String> {
    let format = "{{range .Args}}{{.}}\n{{end}}{{range .Config.Env}}{{.}}\n{{end}}";
    let shown = docker(&["container", "inspect", "--format", format, name]).await?;
    Ok(MemberRuntime::Container {
        container: name.to_owned(),
        arguments: shown.lines().map(str::to_owned).collect(),
    })
}

/// Returns the address of a container in its networks.
pub async fn address(name: &str) -> Result<String, String> {
    let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}}\n{{end}}";
    let shown = docker(&["container", "inspect", "--format", format, name]).await?;
    let found = shown.lines().find(|line| !line.is_empty());
    found
        .map(str::to_owned)
        .ok_or_else(|| format!("container {name} has no address here: give --endpoints"))
}

/// Returns the value of a flag from the arguments, or of its variable from `NAME=value` lines.
fn flag(arguments: &[String], name: &str) -> Option<String> {
    let variable = format!("ETCD_{}=", name.to_uppercase().replace('-', "_"));
    let mut found = None;
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let dashless = argument.trim_start_matches('-');
        if argument.starts_with('-') && dashless == name {
            found = rest.next().cloned();
        } else if argument.starts_with('-')
            && let Some(value) = dashless
                .strip_prefix(name)
                .and_then(|v| v.strip_prefix('='))
        {
            found = Some(value.to_owned());
        }
    }
    // A flag overrides its variable.
    found.or_else(|| {
        let set = arguments.iter().find_map(|a| a.strip_prefix(&variable));
        set.map(str::to_owned)
    })
}

/// A process and everything needed to start it again.
pub struct Process {
    pid: u32,
    /// Start time in clock ticks. It distinguishes the process from a later one with the same PID.
    started: String,
    program: PathBuf,
    words: Vec<OsString>,
    variables: Vec<(OsString, OsString)>,
    working_dir: PathBuf,
    out: Option<File>,
    err: Option<File>,
    child: Option<Child>,
}

/// Reads the state and the start time from `/proc/<pid>/stat`.
fn stat(pid: u32) -> Option<(char, String)> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The process name in parentheses may contain any character, even a parenthesis.
    let mut fields = text.rsplit_once(") ")?.1.split(' ');
    let state = fields.next()?.chars().next()?;
    Some((state, fields.nth(18)?.to_owned()))
}

fn parts(pid: u32, file: &str) -> Result<Vec<OsString>, String> {
    let path = format!("/proc/{pid}/{file}");
    let bytes = fs::read(&path).map_err(|e| format!("{path}: {e}"))?;
    let mut parts: Vec<OsString> = bytes
        .split(|byte| *byte == 0)
        .map(|part| OsString::from_vec(part.to_vec()))
        .collect();
    // The last part also ends with a NUL byte, which leaves an empty part behind it.
    parts.pop();
    Ok(parts)
}

/// Reads everything about a process of this machine that is needed to restart it.
pub fn process(pid: u32) -> Result<MemberRuntime, String> {
    let (_, started) = stat(pid).ok_or_else(|| format!("there is no process {pid}"))?;
    let link = |name: &str| {
        let path = format!("/proc/{pid}/{name}");
        fs::read_link(&path).map_err(|e| format!("{path}: {e}"))
    };
    let words = parts(pid, "cmdline")?;
    let mut program = link("exe")?;
    if !program.exists() {
        // The program file was replaced, for example by an upgrade. The command line names the new file.
        program = words.first().map(PathBuf::from).unwrap_or(program);
    }
    let variables = parts(pid, "environ")?
        .into_iter()
        .filter_map(|pair| {
            let bytes = pair.into_vec();
            let at = bytes.iter().position(|byte| *byte == b'=')?;
            let (name, value) = bytes.split_at(at);
            Some((
                OsString::from_vec(name.to_vec()),
                OsString::from_vec(value[1..].to_vec()),
            ))
        })
        .collect();
    // Open the output files now: `/proc` names them only until the process exits.
    let sink = |number: u8| {
        let path = format!("/proc/{pid}/fd/{number}");
        OpenOptions::new().append(true).open(path).ok()
    };
    Ok(MemberRuntime::Process(Box::new(Process {
        pid,
        started,
        program,
        words,
        variables,
        working_dir: link("cwd")?,
        out: sink(1),
        err: sink(2),
        child: None,
    })))
}

/// Finds all server processes that this user may inspect.
pub fn local() -> Result<Vec<MemberRuntime>, String> {
    let mut found = Vec::new();
    let entries = fs::read_dir("/proc").map_err(|e| format!("/proc: {e}"))?;
    for entry in entries.flatten() {
        let name = entry.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        let words = parts(pid, "cmdline").unwrap_or_default();
        let program = words.first().map(PathBuf::from).unwrap_or_default();
        if program.file_name().is_some_and(|file| file == PROGRAM)
            && let Ok(runtime) = process(pid)
        {
            found.push(runtime);
        }
    }
    Ok(found)
}

impl Process {
    fn setting(&self, name: &str) -> Option<String> {
        let text = |word: &OsString| word.to_string_lossy().into_owned();
        let mut all: Vec<String> = self.words.iter().skip(1).map(text).collect();
        let variables = self.variables.iter();
        all.extend(variables.map(|(name, value)| format!("{}={}", text(name), text(value))));
        flag(&all, name)
    }

    fn gone(&mut self) -> bool {
        if let Some(child) = &mut self.child
            && let Ok(Some(_)) = child.try_wait()
        {
            return true;
        }
        match stat(self.pid) {
            // A zombie process has exited.
            Some((state, started)) => state == 'Z' || started != self.started,
            None => true,
        }
    }

    fn send(&mut self, signal: Signal) -> Result<(), String> {
        if self.gone() {
            return Err(format!("process {} is gone already", self.pid));
        }
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| format!("{} is no process", self.pid))?;
        kill_process(pid, signal).map_err(|e| format!("process {}: {e}", self.pid))
    }

    async fn stop(&mut self, kill: bool) -> Result<(), String> {
        self.send(if kill { Signal::KILL } else { Signal::TERM })?;
        self.wait().await
    }

    /// Waits until the process has exited.
    async fn wait(&mut self) -> Result<(), String> {
        let begun = Instant::now();
        while !self.gone() {
            if begun.elapsed() > STOP_LIMIT {
                return Err(format!(
                    "process {} still runs {} s after it was told to end",
                    self.pid,
                    STOP_LIMIT.as_secs()
                ));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    fn start(&mut self) -> Result<(), String> {
        let sink = |file: &Option<File>| {
            let copy = file.as_ref().and_then(|file| file.try_clone().ok());
            copy.map_or_else(Stdio::null, Stdio::from)
        };
        let mut command = Command::new(&self.program);
        if let Some(name) = self.words.first() {
            command.arg0(name);
        }
        let child = command
            .args(self.words.iter().skip(1))
            .env_clear()
            .envs(self.variables.iter().cloned())
            .current_dir(&self.working_dir)
            .stdin(Stdio::null())
            .stdout(sink(&self.out))
            .stderr(sink(&self.err))
            // A process group of its own keeps Ctrl-C from stopping the member together with the drill.
            .process_group(0)
            .spawn()
            .map_err(|e| format!("{}: {e}", self.program.display()))?;
        self.pid = child.id();
        self.started = stat(self.pid).map(|(_, at)| at).unwrap_or_default();
        self.child = Some(child);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_settings_are_found_in_every_flag_syntax() {
        let all = |words: &[&str]| words.iter().map(|w| (*w).to_owned()).collect::<Vec<_>>();
        let name = |words: &[&str]| flag(&all(words), "name");
        assert_eq!(name(&["--name=a"]).as_deref(), Some("a"));
        assert_eq!(
            name(&["-name", "a", "--data-dir", "x"]).as_deref(),
            Some("a")
        );
        assert_eq!(name(&["--name", "a", "ETCD_NAME=b"]).as_deref(), Some("a"));
        assert_eq!(name(&["ETCD_NAME=b"]).as_deref(), Some("b"));
        assert_eq!(name(&["--names=a", "--data-dir=--name=x"]), None);
        let urls = flag(
            &all(&["ETCD_ADVERTISE_CLIENT_URLS=http://x"]),
            "advertise-client-urls",
        );
        assert_eq!(urls.as_deref(), Some("http://x"));
    }

    #[tokio::test]
    async fn a_process_is_restarted_with_its_command_line() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("log");
        let mut first = Command::new("/bin/sh")
            .args(["-c", "echo $$ $WORD; exec sleep 60", "--name=a"])
            .env("WORD", "here")
            .current_dir(folder.path())
            .stdout(File::create(&log).unwrap())
            .spawn()
            .unwrap();
        let lines = || fs::read_to_string(&log).unwrap().lines().count();
        // While a program replaces another one, `/proc` shows no words.
        let runs_sleep = || {
            let words = parts(first.id(), "cmdline").unwrap();
            words.first().is_some_and(|word| word == "sleep")
        };
        while lines() < 1 || !runs_sleep() {
            tokio::time::sleep(POLL).await;
        }
        let mut runtime = process(first.id()).unwrap();
        let MemberRuntime::Process(process) = &mut runtime else {
            panic!("a process");
        };
        assert_eq!(process.working_dir, folder.path().canonicalize().unwrap());
        assert_eq!(process.words, ["sleep", "60"]);
        for kill in [false, true] {
            process.stop(kill).await.unwrap();
            assert!(
                process
                    .stop(kill)
                    .await
                    .unwrap_err()
                    .contains("is gone already")
            );
            process.start().unwrap();
            assert!(!process.gone());
        }
        // `/proc` shows the environment only a moment after the program has started.
        let begun = Instant::now();
        while !parts(process.pid, "environ")
            .unwrap()
            .contains(&"WORD=here".into())
        {
            assert!(
                begun.elapsed() < Duration::from_secs(60),
                "another environment"
            );
            tokio::time::sleep(POLL).await;
        }
        process.stop(true).await.unwrap();
        first.wait().unwrap();
    }
}
