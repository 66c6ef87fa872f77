//! The base Caddyfile, snippets and rewrites of caddy-docker-proxy. `make test-ingress` compares more with a running Caddy.

use proptest::prelude::*;
use serde_json::json;
use wharfie_core::Stack;
use wharfie_core::ingress::old_proxy::{Candidate, OldProxy};
use wharfie_core::ingress::{self, LabelKind, Surroundings, Table};

use crate::front_door::{way, with_users};
use crate::routes::{labelled, labels, settings, stack, table};

const SITE: &str = "caddy=a.lan\ncaddy.reverse_proxy={{upstreams 80}}\n";
const LOGIN: &str = "# Logins\n{$HOST:b.lan} {\n\tbasic_auth /admin* {\n\t\tann \"x\"\n\t}\n}\n";

fn read(text: &str) -> Result<OldProxy, String> {
    let candidate = Candidate {
        variables: vec![
            ("CADDY_DOCKER_CADDYFILE_PATH", "/Caddyfile"),
            ("HOST", "a.lan"),
        ],
        ..Candidate::default()
    };
    let mut old = OldProxy::default();
    old.add_caddyfile(&candidate, Ok(text))?;
    // As the other nodes get it.
    Ok(serde_json::from_value(json!(old)).unwrap())
}

fn with_old(old_proxy: OldProxy, stacks: &[&Stack]) -> Table {
    let surroundings = Surroundings {
        old_proxy,
        ..Surroundings::default()
    };
    ingress::table(stacks, &surroundings, &settings())
}

fn ways(table: &Table, paths: &str) -> String {
    let each = paths.split(' ');
    Vec::from_iter(each.map(|path| way(table, &format!("https://a.lan{path}")))).join(" | ")
}

#[test]
fn the_base_caddyfile_is_merged_with_the_labels() {
    let site = labelled("shop", SITE);
    for text in [
        LOGIN.to_owned(),
        format!("\u{feff}{}", LOGIN.replace('\n', "\r\n")),
        LOGIN.replace("{$HOST:b.lan}", "b.lan,\n  https://A.lan:443"),
        LOGIN.replace("{$HOST:b.lan}", "(login)") + "a.lan {\nimport login\n}",
    ] {
        let table = with_old(read(&text).unwrap(), &[&site]);
        assert_eq!(
            ways(&table, "/ /admin"),
            "shop/web:80 | password, shop/web:80",
            "{text}"
        );
        assert!(table.clashes.is_empty() && table.ignored.is_empty());
    }
    let inner =
        read("a.lan {\nhandle /x {\nbasic_auth {\nann x\n}\n}\nreverse_proxy nas.lan:81\n}");
    let site = "caddy=a.lan\ncaddy.handle=/x\ncaddy.handle.reverse_proxy={{upstreams 80}}";
    let table = with_old(inner.unwrap(), &[&labelled("shop", site)]);
    assert_eq!(ways(&table, "/ /x"), "nas.lan:81 | password, shop/web:80");
}

#[test]
fn a_line_that_is_not_understood_closes_its_site_or_refuses_the_file() {
    let old = read("a.lan {\n\tauthorize with all\n}").unwrap();
    let table = with_old(old, &[&labelled("shop", SITE)]);
    assert_eq!(ways(&table, "/"), "503");
    assert_eq!(
        table.ignored[1].to_string(),
        "shop/web: line 2 of Caddyfile: authorize is not supported, so the site answers 503"
    );
    for (text, why) in [
        ("\nimport sites/*", "line 2: import outside"),
        ("a.lan\nbasic_auth", "line 1: a site needs a block"),
        (
            "a.lan {\nrespond \"a\nb\"\nhandle {",
            "line 4: its block has no end",
        ),
        ("\n\n}", "line 3: no block is open"),
        ("{$OTHER} {\n}", "line 1: the variable OTHER is not set"),
        (&"a { ".repeat(99), "limit of 16 levels"),
        (&" ".repeat(300_000), "limit of 256 KiB"),
    ] {
        let refusal = read(text).unwrap_err();
        assert!(refusal.contains(why), "{refusal}");
    }
}

#[test]
fn global_options_are_questioned_and_tokens_are_not_stored() {
    let text = "{\nacme_dns cloudflare t0ken\norder rate_limit first\norder respond first\ndefault_bind 10.0.0.1
        servers {\ntrusted_proxies static private_ranges\n}\n}\na.lan {\ntls {\ndns cloudflare t0ken {$UNSET}\n}\n}";
    let old = read(text).unwrap();
    let open = old.open_questions(LabelKind::Caddy);
    assert_eq!(
        Vec::from_iter(open.map(|unread| unread.what.replace("the global option ", ""))),
        ["default_bind", "order respond", "trusted_proxies"]
    );
    assert!(!json!(old).to_string().contains("t0ken"));
}

#[test]
fn a_caddyfile_that_was_not_read_closes_all_sites_unless_an_older_version_served_them() {
    let site = labelled("shop", SITE);
    for proxy in [
        json!({"image": "lucaslorentz/caddy-docker-proxy:2", "environment": {"CADDY_DOCKER_CADDYFILE_PATH": "/Caddyfile"}}),
        json!({"image": "own", "command": ["caddy", "docker-proxy", "--caddyfile-path", "/Caddyfile"]}),
        json!({"image": "own", "command": ["docker-proxy", "-caddyfile-path=/Caddyfile"]}),
    ] {
        let proxy = stack("front", json!({"caddy": proxy}));
        let upgraded = table(&[&site, &proxy]);
        assert_eq!(ways(&upgraded, "/"), "shop/web:80");
        assert!(upgraded.old_proxy.describe(&settings().labels)[0].contains("/Caddyfile"));
        for (mut old, expected) in [
            (OldProxy::default(), "503"),
            (read("").unwrap(), "shop/web:80"),
        ] {
            old.expects_caddyfile = true;
            assert_eq!(ways(&with_old(old, &[&site, &proxy]), "/"), expected);
        }
    }
}

#[test]
fn the_labels_of_the_old_proxy_outlive_it() {
    let own = "caddy_0=(login)\ncaddy_0.basic_auth.ann=x\ncaddy_1=nas.lan\ncaddy_1.reverse_proxy=192.0.2.1:81";
    let proxy = json!({"image": "lucaslorentz/caddy-docker-proxy", "labels": labels(own)});
    let proxy = stack("front", json!({"caddy": proxy}));
    let site = labelled("shop", &format!("{SITE}caddy.import=login"));
    let before = table(&[&site, &proxy]);
    let after = with_old(before.old_proxy.clone(), &[&site]);
    for table in [before, after] {
        assert_eq!(ways(&table, "/"), "password, shop/web:80");
        assert_eq!(way(&table, "https://nas.lan/"), "192.0.2.1:81");
        assert!(table.clashes.is_empty());
    }
}

#[test]
fn snippets_get_their_arguments_and_keep_to_their_owners() {
    let snippets = "caddy_0=(sso)\ncaddy_0.forward_auth=web:9091\ncaddy_0.forward_auth.uri=/
        caddy_1=(to)\ncaddy_1.reverse_proxy={args[:]}\ncaddy_2=(private)\ncaddy_2.reverse_proxy=web.lib.internal:81
        caddy_3=(page)\ncaddy_3.respond=/{args.0} {args[1]}\ncaddy_4=(loop)\ncaddy_4.import=loop {args[0]}{args[0]}";
    let library = labelled("lib", snippets);
    for (import, users, expected) in [
        ("sso", &[][..], "ask lib/web:9091, shop/web:80"),
        ("sso", &["shop"], "ask lib/web:9091, shop/web:80"),
        ("sso", &["lib"], "503"),
        ("to /x web:82", &[], "shop/web:82"),
        ("to /x web.lib.internal:82", &["shop"], "503"),
        ("private", &[], "lib/web:81"),
        ("private", &["shop"], "503"),
        ("page x 410", &[], "410"),
        ("page x", &[], "503"),
        ("loop x", &[], "503"),
        ("/etc/caddy/login", &[], "503"),
    ] {
        let site = labelled("shop", &format!("{SITE}caddy.import={import}"));
        let table = with_users(&[&library, &site], users);
        assert_eq!(ways(&table, "/x"), expected, "{import} {users:?}");
    }
}

#[test]
fn an_import_passes_its_block_to_the_snippet() {
    let snippets =
        "(open) {\nhandle /x {\n{block}\n}\n}\n(named) {\n{blocks.login}\n{blocks.other}\n}
        (word) {\nrespond {blocks.text}\n}\n(twice) {\nimport twice {\n{block}\n{block}\n}\n}";
    for (labels, expected) in [
        ("import=open\ncaddy.import.respond=410", "shop/web:80 | 410"),
        ("import=open", "shop/web:80 | shop/web:80"),
        (
            "import=named\ncaddy.import.login.basic_auth.ann=x",
            "password, shop/web:80 | password, shop/web:80",
        ),
        ("import=open\ncaddy.import.authorize=all", "503 | 503"),
        ("import=word\ncaddy.import.text=hello", "503 | 503"),
        ("import=twice\ncaddy.import.encode=gzip", "503 | 503"),
    ] {
        let site = labelled("shop", &format!("{SITE}caddy.{labels}"));
        let table = with_old(read(snippets).unwrap(), &[&site]);
        assert_eq!(ways(&table, "/ /x"), expected, "{labels}");
    }
}

#[test]
fn a_block_cannot_change_the_login_of_another_owner() {
    let snippet = "caddy=(sso)\ncaddy.forward_auth=web.lib.internal:9091\ncaddy.forward_auth.uri=/\ncaddy.forward_auth.{block}=";
    let library = labelled("lib", snippet);
    for (block, users, expected) in [
        ("", &["shop"][..], "ask lib/web:9091, shop/web:80"),
        (
            "caddy.import.copy_headers=A",
            &[],
            "ask lib/web:9091, shop/web:80",
        ),
        ("caddy.import.copy_headers=A", &["shop"], "503"),
    ] {
        let site = labelled("shop", &format!("{SITE}caddy.import=sso\n{block}"));
        let table = with_users(&[&library, &site], users);
        assert_eq!(ways(&table, "/"), expected, "{block} {users:?}");
    }
}

#[test]
fn layer4_is_named_and_leaves_the_site_open() {
    let ssh = "caddy_1.layer4.:22.route.proxy={{upstreams 22}}";
    let table = table(&[&labelled("shop", &format!("{SITE}{ssh}"))]);
    assert_eq!(ways(&table, "/"), "shop/web:80");
    let [note] = &table.ignored[..] else {
        panic!("{:?}", table.ignored);
    };
    assert!(
        note.to_string().contains("publish that with `ports`"),
        "{note}"
    );
}

#[test]
fn matchers_see_the_rewritten_path() {
    let login = "caddy.basic_auth=/app/admin*\ncaddy.basic_auth.ann=x\n";
    for (rewrite, paths, expected) in [
        (
            "* /app{uri}",
            "/admin /app/admin",
            "as /app{path}, password, shop/web:80 | as /app{path}, shop/web:80",
        ),
        (
            "/old /app/admin/x?a=1",
            "/old /new",
            "as /app/admin/x, password, shop/web:80 | shop/web:80",
        ),
        ("/index.html", "/app/admin", "as /index.html, shop/web:80"),
        ("* {path}.html", "/", "503"),
        ("* /{host}", "/", "503"),
    ] {
        let site = labelled("shop", &format!("{SITE}{login}caddy.rewrite={rewrite}"));
        assert_eq!(ways(&table(&[&site]), paths), expected, "{rewrite}");
    }
}

#[test]
fn limits_and_refusals_of_one_block_apply_to_the_others() {
    let api = "caddy=a.lan\ncaddy.reverse_proxy=/api* {{upstreams 80}}";
    for (more, expected) in [
        ("request_body.max_size=1.5kB", "1500 bytes, api/web:80"),
        ("request_body.max_size=2MiB", "2097152 bytes, api/web:80"),
        ("request_body.max_size=much", "503"),
        (
            "error=/api/x \"Not here\" 404\ncaddy.respond=/api/x hello",
            "404",
        ),
        ("error=/api/x broken", "500"),
        ("request_body.read_timeout=1s", "503"),
        ("abort=/api/x\ncaddy.respond=/api/x hello", "403"),
    ] {
        let site = labelled("shop", &format!("{SITE}caddy.{more}"));
        let table = table(&[&site, &labelled("api", api)]);
        assert_eq!(ways(&table, "/api/x"), expected, "{more}");
        assert!(table.clashes.is_empty());
    }
    let twice = table(&[&labelled("a", SITE), &labelled("b", SITE)]);
    assert_eq!(twice.clashes.len(), 1);
}

proptest! {
    #[test]
    fn nothing_beside_a_login_in_the_caddyfile_opens_its_site(
        before in prop::collection::vec(word(), 0..6),
        after in prop::collection::vec(word(), 0..12),
    ) {
        let [before, after] = [before, after].map(|words| words.join(" "));
        let text = format!("(s) {{\n{before}\n}}\na.lan {{\nbasic_auth {{\nann x\n}}\n{after}\n}}");
        // A quote or a brace before the login makes it a part of something else.
        if let Ok(old) = read(&text) {
            let way = ways(&with_old(old, &[&labelled("shop", SITE)]), "/x");
            prop_assert!(before.contains(['"', '{']) || way.contains("password") || !way.contains("web"), "{text}: {way}");
        }
    }
}

fn word() -> impl Strategy<Value = String> {
    "\n|\n|import|s|handle|route|rewrite|respond|@m|path|/x|/y\\*|\\*|\\{|\\}|\"|#|\\{args\\[0\\]\\}|/y\\{uri\\}|\\PC{1,3}"
}
