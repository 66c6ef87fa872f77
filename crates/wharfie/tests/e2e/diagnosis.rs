//! Running applications are broken in ordinary ways. `status` names each cause, and the fix that it prints works.

use anyhow::{Context, Result, ensure};

use crate::cluster::{Cluster, Node};
use crate::cluster_chaos::SmallDisk;
use crate::stack::{CommandOutput, wait_until};

/// A web server with a route. `STACK` stands for the name of its stack, and `CHANGES` for further attributes.
const WEB: &str = "
x-web: &web
  image: busybox
  init: true
  stop_grace_period: 0s
  restart: always
  command: [sh, -c, 'echo ok >/tmp/index.html; eval $$BEFORE; exec httpd -f -h /tmp -p $${LISTEN:-80}']
  x-wharfie: {ingress: {host: STACK.lan, port: 80}}
services:
  web: {<<: *web, CHANGES}
";

/// A change of a compose file that breaks its application.
struct Mistake {
    stack: &'static str,
    changes: &'static str,
    /// Parts of the problem that `status` prints.
    cause: &'static [&'static str],
    /// A part of the fix that it prints.
    fix: &'static str,
    /// What a user does after reading that.
    steps: &'static [Step],
}

enum Step {
    /// Replaces the changes in the file, and runs `up -d`.
    Edit(&'static str),
    /// Runs the first command in the fix that has these words.
    Follow(&'static str),
    /// The same for a command that only informs, with a part of its output.
    Read(&'static str, &'static str),
    /// Runs a command that the fix gives with placeholders.
    Run(&'static str),
}
use Step::{Edit, Follow, Read, Run};

const MISTAKES: [Mistake; 16] = [
    Mistake {
        stack: "port",
        changes: "environment: {LISTEN: 8080}",
        cause: &["refuses connections on port 80; it listens on port 8080"],
        fix: "set the route's port to 8080",
        steps: &[Edit(
            "environment: {LISTEN: 8080}, x-wharfie: {ingress: {host: port.lan, port: 8080}}",
        )],
    },
    Mistake {
        stack: "loopback",
        changes: "environment: {LISTEN: '127.0.0.1:80'}",
        cause: &["it listens only on 127.0.0.1:80"],
        fix: "make web listen on 0.0.0.0:80",
        steps: &[Edit("environment: {LISTEN: '0.0.0.0:80'}")],
    },
    Mistake {
        stack: "hang",
        changes: "environment: {BEFORE: 'echo waiting for the database; sleep 1000'}",
        cause: &["a task refuses connections on port 80"],
        fix: "shows why it does not listen",
        steps: &[Read("logs", "waiting for the database"), Edit("")],
    },
    Mistake {
        stack: "none",
        changes: "network_mode: none",
        cause: &["the route to web fails: it has no network"],
        fix: "remove `network_mode: none`",
        steps: &[Edit("networks: [default]")],
    },
    Mistake {
        stack: "firewall",
        changes: "x-wharfie: {ingress: {host: firewall.lan, port: 80}, firewall: {ingress: []}}",
        cause: &["the route to web fails from h1, h2", "does not answer"],
        fix: "shows where its packets stop",
        steps: &[
            Read("network trace", "drops"),
            Edit(
                "x-wharfie: {ingress: {host: firewall.lan, port: 80}, firewall: {ingress: [{protocol: tcp, ports: 80}]}}",
            ),
        ],
    },
    Mistake {
        stack: "crash",
        changes: "environment: {BEFORE: 'echo no such table; exit 3'}",
        cause: &["crash-looping: exit code 3", "last line: no such table"],
        fix: "shows its output",
        steps: &[Read("logs", "no such table"), Follow("undo")],
    },
    Mistake {
        stack: "later",
        changes: "environment: {BEFORE: 'httpd -h /tmp; sleep 2; echo lost the queue; exit 4'}",
        cause: &["crash-looping: exit code 4", "lost the queue"],
        fix: "Fix the cause and run `wharfie up -d`",
        steps: &[Edit("")],
    },
    Mistake {
        stack: "ended",
        changes: "restart: 'no', environment: {BEFORE: 'echo bad option; exit 5'}",
        cause: &["code 5", "last line: bad option"],
        fix: "shows its output",
        steps: &[Read("logs", "bad option"), Edit("")],
    },
    Mistake {
        stack: "memory",
        changes: "mem_limit: 8m, memswap_limit: 8m, environment: {BEFORE: 'dd if=/dev/zero of=/dev/null bs=32M count=1 || exit'}",
        cause: &["exit code 137", "out of memory"],
        fix: "raise the memory limit of web",
        steps: &[Edit(
            "mem_limit: 64m, environment: {BEFORE: 'dd if=/dev/zero of=/dev/null bs=32M count=1 || exit'}",
        )],
    },
    Mistake {
        stack: "health",
        changes: "healthcheck: {test: 'echo no pool; false', interval: 1s, retries: 1}",
        cause: &["unhealthy", "health check: no pool"],
        fix: "go back with",
        steps: &[Follow("undo")],
    },
    Mistake {
        stack: "program",
        changes: "init: false, command: [htpd]",
        cause: &["htpd", "not found"],
        fix: "go back with",
        steps: &[Follow("undo")],
    },
    Mistake {
        stack: "secret",
        changes: "environment: {BEFORE: 'cat /run/secrets/key || exit'}",
        cause: &["/run/secrets/key", "No such file"],
        fix: "Fix the cause and run `wharfie up -d`",
        steps: &[Edit(
            "environment: {BEFORE: 'cat /run/secrets/key || exit'}, secrets: [key]}\nsecrets: {key: {file: compose.yaml}",
        )],
    },
    Mistake {
        stack: "label",
        changes: "deploy: {placement: {constraints: [node.labels.disk == ssd]}}",
        cause: &["no node satisfies", "node.labels.disk"],
        fix: "`wharfie node label NODE KEY=VALUE`",
        steps: &[Run("node label h2 disk=ssd")],
    },
    Mistake {
        stack: "reserved",
        changes: "deploy: {resources: {reservations: {memory: 9000g}}}",
        cause: &["memory", " free"],
        fix: "lower its `reservations`",
        steps: &[Edit("deploy: {resources: {reservations: {memory: 9m}}}")],
    },
    Mistake {
        stack: "paused",
        changes: "deploy: {update_config: {order: start-first, monitor: 5s, failure_action: pause}}, environment: {BEFORE: exit 6}",
        cause: &["the rollout of web is paused", "code 6"],
        fix: "rolls it back",
        steps: &[Follow("rollout undo")],
    },
    Mistake {
        stack: "job",
        changes: "x-wharfie: {ingress: {host: job.lan, port: 80}, schedule: {exec: cat /tmp/export}}",
        cause: &["job job/web", "code 1"],
        fix: "shows the output of its last run",
        steps: &[
            Read("job logs", "/tmp/export"),
            Run("-p job exec -T web touch /tmp/export"),
            Follow("job run"),
        ],
    },
];

fn deploy(node: &Node, stack: &str, changes: &str) -> CommandOutput {
    let file = format!("{stack}.yaml");
    let compose = WEB.replace("STACK", stack).replace("CHANGES", changes);
    node.write(&file, &compose);
    node.run(["-p", stack, "-f", &file, "up", "-d"])
}

/// The fix that `status` prints below the problem with all these parts.
fn fix_of(node: &Node, parts: &[&str]) -> Result<String> {
    let status = node.run("status");
    let mut lines = status.stdout.lines();
    let problem =
        lines.find(|line| line.starts_with('!') && parts.iter().all(|p| line.contains(p)));
    ensure!(problem.is_some(), "{parts:?} is not in {status}");
    status.never_says("All is well");
    // Problems with the same fix stand together, above it.
    let fix = lines.find(|line| !line.starts_with('!'));
    Ok(fix.context("there is no fix")?.to_owned())
}

#[track_caller]
fn wait_for_fix(node: &Node, cause: &[&str], expected: &str) -> String {
    let fix = wait_until(|| fix_of(node, cause));
    assert!(fix.contains(expected), "{cause:?}: {fix}");
    fix
}

/// Waits until `status` is content, and every node answers for every stack.
#[track_caller]
fn wait_until_well(cluster: &Cluster, stacks: &[&str]) {
    wait_until(|| {
        let status = cluster.node(1).run("status");
        ensure!(status.stdout.contains("All is well"), "{status}");
        for (node, stack) in cluster
            .nodes()
            .iter()
            .flat_map(|n| stacks.iter().map(move |s| (n, s)))
        {
            let host = format!("Host: {stack}.lan");
            let page = node
                .host
                .machine()
                .run("curl", ["-sS", "-H", &host, "http://127.0.0.1/"])?;
            ensure!(page == "ok\n", "{stack} at {}: {page}", node.name());
        }
        Ok(())
    });
}

impl Mistake {
    fn make(&self, node: &Node) {
        // By default, the version that runs would outlive the mistake.
        let mut changes = self.changes.to_owned();
        match self.steps.last() {
            Some(Follow("rollout undo")) => {}
            Some(Follow("undo")) => {
                changes +=
                    ", deploy: {update_config: {order: stop-first, failure_action: continue}}"
            }
            _ => _ = node.ok(["-p", self.stack, "stop"]),
        }
        // Whether `up` notices the mistake depends on how soon it shows.
        deploy(node, self.stack, &changes);
        match self.stack {
            "job" => _ = node.fails(1, "job run job/web"),
            "label" => {
                _ = node
                    .fails(1, "-p label -f label.yaml up -d --wait")
                    .says(["fits on no node"])
            }
            _ => {}
        }
    }

    fn wait_for_fix(&self, node: &Node) -> String {
        let stack = format!(" {}", self.stack);
        wait_for_fix(node, &[self.cause, &[stack.as_str()]].concat(), self.fix)
    }

    fn repair(&self, node: &Node, fix: &str) {
        let suggested = |words: &str| {
            let mut commands = fix.split('`').filter_map(|c| c.strip_prefix("wharfie "));
            let command = commands.find(|command| command.contains(words));
            command.unwrap_or_else(|| panic!("{words}: {fix}"))
        };
        for step in self.steps {
            match *step {
                Edit(changes) => _ = deploy(node, self.stack, changes).has_code(0),
                Run(command) => _ = node.ok(command),
                Follow(words) => _ = node.ok(suggested(words)),
                Read(words, output) => _ = node.run(suggested(words)).says([output]),
            }
        }
    }
}

#[test]
fn mistakes_in_a_deployment_are_named_with_a_fix_that_works() {
    let Some(cluster) = Cluster::new(2, "diagnosis", "services: {}") else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    // A few at a time, so that the crashes do not starve the machine.
    for mistakes in MISTAKES.chunks(8) {
        let stacks = Vec::from_iter(mistakes.iter().map(|mistake| mistake.stack));
        for stack in &stacks {
            let up = deploy(h1, stack, "");
            up.has_code(0)
                .says([format!("web is at https://{stack}.lan/").as_str()]);
        }
        wait_until_well(&cluster, &stacks);
        std::thread::scope(|scope| {
            for mistake in mistakes {
                scope.spawn(move || {
                    mistake.make(h1);
                    let fix = mistake.wait_for_fix(h2);
                    if mistake.stack == "port" {
                        h2.run("status --all-routes").says([mistake.cause[0]]);
                    }
                    mistake.repair(h1, &fix);
                });
            }
        });
        wait_until_well(&cluster, &stacks);
    }
}

/// A certificate with its key that is valid until the start of a year.
fn certificate(name: &str, until: i32) -> String {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(until, 1, 1);
    params.self_signed(&key).unwrap().pem() + &key.serialize_pem()
}

/// A failure around an application.
struct Failure<'a> {
    cause: &'a [&'a str],
    fix: &'a str,
    make: &'a dyn Fn(),
    repair: &'a dyn Fn(),
}

#[test]
fn failures_of_hosts_are_named_with_a_fix_that_works() {
    let Some(cluster) = Cluster::new(2, "hosts", "services: {}") else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h2.write("wharfie.toml", "resync = \"1s\"\n");
    let disk = SmallDisk::with_state_of(h2);
    cluster.wait_until_all_up();
    let web = "x-wharfie: {ingress: {host: [app.lan, app.example.org], port: 80}}, deploy: {mode: global}";
    deploy(h1, "app", web).has_code(0);
    let set_certificate = |command: &str, until| {
        h1.write("app.pem", &certificate("app.example.org", until));
        h1.ok(["secret", command, "certificate.app", "app.pem"]);
    };
    let engine = h2.host.engine();
    let filler = format!("{}/filler", disk.path);
    let failures = [
        Failure {
            cause: &["the certificate for app.example.org expired on 2020-01-01"],
            fix: "`wharfie secret set certificate.app FILE`",
            make: &|| set_certificate("create", 2020),
            repair: &|| set_certificate("set", 2200),
        },
        Failure {
            cause: &["node h2", &disk.path, "full"],
            fix: "free some space",
            make: &|| disk.fill(h2),
            repair: &|| _ = h2.program("rm", [filler.as_str()]).has_code(0),
        },
        Failure {
            cause: &["node h2 has been down since"],
            fix: "start its agent",
            make: &|| h2.kill_agent(),
            repair: &|| h2.start_agent(),
        },
        Failure {
            cause: &["node h2", "Engine"],
            fix: "`systemctl start docker` on h2",
            make: &|| engine.stop().unwrap(),
            repair: &|| engine.start().unwrap(),
        },
    ];
    wait_until_well(&cluster, &["app"]);
    for failure in failures {
        (failure.make)();
        wait_for_fix(h1, failure.cause, failure.fix);
        h1.fails(1, "status --quiet");
        (failure.repair)();
        wait_until_well(&cluster, &["app"]);
    }
}
