//! Keeps one stack from filling the conntrack table of the machine.
//!
//! With a full table, the kernel drops everybody's new connections, and the machine would be marked
//! unfit. So from half of its size on, closed connections are forgotten early, and a stack that has
//! more open ones than stay free cannot open further ones.

use crate::conntrack::Conntrack;
use crate::host::Host;
use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;

const COUNT: &str = "/proc/sys/net/netfilter/nf_conntrack_count";
const SIZE: &str = "/proc/sys/net/netfilter/nf_conntrack_max";

/// The addresses of the containers of each stack, or of each service without one.
pub(crate) type Tenants = BTreeMap<String, Vec<Ipv4Addr>>;

/// The entries of open connections, if the table is more than half full.
pub(crate) struct Usage {
    free: usize,
    by_client: BTreeMap<Ipv4Addr, usize>,
}

impl Usage {
    /// None while the table has room. Otherwise this also deletes the closed connections.
    pub(crate) async fn measure(host: &Host) -> io::Result<Option<Usage>> {
        let read = async |path: &str| host.read(path.into()).await.trim().parse().unwrap_or(0);
        let (count, size): (usize, usize) = (read(COUNT).await, read(SIZE).await);
        if size == 0 || count <= size / 2 {
            return Ok(None);
        }

        let sweep = || Conntrack::open()?.delete_closed();
        let by_client = host.on_thread(sweep).await?;
        let free = size.saturating_sub(read(COUNT).await);
        Ok(Some(Usage { free, by_client }))
    }

    /// Those of the `tenants` that hold more entries than stay free.
    pub(crate) fn over_share(&self, mut tenants: Tenants) -> Tenants {
        tenants.retain(|_, containers| {
            let held = containers.iter().filter_map(|own| self.by_client.get(own));
            held.sum::<usize>() > self.free
        });
        tenants
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_containers_of_a_stack_count_together() {
        let address = |last| Ipv4Addr::new(10, 212, 0, last);
        let usage = Usage {
            free: 100,
            by_client: [(address(2), 60), (address(3), 60), (address(4), 60)].into(),
        };
        let greedy = ("greedy".to_owned(), vec![address(2), address(3)]);
        let modest = ("modest".to_owned(), vec![address(4), address(5)]);

        let found = usage.over_share([greedy.clone(), modest].into());
        assert_eq!(found, [greedy].into());
    }
}
