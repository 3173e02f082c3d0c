//! Follows the file of the cluster secret while a member runs.

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use ferrite_tls::secret::{Port, SecretFile};

/// The longest time for which a dropped secret keeps its connections.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the file again and again, and logs each change. Kubernetes replaces such a file without a signal.
pub async fn follow(file: SecretFile) {
    let path = file.path();
    if std::fs::metadata(path).is_ok_and(|it| it.permissions().mode() & 0o004 != 0) {
        tracing::warn!(
            path,
            "every user of this machine can read the cluster secret; run chmod o-r on the file"
        );
    }
    let mut logged = None;
    loop {
        let state = file.read().map(|it| it.names(Port::Peer));
        match &state {
            _ if logged.as_ref() == Some(&state) => {}
            Ok(names) => {
                tracing::info!(path, signs = names.first(), trusts = ?names, "read the cluster secret")
            }
            Err(error) => {
                tracing::warn!(%error, "the cluster secret cannot be used; keeping the previous one")
            }
        }
        logged = Some(state);
        tokio::time::sleep(READ_INTERVAL).await;
    }
}
