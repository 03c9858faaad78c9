//! Who may connect, and what they may do. The crate has no state of its own: records of CAs
//! and API keys are values for the replicated state; time and random numbers are
//! arguments. The crate `tls` has the connections.
//!
//! Reading order: [`name`], who there is; [`certificate`] and [`ca`], how they prove it;
//! [`trust`], what a node believes; [`request`], how a node gets a certificate; [`credentials`],
//! what it keeps (on disk: [`credentials_file`]); [`token`], how it joins.
//! Then [`permissions`], [`api_key`], [`signed_token`] and [`admin_key`].
//!
//! ```text
//!  founding: CertificateAuthority::new ─▶ CaRecord (key encrypted with the data key) ─▶ log
//!  joining:  JoinToken ─▶ connect(Expected::Ca) ─▶ SigningRequest ─▶ issue
//!  then:     Credentials ─▶ Tls::install ─▶ accept / connect ─▶ Peer ─▶ Grants::check
//! ```
//!
//! # Rules
//!
//! - A private key never leaves the machine that made it.
//! - An expired certificate of a node that was not removed still allows Raft between managers and
//!   its own renewal. So a cluster that was switched off for a year comes back without help.
//! - Removal, not expiry, ends a node. Expiry ends people's certificates.
//! - What a certificate proves is an identity. Grants are looked up in the replicated state, so
//!   they can be taken away at once. A person's certificate or signed token names one secret of an
//!   API key ([`api_key::SecretId`]), and is accepted only while this secret is.

pub mod admin_key;
pub mod api_key;
pub mod ca;
pub mod certificate;
pub mod credentials;
pub mod credentials_file;
pub mod key;
pub mod name;
pub mod permissions;
pub mod request;
pub mod scram;
pub mod signed_token;
pub mod stack_scope;
pub mod token;
pub mod trust;

pub use api_key::ApiKey;
pub use ca::{CaRecord, CertificateAuthority};
pub use certificate::{Certificate, Serial};
pub use credentials::Credentials;
pub use key::{Fingerprint, PrivateKey};
pub use name::{Identity, Subject, UserName};
pub use permissions::{Grant, Grants, MissingPermission, Needed};
pub use request::SigningRequest;
pub use token::JoinToken;
pub use trust::{Peer, Rejection, TrustBundle};
