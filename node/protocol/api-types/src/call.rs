//! Requests of operations, for any transport.

use crate::operation::{Operation, Request, Route};
use crate::params::{Param, ParamLocation, ParamValue};
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use std::fmt::Write as _;
use std::marker::PhantomData;

/// Everything except letters, digits and `-._~/`.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/');
const ESCAPED_IN_SEGMENT: &AsciiSet = &ESCAPED.add(b'/');

/// A request of the operation `O`.
pub struct Call<O> {
    parts: CallParts,
    _operation: PhantomData<fn() -> O>,
}

/// A request of any operation.
#[derive(Clone)]
pub struct CallParts {
    pub route: &'static Route,
    /// Path and query.
    pub target: String,
    pub headers: Vec<(&'static str, Bytes)>,
    pub body: Bytes,
}

impl<O> Clone for Call<O> {
    fn clone(&self) -> Self {
        Call {
            parts: self.parts.clone(),
            _operation: PhantomData,
        }
    }
}

impl<O: Operation> Default for Call<O> {
    fn default() -> Self {
        Call::new()
    }
}

impl<O: Operation> Call<O> {
    pub fn new() -> Self {
        let route = O::ID.route();
        Call {
            parts: CallParts {
                route,
                target: route.path.to_owned(),
                headers: Vec::new(),
                body: Bytes::new(),
            },
            _operation: PhantomData,
        }
    }

    /// Sets a parameter.
    pub fn with<T: ParamValue>(mut self, param: &Param<T>, value: impl Into<T>) -> Self {
        let (parts, info) = (&mut self.parts, &param.info);
        assert!(
            parts.route.has(info),
            "{} has no parameter {}",
            parts.route.name,
            info.name
        );
        let Some(value) = value.into().encode() else {
            return self;
        };
        match info.place {
            ParamLocation::Path => parts.fill(info.name, &value),
            ParamLocation::Query => parts.add_query(info.name, &value),
            ParamLocation::Header => parts.headers.push((info.name, value)),
            ParamLocation::ResponseHeader => {}
        }
        self
    }

    /// Sets a parameter if it has a value.
    pub fn with_some<T: ParamValue>(self, param: &Param<T>, value: Option<impl Into<T>>) -> Self {
        match value {
            Some(value) => self.with(param, value),
            None => self,
        }
    }

    pub fn body(mut self, value: &<O::Request as Request>::Value) -> Self {
        self.parts.body = O::Request::encode(value);
        self
    }

    /// The whole request. Every parameter of the path must be set.
    pub fn into_parts(self) -> CallParts {
        let (path, _) = self
            .parts
            .target
            .split_once('?')
            .unwrap_or((&self.parts.target, ""));
        assert!(!path.contains('{'), "{path} lacks a parameter");
        self.parts
    }
}

impl CallParts {
    /// Replaces `{name}` or `{*name}` in the path.
    fn fill(&mut self, name: &str, value: &[u8]) {
        let (rest, segment) = (format!("{{*{name}}}"), format!("{{{name}}}"));
        let (part, escaped) = if self.target.contains(&rest) {
            (rest, ESCAPED)
        } else {
            (segment, ESCAPED_IN_SEGMENT)
        };
        let value = percent_encode(value, escaped).to_string();
        self.target = self.target.replacen(&part, &value, 1);
    }

    /// Adds a parameter to the query.
    pub fn add_query(&mut self, name: &str, value: &[u8]) {
        let joint = if self.target.contains('?') { '&' } else { '?' };
        let value = percent_encode(value, ESCAPED);
        write!(self.target, "{joint}{name}={value}").expect("writing into a string");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::{GetRange, PutKey, ScaleService, ShowService};
    use crate::params::{KEY, KEYS_ONLY, LEASE, PREFIX, PREV, SERVICE};
    use crate::services::ScaleRequest;
    use base::types::LeaseId;

    #[test]
    fn parameters_are_encoded_into_their_places() {
        let call = Call::<PutKey>::new()
            .with(&LEASE, LeaseId(4))
            .with(&KEY, "a/b c?é{}")
            .with(&PREV, true)
            .body(&Bytes::from("v"));
        let parts = call.into_parts();
        assert_eq!(
            parts.target,
            "/v1/kv/a/b%20c%3F%C3%A9%7B%7D?lease=4&prev=true"
        );
        assert_eq!(parts.body, "v");
        let range = Call::<GetRange>::new()
            .with(&PREFIX, "x/y&z")
            .with(&KEYS_ONLY, false);
        assert_eq!(range.into_parts().target, "/v1/kv?prefix=x/y%26z");
        let scale = Call::<ScaleService>::new()
            .with(&SERVICE, "a/b")
            .body(&ScaleRequest { replicas: 3 });
        let parts = scale.into_parts();
        assert_eq!(parts.target, "/v1/services/a%2Fb/scale");
        assert_eq!(parts.body, r#"{"replicas":3}"#);
    }

    #[test]
    #[should_panic(expected = "lacks a parameter")]
    fn missing_path_parameter_is_a_bug() {
        Call::<ShowService>::new().into_parts();
    }
}
