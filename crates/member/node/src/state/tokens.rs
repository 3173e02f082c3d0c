//! Simple tokens: random strings that identify a user on this member until they have been unused for a while.
//!
//! Every member that applies the same authentication request assigns the same token to the user. Each member tracks
//! on its own when a token was last used. Tokens are not stored on disk.
//!
//! The users and roles decide whether a token has ended, so that no token outlasts the rights under which it was assigned.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ferrite_apply::{AssignedToken, AuthState};
use ferrite_injected_bugs::injected_bug;
use ferrite_proto::LogIndex;
use parking_lot::Mutex;

/// Interval between two removals of expired tokens.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Token {
    user: String,
    index: LogIndex,
    auth_revision: u64,
    ends: Instant,
}

#[derive(Debug, Default)]
struct State {
    /// Tokens by their random string.
    tokens: BTreeMap<String, Token>,
    sweep_at: Option<Instant>,
}

/// What the caller knows when it looks up a token.
#[derive(Debug, Clone, Copy)]
pub struct TokenContext<'a> {
    /// The applied index of this member.
    pub applied: LogIndex,
    /// The users and roles, read after the applied index.
    pub auth: &'a AuthState,
    /// The commit index that this member knows of.
    pub committed: LogIndex,
    /// True after a linearizable read for this request: everything committed before it is applied here.
    pub quorum_confirmed: bool,
}

/// The result of a token lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenLookup {
    /// The token belongs to this user.
    User(String),
    /// The token is unknown or expired.
    Invalid,
    /// Wait until the token's index is applied. It is committed, so that needs no leader.
    WaitApplied,
    /// Perform a linearizable read first.
    WaitQuorum,
}

/// The tokens of this member.
#[derive(Debug)]
pub struct Tokens {
    /// A token expires after this time without use.
    ttl: Duration,
    state: Mutex<State>,
}

impl Tokens {
    /// Creates an empty set.
    pub fn new(ttl: Duration) -> Self {
        Tokens {
            ttl,
            state: Mutex::default(),
        }
    }

    /// Adds the token of an applied entry.
    pub(crate) fn add(&self, assigned: AssignedToken, now: Instant) {
        // Authentication with other token types assigns no string.
        if assigned.prefix.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        if state.sweep_at.is_none_or(|at| at <= now) {
            state.sweep_at = Some(now + SWEEP_INTERVAL);
            state.tokens.retain(|_, token| token.ends > now);
        }
        let token = Token {
            user: assigned.user,
            index: assigned.index,
            auth_revision: assigned.auth_revision,
            ends: now + self.ttl,
        };
        state.tokens.insert(assigned.prefix, token);
    }

    /// Looks up a token. If its index is not applied here yet, the result says what the caller must wait for first:
    /// that index, or a linearizable read if the index is not known to be committed.
    pub fn lookup(
        &self,
        prefix: &str,
        index: LogIndex,
        here: TokenContext<'_>,
        now: Instant,
    ) -> TokenLookup {
        if here.applied < index && !here.quorum_confirmed && !injected_bug!("tokens-do-not-wait") {
            return if index <= here.committed {
                TokenLookup::WaitApplied
            } else {
                TokenLookup::WaitQuorum
            };
        }
        let accepts = |token: &Token| {
            here.auth.accepts_token(&token.user, token.auth_revision)
                || injected_bug!("tokens-outlive-users")
        };
        match self.user_of(prefix, index, accepts, now) {
            Some(user) => TokenLookup::User(user),
            // Members that behave like etcd 3.5.3 or later put the previous index into the token. The entry that
            // assigned it may thus not be applied here yet, but it is after a linearizable read.
            None if here.applied == index && !here.quorum_confirmed => TokenLookup::WaitQuorum,
            None => TokenLookup::Invalid,
        }
    }

    /// The user of a token. The lookup counts as use and extends the token's lifetime.
    ///
    /// The index in the token is that of the entry that assigned it, or the previous one. This depends on the etcd
    /// version, and a cluster may contain several.
    fn user_of(
        &self,
        prefix: &str,
        index: LogIndex,
        accepts: impl Fn(&Token) -> bool,
        now: Instant,
    ) -> Option<String> {
        let mut state = self.state.lock();
        let token = state.tokens.get_mut(prefix)?;
        let over = token.ends <= now && !injected_bug!("tokens-live-for-ever");
        if over || !accepts(token) || index.0.abs_diff(token.index.0) > 1 {
            return None;
        }
        token.ends = now + self.ttl;
        Some(token.user.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(300);

    fn assigned(prefix: &str) -> AssignedToken {
        AssignedToken {
            user: "u".into(),
            prefix: prefix.into(),
            index: LogIndex(7),
            auth_revision: 2,
        }
    }

    #[test]
    fn a_used_token_does_not_expire() {
        let start = Instant::now();
        let tokens = Tokens::new(TTL);
        tokens.add(assigned("abc"), start);
        let is_valid = |prefix, index, now| {
            let user = tokens.user_of(prefix, LogIndex(index), |_| true, now);
            user.as_deref() == Some("u")
        };
        let almost = start + TTL - Duration::from_millis(1);
        assert!(is_valid("abc", 7, almost));
        assert!(is_valid("abc", 6, almost + Duration::from_secs(1)));
        assert!(!is_valid("abc", 9, almost), "another index");
        assert!(!is_valid("abd", 7, almost));
        let over = almost + Duration::from_secs(1) + TTL;
        assert!(!is_valid("abc", 7, over));
        // Expired tokens are removed when the next one is added.
        tokens.add(assigned("xyz"), over);
        assert_eq!(tokens.state.lock().tokens.len(), 1);
    }

    #[test]
    fn a_token_needs_its_user_and_its_letters() {
        let now = Instant::now();
        let tokens = Tokens::new(TTL);
        tokens.add(assigned("a"), now);
        tokens.add(assigned(""), now);
        let user = |prefix, accepts| tokens.user_of(prefix, LogIndex(7), |_| accepts, now);
        assert_eq!(user("a", true).as_deref(), Some("u"));
        assert_eq!(user("a", false), None);
        assert_eq!(user("", true), None);
    }
}
