//! `check cluster`: gathers the facts of a cluster, and prints what [`ferrite_diagnosis`] finds. It changes nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use ferrite_cli::program::Invocation;
use ferrite_client::status::plain_name;
use ferrite_client::survey::{self, Answer};
use ferrite_client::{Client, ServerError, describe, pb};
use ferrite_diagnosis::{Facts, Finding, Hash, Severity, Witness, printable};
use futures_util::future::join_all;
use serde_json::json;

use crate::connect_advice::reason;
use crate::console;
use crate::exit::{self, Failure};
use crate::session::Session;

/// Time limit for a hash. A member of etcd reads its whole database for it.
const HASH_LIMIT: Duration = Duration::from_secs(30);

/// Time after which the members have noticed a witness that hangs. By default they close a connection after five seconds of silence.
const WITNESS_SILENCE: Duration = Duration::from_secs(7);

/// One endpoint.
struct Asked {
    endpoint: String,
    /// Its client and its status, or why there is none.
    answer: Result<(Client, pb::StatusResponse), String>,
}

async fn ask(session: &Session, endpoint: String) -> Asked {
    let answer = async {
        let client = session.client_for(vec![endpoint.clone()], session.command_timeout());
        let client = (client.await).map_err(|it| it.cause.or(it.message).unwrap_or_default())?;
        let status = client
            .status()
            .await
            .map_err(|it| match ServerError::NoUser.is(&it) {
                true => "authentication is enabled, so pass --user".to_owned(),
                false => reason(&it),
            })?;
        Ok((client, status))
    };
    let answer = answer.await;
    Asked { endpoint, answer }
}

/// Returns the member list of the member that is furthest ahead.
async fn member_list(asked: &[Asked]) -> Vec<pb::Member> {
    let mut answers = Vec::from_iter(asked.iter().filter_map(|it| it.answer.as_ref().ok()));
    answers.sort_by_key(|(_, it)| std::cmp::Reverse((!it.is_learner, it.raft_applied_index)));
    for (client, _) in answers {
        if let Ok(list) = client.known_members().await {
            return list;
        }
    }
    Vec::new()
}

/// Asks the given endpoints, and the client URLs of the members that are not among them.
async fn ask_all(session: &Session) -> Result<(Vec<pb::Member>, Vec<Asked>), Failure> {
    let given = session.members().await?;
    let mut asked = join_all(given.iter().map(|it| ask(session, it.clone()))).await;
    let list = member_list(&asked).await;
    let answered = BTreeSet::from_iter(
        asked
            .iter()
            .filter_map(|it| it.header().map(|it| it.member_id)),
    );
    let others = list.iter().filter(|it| !answered.contains(&it.id));
    let urls = others
        .flat_map(|it| &it.client_urls)
        .filter(|it| !given.contains(it));
    asked.extend(join_all(urls.map(|url| ask(session, url.clone()))).await);
    Ok((list, asked))
}

impl Asked {
    fn header(&self) -> Option<pb::ResponseHeader> {
        self.answer.as_ref().ok()?.1.header
    }

    fn status(&self) -> (String, Result<pb::StatusResponse, String>) {
        (
            self.endpoint.clone(),
            self.answer.clone().map(|(_, status)| status),
        )
    }
}

/// Finds out which voters are current.
async fn add_reads(facts: &mut Facts, asked: &[Asked]) {
    let reads = facts.members.iter_mut().map(async |member| {
        let mut answers = asked.iter().filter_map(|it| it.answer.as_ref().ok());
        let own = answers.find(|(_, it)| Some(it) == member.status.as_ref());
        if let Some((client, _)) = own.filter(|(_, it)| !it.is_learner && it.leader != 0) {
            member.serves = Some(survey::serves(client).await);
        }
    });
    join_all(reads).await;
}

/// Adds the facts that need calls of their own: the hashes of the voters, and whether authentication is enabled.
async fn add_details(facts: &mut Facts, asked: &[Asked], limit: Duration) {
    let answers = || asked.iter().filter_map(|it| it.answer.as_ref().ok());
    let voters = || answers().filter(|(_, status)| !status.is_learner);
    if let Some((client, _)) = voters().find(|(_, status)| status.leader != 0) {
        facts.has_authentication = match client.auth().auth_status(pb::AuthStatusRequest {}).await {
            Ok(response) => Some(response.get_ref().enabled),
            Err(status) => ServerError::PermissionDenied.is(&status).then_some(true),
        };
    }
    let revisions = voters().filter_map(|(_, status)| Some(status.header?.revision));
    let Some(revision) = revisions.min().filter(|_| facts.members.len() > 1) else {
        return;
    };
    let hashes = facts.members.iter_mut().map(async |member| {
        let (client, _) = voters().find(|(_, it)| Some(it) == member.status.as_ref())?;
        let mut request = tonic::Request::new(pb::HashKvRequest { revision });
        request.set_timeout(limit);
        let answer = client.maintenance().hash_kv(request).await;
        let hash = answer.map(|it| Hash {
            revision,
            compacted: it.get_ref().compact_revision,
            value: it.get_ref().hash,
        });
        member.hash = Some(hash.map_err(|it| describe(&it)));
        Some(())
    });
    join_all(hashes).await;
}

/// Finds a member by its name or its ID.
fn find(list: &[pb::Member], wanted: &str) -> Result<u64, Failure> {
    let is_wanted = |it: &&pb::Member| {
        it.name == wanted || plain_name(it) == wanted || format!("{:x}", it.id) == wanted
    };
    let text = match Vec::from_iter(list.iter().filter(is_wanted))[..] {
        [only] => return Ok(only.id),
        [] => format!("no member has the name or ID {wanted:?}: see etcdctl member list"),
        _ => format!("several members have the name {wanted:?}: pass an ID of etcdctl member list"),
    };
    Err(Failure::args(text))
}

/// `check cluster`.
pub async fn cluster(call: &Invocation) -> Result<(), Failure> {
    if call.values.changed("without") && call.values.text("without").is_empty() {
        return Err(Failure::args("--without needs the name or ID of a member"));
    }
    let session = &Session::open(call)?;
    let wants_json = session.printer.wants_json()?;
    let (list, asked) = ask_all(session).await?;
    let mut answers = Answer::of_all(&list, &Vec::from_iter(asked.iter().map(Asked::status)));
    // Without a list, each endpoint stands for a member. With one, an endpoint of another cluster must not go unnoticed.
    let is_listed = |it: &Asked| match it.header() {
        Some(header) => list.iter().any(|member| member.id == header.member_id),
        None => !list.is_empty(),
    };
    let unlisted = asked.iter().filter(|it| !is_listed(it)).map(Asked::status);
    let unlisted = Vec::from_iter(unlisted.map(|(endpoint, status)| Answer {
        listed: pb::Member::default(),
        endpoint,
        status,
    }));
    if let Some(foreign) = unlisted.first().filter(|_| !list.is_empty()) {
        let text = format!(
            "{} is not in the member list, so it is a proxy or a member of another cluster; name the members themselves",
            foreign.endpoint
        );
        return Err(Failure::new(exit::ERROR, text));
    }
    answers.extend(unlisted);
    let (witnesses, tls) = (Witness::all_in(&list), session.http_tls()?);
    let mut facts = survey::confirmed_facts(&answers, &witnesses, tls.as_deref()).await;
    // The peer port of a witness may be closed to this client.
    let is_doubtful = |it: &Witness| !it.has_answered && !it.is_away();
    if call.values.changed("without") && facts.witnesses.iter().any(is_doubtful) {
        tokio::time::sleep(WITNESS_SILENCE).await;
        facts = survey::facts(&answers, &witnesses, tls.as_deref()).await;
    }
    add_reads(&mut facts, &asked).await;
    let (findings, is_safe, verdict) = match call.values.changed("without") {
        true => judge_stop(&facts, &list, &call.values.text("without"))?,
        false => {
            add_details(&mut facts, &asked, session.command_timeout_or(HASH_LIMIT)).await;
            judge(&facts)
        }
    };
    if wants_json {
        console::line(&json!({ "safe": is_safe, "findings": findings }).to_string());
    } else {
        for finding in &findings {
            let Finding {
                severity,
                cause,
                remedy,
                ..
            } = finding;
            console::line(&format!("{severity:<8}  {cause}\n{:10}-> {remedy}", ""));
        }
        console::line(&printable(&verdict));
    }
    is_safe
        .then_some(())
        .ok_or_else(|| Failure::silent(exit::ERROR))
}

/// The findings, whether the answer is yes, and that answer in words.
type Verdict = (Vec<Finding>, bool, String);

fn judge(facts: &Facts) -> Verdict {
    let mut findings = [
        ferrite_diagnosis::state(facts),
        ferrite_diagnosis::setup(facts),
    ]
    .concat();
    findings.sort_by_key(|it| it.severity);
    let count = |severity| findings.iter().filter(|it| it.severity == severity).count();
    let (is_safe, verdict) = match (count(Severity::Critical), count(Severity::Warning)) {
        (0, 0) => (true, "The cluster is safe.".to_owned()),
        (critical, warning) => (
            false,
            format!("The cluster needs attention: {critical} critical, {warning} warning."),
        ),
    };
    (findings, is_safe, verdict)
}

fn judge_stop(facts: &Facts, list: &[pb::Member], name: &str) -> Result<Verdict, Failure> {
    let mut findings = ferrite_diagnosis::state(facts);
    if list.is_empty() {
        let verdict =
            format!("{name} may not stop now, because no member has told the member list.");
        return Ok((findings, false, verdict));
    }
    let refusal = ferrite_diagnosis::without(facts, find(list, name)?);
    let (may_stop, word) = (
        refusal.is_none(),
        if refusal.is_none() { "may" } else { "may not" },
    );
    findings.splice(..0, refusal);
    Ok((findings, may_stop, format!("{name} {word} stop now.")))
}
