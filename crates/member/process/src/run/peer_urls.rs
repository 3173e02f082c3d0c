//! Compares a started member's entry in the member list with its flags.

use ferrite_lifecycle::peer_urls::{Listing, listing};
use ferrite_node::Node;
use ferrite_settings::Config;

/// Gives a restored sole member the peer URLs of its flags, and names the flags that the data directory overrides. The member has published
/// itself, so its membership is current. It serves no client yet, so no client can add a member meanwhile.
pub(super) async fn reconcile(config: &Config, node: &Node) {
    // With `--join`, a member at an unlisted address does not start.
    if config.node.join.is_some() {
        return;
    }
    let (cluster, id) = (node.published().cluster(), node.member_id());
    let own = &config.node.peer_urls;
    let is_named = config.values.is_set("initial-advertise-peer-urls");
    match listing(&cluster, id, own) {
        Listing::Replaced => match node.update_member(id, own.clone()).await {
            Ok(_) => {
                tracing::info!(urls = ?own, "this sole member has taken the peer URLs of its flags")
            }
            Err(error) => {
                tracing::warn!(%error, "cannot change the peer URLs of this member; run etcdctl member update")
            }
        },
        Listing::Prevails(listed) if is_named => tracing::warn!(
            ?listed,
            "--initial-advertise-peer-urls has no effect, because the cluster lists this member at other URLs; etcdctl member update changes them"
        ),
        Listing::Agrees | Listing::Prevails(_) => {}
    }
    let flagged = ferrite_membership::parse_initial_cluster(&config.node.initial_cluster);
    if cluster.members.len() == 1
        && flagged.is_ok_and(|all| all.windows(2).any(|it| it[0].0 != it[1].0))
    {
        tracing::warn!(
            "--initial-cluster has no effect, because the data directory is that of a cluster of one; add the others with etcdctl member add"
        );
    }
}
