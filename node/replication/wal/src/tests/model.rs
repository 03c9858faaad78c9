//! Random operations on a log, compared with the model.

use super::*;
use proptest::prelude::*;

fn run_random_history(seed: u64, steps: u64) -> Result<(), String> {
    let dir = temp_dir();
    let mut chance = TestRng(seed);
    let mut model = Model::default();
    let (mut wal, _) = open(dir.path());
    let mut synced = true;
    for step in 0..steps {
        match chance.below(10) {
            0..=5 => {
                let batch = model.batch(&mut chance);
                wal.append(&batch).map_err(|error| error.to_string())?;
                model.apply(&batch);
                synced = false;
            }
            6 => {
                wal.sync().map_err(|error| error.to_string())?;
                synced = true;
            }
            7 => {
                model.release(&mut wal, &mut chance);
                wal.trim().map_err(|error| error.to_string())?;
            }
            8 => wal.prepare_spare().map_err(|error| error.to_string())?,
            _ => {
                // Without a power cut, unsynced batches are still there.
                drop(wal);
                let (again, recovered) =
                    Wal::open(dir.path(), options()).map_err(|error| error.to_string())?;
                if recovered.verdict != RecoveryStatus::Clean {
                    return Err(format!("step {step}: {}", recovered.verdict));
                }
                model
                    .compare(&recovered)
                    .map_err(|why| format!("step {step}, synced {synced}: {why}"))?;
                wal = again;
            }
        }
    }
    drop(wal);
    model.compare(&open(dir.path()).1)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]
    #[test]
    fn random_histories_equal_the_model(seed in any::<u64>(), steps in 1..120_u64) {
        prop_assert_eq!(run_random_history(seed, steps), Ok(()));
    }
}
