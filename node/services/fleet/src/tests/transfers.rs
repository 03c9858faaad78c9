//! Moves and imports of volumes.

use super::*;
use service::Desired;

/// The first transfer after task 1.
const COPY: TaskId = TaskId(2);

/// Task 1 runs on w1, with the volume `data`, which is joined with `logs`.
fn with_database() -> TestFleet {
    let mut test = TestFleet::with_workers(&["w1"]);
    let mut db = with_volume(spec("db", 1), "data");
    db.placement.with_volumes = vec!["logs".to_owned()];
    test.create(db);
    test.converge();
    test.report(1, State::Running);
    test.register("w2").unwrap();
    test
}

fn move_to_w2() -> Command {
    Command::VolumeMove {
        name: "logs".to_owned(),
        worker: Some("w2".to_owned()),
        size_bytes: None,
    }
}

fn moving() -> TestFleet {
    let mut test = with_database();
    test.apply_ok(Command::VolumeCreate {
        name: "logs".to_owned(),
        worker: None,
        stack: None,
    });
    test.apply_ok(move_to_w2());
    test
}

fn discarded(test: &TestFleet) -> Vec<&String> {
    test.cluster
        .fleet
        .worker_details
        .values()
        .flat_map(|details| &details.discarded)
        .collect()
}

#[test]
fn joined_volumes_move_between_two_tasks() {
    let mut test = moving();
    test.refused(move_to_w2(), "is being moved");
    test.apply_ok(Command::VolumeCopied { copy: COPY });
    assert!(discarded(&test).is_empty());
    test.report(1, State::Stopped);
    test.converge();
    assert_eq!(test.task(3).state, State::Pending);
    test.apply_ok(Command::VolumeCopied { copy: COPY });
    test.converge();
    assert_eq!(test.task(3).worker, Some(test.worker("w2").id));
    test.refused(
        Command::VolumeCancel {
            copy: COPY,
            reason: String::new(),
        },
        "no longer in progress",
    );
    assert_eq!(discarded(&test), ["data.1"]);
}

#[test]
fn the_old_copy_stays_if_the_new_worker_is_gone() {
    let mut test = moving();
    test.report(1, State::Stopped);
    test.apply_ok(Command::WorkerRemove {
        name: "w2".to_owned(),
        force: true,
    });
    test.apply_ok(Command::VolumeCopied { copy: COPY });
    test.converge();
    assert_eq!(test.task(3).worker, Some(test.worker("w1").id));
    assert!(discarded(&test).is_empty());
}

#[test]
fn an_import_stops_tasks_only_when_it_is_complete() {
    let mut test = with_database();
    let import = |replace| Command::VolumeImport {
        name: "data".to_owned(),
        worker: None,
        replace,
        image_bytes: None,
    };
    test.refused(import(false), "--replace");
    test.apply_ok(import(true));
    assert_eq!(test.task(1).desired, Desired::Run);
    test.apply_ok(Command::VolumeCopied { copy: COPY });
    assert_eq!(test.task(1).desired, Desired::Stop);
}
