//! The metrics of a witness.

crate::page::table! {
    /// Leases granted to a primary.
    LEASES_GRANTED: Counter "seaworthy_witness_leases_granted_total";
    /// Requests that were denied a lease, or failed.
    REQUESTS_REFUSED: Counter "seaworthy_witness_requests_refused_total";
    /// Reports received from a standby.
    REPORTS: Counter "seaworthy_witness_reports_total";
    /// Connections without a valid request.
    CONNECTIONS_FAILED: Counter "seaworthy_witness_connections_failed_total";
    /// Site pairs known to this witness.
    PAIRINGS: Gauge "seaworthy_witness_pairings";
}
