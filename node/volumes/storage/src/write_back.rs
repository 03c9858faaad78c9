//! The task of a replica that writes its image to the disk, and makes its checkpoints.
//!
//! All volumes apply their entries on one thread. If that thread did this work, the commits of
//! every volume would wait for it.

use crate::context::{Context, Replica};
use base::sync::lock;
use block_store::Error;
use std::sync::Arc;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) async fn run(context: Arc<Context>, replica: Arc<Replica>) {
    let mut chores = replica.chores.clone();
    while (chores.wait_for(|due| due.needs_write_back).await).is_ok() {
        // The monitor ends the process after a failed sync.
        if let Err(error) = write_back(&context, &replica).await {
            tracing::debug!(group = %replica.group, %error, "cannot write the image back");
            context.env.clock.sleep(RETRY_PAUSE).await;
        }
    }
}

async fn write_back(context: &Context, replica: &Replica) -> Result<(), Error> {
    let closed = |closed: rt::io_thread::Closed| Error::Retry(closed.to_string());
    let thread = &context.write_back_thread;

    let machine = Arc::clone(&replica.machine);
    let beginning = thread.run(move || lock(&machine).begin_write_back());
    let write_back = beginning.await.map_err(closed)??;

    let machine = Arc::clone(&replica.machine);
    let ending = thread.run(move || {
        write_back.run();
        lock(&machine).end_write_back()
    });
    ending.await.map_err(closed)?
}
