//! Reports failures and hanging tests at once. The test harness prints them only after the last test, which
//! never comes if one hangs. It also records how long each test takes, for `scripts/test`.

use std::cell::OnceCell;
use std::fs::File;
use std::io::Write;
use std::panic::PanicHookInfo;
use std::sync::Once;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::Thread;
use std::time::{Duration, Instant};

/// No test takes this long, even on the slowest machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(15 * 60);

thread_local! {
    /// Is dropped together with the thread. Each test has a thread of its own.
    static RUNNING: OnceCell<RunningTest> = const { OnceCell::new() };
}

struct RunningTest {
    name: String,
    began: Instant,
    /// The watching thread waits for it to be dropped.
    _running: SyncSender<()>,
}

impl Drop for RunningTest {
    fn drop(&mut self) {
        let Some(path) = std::env::var_os("WHARFIE_TEST_TIMES") else {
            return;
        };
        let line = format!(
            "{:7.1} s  {}\n",
            self.began.elapsed().as_secs_f32(),
            self.name
        );
        let file = File::options().create(true).append(true).open(path);
        if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
            print_directly(&format!("cannot write to WHARFIE_TEST_TIMES: {error}"));
        }
    }
}

/// Watches the test that calls this function.
pub(crate) fn watch_current_test() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            usual(info);
            print_directly(&failure_message(info));
        }));
    });
    RUNNING.with(|running| {
        running.get_or_init(|| {
            let (running, ended) = sync_channel(0);
            let test = std::thread::current();
            let name = thread_name(&test).to_owned();
            std::thread::spawn(move || {
                if ended.recv_timeout(TEST_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
                    print_directly(&format!(
                        "{} does not end: all tests are given up",
                        thread_name(&test)
                    ));
                    std::process::exit(1);
                }
            });
            RunningTest {
                name,
                began: Instant::now(),
                _running: running,
            }
        });
    });
}

fn failure_message(info: &PanicHookInfo<'_>) -> String {
    let what = info.payload_as_str().unwrap_or("it panicked");
    let place = info.location().map(ToString::to_string);
    let place = place.unwrap_or_default();
    format!(
        "{} failed at {place}: {what}",
        thread_name(&std::thread::current())
    )
}

fn thread_name(thread: &Thread) -> &str {
    thread.name().unwrap_or("a thread")
}

/// Prints directly, because the harness captures the output of `eprintln!`.
fn print_directly(what: &str) {
    let _ = writeln!(std::io::stderr(), "\n{what}");
}
