//! The id of the machine's current boot.

use std::sync::LazyLock;

/// The id as the kernel writes it, with its newline. It is stored in this form.
pub(crate) fn boot_id() -> &'static str {
    static ID: LazyLock<String> = LazyLock::new(|| {
        std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
    });
    &ID
}
