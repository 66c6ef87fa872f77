//! Reads arbitrary bytes as a port of uncloud, and as the services of a swarm. Run it with `cargo fuzz run convert` in
//! `crates/import`.
#![no_main]

use libfuzzer_sys::fuzz_target;
use wharfie_import::swarm::Swarm;
use wharfie_import::uncloud::Port;

fuzz_target!(|text: &str| {
    let _ = text.parse::<Port>();
    if let Ok(services) = serde_json::from_str(text) {
        let swarm = Swarm {
            services,
            ..Swarm::default()
        };
        for stack in swarm.stacks() {
            swarm.convert(&stack);
        }
    }
});
