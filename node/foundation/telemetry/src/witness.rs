//! The metrics of a witness.

crate::page::table! {
    /// Leases that a primary got.
    LEASES_GRANTED: Counter "seaworthy_witness_leases_granted_total";
    /// Requests that got no lease, or an error.
    REQUESTS_REFUSED: Counter "seaworthy_witness_requests_refused_total";
    /// Reports of a standby.
    REPORTS: Counter "seaworthy_witness_reports_total";
    /// Connections without a valid request.
    CONNECTIONS_FAILED: Counter "seaworthy_witness_connections_failed_total";
    /// Pairings that this witness knows.
    PAIRINGS: Gauge "seaworthy_witness_pairings";
}
