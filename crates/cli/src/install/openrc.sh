#!/sbin/openrc-run
# Printed by `wharfie install --print openrc`. Save it as /etc/init.d/wharfie, then: rc-update add wharfie
description="Wharfie, orchestrator for Docker containers"
state_dir=@STATE_DIR@

supervisor=supervise-daemon
command=@PROGRAM@
command_args=agent
output_log="$state_dir/agent.log"
error_log="$state_dir/agent.log"
respawn_delay=1
respawn_max=0
retry=TERM/20/KILL/5
extra_started_commands=reload
# The proxy and the tunnel keep running while the agent restarts.
rc_cgroup_cleanup=no
# The agent looks there for the logins of `docker login`.
export HOME=/root

depend() {
    need localmount
    # The agent keeps running when the Engine stops, so it does not need the Engine.
    use docker
}

start_pre() {
    ulimit -n 1048576 2>/dev/null || ulimit -n "$(ulimit -Hn)"
    mkdir -p -m 700 "$state_dir"
}

reload() {
    "$command" reload
}
