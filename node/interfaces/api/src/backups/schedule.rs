//! Routes and health conditions of the backup schedule, which the crate `backup-schedule` runs.

use crate::cluster::conditions::rough;
use crate::server::request::{ApiRequest, invalid};
use crate::services::secrets::body;
use api_types::backup::{
    BackupLockAnswer, BackupLockRequest, BackupReport, BackupScheduleRequest, StorageCheckRequest,
    StorageChecked,
};
use api_types::conditions::{ConditionKind, HealthCondition};
use api_types::header::WriteHeader;
use base::error::{Code, Error};
use base::feature_level::V0_3;
use cluster_types::backup_schedule::{CREDENTIALS_SECRET, NotPruned};
use manager_api::backup::StorageCheck;
use secrets::Plaintext;
use state::cluster::BackupChange;
use state::{ClusterState, ControlCommand};

const VARIABLES_BYTES_MAX: usize = 16 << 10;
/// Total length of the texts in a report.
const REPORT_BYTES_MAX: usize = 128 << 10;

pub(crate) async fn set(call: ApiRequest) -> Result<WriteHeader, Error> {
    let BackupScheduleRequest {
        mut schedule,
        variables,
    } = body(&call)?;
    if schedule.keep != 0 || schedule.without_secrets {
        let error = invalid("a new schedule has neither `keep` nor `without_secrets`");
        return Err(error.hint("use the CLI of this version, or set `retention`"));
    }
    schedule.retention.get_or_insert_default();
    schedule.check().map_err(invalid)?;
    if variables.contains_key("AWS_SESSION_TOKEN") {
        let error =
            invalid("credentials with AWS_SESSION_TOKEN expire, and backups would then fail");
        return Err(
            error.hint("use an access key, or unset the variables to use the machines' role")
        );
    }
    let clear = Plaintext::new(serde_json::to_vec(&variables).expect("a map of strings is JSON"));
    if clear.len() > VARIABLES_BYTES_MAX {
        return Err(invalid("the variables of the storage exceed 16 KiB"));
    }
    let (cluster, handle) = (call.newest_cluster().await?, &call.api.handle);
    if handle.borrow_status().feature_level < V0_3 {
        let message = format!("a new schedule is encrypted, which needs feature level {V0_3}");
        let hint = "run `seaworthy cluster upgrade`; an existing schedule keeps running";
        return Err(Error::new(Code::Conflict, message).hint(hint));
    }
    if cluster.backup.recovery_key.is_none() {
        let message = "there is no recovery key, so backups could not be encrypted";
        let hint = "run `seaworthy backup key`, and keep its output outside the cluster";
        return Err(Error::new(Code::Conflict, message).hint(hint));
    }
    let has_credentials = !variables.is_empty();
    let check = StorageCheck {
        location: schedule.storage.clone(),
        variables,
        object: None,
    };
    handle.check_storage(check).await?;
    let credentials = if has_credentials {
        Some(handle.seal_secret(CREDENTIALS_SECRET, 1, &clear).await?)
    } else {
        None
    };
    let now_ms = call.api.clock.wall_ms();
    commit(
        &call,
        BackupChange::Set {
            schedule,
            credentials,
            now_ms,
        },
    )
    .await
}

pub(crate) async fn run(call: ApiRequest) -> Result<WriteHeader, Error> {
    commit(&call, BackupChange::Request).await
}

pub(crate) async fn remove(call: ApiRequest) -> Result<WriteHeader, Error> {
    commit(&call, BackupChange::Remove).await
}

pub(crate) async fn check_storage(call: ApiRequest) -> Result<StorageChecked, Error> {
    let request: StorageCheckRequest = body(&call)?;
    let check = StorageCheck {
        location: request.storage,
        variables: request.variables,
        object: Some(request.object),
    };
    call.api.handle.check_storage(check).await?;
    Ok(StorageChecked {
        node: call.api.options.name.clone(),
    })
}

pub(crate) async fn report(
    call: ApiRequest,
    mut report: BackupReport,
) -> Result<WriteHeader, Error> {
    // The command itself tells its user, and no later backup would clear the warning.
    report.not_pruned = None;
    let bytes: usize = report
        .volumes
        .iter()
        .chain(&report.error)
        .map(|text| text.len() + 8)
        .sum();
    if bytes + report.name.len() > REPORT_BYTES_MAX {
        return Err(invalid("the report exceeds 128 KiB"));
    }
    let now_ms = call.api.clock.wall_ms();
    commit(
        &call,
        BackupChange::End {
            run: None,
            report,
            now_ms,
        },
    )
    .await
}

pub(crate) async fn lock(
    call: ApiRequest,
    request: BackupLockRequest,
) -> Result<BackupLockAnswer, Error> {
    let change = BackupChange::Lock {
        holder: request.holder,
        step: request.step,
        now_ms: call.api.clock.wall_ms(),
    };
    let accepted = match commit(&call, change).await {
        Ok(_) => true,
        // Manual backups must work with a full log. No scheduled one runs then.
        Err(error) if error.code == Code::ReadOnly => true,
        Err(error) if error.code == Code::Conflict => false,
        Err(error) => return Err(error),
    };
    Ok(BackupLockAnswer { accepted })
}

pub(crate) fn conditions(cluster: &ClusterState, now_ms: u64) -> Vec<HealthCondition> {
    let (status, mut found) = (&cluster.backup_status, Vec::new());
    if let Some(age_ms) = status.age_ms(now_ms).filter(|_| status.is_overdue(now_ms)) {
        let message = format!(
            "no scheduled backup has succeeded for {}",
            rough(age_ms / 1_000)
        );
        found.push(ConditionKind::BackupOverdue.of("", message));
    }
    if status.primary_has_schedule && status.schedule.is_none() {
        let message = "this site has no backup schedule, and does not inherit the other site's";
        found.push(HealthCondition {
            next: "with a storage or prefix of its own: seaworthy backup schedule set".to_owned(),
            ..ConditionKind::BackupOverdue.of("", message)
        });
    }
    for (kind, results) in [("scheduled", &status.scheduled), ("manual", &status.manual)] {
        if let Some(failure) = &results.failure {
            let message = format!("{kind} backup failed: {}", failure.error);
            found.push(ConditionKind::BackupFailed.of(kind, message));
        }
    }
    if let Some(NotPruned::Failed(why)) = &status.scheduled.not_pruned {
        let message = format!("the scheduled backup was stored, but pruning failed: {why}");
        found.push(ConditionKind::BackupFailed.of("pruning", message));
    }
    if status.schedule.is_some() && cluster.backup.storage_key.is_none() {
        let next = match cluster.backup.recovery_key {
            Some(_) => "seaworthy cluster upgrade",
            None => "seaworthy backup key; after an upgrade, also: seaworthy cluster upgrade",
        };
        found.push(HealthCondition {
            next: next.to_owned(),
            ..ConditionKind::BackupUnencrypted.of("", "scheduled backups are not encrypted")
        });
    }
    found
}

async fn commit(call: &ApiRequest, change: BackupChange) -> Result<WriteHeader, Error> {
    call.commit(ControlCommand::from(change)).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn a_standby_warns_until_it_has_a_schedule_like_its_primary() {
        let mut cluster = ClusterState::default();
        assert!(conditions(&cluster, 0).is_empty());
        Arc::make_mut(&mut cluster.backup_status).primary_has_schedule = true;
        assert_eq!(conditions(&cluster, 0).len(), 1);
        Arc::make_mut(&mut cluster.backup_status).schedule = Some(Default::default());
        let kinds = Vec::from_iter(conditions(&cluster, 0).into_iter().map(|found| found.kind));
        assert_eq!(kinds, [ConditionKind::BackupUnencrypted.of("", "").kind]);
    }
}
