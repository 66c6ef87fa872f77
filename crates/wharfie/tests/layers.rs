//! Crates, and the modules of the largest ones, use only what stands below them. So there are no circles.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The modules of `agent`, from the top to the bottom.
const AGENT: &str = "
    migrations http dashboard members theft agent metrics notifications conditions templates dockermod git updates jobs observe rest volumes data
    access stacks ingress lan zone images network secrets bundles ambassadors sleep boot docker forward identity data_status volume_ties
    clock context accept nodes
    handler guards json locks wait log socket detached transmit http_client runtime_dir birth_time boot_id executors supervisor traces kinds error";

/// The modules of `core`, from the top to the bottom.
const CORE: &str = "
    notifications health git scale promote variables revise safeguards updates bundles release defaults data director merge restart removal controller network secrets boot ingress jobs probation heal intent placement reconcile
    concerned displaced sole_writer drain volumes builds duty snapshot presence rollout schedule assignment report_text report scrape transit
    published_port labels needs outcome rollout_state versions desired migration requirements up_options origin adoption pre_start services
    small_networks deploy_defaults protection traffic firewall identity shared_volume pod repair local_tasks unused_resources crashes extension job_task observed plan select
    attachment boot_report site encrypt cidr exit_code hash image_identity listing names reason refusal
    service_address cow_list copy_on_write diff clock condition shell node";

/// The folders of `core` that only group modules.
const GROUPS: [&str; 4] = ["cluster", "model", "stack", "support"];

/// The modules of the agent's `network`, from the top to the bottom.
const NETWORK: &str = "
    reconciler usage holds routes ping engine_rules
    container_netns firewall_log ipam probes trace underlay sites
    allocate bridge_bypass bridges container_dns encryption faults firewalled_start change names overlays published_ports repair
    resolvers user_networks inspect state neighbours
    cleanup converted firewall flows hairpin host host_firewall one_host pid_lookup quarantine reached site_state timings";

/// Modules that only tests use. They may use all others.
const OF_TESTS: [&str; 2] = ["testing", "tests"];

/// What each crate or module uses.
type Uses = BTreeMap<String, BTreeSet<String>>;

fn crates() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
}

fn stem(path: &Path) -> String {
    path.file_stem().unwrap().to_str().unwrap().to_owned()
}

fn without_tests(file: &str) -> &str {
    file.split("#[cfg(test)]\nmod tests {").next().unwrap()
}

/// Says where the uses contradict an order, which begins at the top.
fn violations(order: &[&str], uses: &Uses) -> Vec<String> {
    let position = |name: &str| order.iter().position(|listed| *listed == name);
    let gone = order.iter().filter(|name| !uses.contains_key(**name));
    let mut found: Vec<String> = gone.map(|name| format!("{name} does not exist")).collect();
    for (user, used) in uses {
        if position(user).is_none() {
            found.push(format!("{user} has no place in the order"));
        }
        let above = used.iter().filter(|used| position(used) < position(user));
        found.extend(above.map(|used| format!("{user} uses {used}, which is not below it")));
    }
    found
}

fn first_name(path: &str) -> &str {
    let path = path.trim_start();
    let end = path.find(|c: char| !c.is_alphanumeric() && c != '_');
    &path[..end.unwrap_or(path.len())]
}

/// The first name of a path, or of each path in a group: `a` and `d` for `{a::{b, c}, d}`.
fn first_names(tree: &str) -> Vec<&str> {
    if !tree.starts_with('{') {
        return vec![first_name(tree)];
    }
    let mut names = Vec::new();
    let mut depth = 0;
    for (at, c) in tree.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 1 => break,
            '}' => depth -= 1,
            _ => {}
        }
        if depth == 1 && matches!(c, '{' | ',') {
            names.push(first_name(&tree[at + 1..]));
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

/// Removes the groups from the paths that begin with a prefix.
fn without_groups(code: &str, prefix: &str) -> String {
    GROUPS.iter().fold(code.to_owned(), |code, group| {
        code.replace(&format!("{prefix}{group}::"), prefix)
    })
}

/// The names at the root of its crate that a file refers to, outside of comments and tests. The file's module is `depth`
/// levels below the root.
fn names_in(text: &str, depth: usize) -> BTreeSet<String> {
    let lines = without_tests(text)
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"));
    let code = without_groups(&lines.collect::<Vec<_>>().join("\n"), "crate::");
    let after =
        |prefix: &str| -> Vec<&str> { code.split(prefix).skip(1).flat_map(first_names).collect() };
    let mut names = after(&"super::".repeat(depth));
    // Modules inside of a file name the file's own types in this way.
    names.retain(|name| name.starts_with(char::is_lowercase));
    names.extend(after("crate::"));
    names.into_iter().map(str::to_owned).collect()
}

/// The same for a module: one file, or a directory.
fn names_in_module(path: &Path, depth: usize) -> BTreeSet<String> {
    if path.is_dir() {
        let inner = entries(path).filter(|inner| stem(inner) != "tests");
        let depth_of = |inner: &Path| depth + usize::from(stem(inner) != "mod");
        return inner
            .flat_map(|inner| names_in_module(&inner, depth_of(&inner)))
            .collect();
    }
    if path.extension().is_none_or(|extension| extension != "rs") {
        return BTreeSet::new();
    }
    names_in(&fs::read_to_string(path).unwrap(), depth)
}

/// What the modules of a crate use. A name that its root exports again counts as the module that it is from.
fn uses_of_modules(name: &str) -> Uses {
    let source = crates().join(name).join("src");
    let root = fs::read_to_string(source.join("lib.rs")).unwrap();
    let root = without_groups(&root, "pub use ");
    let mut exported = BTreeMap::new();
    for export in root.split("\npub use ").skip(1) {
        let (module, names) = export.split_once("::").unwrap();
        exported.extend(first_names(names).into_iter().map(|name| (name, module)));
    }
    let mut uses = Uses::new();
    let (groups, mut modules): (Vec<_>, Vec<_>) =
        entries(&source).partition(|path| GROUPS.contains(&stem(path).as_str()));
    modules.extend(groups.iter().flat_map(|group| entries(group)));
    for path in modules {
        let module = stem(&path);
        if module == "lib" || module == "mod" || OF_TESTS.contains(&module.as_str()) {
            continue;
        }
        let names = names_in_module(&path, 1);
        let used = names
            .iter()
            .map(|n| exported.get(n.as_str()).copied().unwrap_or(n));
        let used = used.filter(|used| *used != module).map(str::to_owned);
        uses.entry(module.clone()).or_default().extend(used);
    }
    uses
}

/// What the modules in a folder of the agent use of each other.
fn uses_within(folder: &str) -> Uses {
    let files = entries(&crates().join("agent/src").join(folder)).filter(|p| stem(p) != "mod");
    let mut uses: Uses = files
        .map(|path| (stem(&path), names_in_module(&path, 1)))
        .collect();
    let own: BTreeSet<String> = uses.keys().cloned().collect();
    uses.values_mut()
        .for_each(|used| used.retain(|name| own.contains(name)));
    uses
}

#[track_caller]
fn assert_layered(order: &[&str], uses: &Uses) {
    let found = violations(order, uses);
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn crates_use_only_those_below_them_in_the_architecture() {
    let manual = fs::read_to_string(crates().join("../ARCHITECTURE.md")).unwrap();
    let section = manual.split("\n## ").find(|s| s.starts_with("Crates"));
    let rows = section
        .unwrap()
        .lines()
        .filter_map(|l| l.strip_prefix("| `"));
    let order: Vec<&str> = rows.map(first_name).collect();
    let mut uses = Uses::new();
    for dir in entries(&crates()) {
        let manifest = fs::read_to_string(dir.join("Cargo.toml")).unwrap();
        let section = manifest
            .split("\n[")
            .find(|s| s.starts_with("dependencies]"));
        let own = section
            .unwrap_or_default()
            .lines()
            .filter_map(|l| l.strip_prefix("wharfie-"));
        uses.insert(stem(&dir), own.map(|l| first_name(l).to_owned()).collect());
    }
    assert_layered(&order, &uses);
    assert_eq!(
        uses["api"],
        ["access", "compose", "core"].map(str::to_owned).into()
    );
}

#[test]
fn the_client_has_no_agent_no_kernel_layer_and_no_servers() {
    const OWN: &str = "access api cli client compose core formats host import settings spawn time";
    const OF_NODES: &str = "axum boringtun foca netlink-sys nix notify quinn redb";
    let arguments = "tree --locked -p wharfie --no-default-features --edges normal --prefix none";
    let tree = std::process::Command::new(env!("CARGO"))
        .args(arguments.split(' '))
        .output()
        .unwrap();
    assert!(tree.status.success(), "{tree:?}");
    let tree = String::from_utf8(tree.stdout).unwrap();
    let used = BTreeSet::from_iter(tree.lines().filter_map(|line| line.split(' ').next()));
    let own = used.iter().filter_map(|name| name.strip_prefix("wharfie-"));
    assert_eq!(Vec::from_iter(own).join(" "), OWN);
    for library in OF_NODES.split(' ') {
        assert!(
            !used.contains(library),
            "{library} belongs behind the feature `node`"
        );
    }
}

#[test]
fn modules_of_the_agent_use_only_those_below_them() {
    let order: Vec<&str> = AGENT.split_whitespace().collect();
    assert_layered(&order, &uses_of_modules("agent"));
}

#[test]
fn modules_of_the_agents_network_use_only_those_below_them() {
    let order: Vec<&str> = NETWORK.split_whitespace().collect();
    assert_layered(&order, &uses_within("network"));
}

#[test]
fn modules_of_core_use_only_those_below_them() {
    let order: Vec<&str> = CORE.split_whitespace().collect();
    assert_layered(&order, &uses_of_modules("core"));
}

/// The files below a directory, without the modules in `skipped`.
fn files_in(dir: &Path, skipped: &[&str]) -> Vec<PathBuf> {
    let kept = entries(dir).filter(|path| !skipped.contains(&stem(path).as_str()));
    kept.flat_map(|path| {
        if path.is_dir() {
            files_in(&path, skipped)
        } else {
            vec![path]
        }
    })
    .collect()
}

#[test]
fn core_does_not_read_the_clock() {
    let files = files_in(&crates().join("core/src"), &[]);
    let texts = Vec::from_iter(files.iter().map(|file| fs::read_to_string(file).unwrap()));
    let mut uses = Vec::from_iter(texts.iter().flat_map(|text| text.lines()));
    uses.retain(|line| line.contains("wharfie_time::"));
    assert!(!uses.is_empty());
    uses.retain(|line| line.contains("now") || line.contains("since_epoch"));
    assert_eq!(uses, [""; 0]);
}

#[test]
fn the_program_spawns_with_shared_code() {
    let exempt = ["lab", "sim", "spawn"];
    let calls = [
        "tokio::spawn(",
        "task::spawn_blocking",
        "future::join_all",
        "future::try_join_all",
    ];
    for dir in entries(&crates()).filter(|dir| !exempt.contains(&stem(dir).as_str())) {
        for file in files_in(&dir.join("src"), &OF_TESTS) {
            let text = fs::read_to_string(&file).unwrap_or_default();
            for call in calls {
                assert!(
                    !without_tests(&text).contains(call),
                    "use wharfie_spawn, not {call}, in {file:?}"
                );
            }
        }
    }
}

#[test]
fn every_form_of_an_import_is_noticed() {
    let file = "use crate::{a::{x, y}, b};\nuse super::super::c::z;\nuse super::own;\n// crate::comment\nfn f() { crate::d::g() }";
    assert_eq!(
        names_in(file, 2),
        ["a", "b", "c", "d"].map(str::to_owned).into()
    );
    let uses_of = |user: &str, used: &str| (user.to_owned(), [used.to_owned()].into());
    let circle = [uses_of("top", "bottom"), uses_of("bottom", "top")].into();
    assert_eq!(
        violations(&["top", "bottom"], &circle),
        ["bottom uses top, which is not below it"]
    );
}
