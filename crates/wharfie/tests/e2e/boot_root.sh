# Gives a host of a lab a root file system of its own, and holds it. Runs in a new mount namespace.
# Arguments: the host's directory, the program under test. The machine's /usr is visible, and read-only.
set -eu
mount --mkdir -t tmpfs -o mode=755 root "$1/root"
cd "$1/root"
mkdir -p etc/wharfie var/lib root tmp local old
for dir in usr bin sbin lib lib64; do
    if [ -L /$dir ]; then cp -P /$dir .; elif [ -d /$dir ]; then mount --mkdir -o bind,ro /$dir $dir; fi
done
mount --bind local usr/local
for dir in run dev data; do mount --mkdir -t tmpfs -o mode=755 $dir $dir; done
cp -a /dev/null /dev/zero /dev/urandom dev
ln -s /run var/run
touch wharfie
mount -o bind,ro "$2" wharfie
mount --mkdir --bind "$1" ".$1"
mount --mkdir -t proc proc proc
mount --mkdir -t sysfs -o ro sys sys
echo root:x:0:0::/root:/bin/sh >etc/passwd
echo root:x:0: >etc/group
tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
echo "engine = 'unix://$1/docker.sock'" >etc/wharfie/wharfie.toml
pivot_root . old
cd /
umount --lazy /old
echo ready
exec sleep infinity
