//! Routes of `seaworthy kv import`.

use crate::server::request::{ApiRequest, invalid};
use api_types::header::WriteHeader;
use api_types::kv::KeyImportRequest;
use base::error::Error;
use kv::site::{Import, ImportAction, ImportPage};
use state::site::SiteStep;

pub(crate) async fn start(call: ApiRequest) -> Result<WriteHeader, Error> {
    commit(&call, ImportAction::Start, Import::default()).await
}

pub(crate) async fn cancel(call: ApiRequest) -> Result<WriteHeader, Error> {
    commit(&call, ImportAction::Cancel, Import::default()).await
}

pub(crate) async fn step(call: ApiRequest, body: KeyImportRequest) -> Result<WriteHeader, Error> {
    let mut import = Import {
        id: body.id,
        revision: body.revision.unwrap_or(0),
        ..Import::default()
    };
    let page = api_types::text::from_text("page", None, body.page_base64)?;
    let action = match (page, body.revision) {
        (None, None) => ImportAction::Continue,
        (None, Some(_)) => ImportAction::Install,
        (Some(_), Some(_)) => return Err(invalid("use only one of `page_base64` and `revision`")),
        (Some(page), None) => {
            let page = ImportPage::from_bytes(page);
            import.page =
                page.ok_or_else(|| invalid("the page is malformed, or a key too long"))?;
            ImportAction::Stage
        }
    };
    // Clients could not write such a key again.
    let limits = &call.api.options.limits;
    for kv in &import.page.keys {
        if kv.key.len() > limits.key_bytes_max || kv.value.len() > limits.value_bytes_max {
            let message = format!("the key {} or its value is too long", kv.key.escape_ascii());
            let hint = "raise `limits.key_bytes_max` or `limits.value_bytes_max` on all managers; or give up with `seaworthy kv import --cancel`";
            return Err(invalid(message).hint(hint));
        }
    }
    commit(&call, action, import).await
}

async fn commit(
    call: &ApiRequest,
    action: ImportAction,
    mut import: Import,
) -> Result<WriteHeader, Error> {
    import.set_action(action);
    crate::sites::commit(call, SiteStep::Import(Box::new(import))).await
}
