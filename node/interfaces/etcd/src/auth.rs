//! The service `Auth`, as far as this cluster has the same: a user is an API key, whose id is the
//! name and whose text is the password.

use crate::messages::{
    AnyRequest, AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, HeaderResponse,
};
use crate::status::{AUTH_FAILED, AUTH_NOT_ENABLED, Status, USER_EMPTY};
use crate::{Call, Node};
use identity::{admin_key, api_key};
use rt::serve::Connection;

/// The user name for admin keys (`seaworthy api-key admin`).
const ADMIN: &str = "root";
const USERS: &str = "etcdserver: users are API keys here: use `seaworthy api-key`";
const ROLES: &str =
    "etcdserver: roles belong to API keys here: use `seaworthy api-key create --grant`";
const SWITCH: &str = "etcdserver: use `seaworthy cluster auth`";

/// Checks name and password. The token for further calls is the key itself, so it works on every
/// manager, until the key ends.
pub(crate) fn authenticate(
    node: &Node,
    client: &Connection,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    if !node.requires_auth(client) {
        return Err(AUTH_NOT_ENABLED);
    }
    if request.name.is_empty() {
        return Err(USER_EMPTY);
    }
    let text = request.password;
    let name = if text.starts_with(admin_key::PREFIX) {
        Some(ADMIN)
    } else {
        api_key::id_of(&text)
    };
    if name != Some(&request.name) || node.handle.grants_of(&text).is_none() {
        return Err(AUTH_FAILED);
    }
    Ok(AuthenticateResponse {
        header: None,
        token: text,
    })
}

pub(crate) fn status(call: &Call, _: AnyRequest) -> Result<AuthStatusResponse, Status> {
    Ok(AuthStatusResponse {
        header: call.current_header(),
        enabled: call.node.requires_auth(&call.client) && call.credential.tenant().is_none(),
    })
}

/// The other calls of the service. `Auth/UserList`, for example, has the method `UserList`.
pub(crate) fn other(method: &str) -> Result<HeaderResponse, Status> {
    Err(Status::unimplemented(match method {
        "AuthEnable" | "AuthDisable" => SWITCH,
        _ if method.starts_with("Role") => ROLES,
        _ => USERS,
    }))
}
