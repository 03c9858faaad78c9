//! `kv import`: the keys and leases of an etcd become those of a cluster without keys.
//!
//! They are staged and installed as the full copy of a standby is, so no reader sees a part of
//! them. From the start to the end, keys cannot be written, and leases do not expire. Each action
//! may be repeated, and a new start drops what an interrupted import has staged.

use super::messages::{CopiedKey, KeyBatch, LeaseTtl, Phase, SiteMeta};
use crate::batch::{Abort, Batch, CommandContext, refuse};
use crate::change::invalid;
use crate::command::KeyValue;
use crate::record::encode;
use crate::{KEY_BYTES_MAX, VALUE_BYTES_MAX, keys};
use base::error::Refusal;
use bytes::Bytes;
use prost::Message;

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ImportMeta {
    /// The index of the entry that has started it.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Number of staged keys.
    #[prost(uint32, tag = "2")]
    pub keys: u32,
    #[prost(bool, tag = "3")]
    pub is_complete: bool,
}

/// The command.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Import {
    #[prost(enumeration = "ImportAction", tag = "1")]
    pub action: i32,
    /// [`ImportMeta::id`], to stage and to install.
    #[prost(uint64, tag = "2")]
    pub id: u64,
    #[prost(message, required, tag = "3")]
    pub page: ImportPage,
    /// To install: the revision of etcd.
    #[prost(uint64, tag = "4")]
    pub revision: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
pub enum ImportAction {
    /// Changes nothing itself, but each entry does some local work. Refused with
    /// [`Refusal::Precondition`] until that is done.
    Continue = 0,
    Start = 1,
    Stage = 2,
    Install = 3,
    Cancel = 4,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct ImportPage {
    /// Ascending, and after those of earlier pages.
    #[prost(message, repeated, tag = "1")]
    pub keys: Vec<KeyValue>,
    #[prost(message, repeated, tag = "2")]
    pub leases: Vec<LeaseTtl>,
}

impl ImportPage {
    /// Maximum number of keys and leases together.
    pub const LEN_MAX: usize = 2_000;

    pub fn to_bytes(&self) -> Bytes {
        encode(self)
    }

    /// None if it is malformed.
    pub fn from_bytes(bytes: Bytes) -> Option<Self> {
        Self::decode(bytes).ok().filter(Self::is_well_formed)
    }

    fn is_well_formed(&self) -> bool {
        let is_key = |kv: &KeyValue| {
            (1..=KEY_BYTES_MAX).contains(&kv.key.len())
                && kv.value.len() <= VALUE_BYTES_MAX
                && (1..=kv.mod_revision).contains(&kv.create_revision)
                && (1..1 << 62).contains(&kv.version)
        };
        self.keys.len() + self.leases.len() <= Self::LEN_MAX
            && self.keys.is_sorted_by(|a, b| a.key < b.key)
            && self.keys.iter().all(is_key)
            && self.leases.iter().all(|lease| lease.id != 0)
    }
}

impl SiteMeta {
    pub fn is_importing(&self) -> bool {
        self.import.is_some_and(|import| !import.is_complete)
    }
}

impl Batch<'_, '_> {
    pub fn import(&mut self, context: &CommandContext, command: &Import) -> Result<(), Abort> {
        let site = self.meta.site.clone().unwrap_or_default();
        let conflict = |message: &str| Err(refuse(Refusal::Conflict, message));
        if site.version != 0 || site.follows {
            return conflict("this cluster is paired with another site: import before pairing");
        }
        let own = site.import.filter(|import| import.id == command.id);
        match (command.action(), site.phase(), own) {
            (ImportAction::Continue, Phase::Idle | Phase::Copying, _) => Ok(()),
            (ImportAction::Continue, _, _) => {
                Err(refuse(Refusal::Precondition, "the import has pending work"))
            }
            (ImportAction::Start | ImportAction::Cancel, Phase::Clearing | Phase::Moving, _) => {
                conflict("an import is being installed: run `seaworthy kv import` to complete it")
            }
            (ImportAction::Start, _, _) if self.meta.keys > 0 => conflict(match site.import {
                Some(_) => "an earlier import is complete, and this cluster has keys",
                None => "this cluster has keys: import into a new one, or delete them",
            }),
            (ImportAction::Start, _, _) => {
                self.site_meta().import = Some(ImportMeta {
                    id: context.index,
                    ..ImportMeta::default()
                });
                Ok(self.discard_staged(true)?)
            }
            (ImportAction::Cancel, _, _) if !site.is_importing() => {
                conflict("no import is in progress")
            }
            (ImportAction::Cancel, _, _) => {
                // Its leases have no keys, and expire.
                self.site_meta().import = None;
                Ok(self.discard_staged(false)?)
            }
            (ImportAction::Stage, Phase::Copying, Some(own)) => self.stage(own, &command.page),
            (ImportAction::Install, Phase::Copying, Some(_)) => {
                let last = KeyBatch {
                    from: self.meta.cursor(),
                    // No revision of this cluster may come again either.
                    revision: command.revision.max(self.meta.revision + 1),
                    ends_copy: true,
                    ..KeyBatch::default()
                };
                self.follow_keys(context, &last)
            }
            (ImportAction::Install, Phase::Clearing | Phase::Moving | Phase::Idle, Some(_)) => {
                Ok(())
            }
            (ImportAction::Stage | ImportAction::Install, _, _) => {
                conflict("this import has finished or was replaced by another")
            }
        }
    }

    fn stage(&mut self, mut import: ImportMeta, page: &ImportPage) -> Result<(), Abort> {
        if !page.is_well_formed() || import.keys > u32::MAX / 2 {
            return Err(invalid("the page of the import is malformed"));
        }
        for lease in &page.leases {
            self.put_lease(*lease)?;
        }
        for kv in &page.keys {
            let site = self.site_meta();
            if kv.key <= site.copied_key {
                continue; // The page is repeated.
            }
            site.copied_key = kv.key.clone();
            site.copy_revision = site.copy_revision.max(kv.mod_revision);
            // etcd does not tell the order within a revision. Any distinct numbers will do.
            let copied = CopiedKey {
                kv: kv.clone(),
                sub: import.keys,
            };
            self.set_record(keys::staged(&kv.key), Some(encode(&copied)))?;
            import.keys += 1;
        }
        self.site_meta().import = Some(import);
        Ok(())
    }
}
