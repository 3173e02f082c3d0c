//! Simple tokens: random strings that identify a user on this member until they have been unused for a while.
//!
//! Every member that applies the same authentication request assigns the same token to the user. Each member tracks
//! on its own when a token was last used. Tokens are not stored on disk.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ferrite_apply::TokenChange;
use ferrite_injected_bugs::injected_bug;
use ferrite_proto::LogIndex;
use parking_lot::Mutex;

/// Interval between two removals of expired tokens.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Token {
    user: String,
    index: LogIndex,
    ends: Instant,
}

#[derive(Debug, Default)]
struct State {
    /// Tokens by their random string.
    tokens: BTreeMap<String, Token>,
    sweep_at: Option<Instant>,
}

/// What the caller knows about the log when it looks up a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenContext {
    /// The applied index of this member.
    pub applied: LogIndex,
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

    /// Applies the changes of applied entries.
    pub fn follow(&self, changes: Vec<TokenChange>, now: Instant) {
        let mut state = self.state.lock();
        if state.sweep_at.is_none_or(|at| at <= now) {
            state.sweep_at = Some(now + SWEEP_INTERVAL);
            state.tokens.retain(|_, token| token.ends > now);
        }
        for change in changes {
            match change {
                // Authentication with other token types assigns no string.
                TokenChange::Assigned { prefix, .. } if prefix.is_empty() => {}
                TokenChange::Assigned {
                    user,
                    prefix,
                    index,
                } => {
                    let ends = now + self.ttl;
                    state.tokens.insert(prefix, Token { user, index, ends });
                }
                TokenChange::DroppedUser(_) if injected_bug!("tokens-outlive-users") => {}
                TokenChange::DroppedUser(user) => {
                    state.tokens.retain(|_, token| token.user != user);
                }
                TokenChange::DroppedAll => state.tokens.clear(),
            }
        }
    }

    /// Looks up a token. If its index is not applied here yet, the result says what the caller must wait for first:
    /// that index, or a linearizable read if the index is not known to be committed.
    pub fn lookup(
        &self,
        prefix: &str,
        index: LogIndex,
        here: TokenContext,
        now: Instant,
    ) -> TokenLookup {
        if here.applied < index && !here.quorum_confirmed && !injected_bug!("tokens-do-not-wait") {
            return if index <= here.committed {
                TokenLookup::WaitApplied
            } else {
                TokenLookup::WaitQuorum
            };
        }
        match self.user_of(prefix, index, now) {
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
    pub fn user_of(&self, prefix: &str, index: LogIndex, now: Instant) -> Option<String> {
        let mut state = self.state.lock();
        let token = state.tokens.get_mut(prefix)?;
        let over = token.ends <= now && !injected_bug!("tokens-live-for-ever");
        if over || index.0.abs_diff(token.index.0) > 1 {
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

    fn assigned(user: &str, prefix: &str) -> TokenChange {
        TokenChange::Assigned {
            user: user.into(),
            prefix: prefix.into(),
            index: LogIndex(7),
        }
    }

    #[test]
    fn a_used_token_does_not_expire() {
        let start = Instant::now();
        let tokens = Tokens::new(TTL);
        tokens.follow(vec![assigned("u", "abc")], start);
        let almost = start + TTL - Duration::from_millis(1);
        assert_eq!(
            tokens.user_of("abc", LogIndex(7), almost).as_deref(),
            Some("u")
        );
        assert_eq!(
            tokens
                .user_of("abc", LogIndex(6), almost + Duration::from_secs(1))
                .as_deref(),
            Some("u")
        );
        assert_eq!(
            tokens.user_of("abc", LogIndex(9), almost),
            None,
            "another index"
        );
        assert_eq!(tokens.user_of("abd", LogIndex(7), almost), None);
        let over = almost + Duration::from_secs(1) + TTL;
        assert_eq!(tokens.user_of("abc", LogIndex(7), over), None);
        // Expired tokens are removed when the next one is added.
        tokens.follow(vec![assigned("v", "xyz")], over);
        assert_eq!(tokens.state.lock().tokens.len(), 1);
    }

    #[test]
    fn tokens_end_with_their_user_and_with_authentication() {
        let now = Instant::now();
        let tokens = Tokens::new(TTL);
        tokens.follow(
            vec![assigned("u", "a"), assigned("v", "b"), assigned("w", "")],
            now,
        );
        tokens.follow(vec![TokenChange::DroppedUser("u".into())], now);
        assert_eq!(tokens.user_of("a", LogIndex(7), now), None);
        assert_eq!(tokens.user_of("b", LogIndex(7), now).as_deref(), Some("v"));
        assert_eq!(
            tokens.user_of("", LogIndex(7), now),
            None,
            "no letters, no token"
        );
        tokens.follow(vec![TokenChange::DroppedAll], now);
        assert_eq!(tokens.user_of("b", LogIndex(7), now), None);
    }
}
