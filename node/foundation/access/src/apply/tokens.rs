//! Commands about tokens. Only hashes of tokens are stored. Expired tokens are deleted when the
//! next one is created.

use crate::records::Key;
use crate::{Access, Admission, Token, TokenRole};
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::Incarnation;

/// Longest lifetime of a token, milliseconds: 366 days.
const TTL_MS_MAX: u64 = 366 * 24 * 3_600_000;
/// Maximum number of tokens that have not expired.
const TOKENS_MAX: usize = 1_000;
/// Number of admitted managers that a token remembers.
const ADMITTED_MAX: usize = 64;
/// Number of removed managers that a token remembers.
const REMOVED_MAX: usize = 256;
/// Longest name of a manager, bytes; the limit of the configuration.
const NAME_LEN_MAX: usize = 63;
/// Length of a SHA-256 hash in hex.
const HASH_LEN: usize = 64;

impl Access {
    pub(super) fn create_token(
        &mut self,
        hash: &str,
        ttl_ms: u64,
        role: TokenRole,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let hex = |c: u8| c.is_ascii_digit() || (b'a'..=b'f').contains(&c);
        if hash.len() != HASH_LEN || !hash.bytes().all(hex) {
            let message = "a token must be given as its SHA-256 hash: 64 lower-case hex digits";
            return refuse(Refusal::Invalid, message);
        }
        if ttl_ms == 0 || ttl_ms > TTL_MS_MAX {
            let message = format!(
                "the TTL of a token must be 1 ms to 366 days ({TTL_MS_MAX} ms), not {ttl_ms} ms"
            );
            return refuse(Refusal::Invalid, message);
        }
        let alive = |token: &&Token| at.time_ms < token.expires_ms;
        if self
            .tokens
            .values()
            .filter(alive)
            .any(|token| token.hash == hash)
        {
            return refuse(
                Refusal::Conflict,
                "this token already exists: generate another one",
            );
        }
        if self.tokens.values().filter(alive).count() >= TOKENS_MAX {
            let message =
                format!("the cluster has {TOKENS_MAX} tokens, the maximum: revoke some first");
            return refuse(Refusal::Conflict, message);
        }
        let tokens = self.tokens.iter();
        let expired = tokens.filter(|(_, token)| !alive(token)).map(|(&id, _)| id);
        for id in expired.collect::<Vec<_>>() {
            self.tokens.remove(&id);
            self.mark_dirty(Key::Token(id));
        }
        let (id, expires_ms) = (at.index, at.time_ms.saturating_add(ttl_ms));
        let token = Token {
            hash: hash.to_owned(),
            expires_ms,
            created_ms: at.time_ms,
            used: 0,
            role,
            ..Token::default()
        };
        self.tokens.insert(id, token);
        self.mark_dirty(Key::Token(id));
        let message = format!("token {id} created: {role}s can join with it");
        self.emit("token.created", message, at);
        Ok(CommandResult::Token { id, expires_ms })
    }

    pub(super) fn revoke_token(
        &mut self,
        id: u64,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if self.tokens.remove(&id).is_none() {
            let message = format!("there is no token {id}; it may have expired");
            return refuse(Refusal::NotFound, message);
        }
        self.mark_dirty(Key::Token(id));
        let message = format!("token {id} revoked");
        self.emit("token.revoked", message, at);
        Ok(CommandResult::Nothing)
    }

    /// Removes the tokens that were created before the entry `index`. Returns their number.
    pub(super) fn remove_tokens_before(&mut self, index: u64) -> usize {
        let ids: Vec<u64> = self
            .tokens
            .keys()
            .copied()
            .filter(|id| *id < index)
            .collect();
        for &id in &ids {
            self.tokens.remove(&id);
            self.mark_dirty(Key::Token(id));
        }
        ids.len()
    }

    /// Id of the token with which a worker may join, if the token is valid.
    pub fn check_worker_token(&self, hash: Option<&str>, at: EntryContext) -> Result<u64, Refused> {
        let Some(hash) = hash else {
            let make = create_token_hint(TokenRole::Worker);
            let message = format!("a worker that is not a member yet needs a token: {make}");
            return refuse(Refusal::Forbidden, message);
        };
        self.valid_token(hash, TokenRole::Worker, at.time_ms)
    }

    /// Id of the token with this hash, if it is valid for `role` at that time.
    fn valid_token(&self, hash: &str, role: TokenRole, time_ms: u64) -> Result<u64, Refused> {
        let make = create_token_hint(role);
        let message = match self.tokens.iter().find(|(_, token)| token.hash == hash) {
            None => format!("the token is unknown, expired or revoked: {make}"),
            Some((id, token)) if token.role != role => {
                format!("token {id} is for {}s: {make}", token.role)
            }
            Some((id, token)) if token.expires_ms <= time_ms => {
                format!("token {id} has expired: {make}")
            }
            Some((&id, _)) => return Ok(id),
        };
        refuse(Refusal::Forbidden, message)
    }

    /// The token with this text, which may have expired.
    pub fn token_by_text(&self, text: &str) -> Option<&Token> {
        let hash = crate::token_hash(text);
        self.tokens.values().find(|token| token.hash == hash)
    }

    /// Id of the token with which a new worker may join at that time.
    pub fn may_join_worker(&self, hash: &str, time_ms: u64) -> Result<u64, Refused> {
        self.valid_token(hash, TokenRole::Worker, time_ms)
    }

    /// Id of the token that has already admitted this manager, if the token still exists.
    pub fn admission(&self, hash: &str, name: &str, incarnation: Incarnation) -> Option<u64> {
        let named = self.tokens.iter().find(|(_, token)| token.hash == hash);
        let (&id, token) = named?;
        let mut admitted = token.admitted.iter();
        let is_in =
            admitted.any(|admitted| admitted.name == name && admitted.incarnation == incarnation);
        is_in.then_some(id)
    }

    /// Id of the token with which a new manager may join at that time.
    pub fn may_join(
        &self,
        name: &str,
        incarnation: Incarnation,
        hash: &str,
        time_ms: u64,
    ) -> Result<u64, Refused> {
        if name.is_empty() || name.len() > NAME_LEN_MAX || incarnation == Incarnation::default() {
            let message = format!(
                "a joining manager needs a name of 1 to {NAME_LEN_MAX} bytes and its own data directory"
            );
            return refuse(Refusal::Invalid, message);
        }
        let id = self.valid_token(hash, TokenRole::Manager, time_ms)?;
        let removed = self.tokens.get(&id).map(|token| &token.removed);
        if removed.is_some_and(|removed| removed.iter().any(|removed| removed == name)) {
            let message = format!(
                "manager {name} was removed after token {id} was created: to let it join again, {}",
                create_token_hint(TokenRole::Manager)
            );
            return refuse(Refusal::Forbidden, message);
        }
        Ok(id)
    }

    /// The last member named `name` was removed. Existing tokens no longer
    /// admit a manager of this name: its start command may still contain one, and if the machine
    /// loses its data directory it must not come back as a new member.
    pub fn manager_removed(&mut self, name: &str) {
        let tokens = self.tokens.iter();
        let tokens = tokens.filter(|(_, token)| token.role == TokenRole::Manager);
        for id in tokens.map(|(&id, _)| id).collect::<Vec<_>>() {
            let Some(token) = self.tokens.get_mut(&id) else {
                continue;
            };
            token.removed.retain(|removed| removed != name);
            token.removed.push(name.to_owned());
            if token.removed.len() > REMOVED_MAX {
                token.removed.remove(0);
            }
            token.admitted.retain(|admitted| admitted.name != name);
            self.mark_dirty(Key::Token(id));
        }
    }

    pub(super) fn admit_manager(
        &mut self,
        name: &str,
        incarnation: Incarnation,
        hash: &str,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let id = self.may_join(name, incarnation, hash, at.time_ms)?;
        let known = self.admission(hash, name, incarnation).is_some();
        let expires_ms = self.tokens.get(&id).map_or(0, |token| token.expires_ms);
        if known {
            return Ok(CommandResult::Token { id, expires_ms });
        }
        self.count_token_use(id);
        if let Some(token) = self.tokens.get_mut(&id) {
            let name = name.to_owned();
            token.admitted.push(Admission { name, incarnation });
            if token.admitted.len() > ADMITTED_MAX {
                token.admitted.remove(0);
            }
        }
        let message = format!("manager {name} admitted with token {id}: it joins as a learner");
        self.emit("manager.joined", message, at);
        Ok(CommandResult::Token { id, expires_ms })
    }

    /// Counts a node that joined with the token.
    pub fn count_token_use(&mut self, id: u64) {
        if let Some(token) = self.tokens.get_mut(&id) {
            token.used += 1;
            self.mark_dirty(Key::Token(id));
        }
    }
}

/// How to get a valid token.
fn create_token_hint(role: TokenRole) -> &'static str {
    match role {
        TokenRole::Worker => "create one with `cluster token` and start the worker with it",
        TokenRole::Manager => {
            "create one with `cluster token create --role manager` and start the manager with it"
        }
    }
}
