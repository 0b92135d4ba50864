#!/bin/sh
# Runs a command in new namespaces and below a cgroup of its own; see isolation.rs.
set -eu
stage=$1
shift

# Prints the mount point and the options of each cgroup hierarchy that has controllers.
hierarchies() {
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
        echo /sys/fs/cgroup rw
    else
        awk '$3 == "cgroup" { print $2, $4 }' /proc/self/mounts
    fi
}

# Prints the folder for the test's cgroup in each hierarchy.
folders() {
    hierarchies | while read -r mount options; do
        # In version 2, a cgroup with processes cannot give controllers to its children.
        own=$(awk -F: -v end=",${options##*,}\$" '("," $2) ~ end { print $3 }' /proc/self/cgroup)
        echo "$mount$own/ringscrape-test-$$"
    done
}

case $stage in
outside)
    folders=$(folders)
    for folder in $folders; do
        mkdir "$folder"
        for file in cpuset.cpus cpuset.mems; do
            if [ -e "$folder/tasks" ] && [ -e "$folder/$file" ]; then
                cat "$folder/../$file" >"$folder/$file"
            fi
        done
    done
    status=0
    FOLDERS=$folders sh "$0" enter "$@" || status=$?
    if [ $status != 0 ]; then tail -n 25 ./*.log || true; fi
    for folder in $folders; do
        find "$folder" -depth -type d -exec rmdir {} + || true
    done
    exit $status
    ;;
enter)
    for folder in $FOLDERS; do echo $$ >"$folder/cgroup.procs"; done
    exec unshare --net --uts --ipc --cgroup --pid --mount-proc --kill-child sh "$0" inside "$@"
    ;;
inside)
    # Mounted again, the hierarchies start at the test's cgroup.
    hierarchies=$(hierarchies)
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
        umount /sys/fs/cgroup
        mount -t cgroup2 none /sys/fs/cgroup
        mkdir /sys/fs/cgroup/init
        echo 1 >/sys/fs/cgroup/init/cgroup.procs
        sed 's/[^ ]*/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
    else
        umount --recursive /sys/fs/cgroup
        mount -t tmpfs none /sys/fs/cgroup
        echo "$hierarchies" | while read -r mount options; do
            mkdir "$mount"
            mount -t cgroup -o "$options" cgroup "$mount"
        done
    fi
    # Container engines keep sockets and state here.
    for folder in /run /var/log; do mount -t tmpfs none $folder; done
    mount --make-rshared /
    ip link set lo up
    # The shell stays as process 1, to reap the processes whose parents have ended.
    "$@"
    exit
    ;;
esac
