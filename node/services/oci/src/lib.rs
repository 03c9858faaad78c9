//! Container images, as both the worker and the CLI read them.
//!
//! Reading order: [`image`], references, manifests and configurations; [`health`], the
//! `HEALTHCHECK`; [`image_config`], what a service takes from its image; [`saved_image`], the
//! output of `docker save`.
//!
//! The worker unpacks and runs images, and the crate `registry` downloads them.

pub mod health;
pub mod image;
pub mod image_config;
pub mod saved_image;

pub use image::{is_in_registry, is_tag, pin};

/// Why an image cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// Whether downloading the image again cannot help.
    pub is_permanent: bool,
    pub message: String,
}

fn permanent_error(message: impl Into<String>) -> Error {
    Error {
        is_permanent: true,
        message: message.into(),
    }
}

fn temporary_error(message: String) -> Error {
    Error {
        is_permanent: false,
        message,
    }
}
