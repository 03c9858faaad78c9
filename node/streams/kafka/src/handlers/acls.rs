//! Answers as a Kafka broker without an authorizer. Tools then go on without ACLs.

use crate::messages::acls::*;
use crate::request::Header;
use crate::server::Context;
use stream::ErrorCode;

const CODE: i16 = ErrorCode::SecurityDisabled as i16;
const MESSAGE: &str = "ACLs are not supported: use `seaworthy api-key`";

pub(crate) async fn describe(
    _: &Context,
    _: &Header,
    _: DescribeAclsRequest,
) -> DescribeAclsResponse {
    DescribeAclsResponse {
        error_code: CODE,
        error_message: Some(MESSAGE.to_owned()),
        ..DescribeAclsResponse::default()
    }
}

pub(crate) async fn create(
    _: &Context,
    _: &Header,
    request: CreateAclsRequest,
) -> CreateAclsResponse {
    let refused = CreatedAcl {
        error_code: CODE,
        error_message: Some(MESSAGE.to_owned()),
    };
    CreateAclsResponse {
        throttle_time_ms: 0,
        results: vec![refused; request.creations.len()],
    }
}

pub(crate) async fn delete(
    _: &Context,
    _: &Header,
    request: DeleteAclsRequest,
) -> DeleteAclsResponse {
    let refused = DeletedAcls {
        error_code: CODE,
        error_message: Some(MESSAGE.to_owned()),
        matching_acls: Vec::new(),
    };
    DeleteAclsResponse {
        throttle_time_ms: 0,
        filter_results: vec![refused; request.filters.len()],
    }
}
