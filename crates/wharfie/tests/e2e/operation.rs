//! Stacks that are operated without their files: variables, promotions, maintenance, deploy tokens and contexts.

use anyhow::ensure;
use serde_json::Value;

use crate::cluster::{Cluster, Node};
use crate::delivery::Repository;
use crate::load::without_failed_requests;
use crate::releases::{PAGE, begin_request, shop};
use crate::stack::{Args, CommandOutput, text, wait_until, wharfie};
use crate::user::User;

const QUIET: &str =
    "image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s, network_mode: none";

#[track_caller]
fn value_of(node: &Node, stack: &str, service: &str, script: &str) -> String {
    node.ok(["-p", stack, "exec", "-T", service, "sh", "-c", script])
        .stdout
        .trim()
        .to_owned()
}

fn history(node: &Node, stack: &str) -> Vec<Value> {
    node.ok(["history", stack, "--format", "json"])
        .json()
        .as_array()
        .unwrap()
        .clone()
}

fn remove_files(node: &Node) {
    std::fs::remove_file(node.path("compose.yaml")).unwrap();
}

#[test]
fn variables_are_a_release_and_last_through_deploys() {
    let compose = format!(
        "services:
  app: {{{QUIET}, environment: {{LEVEL: '${{LEVEL:-info}}', KEY: '${{KEY:?}}', FIXED: file}}}}
  other: {{{QUIET}, secrets: [token]}}
secrets: {{token: {{environment: TOKEN}}}}"
    );
    let Some(cluster) = Cluster::standalone(1, "vars", &compose) else {
        return;
    };
    let h1 = cluster.node(1);
    let values = || value_of(h1, "vars", "app", "echo \"$LEVEL/$KEY/$FIXED/$OWN\"");
    h1.write(".env", "TOKEN=one\nLEVEL=warn");
    h1.ok(["env", "set", "KEY=a $b"]).says(["is not deployed"]);
    h1.ok("up -d");
    assert_eq!(values(), "warn/a $b/file/");
    let other = h1.id("other-1");

    remove_files(h1);
    h1.ok("-p vars env set LEVEL=debug FIXED=set");
    h1.ok("-p vars env set --service app OWN=1");
    assert_eq!(values(), "debug/a $b/set/1");
    h1.ok("-p vars env ls")
        .says(["LEVEL", "debug", "env set"])
        .never_says("TOKEN");
    h1.ok("-p vars config").says(["LEVEL: debug"]);
    h1.ok("-p vars run --rm -T app env").says(["OWN=1"]);
    h1.fails(2, "-p vars env set TOKEN=two")
        .says(["content of secret token"]);
    h1.fails(2, "-p vars env set 1=x")
        .says(["not the name of a variable"]);
    h1.fails(2, "-p vars env set KEY hunter2")
        .never_says("hunter2");
    h1.fails(2, "-p vars env unset LEVLE")
        .says(["has not set LEVLE"]);
    h1.fails(2, "-p vars env unset KEY").says(["KEY"]);
    let latest = &history(h1, "vars")[0];
    assert_eq!(
        (text(&latest["command"]), text(&latest["author"])),
        ("env".to_owned(), "root".to_owned())
    );
    h1.ok("history vars")
        .says(["variable OWN of app set"])
        .never_says("debug");

    h1.write("compose.yaml", &compose);
    let ids = h1.ids();
    h1.ok("up -d").says(["LEVEL keeps the value"]);
    assert_eq!((h1.ids(), h1.id("other-1")), (ids, other));
    h1.ok("env unset LEVEL");
    assert_eq!(values(), "warn/a $b/set/1");
    h1.ok("undo");
    h1.ok("down");
    h1.ok("up -d");
    assert_eq!(values(), "debug/a $b/set/1");
    h1.ok("down -v");
    h1.fails(1, "env ls").says(["there is no stack vars"]);
}

#[test]
fn a_commit_keeps_variables_and_needs_a_confirmation_to_remove_protection() {
    let Some(cluster) = Cluster::standalone(1, "site", "") else {
        return;
    };
    let h1 = cluster.node(1);
    remove_files(h1);
    let repository = Repository::serve(h1);
    let commit = |name: &str, settings: &str, others: &str| {
        let app = QUIET.replace(
            "network_mode: none",
            &format!("environment: {{V: '{name} ${{WORD:-file}}'}}, x-wharfie: {{{settings}}}"),
        );
        repository.commit(name, &[("compose.yaml", &format!("services: {{app: {{{app}, deploy: {{update_config: {{monitor: 0s}}}}}}, {others}}}"))]);
    };
    let value = || value_of(h1, "site", "app", "echo $V");
    commit("first", "firewall: {}", "");
    h1.ok(["git", "add", "site", Repository::URL]);
    h1.ok("-p site env set WORD=set");
    assert_eq!(value(), "first set");

    commit("open", "", "");
    h1.fails(1, "git sync site")
        .says(["the firewall of app", "git sync --force site"]);
    assert_eq!(value(), "first set");
    h1.ok("git sync --force site");
    assert_eq!(value(), "open set");
    h1.ok("history site").says(["git:site", "open"]);

    commit(
        "open",
        "",
        "added: {image: busybox, command: 'false', network_mode: none}",
    );
    h1.fails(1, "git sync site").says(["added"]);
    h1.fails(1, "git sync --force site").says(["added"]);
}

#[test]
fn an_operator_promotes_a_tag_that_outlasts_the_next_deploy() {
    let compose = format!(
        "services: {{app: {{{}, pull_policy: never, user: '7', deploy: {{placement: {{constraints: ['node.labels.${{COMPOSE_PROJECT_NAME}} != no']}}}}}}}}",
        QUIET.replace("busybox", "'app:${TAG:-1}'")
    );
    let Some(cluster) = Cluster::new(2, "live", &compose) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("node label h1 live=no");
    let build = |tag: &str, version: u32| {
        h1.write("Dockerfile", &format!("FROM busybox\nENV V={version}\n"));
        h1.program("docker", ["build", "-t", tag, "."]).has_code(0);
    };
    build("app:1", 1);
    build("app:2", 2);
    let ada = User::add(h1, h1, "ada", "operator");
    let version = || value_of(h1, "live", "app", "echo $V");
    for command in [
        "up -d",
        "-p test up -d",
        "-p test env set TAG=2",
        "promote test live",
    ] {
        ada.run(command).has_code(0);
    }
    assert_eq!(version(), "2");
    build("app:2", 9);
    ada.run("-p test up -d").has_code(0);
    assert_eq!(value_of(h1, "test", "app", "echo $V"), "9");
    ada.run("up -d --force-recreate").has_code(0);
    ada.run("run --rm -T app env").has_code(0).says(["V=2"]);
    remove_files(h1);
    ada.run("-p live run --rm -T app env")
        .has_code(0)
        .says(["V=2"]);
    h1.write("compose.yaml", &compose);
    assert_eq!(version(), "2");
    ada.run("plan").has_code(0).says(["promoted image app:2"]);
    ada.run("env set TAG=3").has_code(1).says(["app:3"]);
    ada.run("env ls").never_says("env set");
    ada.run("debug -T app cat /proc/1/environ")
        .has_code(0)
        .says(["V=2"]);
    h1.ok("-p admins up -d");
    ada.run("promote admins live").has_code(4);
    ada.run("undo").has_code(0);
    assert_eq!(version(), "1");

    h1.program(
        "docker",
        "run -d --name loose --network none --stop-timeout 0 busybox sleep 1000",
    )
    .has_code(0);
    h1.ok("debug -T loose ps").says(["sleep 1000"]);
}

/// The page tells the content of the image's file `/v`, and the variable `WORD`.
fn built_shop(host: &str) -> String {
    let service = shop("'${WORD}'", 1).replace("image: busybox", "build: .");
    let service = service.replace(
        "echo version $$VERSION",
        "echo version $$(cat /v)-$$VERSION",
    );
    let migration = "x-wharfie: {before-rollout: 'grep -v broken /v', ";
    service
        .replace("host: shop", &format!("host: {host}"))
        .replace("x-wharfie: {", migration)
}

fn status_of_page(node: &Node) -> String {
    let options = [
        "-s",
        "--noproxy",
        "*",
        "-w",
        " %{http_code}",
        "-H",
        "Host: shop",
        &format!("http://127.0.0.1{PAGE}"),
    ];
    node.program("curl", options).stdout
}

#[test]
fn a_build_is_promoted_and_undone_without_a_failed_request() {
    let Some(cluster) = Cluster::new(2, "live", &built_shop("shop")) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.write("Dockerfile", "FROM busybox\nCOPY v /v\n");
    h1.write("v", "1");
    h1.write(".env", "WORD=live");
    h1.ok("up -d --wait");
    h2.write("Dockerfile", "FROM busybox\nCOPY v /v\n");
    h2.write("v", "2");
    h2.write(".env", "WORD=test");
    h2.write("compose.yaml", &built_shop("staging"));
    h2.ok("-p staging up -d --wait");
    h2.write("v", "broken");
    h2.write(
        "compose.yaml",
        "services: {web: {build: ., init: true, command: sleep 1000, network_mode: none}}",
    );
    h2.ok("-p broken up -d");
    [h1, h2].into_iter().for_each(remove_files);
    for node in cluster.nodes() {
        wait_until(|| begin_request(node, PAGE, "1-live"));
    }

    without_failed_requests(cluster.nodes(), PAGE, || {
        h2.ok("promote --dry-run staging live")
            .says(["image live-web: build", "web is rolled out"]);
        h2.ok("promote staging live")
            .says(["before-rollout succeeded"]);
        begin_request(h1, PAGE, "2-live").unwrap();
        h1.ok("promote staging live").says(["Nothing to do"]);
        let rows = history(h1, "live");
        let commands = Vec::from_iter(rows.iter().map(|row| text(&row["command"])));
        assert_eq!(commands, ["promote", "up"]);
        assert_eq!(rows[0]["promoted_from"], "staging");
        assert!(
            text(&rows[0]["images"][0]).starts_with("live-web ("),
            "{rows:?}"
        );

        // Neither the build nor the variable of a release that has failed is part of the next one.
        h1.fails(1, "promote broken live")
            .says(["`before-rollout` has not succeeded"]);
        h2.fails(1, "-p live env set WORD=bad")
            .says(["was rolled back", "run the command again"])
            .never_says("wharfie up");
        h1.ok("-p live env ls").never_says("bad");
        h1.ok(["undo", "live", "--to", &text(&rows[1]["id"])]);
        begin_request(h2, PAGE, "1-live").unwrap();
    });

    h2.write("page.html", "<p>Soon");
    h2.fails(2, "-p live maintenance on --allow office")
        .says(["neither an IP address"]);
    h2.ok("-p live maintenance on --page page.html");
    assert_eq!([h1, h2].map(status_of_page), ["<p>Soon 503"; 2]);
    h1.ok("status").says(["stack live is in maintenance"]);
    h1.ok("-p live maintenance on --allow 127.0.0.0/8");
    begin_request(h2, PAGE, "1-live").unwrap();
    h1.ok("-p live maintenance on");
    h1.ok("-p live maintenance off");
    begin_request(h2, PAGE, "1-live").unwrap();
}

fn with_token(node: &Node, token: &str, args: impl Args) -> CommandOutput {
    let variable = format!("WHARFIE_TOKEN={token}");
    node.program(
        "env",
        &[
            &["-u", "WHARFIE_SOCKET", &variable, wharfie()],
            &args.list()[..],
        ]
        .concat()[..],
    )
}

#[test]
fn a_deploy_token_only_deploys_and_clients_outlive_their_node() {
    let compose = |release: &str, route: &str| {
        format!(
            "services:
  app: {{image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s, network_mode: none, environment: {{RELEASE: {release}, KEY: '${{KEY:?}}'}}}}
  web: {{image: busybox, init: true, command: httpd -f, stop_grace_period: 0s, x-wharfie: {{ingress: {{host: shop, port: 80{route}}}}}}}"
        )
    };
    let login = ", users: 'a:{SHA}x'";
    let Some(cluster) = Cluster::new(2, "shop", &compose("one", login)) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("env set KEY=hunter2");
    h1.ok("up -d");
    let token = h2.ok("token create ci --deploy shop").stdout;
    let ada = User::add(h1, h2, "ada", "admin");
    let ci = |args: &str| with_token(h1, &token, args);
    let values = || value_of(h1, "shop", "app", "echo $RELEASE $KEY");

    h1.write("compose.yaml", &compose("two", ""));
    ci("up -d")
        .has_code(1)
        .says(["would remove protection: the login of the route", "--yes"]);
    h1.ok("plan").says(["this removes the login"]);
    assert_eq!(values(), "one hunter2");
    h1.write("compose.yaml", &compose("two", login));
    ci("up -d").has_code(0).never_says("hunter2");
    assert_eq!(values(), "two hunter2");
    ci("history").has_code(0).says(["deploy:ci"]);
    ci("undo").has_code(0);
    assert_eq!(values(), "one hunter2");
    ci("inspect app").has_code(0).never_says("hunter2");
    for refused in [
        "exec -T app true",
        "run --rm -T app true",
        "debug app true",
        "env ls",
        "env set A=1",
        "down",
        "stop",
        "secret create shop/x --random 8",
        "maintenance on",
    ] {
        let output = ci(refused);
        assert!(!output.status.success(), "{output}");
        output.says(["is a deploy token"]).never_says("hunter2");
    }
    ci("cp app:/etc/hostname x")
        .has_code(1)
        .says(["does not permit"]);
    assert!(!ci("-p other up -d").status.success());
    with_token(h1, "", "up -d")
        .has_code(2)
        .says(["WHARFIE_TOKEN is empty"]);
    h1.write("compose.yaml", &compose("one", ""));
    h1.ok("up -d --yes");

    h1.sh("app", "touch /mark");
    h1.ok("debug -T app ls /proc/1/root/mark")
        .says(["/proc/1/root/mark"]);
    ada.run(["debug", "-T", "app", "sh", "-c", "ps; exit 3"])
        .has_code(3)
        .says(["sleep 1000"]);
    h1.ok("ps -a").never_says("debug");
    ada.run("exec -T app echo redis://:hunter2@db").has_code(0);
    wait_until(|| {
        let trail = h1.ok("audit").stdout;
        ensure!(
            trail.contains("shop-app-1: sh -c 'touch /mark'")
                && trail.contains("echo ")
                && !trail.contains("hunter2"),
            "{trail}"
        );
        Ok(())
    });

    h2.kill_agent();
    ada.run("history shop")
        .has_code(0)
        .says(["does not answer"]);
    ada.run("history shop")
        .has_code(0)
        .says(["was down a moment ago"]);
    ci("history").has_code(0);
}

#[test]
fn changes_of_different_services_on_both_sides_of_a_partition_survive() {
    let on = |node| {
        format!("{{{QUIET}, deploy: {{placement: {{constraints: [node.hostname == {node}]}}}}}}")
    };
    let Some(cluster) = Cluster::new(
        2,
        "sides",
        &format!("services: {{a: {}, b: {}}}", on("h1"), on("h2")),
    ) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("up -d");
    h2.host.cut().unwrap();
    h1.wait_to_see(h2, "down");
    h2.wait_to_see(h1, "down");
    h1.ok("env set --service a SIDE=left");
    h2.ok("env set --service b SIDE=right");
    let ids = [h1.id("a-1"), h2.id("b-1")];
    h2.host.heal().unwrap();
    cluster.wait_until_all_up();
    for node in cluster.nodes() {
        wait_until(|| {
            let latest = &history(node, "sides")[0];
            ensure!(latest["command"] == "merge", "{latest}");
            for (service, side) in [("a", "left"), ("b", "right")] {
                let output = node.run(["exec", "-T", service, "sh", "-c", "echo $SIDE"]);
                ensure!(output.stdout.trim() == side, "{output}");
            }
            Ok(())
        });
        node.run("status").never_says("overwritten");
    }
    assert_eq!([h1.id("a-1"), h2.id("b-1")], ids);
}
