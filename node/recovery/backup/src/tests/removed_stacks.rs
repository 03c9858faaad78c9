//! When the restore points of a stack expire altogether.

use super::World;
use crate::census::Census;
use crate::points::{self, Point};
use crate::prune::Plan;
use crate::volumes::{StoredVolume, VolumeSnapshot};
use crate::{Manifest, removal};
use base::types::{ClusterId, Index};
use cluster_types::retention::{DAY_MS, Retention};
use rt::storage::Storage;
use std::ops::RangeInclusive;

const CLUSTER: ClusterId = ClusterId(9);
const WITH_SHOP: Option<&[&str]> = Some(&["blog", "shop"]);
const WITHOUT_SHOP: Option<&[&str]> = Some(&["blog"]);

fn manifest(day: u64, index: u64) -> Manifest {
    Manifest {
        cluster: CLUSTER,
        index: Index(index),
        time_ms: day * DAY_MS,
        ..Manifest::default()
    }
}

impl World {
    fn shop(&self) -> Storage {
        points::storage_of(self.storage.clone(), "shop")
    }

    async fn take_points(&self, days: RangeInclusive<u64>) {
        for day in days {
            let mut point = manifest(day, day * 10);
            point.point = Some(Point::default());
            point.volumes.push(StoredVolume {
                snapshot: Some(VolumeSnapshot {
                    id: serde_json::from_value("0".repeat(64).into()).unwrap(),
                    added_bytes: 0,
                    image_bytes: None,
                    lost_blobs: 0,
                }),
                ..StoredVolume::new("data")
            });

            for name in point.needed_objects() {
                self.shop().put_bytes(&name, "claim".into()).await.unwrap();
            }
            points::store(&self.shop(), &point).await.unwrap();
        }
    }

    async fn store_backups(&self, days: RangeInclusive<u64>, stacks: Option<&[&str]>) {
        for day in days {
            let mut backup = manifest(day, day * 10 + 1);
            backup.stacks = stacks.map(|names| names.iter().map(|it| (*it).to_owned()).collect());
            points::store(&self.storage, &backup).await.unwrap();
        }
    }

    /// Returns the days of the points that stay. The pruner's clock is far ahead.
    async fn prune_shop(&self) -> Vec<u64> {
        let policy = Retention::default();
        let census = Census::read(&self.storage, CLUSTER).await.unwrap();
        let absence = census.absence("shop", &policy, u64::MAX);

        let shop = self.shop();
        let plan = Plan::new(&shop, CLUSTER, &policy, None, absence, u64::MAX);
        plan.await.unwrap().carry_out(&shop).await.unwrap();

        let left = points::list(&shop, CLUSTER).await.unwrap();
        left.iter().map(|point| point.time_ms / DAY_MS).collect()
    }
}

#[tokio::test]
async fn the_points_of_a_removed_stack_expire_with_the_backups_that_have_it() {
    let world = World::new();
    world.take_points(1..=5).await;
    world.store_backups(1..=20, WITH_SHOP).await;

    world.store_backups(21..=25, WITHOUT_SHOP).await;
    assert_eq!(world.prune_shop().await, [1, 2, 3, 4, 5]);

    // Its points had failed long before the removal, which can still be undone.
    world.store_backups(26..=45, WITHOUT_SHOP).await;
    assert_eq!(world.prune_shop().await, [3, 4, 5]);

    world.store_backups(46..=55, WITHOUT_SHOP).await;
    assert!(world.prune_shop().await.is_empty());
    assert!(world.shop().list().await.unwrap().is_empty());
}

#[tokio::test]
async fn a_stack_that_may_exist_keeps_its_points_however_old_they_are() {
    for stacks in [WITH_SHOP, None] {
        let world = World::new();
        world.take_points(1..=2).await;
        assert_eq!(world.prune_shop().await, [1, 2]);

        world.store_backups(3..=90, WITHOUT_SHOP).await;
        world.store_backups(91..=91, stacks).await;
        assert_eq!(world.prune_shop().await, [1, 2]);
    }
}

#[tokio::test]
async fn a_point_after_the_newest_backup_shows_that_its_stack_exists() {
    let world = World::new();
    world.store_backups(80..=90, WITHOUT_SHOP).await;

    // The clock was behind.
    let mut point = manifest(1, 1_000);
    point.point = Some(Point::default());
    points::store(&world.shop(), &point).await.unwrap();
    assert_eq!(world.prune_shop().await, [1]);
}

#[tokio::test]
async fn neither_a_corrupt_backup_nor_a_clock_that_is_ahead_expires_points() {
    let world = World::new();
    world.take_points(1..=2).await;
    world.store_backups(3..=4, WITHOUT_SHOP).await;
    world.store_backups(900..=901, WITHOUT_SHOP).await;
    assert_eq!(world.prune_shop().await, [1, 2]);

    world.store_backups(902..=902, WITHOUT_SHOP).await;
    let name = manifest(903, 9_031).object_name();
    let corrupt = world.storage.put_bytes(&name, "corrupt".into());
    corrupt.await.unwrap();
    assert_eq!(world.prune_shop().await, [1, 2]);
}

#[tokio::test]
async fn objects_go_after_a_crash_that_has_left_no_point() {
    let world = World::new();
    world.take_points(1..=1).await;
    world.store_backups(50..=55, WITHOUT_SHOP).await;

    let point = points::list(&world.shop(), CLUSTER)
        .await
        .unwrap()
        .remove(0);
    removal::withdraw(&world.shop(), &point.object_name())
        .await
        .unwrap();
    world.prune_shop().await;
    assert!(world.shop().list().await.unwrap().is_empty());
}
