//! Detects whether the host is shutting down.

use std::path::Path;
use std::time::Duration;

use tokio::process::Command;

/// systemctl answers within this time, or not at all because systemd is stopping.
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether the host is shutting down or rebooting: according to systemd (`systemctl is-system-running`), or
/// because logins are refused (`/run/nologin`).
pub(crate) async fn host_shuts_down() -> bool {
    if Path::new("/run/nologin").exists() {
        return true;
    }
    let mut command = Command::new("systemctl");
    command.arg("is-system-running").kill_on_drop(true);
    // It would report its own exit to the unit of the agent.
    command.env_remove("NOTIFY_SOCKET");
    // Hosts without systemd do not have this program.
    let output = tokio::time::timeout(SYSTEMCTL_TIMEOUT, command.output()).await;
    output.is_ok_and(|output| output.is_ok_and(|output| output.stdout.trim_ascii() == b"stopping"))
}
