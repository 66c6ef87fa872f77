//! A user who logs in over HTTPS: with the commands of a context, and with curl.

use anyhow::ensure;
use serde_json::Value;

use crate::cluster::Node;
use crate::stack::{Args, CommandOutput, RunningCommand, wait_until, wharfie};

/// A user on another machine, with a login and a context.
pub(crate) struct User<'a> {
    /// The machine. Its own agent is not used.
    pub(crate) machine: &'a Node,
    pub(crate) name: &'a str,
    pub(crate) url: String,
}

/// An answer of the API.
pub(crate) struct Answer {
    pub(crate) status: u16,
    head: String,
    pub(crate) body: String,
}

impl Answer {
    fn parse(text: &str) -> Option<Self> {
        let (head, body) = text.split_once("\r\n\r\n")?;
        Some(Self {
            status: head.split(' ').nth(1)?.parse().ok()?,
            head: head.to_owned(),
            body: body.to_owned(),
        })
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|e| panic!("{e}: {}", self.body))
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        let value = self
            .head
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        value.unwrap_or_else(|| panic!("no {name} in {}", self.head))
    }

    #[track_caller]
    pub(crate) fn has_status(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{}", self.body);
        self
    }
}

impl<'a> User<'a> {
    /// Creates the user on `machine`, and a context that leads to `node`.
    pub(crate) fn add(machine: &'a Node, node: &Node, name: &'a str, role: &str) -> Self {
        machine.ok(["user", "add", name, "--role", role]);
        machine.ok(["token", "create", name, "--out", name]);
        let url = format!("https://{}:7701", node.host.address());
        let user = Self { machine, name, url };
        wait_until(|| {
            let added = user.run(["context", "add", "prod", &user.url, "--login", name]);
            ensure!(added.status.success(), "{}", added.stderr);
            Ok(())
        });
        user
    }

    fn arguments(&self, args: &[&str]) -> Vec<String> {
        let home = format!("XDG_CONFIG_HOME={}", self.machine.path(self.name).display());
        let all = ["-u", "WHARFIE_SOCKET", &home, wharfie()]
            .into_iter()
            .chain(args.iter().copied());
        all.map(str::to_owned).collect()
    }

    pub(crate) fn start(&self, args: impl Args) -> RunningCommand<'a> {
        let all = self.arguments(&args.list());
        self.machine
            .spawn("env", &Vec::from_iter(all.iter().map(String::as_str)))
    }

    pub(crate) fn run(&self, args: impl Args) -> CommandOutput {
        self.start(args).wait_for_exit()
    }

    pub(crate) fn token(&self) -> String {
        std::fs::read_to_string(self.machine.path(&format!("{}/token", self.name))).unwrap()
    }

    /// Arguments for curl, which trusts the cluster's authority and has no token yet.
    pub(crate) fn request(&self, path: &str, options: &[&str]) -> Vec<String> {
        let root = format!("{}/ca.pem", self.name);
        let url = format!("{}{path}", self.url);
        let fixed = [
            "-sSiN",
            "--noproxy",
            "*",
            "--path-as-is",
            "-H",
            "Expect:",
            "--cacert",
            &root,
            &url,
        ];
        fixed
            .iter()
            .chain(options)
            .map(|&word| word.to_owned())
            .collect()
    }

    /// Starts curl with such a request.
    pub(crate) fn curl(&self, path: &str, options: &[&str]) -> RunningCommand<'a> {
        let words = self.request(path, options);
        self.machine
            .spawn("curl", &Vec::from_iter(words.iter().map(String::as_str)))
    }

    /// Sends requests one after the other, with one curl: to start it takes longer than a request.
    pub(crate) fn send_all(&self, requests: &[Vec<String>]) -> Vec<Answer> {
        let files =
            Vec::from_iter((0..requests.len()).map(|n| format!("{}/answer-{n}", self.name)));
        let mut words = Vec::new();
        for (request, file) in requests.iter().zip(&files) {
            words.extend(request.iter().map(String::as_str));
            words.extend(["--output", file, "--next"]);
        }
        words.pop();
        let output = self.machine.program("curl", &words[..]);
        let answers = files.iter().map(|file| {
            let text = std::fs::read_to_string(self.machine.path(file)).unwrap_or_default();
            Answer::parse(&text).unwrap_or_else(|| panic!("{file}: {}", output.stderr))
        });
        answers.collect()
    }

    pub(crate) fn anonymous(&self, path: &str, options: &[&str]) -> Answer {
        let output = self.curl(path, options).wait_for_exit();
        Answer::parse(&output.stdout).unwrap_or_else(|| panic!("{path}: {output}"))
    }

    pub(crate) fn ask(&self, path: &str, options: &[&str]) -> Answer {
        self.anonymous(
            path,
            &[&["--oauth2-bearer", &self.token()], options].concat(),
        )
    }

    pub(crate) fn post(&self, path: &str, body: &Value, header: &str) -> Answer {
        self.ask(path, &["--data", &body.to_string(), "-H", header])
    }
}
