//! What is wrong with the cluster, for the view "Cluster" and the word in the page's header.

use ferrite_client::survey::{self, Answer};
use ferrite_client::{Status, status_reader};
use ferrite_diagnosis::{Finding, Witness};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::Options;
use crate::members::{MEMBER_TIMEOUT, Members};

/// Returns a list of `{severity, text}`, the worst first.
pub async fn answer(members: &Members, options: &Options) -> Result<Value, Status> {
    let list = members.list().await?;
    let answers = status_reader::members_with_data(list.clone())
        .into_iter()
        .map(async |listed| {
            // The card of a member shows its error.
            let (endpoint, status) = match members.connect(listed.clone()).await {
                Ok(member) => {
                    let reading = status_reader::read(member.client, Some(MEMBER_TIMEOUT)).await;
                    let is_own = reading.member_id() == Some(listed.id);
                    (reading.endpoint, reading.status.ok().filter(|_| is_own))
                }
                Err(_) => (
                    listed.client_urls.first().cloned().unwrap_or_default(),
                    None,
                ),
            };
            Answer {
                listed,
                endpoint,
                status: status.ok_or_else(String::new),
            }
        });
    let (answers, witnesses) = (join_all(answers).await, Witness::all_in(&list));
    let facts = survey::facts(&answers, &witnesses, options.http_tls.as_deref()).await;
    let entry = |it: &Finding| json!({"severity": it.severity, "text": it.to_string()});
    Ok(ferrite_diagnosis::state(&facts).iter().map(entry).collect())
}
