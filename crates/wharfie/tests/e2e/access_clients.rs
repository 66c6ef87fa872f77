//! The REST API with programs that `make test` does not install: sshd and schemathesis.

use crate::access::SHOP;
use crate::cluster::Cluster;
use crate::stack::{agent_env, wharfie};
use crate::user::User;

#[test]
#[ignore = "make test-api"]
fn api_commands_work_over_a_real_sshd() {
    let Some(cluster) = Cluster::new(2, "shop", SHOP) else {
        return;
    };
    let (server, laptop) = (cluster.node(1), cluster.node(2));
    let dir = laptop.path("").display().to_string();
    let programs = std::path::Path::new(wharfie()).parent().unwrap().display();
    laptop.write("key.txt", "content-of-a-secret");
    laptop
        .program("ssh-keygen", ["-q", "-t", "ed25519", "-N", "", "-f", "id"])
        .has_code(0);
    // With another `HOME`, no connection runs the start-up files of this machine's root.
    laptop.write("sshd_config", &format!("HostKey {dir}id\nAuthorizedKeysFile {dir}id.pub\nStrictModes no\nPidFile none\nSetEnv PATH={programs} HOME={dir}\n"));
    laptop.write("bin/ssh", &format!("#!/bin/sh\nexec /usr/bin/ssh -F none -i {dir}id -o StrictHostKeyChecking=no -o UserKnownHostsFile={dir}known \"$@\"\n"));
    laptop.program("chmod", "+x bin/ssh").has_code(0);
    laptop.copy_to(server);
    std::fs::create_dir_all("/run/sshd").unwrap();
    let mut sshd = server.spawn(
        "/usr/sbin/sshd",
        &["-De", "-f", &format!("{dir}sshd_config")],
    );
    sshd.says("Server listening");

    let wharfie = format!(
        "env -u WHARFIE_SOCKET XDG_CONFIG_HOME={dir} PATH={dir}bin:$PATH {}",
        wharfie()
    );
    let sh = |script: &str| laptop.program("sh", ["-c", &script.replace("WHARFIE", &wharfie)]);
    let url = format!("ssh://root@{}", server.host.address());
    sh(&format!("WHARFIE context add prod {url}/no/agent"))
        .has_code(4)
        .says(["cannot use the agent at /no/agent"]);
    sh("WHARFIE context ls").never_says("prod");
    sh(&format!(
        "WHARFIE context add prod {url}{}",
        agent_env(&server.host)[0].1.display()
    ))
    .has_code(0);
    sh("WHARFIE up -d && WHARFIE exec -T web cat /run/secrets/key")
        .has_code(0)
        .says(["content-of-a-secret"]);
    // The end of the input reaches the container.
    sh("echo one two | WHARFIE exec -T web wc -w")
        .has_code(0)
        .says(["2"]);
    sh("WHARFIE logs && WHARFIE node ls && WHARFIE down -v")
        .has_code(0)
        .says(["started", "h2"]);
}

/// Operations that end the test's own access, never end, or send packets to the addresses in their requests.
const NOT_FUZZED: &str = "^(agent-stop|user-rm|user-set|token-revoke|node-rm|events|firewall-follow|join|dns-check|notify-add)$";

#[test]
#[ignore = "make test-api"]
fn api_survives_schemathesis() {
    let Some(cluster) = Cluster::new(1, "shop", SHOP) else {
        return;
    };
    let node = cluster.node(1);
    node.write("key.txt", "content");
    node.ok("up -d");
    let admin = User::add(node, node, "admin", "admin");
    node.write("openapi.json", &admin.ask("/v1/openapi.json", &[]).body);
    // `If-Match` is evaluated before the body (RFC 9110, section 13.2.1), so 412 refuses a request too. The path of
    // a bundle also has GET and POST, which are for nodes and which the document therefore leaves out. The answer
    // to OPTIONS names them in `Allow`.
    node.write(
        "schemathesis.toml",
        "[checks.negative_data_rejection]\nexpected-statuses = ['4xx']\n\
         [[operations]]\ninclude-operation-id = 'bundle-put'\n\
         phases.coverage.unexpected-methods = ['delete', 'patch', 'trace', 'query']\n",
    );
    let program =
        std::env::var("WHARFIE_SCHEMATHESIS").expect("`make test-api` sets WHARFIE_SCHEMATHESIS");
    let header = format!("Authorization: Bearer {}", admin.token());
    let mut command = node.host.command(program);
    command.current_dir(node.path("")).env("NO_PROXY", "*");
    command.args([
        "run",
        "openapi.json",
        "--url",
        &admin.url,
        "--tls-verify",
        "admin/ca.pem",
        "-H",
        &header,
    ]);
    command.args([
        "--seed",
        "1",
        "--max-examples",
        "10",
        "--exclude-operation-id-regex",
        NOT_FUZZED,
    ]);
    // A request of the right form may still be refused: no schema says what a cron expression or a zone file is.
    command.args([
        "--checks",
        "all",
        "--exclude-checks",
        "positive_data_acceptance",
    ]);
    let output = command.output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{report}");
    println!("{report}");
}
