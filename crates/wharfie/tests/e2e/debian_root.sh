# Gives a machine of a lab a copy of the system of scripts/debian-root, and holds it. Runs in a new mount namespace.
# Arguments: the machine's directory, the directory of that system, the release.
set -eu
cp -a "$2/root" "$1/root"
mount --bind "$1/root" "$1/root"
cd "$1/root"
mount --mkdir -o bind,ro "$2/repository" srv/repository
mount --mkdir -o bind,ro "$3" root/release
for dir in run dev; do mount -t tmpfs -o mode=755 $dir $dir; done
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev
mkdir dev/net old
mknod -m 666 dev/net/tun c 10 200
mount --mkdir -t devpts -o newinstance,ptmxmode=666,gid=5 pts dev/pts
ln -s pts/ptmx dev/ptmx
mount -t proc proc proc
mount -t sysfs -o ro sys sys
tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
pivot_root . old
cd /
umount --lazy /old
echo ready
exec sleep infinity
