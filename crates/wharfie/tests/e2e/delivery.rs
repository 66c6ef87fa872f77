//! Project files that travel, stacks that follow git, and updates of images. `make test-delivery` has the long versions.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::ensure;
use serde_json::Value;

use crate::cluster::{Cluster, Node};
use crate::stack::{RunningCommand, text, wait_until};
use crate::user::User;

const SPREAD: &str = "
services:
  web: {deploy: {replicas: 3}, stop_grace_period: 0s}
  app: {deploy: {replicas: 3}, stop_grace_period: 0s}
";

/// Waits until a container of `web` on this node answers with a text.
#[track_caller]
fn wait_for_page(node: &Node, path: &str, expected: &str) {
    let url = format!("http://127.0.0.1/{path}");
    let filter = "label=com.docker.compose.service=web";
    wait_until(|| {
        let ids = node.host.run("docker", ["ps", "-q", "--filter", filter])?;
        ensure!(!ids.trim().is_empty(), "no web on {}", node.name());
        for id in ids.lines() {
            let page = node
                .host
                .run("docker", ["exec", id, "timeout", "2", "wget", "-qO-", &url])?;
            ensure!(page.contains(expected), "on {}: {page}", node.name());
        }
        Ok(())
    });
}

#[test]
fn three_tiers_spread_with_their_files_and_survive_the_host_of_up() {
    let Some(cluster) = Cluster::new(3, "three-tier", "") else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples");
    for (from, to) in [("three-tier", "."), ("base", "../base")] {
        h1.program("cp", ["-rT", examples.join(from).to_str().unwrap(), to])
            .has_code(0);
    }
    h1.program("sh", ["-c", "cp $(command -v busybox) ../base/"])
        .has_code(0);
    h1.write(".env", "BASE=../base\n");
    h1.write("compose.override.yaml", SPREAD);
    h1.ok("plan")
        .says(["./web travels with the stack (2 files"]);
    h1.ok("up -d --wait");

    // An edit is live on this host alone, until `up` or `restart` makes it a revision. `undo` on any node brings back the old files.
    h1.write("web/index.html", "edited");
    wait_for_page(h1, "", "edited");
    wait_for_page(h2, "", "three tiers");
    h1.ok("up -d --wait");
    wait_for_page(h3, "", "edited");
    h1.write("web/index.html", "restarted");
    h3.ok("-p three-tier restart web");
    wait_for_page(h2, "", "restarted");
    h2.ok("undo three-tier --to 1");
    for node in [h1, h2, h3] {
        wait_for_page(node, "", "three tiers");
    }

    // Only h1 has run the database, and no registry has its image.
    wait_until(|| {
        let kept = |node: &Node| {
            node.host.run(
                "docker",
                ["images", "wharfie.invalid/kept", "--format", "{{.Tag}}"],
            )
        };
        let here = kept(h1)?;
        let elsewhere = kept(h2)? + &kept(h3)?;
        ensure!(
            here.lines()
                .filter(|build| elsewhere.contains(build))
                .count()
                == 2,
            "{here}{elsewhere}"
        );
        Ok(())
    });
    h1.host.power_off().unwrap();
    fs::remove_dir_all(h1.path("")).unwrap();
    h2.wait_to_see(h1, "down");
    for node in [h2, h3] {
        wait_for_page(node, "cgi-bin/data", "app says: db has 42 rows");
    }
}

const FOLLOWED: &str = "
services:
  web:
    build: .
    init: true
    command: httpd -f -h /www
    stop_grace_period: 0s
    volumes: ['./site:/www/site:ro']
    healthcheck: {test: '! grep -q bad /www/version', interval: 300ms, retries: 1}
    deploy: {update_config: {monitor: 100ms}}
    depends_on: {init: {condition: service_completed_successfully}}
  init: {image: busybox, command: 'true'}
";

/// A repository in a node's directory, and its server.
pub(crate) struct Repository<'a> {
    node: &'a Node,
    _server: RunningCommand<'a>,
}

impl<'a> Repository<'a> {
    pub(crate) const URL: &'static str = "git://127.0.0.1/repo";

    pub(crate) fn serve(node: &'a Node) -> Self {
        node.program("git", "init -q -b main repo").has_code(0);
        let mut server = node.spawn(
            "git",
            &[
                "daemon",
                "--verbose",
                "--export-all",
                "--listen=127.0.0.1",
                &format!("--listen={}", node.host.address()),
                "--base-path=.",
            ],
        );
        server.says("Ready to rumble");
        Self {
            node,
            _server: server,
        }
    }

    #[track_caller]
    pub(crate) fn git(&self, arguments: &str) {
        let line = format!("-C repo -c user.name=test -c user.email=test@example.org {arguments}");
        self.node.program("git", line.as_str()).has_code(0);
    }

    #[track_caller]
    pub(crate) fn commit(&self, subject: &str, files: &[(&str, &str)]) {
        for (path, content) in files {
            self.node.write(&format!("repo/{path}"), content);
        }
        self.git("add --all");
        self.git(&format!("commit -q -m {subject}"));
    }
}

fn followed(node: &Node) -> Vec<(String, String)> {
    let all = node.ok("git ls --format json").json_lines();
    all.iter()
        .map(|stack| (text(&stack["name"]), text(&stack["state"])))
        .collect()
}

/// The status of the answer to a webhook as GitLab sends it.
fn webhook(node: &Node, token: &str) -> String {
    let header = format!("X-Gitlab-Token: {token}");
    let url = "http://127.0.0.1:7701/v1/git/site/webhook";
    node.program(
        "curl",
        [
            "-s",
            "--noproxy",
            "*",
            "-o/dev/null",
            "-w%{http_code}",
            "-d{}",
            "-H",
            &header,
            url,
        ],
    )
    .stdout
}

#[test]
fn a_stack_follows_a_repository() {
    let Some(cluster) = Cluster::standalone(1, "site", "") else {
        return;
    };
    let h1 = cluster.node(1);
    let repository = Repository::serve(h1);
    let dockerfile = ("Dockerfile", "FROM busybox\nCOPY version /www/\n");
    repository.commit(
        "first",
        &[
            ("compose.yaml", FOLLOWED),
            dockerfile,
            ("version", "one"),
            ("site/index.html", "page"),
        ],
    );
    h1.fails(
        2,
        [
            "git",
            "add",
            "site",
            Repository::URL,
            "--branch",
            "--upload-pack=x",
        ],
    )
    .says(["is refused"]);
    let added = h1.ok([
        "git",
        "add",
        "site",
        Repository::URL,
        "--webhook",
        "--every",
        "1h",
        "--previews",
        "feature/*",
    ]);
    wait_for_page(h1, "site/", "page");

    added.says([format!("http://{}:7701/v1/git/site/webhook", h1.host.address()).as_str()]);
    repository.commit("second", &[("version", "two")]);
    let secret = added
        .stdout
        .lines()
        .find_map(|line| line.strip_prefix("Webhook secret:"))
        .unwrap();
    assert_eq!(webhook(h1, "wrong"), "401");
    assert_eq!(webhook(h1, secret.trim()), "202");
    wait_for_page(h1, "version", "two");
    h1.ok("git sync site");
    h1.ok("-p site history").says(["first", "second"]);

    h1.ok("-p site undo");
    h1.ok("git sync site").says(["stays as it is"]);
    wait_for_page(h1, "version", "one");

    repository.commit("third", &[("version", "bad")]);
    h1.fails(1, "git sync site")
        .says(["third has failed", "rolled back"])
        .never_says("run `wharfie up");
    h1.run("status").says(["third has failed"]);
    wait_for_page(h1, "version", "one");

    // A commit reads no file of the node.
    let containers = h1.ids();
    h1.write("outside", "A=content-of-the-node");
    std::os::unix::fs::symlink(h1.path("outside"), h1.path("repo/link")).unwrap();
    let outside = h1.path("outside").display().to_string();
    for (refused, attribute) in [
        ("link", "env_file: link".to_owned()),
        (
            "--allow-host-access",
            format!("volumes: ['{outside}:/x:ro']"),
        ),
        (
            "other stack",
            "secrets: [a]}}, secrets: {a: {external: true, name: 'git:site'".to_owned(),
        ),
        ("not kept", "volumes: ['../data:/x']".to_owned()),
        ("--supply missing.env", "env_file: missing.env".to_owned()),
    ] {
        let compose = format!("{{services: {{web: {{image: busybox, {attribute}}}}}}}");
        repository.commit("reads", &[("compose.yaml", &compose)]);
        h1.fails(1, "git sync site").says([refused]);
        h1.ok("git logs site").never_says("content-of-the-node");
    }
    assert_eq!(h1.ids(), containers);

    // After a force push the first commit is the newest. A preview comes and goes with its branch.
    repository.git("reset -q --hard HEAD~7");
    repository.git("branch feature/a");
    h1.ok("git sync site").says(["runs commit", "first"]);
    wait_until(|| {
        let all = followed(h1);
        ensure!(
            matches!(&all[..], [_, (name, state)] if name.starts_with("site-feature-a-") && state == "deployed"),
            "{all:?}"
        );
        Ok(())
    });
    repository.git("branch -D feature/a");
    h1.ok("git sync site");
    assert_eq!(followed(h1), [("site".to_owned(), "deployed".to_owned())]);
    h1.ok("ls --all").never_says("feature");

    // New settings keep the branch, also if the repository's default is another one.
    repository.git("switch -q -c unfinished");
    repository.commit("unfinished", &[("version", "unfinished")]);
    h1.ok(["git", "add", "site", Repository::URL, "--every", "2h"])
        .says(["follows branch main", "first"]);
    wait_for_page(h1, "version", "one");
}

const HOME_LAB: &str = "
services:
  web:
    image: busybox
    init: true
    command: httpd -f -h /www
    stop_grace_period: 0s
    env_file: .env
    volumes: ['./data:/data', './page:/www/page']
    healthcheck: {test: '! grep -q bad /www/page', interval: 300ms, start_period: 1h}
    deploy: {update_config: {monitor: 100ms}}
";

#[test]
fn only_commits_that_change_a_stack_reach_it() {
    let Some(cluster) = Cluster::standalone(1, "unused", "") else {
        return;
    };
    let h1 = cluster.node(1);
    let repository = Repository::serve(h1);
    repository.commit(
        "first",
        &[("wiki/compose.yaml", HOME_LAB), ("wiki/page", "one")],
    );
    repository.git("tag -a -m first v1.9");
    h1.write("secret/.env", "GREETING='a $b \"c\"'\nKEPT=kept\n");
    h1.ok([
        "git",
        "add",
        "wiki",
        Repository::URL,
        "--path",
        "wiki",
        "--env-file",
        "secret/.env",
    ]);
    let shell = |command: &str| {
        h1.ok(["-p", "wiki", "exec", "-T", "web", "sh", "-c", command])
            .stdout
    };
    assert_eq!(
        shell("echo data >/data/file; echo $GREETING"),
        "a $b \"c\"\n"
    );

    // The rollout of the bad commit would wait for an hour.
    repository.commit("bad", &[("wiki/page", "bad")]);
    let waiting = h1.start("git sync wiki");
    wait_for_page(h1, "page", "bad");
    h1.ok("git logs wiki --no-follow")
        .says(["./data is kept in volume wiki_dir-data"]);
    repository.commit("fix", &[("wiki/page", "two")]);
    h1.ok("git sync wiki").says(["runs commit", "fix"]);
    drop(waiting);

    repository.commit("unrelated", &[("README", "text")]);
    h1.ok("git sync wiki").says(["fix"]);
    h1.ok("-p wiki history").never_says("unrelated");
    h1.ok("git set wiki --env GREETING=changed");
    assert_eq!(
        shell("echo $GREETING $KEPT $(cat /data/file)"),
        "changed kept data\n"
    );

    // The variables stand in for no file of the node.
    let checkout = h1.ok("-p wiki ls --format json").stdout;
    let checkout = checkout
        .split('"')
        .find_map(|text| text.strip_suffix("/compose.yaml"))
        .unwrap();
    let outside = format!(
        "{checkout}/new{}{}",
        "/..".repeat(30),
        h1.path(".env").display()
    );
    repository.commit(
        "outside",
        &[("wiki/compose.yaml", &HOME_LAB.replace("./page", &outside))],
    );
    h1.fails(1, "git sync wiki").says(["--allow-host-access"]);
    assert!(!h1.path(".env").exists());

    // The image arrives after the commit.
    let late = HOME_LAB.replace("busybox", "127.0.0.1:1/late");
    repository.commit("early", &[("wiki/compose.yaml", &late)]);
    h1.fails(1, "git sync wiki").says(["It is tried again"]);
    h1.host
        .run("docker", ["tag", "busybox", "127.0.0.1:1/late"])
        .unwrap();
    wait_until(|| {
        ensure!(followed(h1)[0].1 == "deployed", "{:?}", followed(h1));
        Ok(())
    });

    h1.ok("git set wiki --tags v*")
        .says(["follows the tags v*", "first"]);
    // A poll would deploy the tag before it is planned.
    h1.ok("git pause wiki");
    repository.git("tag v1.10");
    std::fs::remove_file(h1.path("compose.yaml")).unwrap();
    h1.ok("-p wiki plan").says(["early", "wiki-web-1"]);
    h1.ok("-p wiki run --rm -T web cat /www/page /data/file")
        .says(["onedata"]);
}

const UPDATED: &str = "
services:
  web:
    image: 127.0.0.1:5000/app:1
    init: true
    command: [sh, -c, 'trap \"cat /www/version >>/data/last; exit\" TERM; httpd -h /www; sleep 1000 & wait']
    volumes: ['data:/data']
    healthcheck: {test: '! grep -q bad /www/version', interval: 300ms, retries: 1}
    deploy: {update_config: {monitor: 100ms}}
    x-wharfie: {updates: {mode: auto, schedule: '@every 1s'}}
  other: {image: '127.0.0.1:5000/app:1', init: true, command: sleep 1000, stop_grace_period: 0s}
volumes: {data: {}}
";

#[test]
fn an_image_is_updated_after_a_snapshot_and_a_bad_one_is_rolled_back() {
    let Some(cluster) = Cluster::standalone(1, "current", UPDATED) else {
        return;
    };
    let h1 = cluster.node(1);
    let data = h1.path("registry");
    h1.write("registry.yaml", &format!("version: 0.1\nhttp: {{addr: '127.0.0.1:5000'}}\nstorage: {{filesystem: {{rootdirectory: {data:?}}}}}\nauth: {{htpasswd: {{realm: lab, path: users}}}}\n"));
    h1.write(
        "users",
        "ada:$2y$04$GjZ19rlVeOcWfGPfx1Rkze0j2ZjSdVxEUCEYrwsPuAYmxWMkj5HeC\n",
    );
    let mut registry = h1.spawn("docker-registry", &["serve", "registry.yaml"]);
    registry.says("listening on");
    // The agent has no `HOME`, and must find the login all the same.
    for server in ["localhost:5000", "127.0.0.1:5000"] {
        let login = [
            "--config=/root/.docker",
            "login",
            "--username=ada",
            "--password=sesame",
            server,
        ];
        h1.host.run("docker", login).unwrap();
    }
    h1.write("image/Dockerfile", "FROM busybox\nCOPY version /www/\n");
    let publish = |version| {
        h1.write("image/version", version);
        let name = "localhost:5000/app:1";
        let context = h1.path("image");
        h1.host
            .run("docker", ["build", "-t", name, context.to_str().unwrap()])
            .unwrap();
        h1.host
            .run("docker", ["--config=/root/.docker", "push", name])
            .unwrap();
        h1.host.run("docker", ["rmi", name]).unwrap();
    };
    let update = || -> Value { h1.ok("image outdated --all --format json").json() };
    publish("one");
    h1.ok("up -d --wait");

    publish("two");
    wait_for_page(h1, "version", "two");
    // The snapshot has what the old version wrote when it was stopped.
    let snapshot = h1.ok("volume snapshots current_data --format json").json();
    let last = std::fs::read_to_string(text(&snapshot["Path"]) + "/current_data/last");
    assert_eq!(
        (text(&snapshot["Cause"]), last.unwrap()),
        ("update".into(), "one".into())
    );
    h1.ok("up -d --wait");
    wait_for_page(h1, "version", "two");
    assert_eq!(h1.ok("run --rm -T web cat /www/version").stdout, "two");
    assert_eq!(h1.ok("exec -T other cat /www/version").stdout, "one");

    publish("bad");
    wait_until(|| {
        let update = update();
        ensure!(text(&update["failure"]).contains("rolled back"), "{update}");
        Ok(())
    });
    wait_for_page(h1, "version", "two");
    h1.run("status").says(["the update of web", "has failed"]);

    // The node's login is not for an operator.
    h1.ok("user add ada --role operator");
    h1.ok("owner set current --to ada");
    publish("private");
    wait_until(|| {
        let update = update();
        ensure!(
            text(&update["error"]).contains("logins are for the stacks of admins"),
            "{update}"
        );
        Ok(())
    });
    wait_for_page(h1, "version", "two");
}

#[test]
fn an_operator_brings_files_from_a_laptop() {
    let compose = "services: {web: {image: busybox, init: true, command: sleep 1000, volumes: ['./page:/page:ro']}}";
    let Some(cluster) = Cluster::standalone(1, "laptop", compose) else {
        return;
    };
    let h1 = cluster.node(1);
    let ada = User::add(h1, h1, "ada", "operator");
    h1.write("page", "sent");
    ada.run("up -d").has_code(0);
    h1.write("page", "edited");
    ada.run("exec -T web cat /page").has_code(0).says(["sent"]);
    ada.run("run --rm -T web cat /page")
        .has_code(0)
        .says(["edited"]);
    fs::remove_file(h1.path("page")).unwrap();
    ada.run("up -d").has_code(1).says(["./page cannot travel"]);
    h1.write("page", &"x".repeat(7 << 20));
    ada.run("up -d").has_code(0);
    h1.ok("secret recovery-key");
    h1.fails(1, "backup saved")
        .says(["the backup lacks project files of stack", "at most 6 MiB"]);
    ada.run("down").has_code(0);

    // The name of a repository is in use, although no stack has it.
    let repository = Repository::serve(h1);
    repository.commit(
        "first",
        &[
            ("wiki/compose.yaml", "services: []"),
            ("old/compose.yaml", ""),
        ],
    );
    let add = format!("git add home {} --folders", Repository::URL);
    h1.fails(2, format!("{add} --skip-folder wikki").as_str())
        .says(["--skip-folder wikki names no folder"])
        .never_says("stack wiki");
    h1.fails(1, format!("{add} --skip-folder old --adopt wikki").as_str())
        .says([
            "stack wiki has failed",
            "--adopt wikki names the stack of no folder",
        ]);
    h1.write("page", "sent");
    for name in ["home", "wiki"] {
        ada.run(["-p", name, "up", "-d"])
            .has_code(4)
            .says(["is or was in use"]);
    }
}

#[test]
fn only_own_images_beyond_the_reach_of_undo_are_removed() {
    let Some(cluster) = Cluster::standalone(1, "tidy", "") else {
        return;
    };
    let h1 = cluster.node(1);
    h1.write("wharfie.toml", "history = 1\nresync = \"1s\"\n");
    h1.stop_agent();
    h1.start_agent();
    let context = h1.path("").display().to_string();
    for (tag, is_own) in [
        ("foreign", false),
        ("old", true),
        ("previous", true),
        ("current", true),
    ] {
        let service = format!(
            "image: 'tidy:{tag}', build: ., init: true, command: sleep 1000, stop_grace_period: 0s"
        );
        h1.write("compose.yaml", &format!("services: {{web: {{{service}}}}}"));
        h1.write("Dockerfile", &format!("FROM busybox\nENV TAG={tag}\n"));
        if !is_own {
            h1.host
                .run("docker", ["build", "-t", "tidy:foreign", &context])
                .unwrap();
        }
        h1.ok("up -d");
    }
    wait_until(|| {
        let listed = h1
            .host
            .run("docker", ["images", "tidy", "--format", "{{.Tag}}"])?;
        let tags = BTreeSet::from_iter(listed.lines());
        ensure!(
            tags == ["current", "foreign", "previous"].into(),
            "{tags:?}"
        );
        Ok(())
    });
    h1.run(["-H", &h1.host.docker_host(), "doctor"])
        .says(["tidy-web-1 are never rotated"]);
}

#[test]
fn a_commit_removes_what_it_renames_and_fails_with_a_new_service() {
    let Some(cluster) = Cluster::new(2, "unused", "") else {
        return;
    };
    let h1 = cluster.node(1);
    let repository = Repository::serve(h1);
    let commit = |subject: &str, name: &str, more: &str| {
        let compose = format!(
            "
x-base: &base {{image: busybox, init: true, command: sleep 1000, network_mode: none}}
services:
  {name}-db: {{<<: *base, volumes: [data:/data]}}
  {name}-worker: {{<<: *base, deploy: {{replicas: 2}}}}
  {more}
volumes: {{data: }}"
        );
        repository.commit(subject, &[("compose.yaml", &compose)]);
    };
    let cache = "cache: {<<: *base, volumes: [/data]}";
    commit("first", "old", cache);
    let url = format!("git://{}/repo", h1.host.address());
    h1.ok(["git", "add", "site", &url, "--every", "1h"]);
    h1.ok("-p site exec -T old-db touch /data/kept");
    h1.ok("-p site exec -T cache touch /data/kept");

    commit("second", "new", "");
    h1.ok("git sync site");
    h1.ok("-p site ps -a")
        .says(["new-worker"])
        .never_says("old-");
    h1.ok("-p site exec -T new-db test -e /data/kept");
    h1.ok("-p site ps").never_says("cache");
    commit("back", "new", cache);
    h1.ok("git sync site");
    h1.ok("-p site exec -T cache test -e /data/kept");

    commit(
        "third",
        "new",
        "late: {<<: *base, command: [sh, -c, 'sleep 1; exit 7']}",
    );
    h1.fails(1, "git sync site")
        .says(["third has failed", "late", "code 7"]);
}

#[test]
fn the_empty_directories_of_a_commit_exist() {
    let Some(cluster) = Cluster::standalone(1, "unused", "") else {
        return;
    };
    let h1 = cluster.node(1);
    let repository = Repository::serve(h1);
    let compose = "
services:
  web: {image: busybox, init: true, command: sleep 1000, network_mode: none, user: '1000', read_only: true, volumes: [./storage:/storage]}";
    repository.commit(
        "first",
        &[
            ("compose.yaml", compose),
            ("storage/logs/.gitkeep", ""),
            ("storage/app/cache/.gitignore", "*\n!.gitignore\n"),
        ],
    );
    h1.ok(["git", "add", "site", Repository::URL, "--every", "1h"]);
    h1.ok("-p site exec -T web touch /storage/a /storage/logs/a /storage/app/cache/a");
    h1.ok("-p site exec -T web chmod 700 /storage/logs");

    let as_root = compose.replace("user: '1000', ", "");
    repository.commit(
        "second",
        &[("compose.yaml", &as_root), ("storage/app/new/.keep", "")],
    );
    h1.ok("git sync site");
    h1.ok("-p site exec -T web stat -c %n:%a:%u /storage/logs /storage/logs/a /storage/app/new")
        .says([
            "/storage/logs:700",
            "/storage/logs/a:",
            "/storage/app/new:755:1000",
        ]);
}

#[test]
fn one_message_has_the_commands_that_deploy_all_folders() {
    let service = |more: &str| {
        format!(
            "services:\n  app: {{image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s, {more}}}\n"
        )
    };
    let Some(cluster) = Cluster::standalone(1, "blog", &service("network_mode: none")) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d");
    h1.ok("down");
    let repository = Repository::serve(h1);
    let wiki = service(
        "env_file: [db.env], secrets: [key], hostname: '${NAME:?}', networks: [front], volumes: [/etc/hosts:/hosts:ro]",
    ) + "secrets: {key: {file: key.txt}}\nnetworks: {front: {external: true}}";
    h1.write(
        "repo/blog/compose.yaml",
        &service("network_mode: none, volumes: [./theme:/theme:ro]"),
    );
    std::os::unix::fs::symlink("../themes/dark", h1.path("repo/blog/theme")).unwrap();
    repository.commit(
        "first",
        &[("wiki/compose.yaml", &wiki), ("themes/dark/style", "black")],
    );

    let commands = [
        "network create front",
        "git set home --allow-host-access --env NAME=VALUE --supply wiki/db.env --supply wiki/key.txt",
    ];
    h1.fails(
        1,
        [
            "git",
            "add",
            "home",
            Repository::URL,
            "--folders",
            "--every",
            "1h",
        ],
    )
    .says(commands)
    .says(["docker network"])
    .never_says("in use");
    h1.ok("-p blog exec -T app cat /theme/style")
        .says(["black"]);
    h1.write("wiki/db.env", "A=b");
    h1.write("wiki/key.txt", "swordfish");
    h1.program("docker", commands[0]).has_code(0);
    h1.ok(commands[1]).says(["2 of 2 stacks"]);
    h1.ok("-p wiki exec -T app cat /run/secrets/key")
        .says(["swordfish"]);
}
