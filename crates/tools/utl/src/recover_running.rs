//! `recover` beside a running member, which finds the other processes and their logs. `ferrite_lifecycle::join::recovery` decides.

use std::io::{BufRead as _, IsTerminal as _};
use std::path::Path;
use std::time::{Duration, Instant};

use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::{console, table};
use ferrite_lifecycle::command::{Command, Reply};
use ferrite_lifecycle::join::recovery::{Consent, Participant, Proposal};
use ferrite_membership::ClusterId;
use ferrite_salvage::recover::{Directories, RecoverError};
use serde::Serialize;

use crate::error::{BAD_ARGS, ERROR, Failure};
use crate::printer::{OutputFormat, json_or_text};
use crate::running_member::{Conversation, POLL, has_passed, no_reply};

/// What the command prints as JSON.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Report<'a> {
    processes: Vec<Process<'a>>,
    /// The peer URLs of the process with the newest log.
    best: &'a [String],
    /// Why acknowledged writes can be lost.
    loss: Option<String>,
    /// The new cluster's ID in hexadecimal digits.
    cluster_id: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Process<'a> {
    id: String,
    name: &'a str,
    peer_urls: &'a [String],
    is_witness: bool,
    last_term: Option<u64>,
    last_index: Option<u64>,
}

impl<'a> Report<'a> {
    fn new(proposal: &'a Proposal, cluster_id: Option<ClusterId>) -> Report<'a> {
        let process = |it: &'a Participant| Process {
            id: format!("{:x}", it.id),
            name: &it.name,
            peer_urls: &it.peer_urls,
            is_witness: it.is_witness,
            last_term: it.log.as_ref().map(|log| log.end.0.0),
            last_index: it.log.as_ref().map(|log| log.end.1.0),
        };
        Report {
            processes: proposal.participants.iter().map(process).collect(),
            best: &proposal.survivor.peer_urls,
            loss: proposal.loss.as_ref().map(ToString::to_string),
            cluster_id: cluster_id.map(|id| format!("{id:x}")),
        }
    }
}

/// The processes, and what a recovery of them keeps.
fn describe(proposal: &Proposal) -> String {
    let number = |it: Option<u64>| it.map_or("-".to_owned(), |it| it.to_string());
    let row = |it: &Process<'_>| {
        let name = [it.name, if it.is_witness { " (witness)" } else { "" }].concat();
        let (term, index) = (number(it.last_term), number(it.last_index));
        vec![name, it.id.clone(), it.peer_urls.join(","), term, index]
    };
    let header = ["NAME", "ID", "PEER URLS", "LAST TERM", "LAST INDEX"];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    rows.extend(Report::new(proposal, None).processes.iter().map(row));
    let verdict = match &proposal.loss {
        Some(loss) => format!("Acknowledged writes can be lost, because {loss}."),
        None => {
            "No acknowledged write is lost, unless one of these disks is an outdated copy.".into()
        }
    };
    let (rows, name) = (table::plain(&rows, |_| false), &proposal.survivor.name);
    format!("{}\n{name} has the newest log. {verdict}", rows.trim_end())
}

/// Asks the user to accept the loss. Without a terminal, it is not accepted.
fn confirm_loss(proposal: &Proposal) -> Result<(), Failure> {
    let mut answer = String::new();
    if std::io::stdin().is_terminal() {
        console::err("Make a new cluster all the same? [y/N]");
        let _means_no = console::stdin().read_line(&mut answer);
    }
    match (answer.trim(), &proposal.loss) {
        ("y" | "Y" | "yes", _) | (_, None) => Ok(()),
        (_, Some(loss)) => Err(Failure {
            hint: Some("Start the other members if you can. To accept the loss, add --yes.".into()),
            ..Failure::new(
                ERROR,
                format!("acknowledged writes can be lost, because {loss}"),
            )
        }),
    }
}

/// Runs the command if a member runs on the directory. Returns `false` if none does, or if that member has stopped meanwhile.
///
/// # Errors
/// The recovery is refused, or does not advance.
pub fn run(dirs: &Directories, values: &ParsedFlags, form: OutputFormat) -> Result<bool, Failure> {
    if !dirs.is_in_use() {
        return Ok(false);
    }
    let timeout = values.duration("timeout");
    let survey = Conversation::begin(&dirs.data, &Command::Survey)?;
    let mut proposal = match survey.first_reply(timeout, || dirs.is_in_use())? {
        Some(Reply::Proposes(proposal)) => proposal,
        _ if dirs.is_in_use() => return Err(RecoverError::Running(dirs.data.clone()).into()),
        _ => return Ok(false),
    };
    drop(survey);
    if let Some(flag) = ["name", "initial-advertise-peer-urls"]
        .iter()
        .find(|it| values.changed(it))
    {
        let text = format!("--{flag} is for a stopped member; a running one keeps its own");
        return Err(Failure::new(BAD_ARGS, text));
    }
    if values.bool("dry-run") {
        return json_or_text(form, &Report::new(&proposal, None), &describe(&proposal))
            .map(|()| true);
    }
    let mut consent = Consent {
        accepts_loss: values.bool("yes"),
        bump_revision: values.uint("bump-revision"),
    };
    loop {
        match form {
            OutputFormat::Json => console::err(&describe(&proposal)),
            _ => console::line(&describe(&proposal)),
        }
        if proposal.loss.is_some() && !consent.accepts_loss {
            confirm_loss(&proposal)?;
            consent.accepts_loss = true;
        }
        let command = Command::Recover(proposal.recovery.clone(), consent);
        match follow(&dirs.data, &command, timeout)? {
            Ended::Recovered(id) => {
                let others = match proposal.recovery.participants.len() {
                    1 => "",
                    2 => {
                        " The other process enters it by itself. It votes once a third one has come, or after etcdctl cluster resize 2."
                    }
                    _ => " The other processes enter it by themselves.",
                };
                let text = format!(
                    "The new cluster {id:x} runs.{others}\nStart any member that is not listed above with an empty data directory."
                );
                return json_or_text(form, &Report::new(&proposal, Some(id)), &text).map(|()| true);
            }
            Ended::Asks(last) => proposal = last,
        }
    }
}

enum Ended {
    Recovered(ClusterId),
    /// The final logs can lose writes, although those that were shown could not.
    Asks(Box<Proposal>),
}

/// Lets the command stand. The timeout does not count while a process works on its files.
fn follow(data_dir: &Path, command: &Command, timeout: Duration) -> Result<Ended, Failure> {
    let (conversation, mut advanced_at) = (Conversation::begin(data_dir, command)?, Instant::now());
    let mut missing = None;
    while !has_passed(timeout, advanced_at) {
        match conversation.reply()? {
            Some(Reply::Recovered(id)) => return Ok(Ended::Recovered(id)),
            Some(Reply::Proposes(proposal)) => return Ok(Ended::Asks(proposal)),
            Some(Reply::Busy) => (advanced_at, missing) = (Instant::now(), None),
            Some(Reply::Missing(url)) => missing = Some(url),
            _ => {}
        }
        std::thread::sleep(POLL);
    }
    let failure = missing.map_or_else(
        || no_reply(data_dir),
        |url| {
            Failure::new(
                ERROR,
                format!("the process at {url} has not joined the recovery"),
            )
        },
    );
    Err(Failure {
        hint: Some("Run this command again to continue. If a process cannot return, stop the member with the newest log, and run the command on its directory. If its address has changed, add --initial-advertise-peer-urls.".into()),
        ..failure
    })
}
