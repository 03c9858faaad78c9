//! The keys and leases of a built-in service, which its clients see as a whole etcd.
//!
//! Keys get the tenant's prefix on the way in, and lose it on the way out. So do lease ids: the
//! tenant sees the lower half, and the upper half has its service's id.

use crate::Call;
use crate::messages::*;
use bytes::Bytes;
use std::sync::Arc;
use tls::builtin::Tenant;

/// Without a tenant it changes nothing.
pub(crate) struct Namespace(Option<Arc<Tenant>>);

impl Call {
    pub(crate) fn namespace(&self) -> Namespace {
        Namespace(self.credential.tenant().cloned())
    }
}

impl Namespace {
    pub(crate) fn request<M: Translate>(&self, message: M) -> M {
        self.translate(message, true)
    }

    pub(crate) fn response<M: Translate>(&self, message: M) -> M {
        self.translate(message, false)
    }

    /// The tenant's leases add a number of 32 bits to this id, which itself is never granted.
    pub(crate) fn lease_base(&self) -> Option<i64> {
        Some(service::builtin::lease_base(self.0.as_ref()?.service).cast_signed())
    }

    /// The cluster's id for a client's. One beyond 32 bits becomes an id that does not exist.
    pub(crate) fn lease(&self, id: i64) -> i64 {
        match self.lease_base() {
            Some(base) if id != 0 => base + u32::try_from(id).map_or(0, i64::from),
            _ => id,
        }
    }

    /// The client's id for the cluster's. That of somebody else's lease stays as it is.
    pub(crate) fn client_lease(&self, id: i64) -> i64 {
        match self.lease_base() {
            Some(base) if self.owns_lease(id) => id - base,
            _ => id,
        }
    }

    pub(crate) fn owns_lease(&self, id: i64) -> bool {
        self.lease_base().is_none_or(|base| id >> 32 == base >> 32)
    }

    fn translate<M: Translate>(&self, mut message: M, is_request: bool) -> M {
        if let Some(tenant) = &self.0 {
            message.translate(&Mapping {
                namespace: self,
                prefix: tenant.prefix.as_bytes(),
                is_request,
            });
        }
        message
    }
}

pub(crate) struct Mapping<'a> {
    namespace: &'a Namespace,
    prefix: &'a [u8],
    is_request: bool,
}

impl Mapping<'_> {
    fn name(&self, name: &mut Bytes) {
        if self.is_request {
            *name = [self.prefix, &name[..]].concat().into();
        } else if name.starts_with(self.prefix) {
            *name = name.slice(self.prefix.len()..);
        }
    }

    /// An empty key stays invalid.
    fn key(&self, key: &mut Bytes) {
        if !key.is_empty() {
            self.name(key);
        }
    }

    /// For a watch, an empty key is the first one.
    fn start(&self, key: &mut Bytes) {
        if key.is_empty() {
            *key = Bytes::from_static(&[0]);
        }
        self.name(key);
    }

    /// A range without an end stops at the end of the namespace.
    fn end(&self, end: &mut Bytes) {
        match self.prefix.split_last() {
            Some((last, rest)) if end[..] == [0] => *end = [rest, &[last + 1][..]].concat().into(),
            _ => self.key(end),
        }
    }

    fn lease(&self, id: &mut i64) {
        *id = if self.is_request {
            self.namespace.lease(*id)
        } else {
            self.namespace.client_lease(*id)
        };
    }

    fn target(&self, target: &mut Option<TargetUnion>) {
        if let Some(TargetUnion::Lease(id)) = target {
            self.lease(id);
        }
    }

    fn keys(&self, keys: &mut [Bytes]) {
        keys.iter_mut().for_each(|key| self.key(key));
    }

    fn each<'m, M: Translate + 'm>(&self, messages: impl IntoIterator<Item = &'m mut M>) {
        for message in messages {
            message.translate(self);
        }
    }
}

pub(crate) trait Translate {
    fn translate(&mut self, mapping: &Mapping<'_>);
}

/// Each field names the method of [`Mapping`] that translates it.
macro_rules! fields {
    ($($message:ident { $($field:ident: $method:ident),* })*) => {$(
        impl Translate for $message {
            fn translate(&mut self, _mapping: &Mapping<'_>) {
                $(_mapping.$method(&mut self.$field);)*
            }
        }
    )*};
}

fields! {
    KeyValue { key: key, lease: lease }
    Event { kv: each, prev_kv: each }
    HeaderResponse {}
    RangeRequest { key: key, range_end: end }
    RangeResponse { kvs: each }
    PutRequest { key: key, lease: lease }
    PutResponse { prev_kv: each }
    DeleteRangeRequest { key: key, range_end: end }
    DeleteRangeResponse { prev_kvs: each }
    Compare { key: key, range_end: end, target_union: target }
    RequestOp { request: each }
    ResponseOp { response: each }
    TxnRequest { compare: each, success: each, failure: each }
    TxnResponse { responses: each }
    WatchCreateRequest { key: start, range_end: end }
    WatchResponse { events: each }
    LeaseTimeToLiveRequest {}
    LeaseTimeToLiveResponse { keys: keys }
    CampaignRequest { name: name, lease: lease }
    CampaignResponse { leader: each }
    LockResponse { key: key }
    UnlockRequest { key: key }
    LeaderKey { name: name, key: key, lease: lease }
    ProclaimRequest { leader: each }
    LeaderRequest { name: name }
    LeaderResponse { kv: each }
}

impl Translate for Operation {
    fn translate(&mut self, mapping: &Mapping<'_>) {
        match self {
            Operation::Range(request) => request.translate(mapping),
            Operation::Put(request) => request.translate(mapping),
            Operation::DeleteRange(request) => request.translate(mapping),
            Operation::Txn(request) => request.translate(mapping),
        }
    }
}

impl Translate for OperationResult {
    fn translate(&mut self, mapping: &Mapping<'_>) {
        match self {
            OperationResult::Range(response) => response.translate(mapping),
            OperationResult::Put(response) => response.translate(mapping),
            OperationResult::DeleteRange(response) => response.translate(mapping),
            OperationResult::Txn(response) => response.translate(mapping),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn namespace(service: u64) -> Namespace {
        Namespace(Some(Arc::new(Tenant {
            service: base::types::ServiceId(service),
            service_name: String::new(),
            peer: None,
            last_caller: Default::default(),
            user: String::new(),
            prefix: "p/".to_owned(),
            grants: Default::default(),
        })))
    }

    #[test]
    fn no_range_leaves_the_namespace() {
        for (key, end, expected) in [
            ("a", "", ["p/a", ""]),
            ("a", "b", ["p/a", "p/b"]),
            ("\0", "\0", ["p/\0", "p0"]),
            ("", "\0", ["p/\0", "p0"]),
        ] {
            let request = WatchCreateRequest {
                key: key.into(),
                range_end: end.into(),
                ..Default::default()
            };
            let request = namespace(1).request(request);
            assert!(
                identity::permissions::prefix_of_keys(&request.key, &request.range_end)
                    .starts_with(b"p/")
            );
            assert_eq!([request.key, request.range_end], expected.map(Bytes::from));
        }
    }

    #[test]
    fn leases_of_others_do_not_exist() {
        let (own, other) = (namespace(1), namespace(2));
        let base = own.lease_base().unwrap();
        let ids = [0, 7, other.lease(7), 1 << 32, -1];
        assert_eq!(ids.map(|id| own.lease(id)), [0, base + 7, base, base, base]);
        assert_eq!(ids.map(|id| Namespace(None).lease(id)), ids);
        assert!(!own.owns_lease(other.lease(7)) && !own.owns_lease(7));
    }

    #[test]
    fn a_client_sees_and_compares_the_lease_id_that_it_chose() {
        let own = namespace(1);
        let lease = own.lease(7);
        let stored = KeyValue {
            lease,
            ..Default::default()
        };
        assert_eq!(own.response(stored).lease, 7);
        let compare = own.request(Compare {
            target_union: Some(TargetUnion::Lease(7)),
            ..Default::default()
        });
        assert_eq!(compare.target_union, Some(TargetUnion::Lease(lease)));
    }
}
