//! How a worker gets an image from another one, when the registry does not deliver it.

use base::types::{Incarnation, WorkerId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Takes a [`BlobRequest`] by `POST`, and returns a part of the blob.
pub const PATH: &str = "/v1/image-blobs";
/// The response header with the size of the whole blob.
pub const SIZE_HEADER: &str = "seaworthy-blob-size";
pub const PART_BYTES_MAX: u64 = 4 << 20;

/// A worker that probably has an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImageSource {
    pub holder: WorkerId,
    pub address: String,
    pub ticket: ImageTicket,
}

/// The managers' permission for one worker to read one image from one holder. It does not expire,
/// because the image never changes, and the reader could have kept it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImageTicket {
    pub reader: WorkerId,
    /// A reference with a digest.
    pub image: String,
    /// The name of the service's registry secret.
    pub secret: Option<String>,
    /// A hash of the other fields and the holder's incarnation, which other workers do not know.
    pub proof: String,
}

impl ImageTicket {
    pub fn new(reader: WorkerId, image: &str, secret: Option<&str>, holder: Incarnation) -> Self {
        let mut hasher = Sha256::new_with_prefix(holder.0.to_le_bytes());
        hasher.update(reader.0.to_le_bytes());
        for text in std::iter::once(image).chain(secret) {
            hasher.update(Sha256::digest(text));
        }
        // The second hash prevents length extension.
        let proof = base16ct::lower::encode_string(&Sha256::digest(hasher.finalize()));
        ImageTicket {
            reader,
            image: image.to_owned(),
            secret: secret.map(str::to_owned),
            proof,
        }
    }

    pub fn is_valid(&self, holder: Incarnation) -> bool {
        let expected = Self::new(self.reader, &self.image, self.secret.as_deref(), holder);
        // Hashed, so that the time of the comparison reveals no prefix.
        Sha256::digest(expected.proof) == Sha256::digest(&self.proof)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BlobRequest {
    pub ticket: ImageTicket,
    /// Of the image's index, manifest or configuration, or the diff id of one of its layers.
    /// Empty for the configuration.
    pub digest: String,
    pub offset: u64,
}

#[test]
fn a_ticket_is_valid_for_one_reader_image_secret_and_holder() {
    let ticket = ImageTicket::new(WorkerId(1), "a", None, Incarnation(7));
    assert!(ticket.is_valid(Incarnation(7)) && !ticket.is_valid(Incarnation(8)));
    for (reader, image, secret) in [(2, "a", None), (1, "b", None), (1, "a", Some("login"))] {
        let mut forged = ImageTicket::new(WorkerId(reader), image, secret, Incarnation(0));
        forged.proof.clone_from(&ticket.proof);
        assert!(!forged.is_valid(Incarnation(7)));
    }
}
