//! Read-only directories that this checkout lacks, such as certificates that are not in Git. Their
//! services keep the copies that they have.

use api_types::services::ServiceInfo;
use compose::project::Stack;
use service::Spec;
use service::container::is_below;

pub(super) fn keep_copies(stack: &Stack, existing: &[ServiceInfo], specs: &mut [Spec]) {
    for dir in &stack.missing_dirs {
        let old = existing.iter().find(|old| old.name == dir.service);
        let new = specs.iter_mut().find(|spec| spec.name == dir.service);
        if let Some((old, new)) = old.zip(new) {
            keep_copy(&dir.target, &old.spec, new);
        }
    }
}

/// A copy is an archive, or a directory of secrets.
fn keep_copy(target: &str, old: &Spec, new: &mut Spec) {
    let mut archives = old.container.archives.iter();
    let archive = archives.find(|it| it.target == target && old.volume_for(it).is_none());
    let has_secrets = old.container.secret_dirs.iter().any(|dir| dir == target);
    if archive.is_none() && !has_secrets {
        return;
    }

    let container = &mut new.container;
    container.archives.retain(|it| it.target != target);
    container.secret_dirs.retain(|dir| dir != target);
    container.archives.extend(archive.cloned());
    if has_secrets {
        container.secret_dirs.push(target.to_owned());
        for file in old.secrets.iter().filter(|it| is_below(&it.target, target)) {
            if new.secrets.iter().all(|own| own.target != file.target) {
                new.secrets.push(file.clone());
            }
        }
    }

    // Another order would be a reason for new tasks.
    sort_as(&mut container.archives, &old.container.archives, |it| {
        &it.target
    });
    sort_as(
        &mut container.secret_dirs,
        &old.container.secret_dirs,
        |dir| dir,
    );
    sort_as(&mut new.secrets, &old.secrets, |it| &it.target);
}

fn sort_as<T>(items: &mut [T], model: &[T], key: fn(&T) -> &String) {
    items.sort_by_key(|item| model.iter().position(|other| key(other) == key(item)));
}
