# shellcheck shell=bash
# Runs in the image, and removes work from its boot: under emulation, each process costs up to a second.
# All of udev's handling of block devices stays, and with it LVM's activation at boot.
[ -x /lab/busybox ] || exit 1
shopt -s extglob
cd /usr/lib/systemd
rm system-generators/!(systemd-fstab-*|nfs-*|rpc-*)
rm system/sysinit.target.wants/!(systemd-@(journald|modules-load|sysctl|tmpfiles-setup|udev*).service)
rm system/{multi-user,graphical}.target.wants/!(dbus.service)
rm ../udev/rules.d/!(*udev-default*|*-dm*|*lvm*|*block*|*storage.rules|*drbd*|*nfs*|*systemd*)
rm ../tmpfiles.d/!(totemd*|lvm2*|tmp.conf|legacy.conf)
sed -i '/^ExecStart=.*udevadm/s/--type=all.*/--action=add --subsystem-match=block/' system/systemd-udev-trigger.service
# The NFS server's units are enabled when a test types the line that installs it.
cd /etc/systemd/system
rm ./*.wants/@(*.timer|e2scrub*|*pstore*|nfs*|rpcbind*|lvm2-monitor*|blk-*)
# Nothing here waits for quorum or mounts the shared files.
ln -s /dev/null totemd-quorum.service
ln -s /dev/null totemd-files-guard.service
# With two services, totemd's polling fills an emulated CPU. It would starve the shell and the services' units,
# and DRBD's handlers, which run outside system.slice, would starve it.
for unit in lab-shell.service system-.slice system.slice; do
    mkdir "$unit.d"
    kind=${unit##*.}
    printf '[%s]\nCPUWeight=400\n' "${kind^}" >"$unit.d/lab.conf"
done
# nfsdcld logs errors in a busy loop from the NFS server's stop until its own.
mkdir nfsdcld.service.d
printf '[Service]\nLogLevelMax=crit\n' >nfsdcld.service.d/lab.conf
