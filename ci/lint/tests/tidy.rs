//! Applies all rules of `ci` to all files of this repository.

use ci::tree::{self, Tree};
use ci::{areas, assert_none, docs, levels, manifest, messages, prose, rust, text};

/// Applies `rule` to all files whose path ends with `ending`, and fails on findings.
fn over(tree: &Tree, ending: &str, rule: impl Fn(&str, &str) -> Vec<ci::Finding>) {
    let files = tree.iter().filter(|(path, _)| path.ends_with(ending));
    let found: Vec<ci::Finding> = files.flat_map(|(path, text)| rule(path, text)).collect();
    assert_none(&found);
}

#[test]
fn rust_files_follow_the_rules() {
    over(&tree::read(), ".rs", rust::check);
}

#[test]
fn there_are_no_doctests() {
    over(&tree::read(), ".rs", prose::doctests);
}

#[test]
fn no_text_depends_on_one_machine() {
    over(&tree::read(), "", text::check);
}

#[test]
fn prose_ends_at_column_100() {
    // The crate `handbook` writes these pages, and an entry of the summary cannot be wrapped.
    let generated =
        |path: &str| path.starts_with("docs/operate/handbook/") || path == "docs/SUMMARY.md";
    over(&tree::read(), "", |path, text| {
        if generated(path) {
            Vec::new()
        } else {
            prose::long_lines(path, text)
        }
    });
}

#[test]
fn link_targets_exist() {
    let tree = tree::read();
    let is_file = |path: &str| tree::root().join(path).is_file();
    over(&tree, ".md", |path, text| {
        docs::broken_links(path, text, &tree, is_file)
    });
}

#[test]
fn every_page_is_in_the_book() {
    assert_none(&docs::unlisted_pages(&tree::read()));
}

#[test]
fn named_documents_exist() {
    let tree = tree::read();
    let exists = |path: &str| tree.contains_key(path);
    let planted = |path: &str| path.starts_with("ci/lint/src/"); // Its tests name missing documents.
    over(&tree, ".rs", |path, text| {
        if planted(path) {
            Vec::new()
        } else {
            docs::missing_documents(path, text, exists)
        }
    });
}

#[test]
fn named_sources_exist() {
    let exists = |path: &str| tree::root().join(path).exists();
    over(&tree::read(), ".md", |path, text| {
        docs::missing_sources(path, text, exists)
    });
}

#[test]
fn glossary_is_sorted_without_duplicates() {
    over(&tree::read(), "docs/reference/glossary.md", docs::glossary);
}

#[test]
fn evidence_in_the_table_of_defects_exists() {
    let tree = tree::read();
    over(&tree, "docs/internals/defects.md", |path, text| {
        docs::missing_evidence(path, text, &tree)
    });
}

#[test]
fn every_scenario_is_registered() {
    assert_none(&docs::unregistered_scenarios(&tree::read()));
}

#[test]
fn every_requirement_id_of_a_scenario_is_explained() {
    let tree = tree::read();
    let runbooks = tree
        .get("docs/reference/runbooks.md")
        .expect("the page exists");
    over(&tree, ".toml", |path, text| {
        let mut found = Vec::new();
        for (index, line) in text.lines().enumerate() {
            if path.starts_with("scenarios/files/")
                && let Some(id) = line.strip_prefix("id = ")
                && !runbooks.contains(&format!("| {} |", id.trim_matches('"')))
            {
                let what = format!("explain {id} in docs/reference/runbooks.md");
                found.push(ci::Finding::new(path, index + 1, what));
            }
        }
        found
    });
}

#[test]
fn messages_of_all_releases_are_still_read() {
    let tree = tree::read();
    let previous = tree["ci/packaging/previous-release"]
        .lines()
        .last()
        .unwrap();
    assert!(tree.contains_key(&format!("ci/releases/{previous}/messages.txt")));
    let current = messages::all(&tree);
    over(&tree, "/messages.txt", |path, text| {
        messages::check(path, text, &current)
    });
}

#[test]
fn new_commands_and_fields_have_a_feature_level() {
    let tree = tree::read();
    let released: String = tree
        .iter()
        .filter(|(path, _)| path.ends_with("/messages.txt"))
        .map(|(_, text)| text.as_str())
        .collect();

    let current = messages::all(&tree);
    assert_none(&levels::check(&current, &released, &tree[levels::LIST]));
}

#[test]
fn areas_use_only_those_below_them() {
    let tree = tree::read();
    assert_none(&areas::check(&tree));
    assert_none(&areas::unknown_names(&tree));
}

#[test]
fn every_workspace_dependency_is_used() {
    assert_none(&manifest::unused(&tree::read()));
}

#[test]
fn members_use_their_dependencies() {
    assert_none(&manifest::unused_by_members(&tree::read()));
}

#[test]
fn tests_of_every_member_share_their_features() {
    assert_none(&manifest::without_test_deps(&tree::read()));
}

#[test]
fn members_take_versions_and_lints_from_the_workspace() {
    let tree = tree::read();
    assert_none(&manifest::private_versions(&tree));
    assert_none(&manifest::without_lints(&tree));
}
