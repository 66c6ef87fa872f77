# Prepares a root of boot_root.sh as a server with sshd, before systemd boots. ada may use sudo, and bob may not.
# The keys are in /etc/ssh already.
echo 'ID=debian' >/etc/os-release
echo "127.0.0.1 localhost $(uname -n)" >/etc/hosts
printf '%s\n' 'sshd:x:100:100::/run/sshd:/bin/false' 'ada:x:1000:100::/:/bin/sh' 'bob:x:1001:100::/:/bin/sh' >>/etc/passwd
echo 'ada ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers
mkdir -p /etc/pam.d /etc/systemd/system /run/sshd
printf '%s required pam_permit.so\n' auth account session >/etc/pam.d/sudo
printf '%s\n' 'HostKey /etc/ssh/key' 'AuthorizedKeysFile /etc/ssh/key.pub' 'StrictModes no' >/etc/ssh/sshd_config
chmod 600 /etc/ssh/key
cd /etc/systemd/system
echo '[Unit]' | tee sysinit.target basic.target >/dev/null
printf '%s\n' '[Unit]' 'Wants=ssh.service' >multi-user.target
printf '%s\n' '[Service]' 'ExecStart=/usr/sbin/sshd -D' >ssh.service
