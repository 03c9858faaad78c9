//! Restores a point as an isolated copy of its stack, and gives such a copy further secrets.

use super::check_dry_run;
use super::restore::{check_permissions, conflict, new_secrets};
use crate::access::{self, caller};
use crate::server::request::{ApiRequest, invalid};
use crate::services::check::check_writable;
use api_types::params::STACK;
use api_types::stacks::{RestoreSubmitted, StackRestoreRequest};
use base::error::{Code, Error};
use fleet::Command;
use fleet::stack::plan;
use fleet::stack::recovery::RecoveryChange;
use manager::dry_run::refusal_error;
use service::isolation::Isolation;
use service::restore::PointInfo;

/// The caller needs the permissions to apply the point's release, on both stacks.
pub(super) async fn restore(
    call: &ApiRequest,
    name: &str,
    point: PointInfo,
    request: &StackRestoreRequest,
) -> Result<RestoreSubmitted, Error> {
    let source = call.required(&STACK);
    service::check::name("the name of the copy", name).map_err(invalid)?;
    let cluster = call.newest_cluster().await?;
    access::check_whole_stack(call, &cluster, name)?;
    cluster.fleet.check_new_copy(name).map_err(refusal_error)?;

    let handle = &call.api.handle;
    let reader = handle.point_reader()?;
    let reading = reader.preview_copy(handle.clone(), source.clone(), point.id, name.to_owned());
    let preview = reading.await.map_err(conflict)?;

    let isolation = Isolation {
        source: &source,
        copy: name,
        has_egress: request.with_egress,
    };
    let isolated = isolation.services(&preview.services);
    let new_secrets = new_secrets(&preview);

    // Reading the storage may have taken a while.
    let cluster = call.newest_cluster().await?;
    let now_ms = call.api.clock.wall_ms().max(cluster.newest_ms());
    check_writable(&cluster, now_ms).map_err(refusal_error)?;
    check_permissions(call, &cluster, &source, preview.services, &[])?;
    check_permissions(
        call,
        &cluster,
        name,
        isolated.services.clone(),
        &new_secrets,
    )?;
    let volumes = preview.volumes.iter().map(|shape| &shape.name);
    access::check_restored_volumes(call, &cluster, name, volumes)?;
    let plan = plan::restore(&cluster.fleet, name, point.id, &isolated.services);
    check_dry_run(&cluster, &plan.submission, &new_secrets, now_ms)?;

    let mut effects = preview.effects;
    for (service, reason) in isolated.left_out {
        effects.push(format!("service {service} does NOT run, because {reason}"));
    }

    let submit = Command::StackRecovery {
        name: name.to_owned(),
        change: Box::new(RecoveryChange::SubmitCopy {
            source: source.clone(),
            point: point.id,
            user: Some(caller::user(call)).filter(|user| !user.is_empty()),
            has_egress: request.with_egress,
        }),
    };
    let place = if request.dry_run {
        None
    } else {
        Some(call.commit(submit).await?)
    };
    Ok(RestoreSubmitted {
        place,
        point,
        stops: Vec::new(),
        effects,
        changes: plan.changes,
        is_partly_restored: false,
        earlier_undo_point: None,
    })
}

/// Gives the copy `stack` the present values of the secrets `originals`, which no client can read.
pub(super) async fn copy_secrets(
    call: &ApiRequest,
    stack: &str,
    originals: &[String],
) -> Result<(), Error> {
    let cluster = call.newest_cluster().await?;
    let record = cluster.fleet.stacks.get(stack);
    let copy = record
        .filter(|it| !it.is_discarded())
        .and_then(|it| it.copy.as_ref());
    let Some(copy) = copy else {
        return Err(invalid("`copied_secrets` is only for an isolated copy"));
    };
    let isolation = Isolation::new(&copy.source, stack);

    let handle = access::handle_for(call);
    for original in originals {
        service::check::secret_name(original).map_err(invalid)?;
        let name = isolation.secret(original);
        if cluster.fleet.secrets.contains_key(&name) {
            continue;
        }

        access::check_secret_copy(call, &cluster, original, &name, stack)?;
        let Some((_, value)) = handle.open_secret(&cluster, original).await? else {
            let message = format!("there is no secret `{original}`");
            return Err(Error::new(Code::NotFound, message));
        };
        let writing = handle.put_secret_in(Some(stack), &name, &value, true, call.timeout());
        writing.await?;
    }
    Ok(())
}
