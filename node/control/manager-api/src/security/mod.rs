//! A manager's part in the cluster's security: secrets, certificates and authentication.
//!
//! Secrets and the CA's private key are replicated only as ciphertext, encrypted with the data key.
//!
//! Reading order: [`vault`], encryption and decryption with the data key; `put_secret`, storing a
//! secret; [`key_distribution`], how every manager gets the data key; [`certificates`], the CA and
//! this manager's certificates; `rotation`, replacing the data key and the CA; `authentication`,
//! the checks of API keys and client certificates; [`builtin`], connections to built-in services.

pub(crate) mod authentication;
pub mod builtin;
pub mod certificates;
pub mod key_distribution;
pub(crate) mod put_secret;
mod rotation;
pub mod storage_keys;
pub mod vault;
