#!/bin/sh
# Printed by `wharfie install --print init`. Call it with `start` at boot and with `stop` at shutdown.
### BEGIN INIT INFO
# Provides:          wharfie
# Required-Start:    $local_fs
# Required-Stop:     $local_fs
# Should-Start:      docker
# Should-Stop:       docker
# Default-Start:     2 3 4 5
# Default-Stop:      0 1 6
# Short-Description: Wharfie, orchestrator for Docker containers
### END INIT INFO
program=@PROGRAM@
state_dir=@STATE_DIR@
runtime_dir=@RUNTIME_DIR@
pid_file=$runtime_dir/wharfie.pid

# After a power failure, the file may name another process.
is_running() {
    pid=$(cat "$pid_file" 2>/dev/null) && grep -qs supervise-wharfie "/proc/$pid/cmdline"
}

start() {
    is_running && return
    mkdir -p -m 700 "$state_dir" && mkdir -p -m 755 "$runtime_dir" || exit 1
    setsid sh "$0" supervise-wharfie </dev/null >>"$state_dir/agent.log" 2>&1 &
    echo $! >"$pid_file"
}

stop() {
    is_running && kill "$pid"
    seconds=0
    while is_running; do
        [ $((seconds += 1)) -le 30 ] || { echo "the agent does not stop" >&2; exit 1; }
        sleep 1
    done
    rm -f "$pid_file"
}

# Starts the agent again whenever it ends.
supervise() {
    cd /
    # The agent looks there for the logins of `docker login`. At boot it is `/`.
    export HOME=/root
    ulimit -n 1048576 2>/dev/null || ulimit -n "$(ulimit -Hn)"
    trap 'kill $! 2>/dev/null; wait; exit' TERM
    while :; do
        "$program" agent &
        wait
        sleep 1 &
        wait
    done
}

case $1 in
start) start ;;
stop) stop ;;
restart) stop && start ;;
reload) "$program" reload ;;
status) if is_running; then echo running; else echo stopped; exit 3; fi ;;
supervise-wharfie) supervise ;;
*) echo "usage: $0 start|stop|restart|reload|status" >&2; exit 2 ;;
esac
