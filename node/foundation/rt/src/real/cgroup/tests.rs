//! Cgroups of both versions, mostly in ordinary directories.

use super::*;

#[test]
fn a_process_that_the_kernel_skips_is_killed() {
    // In an ordinary directory, the write to `cgroup.kill` succeeds and kills nothing.
    let dir = tempfile::tempdir().unwrap();
    let mut child = std::process::Command::new("sleep")
        .arg("20")
        .spawn()
        .unwrap();
    fs::write(dir.path().join("cgroup.procs"), child.id().to_string()).unwrap();
    Cgroup(vec![dir.path().to_owned()]).kill();
    assert!(!child.wait().unwrap().success());
}

const LIMITS: Limits = Limits {
    cpu_milli: 1_500,
    memory_bytes: 64 << 20,
};

#[test]
fn groups_are_found_in_both_versions() {
    let lines = "5:memory:/a/b\n3:cpu,cpuacct:/c\n0::/d\n";
    assert_eq!(path_of(lines, "memory"), Some("/a/b"));
    assert_eq!(path_of(lines, "cpu"), Some("/c"));
    assert_eq!(path_of(lines, ""), Some("/d"));
    assert_eq!(path_of(lines, "pids"), None);
    let root = tempfile::tempdir().unwrap();
    fs::create_dir_all(root.path().join("b/c")).unwrap();
    assert_eq!(below(root.path(), "/a/b/c"), root.path().join("b/c"));
    assert_eq!(below(root.path(), "/x"), root.path());
}

#[test]
fn a_process_in_a_subgroup_belongs_to_its_attempt() {
    let root = tempfile::tempdir().unwrap();
    let name = Groups::name("/w#7.1");
    // The group of the worker's own unit has the same prefix as those of attempts.
    let unit = "system.slice/seaworthy-worker.service";
    let (unified, cpu) = (format!("seaworthy/{name}"), format!("{unit}/{name}"));
    let wanted = [format!("unified/{unified}"), format!("cpu/{cpu}")];
    let wanted = wanted.map(|path| root.path().join(path));
    fs::create_dir_all(wanted[0].join("own")).unwrap();
    fs::create_dir_all(&wanted[1]).unwrap();
    let lines = format!("3:cpu,cpuacct:/{cpu}\n2:pids:/{unit}\n0::/{unified}/own\n");
    let cgroup = cgroup_in(root.path(), &lines).unwrap();
    assert_eq!(cgroup.0, wanted);
    let (inner, outer) = (
        Groups::name("/in#1.1"),
        root.path().join("unified").join(&unified),
    );
    fs::create_dir_all(outer.join(&inner)).unwrap();
    let cgroup = cgroup_in(root.path(), &format!("0::/{unified}/{inner}\n")).unwrap();
    assert_eq!(
        cgroup.0,
        [outer.join(inner)],
        "a worker that is a task of another worker"
    );
    for other in ["seaworthy/guards", unit, &format!("{unit}/supervisor")] {
        assert_eq!(cgroup_in(root.path(), &format!("0::/{other}\n")), None);
    }
}

#[test]
fn limits_are_written_in_the_format_of_each_version() {
    let root = tempfile::tempdir().unwrap();
    let read = |path: &str| fs::read_to_string(root.path().join(path)).unwrap();
    let groups = find_v2(root.path(), "0::/\n").unwrap();
    assert_eq!(groups.limits, LimitScope::Same);
    let (cgroup, complaint) = groups.make(&LIMITS, "/w#7.1").unwrap();
    assert_eq!(complaint, None);
    let name = Groups::name("/w#7.1");
    assert_eq!(cgroup.0, [root.path().join(BASE).join(&name)]);
    assert_eq!(read(&format!("{BASE}/{name}/memory.max")), "67108864");
    assert_eq!(read(&format!("{BASE}/{name}/cpu.max")), "150000 100000");

    for dir in ["memory/own", "cpu", "pids"] {
        fs::create_dir_all(root.path().join(dir)).unwrap();
    }
    fs::write(root.path().join("pids/cgroup.procs"), "").unwrap();
    let groups = find_v1(root.path(), "4:memory:/own\n1:cpu:/\n").unwrap();
    let (cgroup, complaint) = groups.make(&LIMITS, "/w#7.1").unwrap();
    assert_eq!(complaint, None);
    let bytes = read(&format!("memory/own/{name}/memory.limit_in_bytes"));
    assert_eq!(bytes, "67108864");
    assert_eq!(read(&format!("cpu/{name}/cpu.cfs_quota_us")), "150000");
    assert_eq!(cgroup.dirs().len(), 3);
}

#[test]
fn markers_are_parsed_from_group_names() {
    let root = tempfile::tempdir().unwrap();
    let groups = find_v2(root.path(), "0::/\n").unwrap();
    for mark in ["/w#1.1", "/w#11.1", "/w#1.2", "/w%1.1", "/other#1.1"] {
        groups.make(&Limits::default(), mark).unwrap();
    }
    let markers = |prefix: &str| -> Vec<String> {
        let found = groups.marked(prefix).unwrap();
        found.into_iter().map(|(mark, _)| mark).collect()
    };
    assert_eq!(markers("/w#"), ["/w#1.1", "/w#1.2", "/w#11.1"]);
    assert_eq!(markers("/w%"), ["/w%1.1"]);
    assert_eq!(markers("/w#11.1"), ["/w#11.1"]);
}

#[test]
fn a_group_that_is_removed_during_a_listing_is_left_out() {
    let root = tempfile::tempdir().unwrap();
    let groups = find_v2(root.path(), "0::/\n").unwrap();
    // It is listed, but no directory.
    fs::write(groups.track.join(Groups::name("/w#1.1")), "").unwrap();
    assert!(groups.marked("/w#").unwrap().is_empty());
}

#[test]
fn a_process_cannot_have_the_marker_of_another_group() {
    let container = format!("sw-{:016x}-57.1", hash("/w"));
    let (own, runtime) = (Groups::name("/w#7.1"), Groups::name("/w%57.1"));
    let outer = Groups::name("/outer#1.1");
    for (path, mark, may) in [
        (&own, "/w#7.1", true),
        (&own, "/w#8.1", false),
        (&own, "/w#17.1", false),
        (&runtime, "/w%57.1", true),
        (&container, "/w%57.1", true),
        (&container, "/w%check.57.1.3", true),
        (&container, "/w%check.58.1.3", false),
        (&container, "/w%58.1", false),
        (&container, "/w#57.1", false),
        (&container, "/w#58.1", false),
        // The process has not entered its group yet.
        (&outer, "/w#7.1", true),
    ] {
        let lines = format!("3:cpu:/\n0::/{outer}/seaworthy/{path}/deeper\n");
        let (groups, within) = (groups_in(&lines), format!("0::/{outer}\n"));
        assert_eq!(
            may_have_mark(&groups, &groups_in(&within), mark),
            may,
            "{path}: {mark}"
        );
    }
    assert!(groups_in("0::/system.slice/seaworthy-worker.service\n").is_empty());
}

#[test]
fn a_worker_moves_into_a_leaf_group_before_it_sets_limits() {
    let root = tempfile::tempdir().unwrap();
    let own = root.path().join("user.slice/worker.scope");
    fs::create_dir_all(&own).unwrap();
    let this = std::process::id().to_string();
    fs::write(own.join("cgroup.procs"), &this).unwrap();
    move_to_leaf(&own, false).unwrap();
    let moved = fs::read_to_string(own.join(LEAF).join("cgroup.procs")).unwrap();
    assert_eq!(moved, this);
    fs::write(own.join("cgroup.procs"), format!("{this}\n1\n")).unwrap();
    assert!(
        move_to_leaf(&own, false)
            .unwrap_err()
            .contains("other processes")
    );
    // systemd would start the next run in this group.
    let unit = root.path().join("worker.service");
    fs::create_dir_all(&unit).unwrap();
    assert!(
        move_to_leaf(&unit, false)
            .unwrap_err()
            .contains("DelegateSubgroup")
    );
}

#[test]
fn an_out_of_memory_kill_is_detected_in_both_versions() {
    let root = tempfile::tempdir().unwrap();
    let cgroup = Cgroup(vec![root.path().to_owned()]);
    assert!(!cgroup.was_oom());
    fs::write(root.path().join("memory.events"), "oom 1\noom_kill 0\n").unwrap();
    assert!(!cgroup.was_oom());
    let text = "under_oom 0\noom_kill 2\n";
    fs::write(root.path().join("memory.oom_control"), text).unwrap();
    assert!(cgroup.was_oom());
}

#[test]
fn no_controller_is_enabled_in_a_group_with_processes() {
    let home = tempfile::tempdir().unwrap();
    let (group, file) = (home.path(), |name| home.path().join(name));
    fs::write(file("cgroup.subtree_control"), "").unwrap();
    fs::write(file("cgroup.procs"), "7\n").unwrap();
    fs::write(file("cgroup.type"), "domain\n").unwrap();
    assert!(enable(group).is_err());
    assert_eq!(enabled(group), "");
    // The root of the hierarchy.
    fs::remove_file(file("cgroup.type")).unwrap();
    enable(group).unwrap();
    assert!(enabled(group).contains("cpu"));
}
