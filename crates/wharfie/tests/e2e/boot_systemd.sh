# Boots systemd in the root of boot_root.sh. Argument: a cgroup that is removed with the lab.
# systemd sees only the units in /etc, and can change neither the machine's kernel settings nor its other cgroups.
set -eu
mount -t cgroup2 none /sys/fs/cgroup
mkdir -p "/sys/fs/cgroup/$1"
echo $$ >"/sys/fs/cgroup/$1/cgroup.procs"
umount /sys/fs/cgroup
exec unshare --pid --fork --kill-child --mount-proc --cgroup --ipc sh -ec '
    mount -t cgroup2 none /sys/fs/cgroup
    mount -o bind,ro /proc/sys /proc/sys
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,rw /proc/sys/net
    export container=lab SYSTEMD_UNIT_PATH=/etc/systemd/system SYSTEMD_GENERATOR_PATH=/none
    exec /lib/systemd/systemd --unit=multi-user.target --default-standard-output=null
'
