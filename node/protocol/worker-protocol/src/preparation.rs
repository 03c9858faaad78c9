//! What a worker gets ready for tasks that it does not have yet.

use crate::assignment::{Assignment, Pull};
use crate::image_source::ImageSource;
use base::types::ServiceId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::status::Readiness;
use std::collections::BTreeSet;

/// Sent with each version of a worker's assignments, and replaces the previous list.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Preparations {
    pub requests: Vec<PreparationRequest>,
    /// Images to which the worker's services can return, each with the name of its registry secret.
    /// The worker keeps them, but does not pull them.
    pub retained_images: BTreeSet<(String, Option<String>)>,
    /// The same for older releases. The worker keeps these while it has disk space.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub released_images: BTreeSet<(String, Option<String>)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub image_sources: Vec<ImageSource>,
}

#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub struct PreparationId {
    pub service: ServiceId,
    pub version: u64,
    /// The slot whose task waits for this replacement. None: a standby copy of the image.
    pub slot: Option<u64>,
    /// Tells a repeated request from the earlier one, whose result may be outdated.
    pub requested_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PreparationRequest {
    pub id: PreparationId,
    /// What managers have recorded. The worker reports only a result that differs.
    pub readiness: Readiness,
    pub pull: Option<Pull>,
    /// For a replacement: the future task, whose secrets and mounts are checked. Its id is zero.
    pub task: Option<Assignment>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PreparationReport {
    pub id: PreparationId,
    pub readiness: Readiness,
}
