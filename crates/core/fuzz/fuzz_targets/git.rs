//! Reads arbitrary text as addresses, branches and the output of git. Run it with `cargo fuzz run git` in `crates/core`.
#![no_main]

use libfuzzer_sys::fuzz_target;
use wharfie_core::git::{GitUrl, Heads, Preview, Tree, submodule_urls};

fuzz_target!(|text: &str| {
    let (first, rest) = text.split_once('\n').unwrap_or((text, ""));
    if let Ok(url) = GitUrl::parse(first) {
        for url in url.submodule(rest).into_iter().chain([url]) {
            let written = url.to_string();
            assert!(!written.starts_with('-') && !written.contains(char::is_whitespace));
            assert_eq!(GitUrl::parse(&written).ok(), Some(url));
        }
    }
    assert!(Preview::of("shop", first).label.len() <= 30);
    assert!(Heads::parse(text).commits.len() <= text.len());
    assert!(Tree::parse(text).files + submodule_urls(text).len() <= text.len());
});
