# Boots systemd in the root of boot_root.sh or debian_root.sh. Arguments: a cgroup that is removed with the lab, then
# the variables and the command line of systemd. It can change neither the machine's kernel settings nor its other cgroups.
set -eu
mount -t cgroup2 none /sys/fs/cgroup
mkdir -p "/sys/fs/cgroup/$1"
echo $$ >"/sys/fs/cgroup/$1/cgroup.procs"
umount /sys/fs/cgroup
shift
exec unshare --pid --fork --kill-child --mount-proc --cgroup --ipc sh -ec '
    mount -t cgroup2 none /sys/fs/cgroup
    mount -o bind,ro /proc/sys /proc/sys
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,rw /proc/sys/net
    exec env container=lab "$@"
' sh "$@"
