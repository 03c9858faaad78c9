//! The credentials of a machine. It joins with an invitation, and does not keep it. A manager then
//! has its own certificate, with which it creates the API key for its context.

use super::record::{self, Record};
use access::{TokenRole, token_hash};
use api_types::Call;
use api_types::access::ApiKeyRequest;
use api_types::operations::{CreateApiKey, CreateToken, ShowCluster};
use api_types::tokens::TokenRequest;
use base::config::TokenText;
use cli::Error;
use client::remote::Remote;
use identity::token::Invitation;
use identity::{Credentials, Fingerprint, Grants, JoinToken, Subject, admin_key, credentials_file};
use std::io;
use std::os::unix::fs::{MetadataExt, chown};

/// Lifetime of the token and the admin key of one attempt, milliseconds.
const SETUP_TTL_MS: u64 = 15 * 60_000;
/// Replaces a token after its use: the node's settings still name the file.
const USED_TOKEN: &str = "swt-used";

/// A bearer credential, and the CA of the managers that may see it.
pub(super) struct Login {
    pub(super) key: TokenText,
    pub(super) authority: Option<Fingerprint>,
}

impl Login {
    pub(super) fn with_token(token: &JoinToken) -> Self {
        Login {
            key: TokenText(token.reveal().to_string()),
            authority: token.authority(),
        }
    }

    /// An admin key from the data directory of this machine's manager.
    pub(super) fn as_admin(record: &Record, now_ms: u64) -> Result<Self, Error> {
        Login::as_admin_until(record, now_ms + SETUP_TTL_MS)
    }

    pub(super) fn as_admin_until(record: &Record, expires_ms: u64) -> Result<Self, Error> {
        let own = load(TokenRole::Manager, record)?;
        Ok(Login {
            key: TokenText(admin_key::create(&own, expires_ms).to_string()),
            authority: Some(own.trust().root.fingerprint()),
        })
    }
}

/// Asks `remote` only about a new invitation of an unknown CA, which may follow a rotation.
pub(super) async fn check_same_cluster(
    record: &Record,
    invitation: &Invitation,
    remote: &Remote,
) -> Result<(), Error> {
    if invitation.authority.to_string() == record.authority
        || token_hash(&invitation.worker.reveal()) == record.token_hash
    {
        return Ok(());
    }
    let (cluster, _) = remote.call(Call::<ShowCluster>::new()).await?;
    let belongs =
        |role| load(role, record).is_ok_and(|own| own.identity().cluster == cluster.cluster_id);
    if belongs(TokenRole::Worker) || belongs(TokenRole::Manager) {
        return Ok(());
    }
    let message = "this machine has joined another cluster";
    let hint = format!(
        "run `seaworthy join` without arguments to restart it; to start over, stop it and move {} \
         away",
        record.dir.display()
    );
    Err(Error::usage(message, hint))
}

/// Refuses a new invitation on a removed manager, whose data directory can never rejoin.
pub(super) async fn check_still_member(
    record: &Record,
    invitation: &Invitation,
    remote: &Remote,
) -> Result<(), Error> {
    let is_new = token_hash(&invitation.worker.reveal()) != record.token_hash;
    let own = load(TokenRole::Manager, record).map(|own| own.identity().subject.clone());
    let (true, Ok(Subject::Manager(id))) = (is_new, own) else {
        return Ok(());
    };
    // Without a response, the cluster may be waiting for this very manager.
    let members = super::membership::members(remote).await.ok();
    if members.is_none_or(|members| members.iter().any(|member| member.id == id)) {
        return Ok(());
    }
    let hint = format!(
        "move only {} away, which keeps the volumes, and run this command again",
        record.node_dir(TokenRole::Manager).display()
    );
    Err(Error::usage(
        "this machine's manager was removed from the cluster",
        hint,
    ))
}

/// Fails while a manager that has lost its log still has the certificate of the former member.
pub(super) fn check_renewed(record: &Record) -> Result<(), Error> {
    let own = load(TokenRole::Manager, record)?;
    let file = record.manager_identity();
    let member = file
        .filter(|file| file.lost().is_none())
        .and_then(|file| file.member());
    match member {
        Some(member) if own.identity().subject == Subject::Manager(member.id) => Ok(()),
        _ => Err(Error::local("the cluster has not admitted it yet", "")),
    }
}

/// Gives the worker the token of an invitation, unless it has already joined with that one.
pub(super) fn offer_worker_token(record: &mut Record, token: &JoinToken) -> Result<(), Error> {
    let text = token.reveal();
    let hash = token_hash(&text);
    if record.is_complete && record.token_hash == hash {
        return Ok(());
    }
    record.token_hash = hash;
    record::write(&record.token_file(TokenRole::Worker), &text)
}

/// With a token on its disk, a removed machine could join again under another name.
pub(super) fn erase_tokens(record: &Record) -> Result<(), Error> {
    for role in [TokenRole::Manager, TokenRole::Worker] {
        let path = record.token_file(role);
        if let Ok(metadata) = path.metadata() {
            record::write(&path, USED_TOKEN)?;
            // With systemd, the manager has its own user.
            if !path.metadata().is_ok_and(|new| new.uid() == metadata.uid()) {
                chown(&path, Some(metadata.uid()), None)
                    .map_err(|error| record::file_error(&path, error))?;
            }
        }
    }
    Ok(())
}

/// Creates the token for the worker of the first machine.
pub(super) async fn create_worker_token(record: &Record, remote: &Remote) -> Result<(), Error> {
    let (role, ttl_ms) = (TokenRole::Worker, Some(SETUP_TTL_MS));
    let call = Call::<CreateToken>::new().body(&TokenRequest { role, ttl_ms });
    let (made, _) = remote.call(call).await?;
    record::write(&record.token_file(role), &made.token)
}

/// Creates an admin API key that is revoked when this machine's manager is removed.
pub(super) async fn create_machine_key(record: &Record, remote: &Remote) -> Result<String, Error> {
    let own = load(TokenRole::Manager, record)?;
    let request = ApiKeyRequest {
        user: record.name.clone(),
        grants: Grants::all().iter().map(ToString::to_string).collect(),
        ttl_ms: None,
        member: match own.identity().subject {
            Subject::Manager(id) => Some(id),
            _ => None,
        },
    };
    let call = Call::<CreateApiKey>::new().body(&request);
    Ok(remote.call(call).await?.0.key)
}

pub(super) fn load(role: TokenRole, record: &Record) -> Result<Credentials, Error> {
    let path = record.node_dir(role).join(credentials_file::NAME);
    let file = std::fs::read(&path).map_err(|error| record::file_error(&path, error))?;
    Credentials::from_pem(&file)
        .map_err(|error| record::file_error(&path, io::Error::other(error.to_string())))
}
