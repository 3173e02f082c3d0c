//! Simple tokens. Clients authenticate on one member and use their tokens on all of them. Every accepted and every
//! rejected token is checked against the log and the member's clock.

use ferrite_apply::{AuthAnswer, Response};
use ferrite_node::ProposalResult;
use ferrite_node::state::tokens::{TokenContext, TokenLookup};
use ferrite_proto::LogIndex;
use ferrite_proto::etcdserverpb::{InternalAuthenticateRequest, InternalRaftRequest};

use crate::member::name;
use crate::world::{InternalRead, Owner, Token, World};

/// Maximum number of tokens that are used again.
const KEPT: usize = 12;

impl World {
    /// A client authenticates. Its password was already checked.
    pub(crate) fn logs_in(&mut self, member_index: usize, owner: Owner) {
        let name = ["root", "u0", "u1"][self.rng.below(3)];
        let request = InternalRaftRequest {
            authenticate: Some(InternalAuthenticateRequest {
                name: name.into(),
                simple_token: format!("t{}", self.next_id),
                ..InternalAuthenticateRequest::default()
            }),
            ..InternalRaftRequest::default()
        };
        self.stats.count("logins asked for");
        self.propose_as(member_index, owner, request, None);
    }

    /// Stores the token in the response.
    pub(crate) fn keeps_token(&mut self, answer: &ProposalResult, entry: u64) {
        let Ok(Response::Auth { answer, .. }) = answer else {
            return;
        };
        let AuthAnswer::Authenticated {
            user,
            prefix,
            index,
            ..
        } = answer
        else {
            return;
        };
        self.stats.count("tokens given out");
        if *index != entry && *index + 1 != entry {
            self.fail(format!("entry {entry} gave out a token of index {index}"));
        }
        if self.tokens.len() >= KEPT {
            self.tokens.remove(0);
        }
        self.tokens.push(Token {
            user: user.clone(),
            prefix: prefix.clone(),
            index: LogIndex(*index),
            entry,
        });
    }

    /// A client uses one of its tokens on a member.
    pub(crate) fn shows_token(&mut self, member_index: usize) {
        if self.tokens.is_empty() {
            return;
        }
        let token = self.tokens[self.rng.below(self.tokens.len())].clone();
        let life = self.members[member_index].run;
        self.looks_up(member_index, life, token, false);
    }

    /// Looks up a token like the server does for every call, including the waiting.
    pub(crate) fn looks_up(&mut self, member_index: usize, life: u64, token: Token, asked: bool) {
        if !self.is_current_run(member_index, life) {
            return;
        }
        let now = self.instant(member_index);
        let Some(running) = &self.members[member_index].running else {
            return;
        };
        let view = running.stages.apply.applier().auth().view().clone();
        if !view.enabled() {
            return;
        }
        let auth = view.state();
        let here = TokenContext {
            applied: running.stages.apply.publisher().state.position().index,
            auth: &auth,
            committed: running.status.committed(),
            quorum_confirmed: asked,
        };
        let (prefix, index) = (&token.prefix, token.index);
        match running.tokens.lookup(prefix, index, here, now) {
            TokenLookup::User(user) => self.check_token(member_index, &token, Some(user)),
            TokenLookup::Invalid => self.check_token(member_index, &token, None),
            TokenLookup::WaitApplied => {
                let id = self.request_id(member_index);
                let reading = InternalRead::Token {
                    life,
                    token,
                    asked: false,
                };
                self.reading.insert(id, reading);
                let Some(running) = &self.members[member_index].running else {
                    return;
                };
                if running.applied.wait(index, id).is_some() {
                    self.read(member_index, id);
                }
            }
            TokenLookup::WaitQuorum => {
                let id = self.request_id(member_index);
                let reading = InternalRead::Token {
                    life,
                    token,
                    asked: true,
                };
                self.reading.insert(id, reading);
                self.linearizable(member_index, id);
            }
        }
    }

    fn check_token(&mut self, member_index: usize, token: &Token, found: Option<String>) {
        let now = self.instant(member_index);
        let ttl = self.members[member_index].config.token_ttl;
        let Some(running) = self.members[member_index].running.as_mut() else {
            return;
        };
        let applied = running.stages.apply.applier().progress().index;
        let ended = self
            .model
            .auth()
            .token_ended(&token.user, token.entry, applied.0);
        let seen = running.tokens_seen.get(&token.prefix).copied();
        let over = seen.is_none_or(|(last, _)| now.saturating_duration_since(last) >= ttl);
        let moved = match seen {
            Some((_, moved)) => moved,
            None => token.entry <= running.from_database.0,
        };
        let wrong = match found {
            Some(user) if user != token.user => Some(format!("is taken for one of {user}")),
            Some(_) if ended => Some("is taken after its end in the log".into()),
            Some(_) if over => Some("is taken after its time, or was never given out here".into()),
            None if !ended && !moved && (seen.is_none() || !over) => Some("is refused".into()),
            Some(_) => {
                running
                    .tokens_seen
                    .insert(token.prefix.clone(), (now, moved));
                self.stats.count("tokens taken");
                None
            }
            None => {
                self.stats.count("tokens refused");
                None
            }
        };
        if let Some(wrong) = wrong {
            self.fail(format!(
                "{}: {token:?} {wrong} at applied index {applied}",
                name(member_index)
            ));
        }
    }
}
