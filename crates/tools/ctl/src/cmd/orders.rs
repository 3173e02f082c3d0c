//! `cluster resize`, `member leave` and `member admit`: the orders for a running cluster whose members have `--join`.

use std::time::Duration;

use ferrite_cli::program::Invocation;
use ferrite_client::ferritepb::{AdmitRequest, LeaveRequest, OrderResponse, ResizeRequest};
use ferrite_client::{
    Client, Code, ConnectCause, Status, connect_errors, is_local_deadline, last_failure,
};
use serde_json::json;

use super::{Words, printable, text};
use crate::console;
use crate::exit::{self, Failure};
use crate::session::Session;

/// Default time limit. A member works on an order for up to 10 s, and a second member may have to be asked.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// An order. A member is given by its name, or by its ID in hexadecimal.
#[derive(Debug)]
pub enum Order {
    /// Sets how many voters are admitted.
    Resize(u32),
    /// Removes a member, if the others are a healthy quorum.
    Leave(String),
    /// Lets a member come back, or lets the process at a peer URL enter.
    Admit(String),
}

impl Order {
    /// Sends the order to a member that knows it.
    pub async fn send(&self, client: &Client) -> Result<OrderResponse, Status> {
        let mut service = client.lifecycle();
        let response = match self {
            Self::Resize(voters) => service.resize(ResizeRequest { voters: *voters }).await,
            Self::Leave(member) => {
                let member = member.clone();
                service.leave(LeaveRequest { member }).await
            }
            Self::Admit(member) => {
                let member = member.clone();
                service.admit(AdmitRequest { member }).await
            }
        };
        response.map(tonic::Response::into_inner)
    }
}

/// `cluster resize`. The cluster checks the upper limit.
pub async fn resize(call: &Invocation) -> Result<(), Failure> {
    let voters = match &call.words[..] {
        [word] => text(word).parse().ok().filter(|voters| *voters > 0),
        _ => None,
    };
    let voters = voters.ok_or_else(|| {
        Failure::args("cluster resize needs the number of voters, such as 3 or 5")
    })?;
    run(call, Order::Resize(voters)).await
}

/// `member leave`.
pub async fn leave(call: &Invocation) -> Result<(), Failure> {
    run(call, Order::Leave(member(&call.words, "leave")?)).await
}

/// `member admit`.
pub async fn admit(call: &Invocation) -> Result<(), Failure> {
    run(call, Order::Admit(member(&call.words, "admit")?)).await
}

/// Parses the argument of `member leave` or `member admit`.
fn member(words: &Words, command: &str) -> Result<String, Failure> {
    match words {
        [word] if !word.is_empty() => Ok(text(word)),
        _ if command == "admit" => Err(Failure::args(
            "member admit needs the name, the ID or the peer URL of one member",
        )),
        _ => Err(Failure::args(format!(
            "member {command} needs the name or the ID of one member"
        ))),
    }
}

/// Gives an order, and prints the state after it.
async fn run(call: &Invocation, order: Order) -> Result<(), Failure> {
    let session = Session::open(call)?;
    let is_json = session.printer.wants_json()?;
    let client = session.client_with_timeout(TIMEOUT).await?;
    let done = order.send(&client).await.map_err(failure)?;
    let cluster = format!("{:x}", done.header.unwrap_or_default().cluster_id);
    if is_json {
        let object = json!({
            "clusterID": cluster,
            "memberID": (done.member_id != 0).then(|| format!("{:x}", done.member_id)),
            "size": (done.size != 0).then_some(done.size),
            "voters": done.voters,
        });
        console::line(&object.to_string());
        return Ok(());
    }
    if let Order::Admit(member) = &order
        && is_member(&client, done.member_id).await
    {
        console::line(&format!("Member {member} is in cluster {cluster} already"));
        return Ok(());
    }
    console::line(&match &order {
        Order::Resize(size) => format!("Cluster {cluster} resized to {size}"),
        Order::Leave(member) => format!("Member {member} has left cluster {cluster}"),
        Order::Admit(urls) if done.member_id == 0 => {
            format!("The process at {urls} may join cluster {cluster}")
        }
        Order::Admit(member) => format!("Member {member} may join cluster {cluster} again"),
    });
    for remark in remarks(&order, done.voters, done.size) {
        console::line(&remark);
    }
    Ok(())
}

/// A member that comes back gets a new ID, so a listed ID has never left.
async fn is_member(client: &Client, id: u64) -> bool {
    let list = client.members().await;
    list.is_ok_and(|list| list.iter().any(|m| m.id == id))
}

/// Says what follows from the number of voters and the size. A size of 0 is none.
fn remarks(order: &Order, voters: u32, size: u32) -> Vec<String> {
    let advice = match order {
        _ if size == 0 => return Vec::new(),
        Order::Admit(_) if voters >= size => {
            " The cluster is full, so a member outside it waits as a spare."
        }
        _ if voters > size => " The size removes no voter: use \"etcdctl member leave NAME\".",
        Order::Resize(_) | Order::Leave(_) if voters < size => {
            " Spares and members that start with --join are admitted."
        }
        _ => "",
    };
    let mut remarks = vec![format!("Voters: {voters}, size: {size}.{advice}")];
    if matches!(order, Order::Resize(_)) && size.is_multiple_of(2) {
        remarks.push(format!(
            "{size} voters survive no more failures than {}: prefer an odd size.",
            size - 1
        ));
    }
    remarks
}

fn failure(status: Status) -> Failure {
    match status.code() {
        Code::Unimplemented => Failure::new(
            exit::ERROR,
            "no endpoint knows this command: etcd and proxies do not; name a member with --join in --endpoints",
        ),
        Code::FailedPrecondition => Failure::new(exit::ERROR, printable(status.message())),
        _ if is_local_deadline(&status) && connect_errors(&status).is_empty() => {
            let last = last_failure(&status).map(|last| printable(&last) + "\n");
            Failure {
                cause: Some(
                    last.unwrap_or_default()
                        + "No member has confirmed the command. It is safe to repeat it.",
                ),
                ..status.into()
            }
        }
        _ if connect_errors(&status)
            .iter()
            .any(|error| error.cause == ConnectCause::Other) =>
        {
            let mut failure = Failure::from(status);
            let hint = "\nA process that waits accepts no command: name a member that serves in --endpoints.";
            failure.cause.get_or_insert_default().push_str(hint);
            failure
        }
        _ => status.into(),
    }
}
