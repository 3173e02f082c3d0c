//! Gives member IDs, terms and log indexes their own types in the messages that no client sees. `proto/src/typed_fields.rs` encodes them.

/// The packages and single messages whose fields get types.
const SCOPES: [&str; 4] = ["raftpb", "walpb", "Metadata", "ClusterMemberAttrSetRequest"];

fn type_of(field: &str) -> Option<&'static str> {
    match field {
        "term" | "log_term" => Some("crate::Term"),
        "index" | "commit" | "reject_hint" => Some("crate::LogIndex"),
        "to" | "from" | "vote" | "node_id" | "member_id" | "voters" | "learners"
        | "voters_outgoing" | "learners_next" => Some("crate::MemberId"),
        _ => None,
    }
}

/// Rewrites the code that prost has generated for a package.
pub fn rewrite(package: &str, code: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    let mut message = (0, "");
    for line in code.lines() {
        if let Some(name) = line.strip_prefix("pub struct ") {
            message = (lines.len(), name.trim_end_matches(" {"));
        }
        let field = line
            .strip_prefix("    pub ")
            .and_then(|it| it.split_once(':'));
        let typed = field
            .and_then(|(name, _)| type_of(name))
            .filter(|_| SCOPES.contains(&package) || SCOPES.contains(&message.1));
        let (Some(typed), Some(attribute)) = (typed, lines.last_mut()) else {
            lines.push(line.to_owned());
            continue;
        };
        let syntax = if attribute.contains("required") {
            "proto2"
        } else {
            "proto3"
        };
        let tag = attribute.rsplit(", ").next().unwrap_or_default();
        *attribute = format!("    #[prost(group, required, {tag}");
        lines[message.0] = format!(
            "#[prost(prost_path = \"crate::typed_fields::{syntax}\")]\npub struct {} {{",
            message.1
        );
        lines.push(line.replace("u64", typed));
    }
    lines.join("\n") + "\n"
}
