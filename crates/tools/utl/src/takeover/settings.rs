//! Finds the settings of a running etcd with which Ferrite would not start, or would behave differently. Only a process
//! on this machine shows its variables and its files. This module changes nothing.

use ferrite_cli::removed_flags;
use ferrite_client::tls::{ClientTls, ServerTls, TlsError, TlsInfo, suites_warning};
use ferrite_settings::values::Values;
use ferrite_settings::{mistakes, tls};

use super::blocker::Blocker;
use super::cluster_status::MemberStatus;
use super::running_program::{self, RunningProgram};

const UNSEEN: &str = "its settings were not checked: run this command on its machine, as root or as the user of etcd";
const NO_CORS: &str = "Ferrite refuses requests from web pages, unless --cors lists their origins";

/// The result of the check.
#[derive(Debug, Default)]
pub struct Findings {
    /// Why Ferrite would refuse to start.
    pub blockers: Vec<Blocker>,
    /// Lines about what would change, and about what could not be checked.
    pub notes: Vec<String>,
}

/// Checks those of the members that run etcd.
pub fn check<'a>(members: impl IntoIterator<Item = &'a MemberStatus>) -> Findings {
    let programs: Vec<(RunningProgram, Values)> = running_program::all()
        .filter_map(|program| read(&program).map(|values| (program, values)))
        .collect();
    let mut findings = Findings::default();
    for member in members {
        if !member.answer.as_ref().is_ok_and(|it| !it.runs_ferrite()) {
            continue;
        }
        let who = member.title();
        let (faults, notes) = match programs.iter().find(|(_, it)| belong_to(it, member)) {
            Some((program, values)) => judge(program, values),
            None => (Vec::new(), vec![UNSEEN.to_owned()]),
        };
        let blocker = |why| Blocker::Settings {
            who: who.clone(),
            why,
        };
        findings.blockers.extend(faults.into_iter().map(blocker));
        let notes = notes.iter().map(|note| format!("{who}: {note}"));
        findings.notes.extend(notes);
    }
    findings
}

/// Returns the settings that Ferrite would get from this program; `None` if it is no server of etcd.
fn read(program: &RunningProgram) -> Option<Values> {
    let new = removed_flags::translate(&program.arguments, program.variables.clone());
    Values::parse_for_process(&new.arguments, new.variables, |path| program.locate(path)).ok()
}

/// Several clusters on a machine may use the same names, and containers the same addresses.
fn belong_to(values: &Values, member: &MemberStatus) -> bool {
    let has_one_of = |flag: &str, listed: &[String]| {
        let urls = values.urls(flag);
        urls.iter().any(|url| listed.contains(&url.to_string()))
    };
    values.text("name") == member.name
        && (has_one_of("initial-advertise-peer-urls", &member.peer_urls)
            || has_one_of("advertise-client-urls", &member.client_urls))
}

/// Returns why Ferrite would refuse these settings, and the notes about them.
fn judge(program: &RunningProgram, values: &Values) -> (Vec<String>, Vec<String>) {
    let mut faults = mistakes::of_member(values);
    let mut notes = Vec::from_iter(suites_warning(&values.list("cipher-suites")));
    if !values.is_set("cors") {
        notes.push(NO_CORS.to_owned());
    }
    match tls::read(values) {
        Ok(settings) => {
            for (info, listen) in [
                (settings.client, "listen-client-urls"),
                (settings.peer, "listen-peer-urls"),
            ] {
                let uses_tls = values.urls(listen).iter().any(|url| url.is_encrypted());
                match load(program, info, uses_tls) {
                    Ok(()) => {}
                    // A symbolic link in a container can lead elsewhere from here.
                    Err(error @ TlsError::Open { .. }) => notes.push(format!(
                        "Ferrite starts only if it can read this file: {error}"
                    )),
                    Err(error) => faults.push(error.to_string()),
                }
            }
        }
        Err(why) => faults.push(why),
    }
    faults.dedup();
    // The operator knows the files by the paths in the settings.
    let shown = |text: String| {
        text.replace(&program.locate("/"), "/")
            .replace(&program.locate(""), "")
    };
    (
        faults.into_iter().map(shown).collect(),
        notes.into_iter().map(shown).collect(),
    )
}

/// Loads the certificates, the revocation list and the cipher suites of a port, as a start does.
fn load(program: &RunningProgram, mut info: TlsInfo, uses_tls: bool) -> Result<(), TlsError> {
    if !uses_tls || info.cert_file.is_empty() {
        let suites = TlsInfo {
            cipher_suites: info.cipher_suites,
            ..TlsInfo::default()
        };
        return ClientTls::new(&suites, &[]).map(drop);
    }
    for path in [
        &mut info.cert_file,
        &mut info.key_file,
        &mut info.client_cert_file,
        &mut info.client_key_file,
        &mut info.trusted_ca_file,
        &mut info.crl_file,
    ] {
        if !path.is_empty() {
            *path = program.locate(path);
        }
    }
    ServerTls::new(&info, &[]).map(drop)
}
