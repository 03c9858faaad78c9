//! Access control lists.

use crate::wire::messages;

messages! {
    DescribeAclsRequest {
        resource_type_filter: i8,
        resource_name_filter: Option<String>,
        pattern_type_filter: i8 [1..],
        principal_filter: Option<String>,
        host_filter: Option<String>,
        operation: i8,
        permission_type: i8,
    }

    DescribeAclsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        resources: Vec<AclResource>,
    }

    AclResource {
        resource_type: i8,
        resource_name: String,
        pattern_type: i8 [1..],
        acls: Vec<Acl>,
    }

    Acl {
        principal: String,
        host: String,
        operation: i8,
        permission_type: i8,
    }

    CreateAclsRequest {
        creations: Vec<NewAcl>,
    }

    NewAcl {
        resource_type: i8,
        resource_name: String,
        resource_pattern_type: i8 [1..],
        principal: String,
        host: String,
        operation: i8,
        permission_type: i8,
    }

    CreateAclsResponse {
        throttle_time_ms: i32,
        results: Vec<CreatedAcl>,
    }

    CreatedAcl {
        error_code: i16,
        error_message: Option<String>,
    }

    DeleteAclsRequest {
        filters: Vec<DescribeAclsRequest>,
    }

    DeleteAclsResponse {
        throttle_time_ms: i32,
        filter_results: Vec<DeletedAcls>,
    }

    DeletedAcls {
        error_code: i16,
        error_message: Option<String>,
        matching_acls: Vec<DeletedAcl>,
    }

    DeletedAcl {
        error_code: i16,
        error_message: Option<String>,
        resource_type: i8,
        resource_name: String,
        pattern_type: i8 [1..],
        principal: String,
        host: String,
        operation: i8,
        permission_type: i8,
    }
}
