//! Encrypted objects, and their keys.

use super::*;
use crate::encryption::frames::{FRAME_BYTES, PLAIN_BYTES};
use crate::encryption::wrap;
use crate::keys::{Keyring, StorageKey, check_sealed, open_sealed, store_sealed};
use futures::StreamExt;

fn key(id: u8) -> StorageKey {
    StorageKey::new(id.into(), &[id; 32]).unwrap()
}

impl World {
    fn encrypted(&self, history: &[StorageKey]) -> Storage {
        let keys = Keyring::default();
        keys.encrypt_with(history);
        wrap(self.storage.clone(), &keys, &Rngs::from_seed([1; 32]))
    }

    fn stored(&self, name: &str) -> Bytes {
        self.objects.lock().unwrap()[name].clone()
    }

    fn replace(&self, name: &str, content: Vec<u8>) {
        self.objects
            .lock()
            .unwrap()
            .insert(name.to_owned(), content.into());
    }
}

fn pattern(length: usize) -> Bytes {
    (0..length).map(|at| (at % 251) as u8).collect()
}

/// Reads the only object as commands do: with the length from a list.
async fn read_whole(storage: &Storage) -> Result<Bytes, StorageError> {
    let object = storage.list().await?.remove(0);
    storage.read(&object.name, 0..object.bytes).await
}

#[tokio::test]
async fn any_range_reads_back_and_lists_have_the_plain_length() {
    let storage = World::new().encrypted(&[key(1)]);
    for length in [
        0,
        1,
        PLAIN_BYTES - 1,
        PLAIN_BYTES,
        PLAIN_BYTES + 1,
        3 * PLAIN_BYTES,
    ] {
        let content = pattern(length);
        let parts = Vec::from_iter(
            content
                .chunks(40_000)
                .map(|part| Ok(content.slice_ref(part))),
        );
        storage
            .put("a.log", futures::stream::iter(parts).boxed())
            .await
            .unwrap();
        assert_eq!(read_whole(&storage).await.unwrap(), content);

        let bounds = [0, 1, PLAIN_BYTES, PLAIN_BYTES + 1, 2 * PLAIN_BYTES, length];
        let bounds = bounds.map(|bound| bound.min(length));
        for (start, end) in bounds
            .iter()
            .flat_map(|start| bounds.map(|end| (*start, end)))
        {
            if start < end {
                let read = storage.read("a.log", start as u64..end as u64).await;
                assert_eq!(read.unwrap(), content.slice(start..end));
            }
        }
    }
}

#[tokio::test]
async fn changed_cut_reordered_and_renamed_objects_are_corrupt() {
    let world = World::new();
    let storage = world.encrypted(&[key(1)]);
    storage
        .put_bytes("a.log", pattern(3 * PLAIN_BYTES))
        .await
        .unwrap();
    let intact = world.stored("a.log.enc").to_vec();

    let mut variants = Vec::new();
    for at in (0..50).chain([FRAME_BYTES - 1, FRAME_BYTES + 9, intact.len() - 1]) {
        let mut flipped = intact.clone();
        flipped[at] ^= 1;
        variants.push(flipped);
    }
    for length in [
        1,
        50,
        FRAME_BYTES,
        FRAME_BYTES + 1,
        FRAME_BYTES + 60,
        intact.len() - 1,
    ] {
        variants.push(intact[..length].to_vec());
    }
    let frames = Vec::from_iter(intact.chunks(FRAME_BYTES));
    variants.push([frames[1], frames[0], frames[2]].concat());
    variants.push([&intact, frames[2]].concat());

    for (number, variant) in variants.into_iter().enumerate() {
        world.replace("a.log.enc", variant);
        let read = read_whole(&storage).await;
        assert!(
            matches!(read, Err(StorageError::Corrupt { .. })),
            "{number}"
        );
    }
    world.replace("b.log.enc", intact);
    let moved = storage.read("b.log", 0..1).await;
    assert!(matches!(moved, Err(StorageError::Corrupt { .. })));
}

#[tokio::test]
async fn equal_objects_get_different_ciphertexts() {
    let world = World::new();
    let (storage, mut stored) = (world.encrypted(&[key(1)]), Vec::new());
    for _ in 0..2 {
        storage.put_bytes("a.log", pattern(100)).await.unwrap();
        stored.push(world.stored("a.log.enc").slice(60..));
    }
    assert_ne!(stored[0], stored[1]);
}

#[tokio::test]
async fn plaintext_and_older_keys_stay_readable_and_a_missing_key_has_a_remedy() {
    let (world, history) = (World::new(), [key(1), key(2)]);
    let names = ["0.log", "1.log", "2.log"];
    for (count, name) in names.into_iter().enumerate() {
        world
            .encrypted(&history[..count])
            .put_bytes(name, name.into())
            .await
            .unwrap();
    }
    let storage = world.encrypted(&history);
    storage
        .put_bytes("volumes/pack", "as it is".into())
        .await
        .unwrap();
    assert_eq!(world.stored("volumes/pack"), "as it is");

    let missing = world.encrypted(&history[..1]).read("2.log", 0..5).await;
    assert!(
        matches!(missing, Err(StorageError::Failed(why)) if why.contains("--recovery-key-file"))
    );

    for Object { name, bytes } in storage.list().await.unwrap() {
        assert_eq!(storage.read(&name, 0..bytes).await.unwrap(), name);
        storage.delete(&name).await.unwrap();
    }
    assert_eq!(world.storage.list().await.unwrap(), []);
}

#[test]
fn a_manager_that_lags_cannot_bring_a_replaced_key_back() {
    let keys = Keyring::default();
    keys.encrypt_with(&[key(9), key(2)]);
    keys.encrypt_with(&[key(9)]);
    assert_eq!(keys.current().id, 2);
}

#[tokio::test]
async fn sealed_keys_open_only_with_their_recovery_key_and_are_repaired() {
    let (world, mut rng) = (World::new(), Rngs::from_seed([1; 32]).stream("test"));
    let [old, new] = [(); 2].map(|()| RecoveryKey::generate(&mut rng).pair());
    let (storage, keys) = (&world.storage, [key(1), key(2)]);
    store_sealed(storage, &keys[..1], old.public(), &mut rng)
        .await
        .unwrap();
    store_sealed(storage, &keys, new.public(), &mut rng)
        .await
        .unwrap();
    let opened = async |pair| {
        let keys = open_sealed(storage, pair).await.unwrap();
        Vec::from_iter(keys.iter().map(|key| (key.id, key.secret[0])))
    };
    assert_eq!(opened(&old).await, [(1, 1)]);

    world.replace(&format!("keys/{}/{:016x}", new.public(), 2), b"lost".into());
    assert_eq!(opened(&new).await, [(1, 1)]);
    let checked = check_sealed(storage, 2, new.public()).await;
    assert!(matches!(checked, Err(Error::Corrupt { .. })));

    store_sealed(storage, &keys, new.public(), &mut rng)
        .await
        .unwrap();
    assert_eq!(opened(&new).await, [(1, 1), (2, 2)]);
}
