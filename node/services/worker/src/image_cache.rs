//! Decides which images a worker keeps. Pure.

/// Why managers want a worker to keep an image. A greater need displaces a smaller one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// A service may fail over to this worker.
    Standby,
    /// A service may be rolled back to it.
    Rollback,
    /// A task on this worker runs it, or is about to.
    Current,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImageUse {
    /// As in the service's specification.
    pub image: String,
    /// The name of the service's registry secret.
    pub secret: Option<String>,
    pub need: Need,
}
