//! Serde functions for shared values (`Arc`). The JSON is written by programs, so unknown fields of
//! newer versions are ignored.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::sync::Arc;

pub fn serialize<T: Serialize, S: Serializer>(of: &Arc<T>, to: S) -> Result<S::Ok, S::Error> {
    T::serialize(of, to)
}

pub fn deserialize<'de, T, D>(from: D) -> Result<Arc<T>, D::Error>
where
    T: Deserialize<'de>,
    D: Deserializer<'de>,
{
    base::tolerant::read(from).map(Arc::new)
}
