//! Projects of several files mean the same as one file.

use crate::keys::stack_tests::stack;

#[test]
fn an_override_is_merged_as_by_compose() {
    let file = |key: &str, value: &str| format!("services: {{a: {{image: a, {key}: {value}}}}}");
    for (key, first, second, both) in [
        (
            "environment",
            "[A=1, B=1, C=1]",
            "{B: 2, C: !reset null}",
            "[A=1, B=2]",
        ),
        ("environment", "{SHELL: 1}", "[SHELL]", "[SHELL=shell]"),
        ("command", "[a, b]", "[c]", "c"),
        (
            "ports",
            "['1:1']",
            "[{published: 1, target: 1}, '2:1']",
            "['1:1', '2:1']",
        ),
        ("ports", "['1:1']", "!override ['2:1']", "['2:1']"),
        ("ports", "['1:1']", "!reset []", "[]"),
        (
            "volumes",
            "['/a:/a', '/b:/b']",
            "['/c:/a:ro']",
            "['/c:/a:ro', '/b:/b']",
        ),
        (
            "healthcheck",
            "{test: [CMD, a], retries: 9}",
            "{test: [CMD, b]}",
            "{test: [CMD, b], retries: 9}",
        ),
        ("tmpfs", "/a", "/b", "[/a, /b]"),
    ] {
        let merged = stack(&file(key, first), &[("over.yaml", &file(key, second))]);
        assert_eq!(
            merged.unwrap().specs,
            stack(&file(key, both), &[]).unwrap().specs,
            "{second}"
        );
    }
}

#[test]
fn other_files_have_their_own_directories_and_included_ones_their_own_variables() {
    let text = "include: [sub/c.yaml]\nservices: {b: {extends: {file: sub/c.yaml, service: a}}, c: {extends: b, image: c}}";
    let files = [
        (
            "sub/c.yaml",
            "services: {a: {image: '${I:-b}', env_file: e, volumes: ['./d:/d']}}",
        ),
        ("sub/.env", "I=a"),
        ("sub/e", "E=1"),
    ];
    let specs = stack(text, &files).unwrap().specs;
    assert!(
        specs
            .iter()
            .flat_map(|spec| &spec.image)
            .eq(["a", "b", "c"])
    );
    for spec in specs {
        assert_eq!(
            (&*spec.env["E"], &*spec.volumes[0].volume),
            ("1", "my-shop-dir-sub-d")
        );
    }
}

#[test]
fn errors_name_the_file_that_has_them() {
    for (text, expected) in [
        ("services: {a: {scale: x}}", "whole number"),
        ("services: {a: {<<: {imgae: x}}}", "unknown key"),
        ("services: {a: {extends: a}}", "extend each other"),
        ("services: {a: {extends: b}}", "no service b"),
        ("include: [over.yaml, over.yaml]", "include each other"),
        ("include: [lost.yaml]", "does not exist"),
    ] {
        let error = stack(
            "services: {a: {image: a}}",
            &[("over.yaml", &format!("\n{text}"))],
        )
        .unwrap_err();
        assert!(
            error.starts_with("My_Shop/over.yaml:2: ") && error.contains(expected),
            "{error}"
        );
    }
}

#[test]
fn only_chosen_profiles_are_applied() {
    let text = "services:
  a: {image: a, depends_on: {b: {required: false}}}
  b: {image: a, profiles: [x]}
  c: {build: ., profiles: [y], secrets: [s]}
secrets: {s: {file: lost}}";
    assert_eq!(stack(text, &[]).unwrap().specs.len(), 1);
    let chosen = stack(text, &[(".env", "COMPOSE_PROFILES=w,x")]).unwrap();
    assert_eq!(chosen.stack.unwrap().inactive, ["my-shop-c"]);
    let error = stack(&text.replace("false", "true"), &[]).unwrap_err();
    assert!(error.contains("use --profile"), "{error}");
}
