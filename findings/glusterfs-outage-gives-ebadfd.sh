#!/usr/bin/env bash
# GlusterFS 10.3: while the brick is down, `fsync` of an open directory fails with EBADFD ("File descriptor in bad state"), and
# `fsync` of an open file with ENOTCONN. The same descriptor of the directory works again once the brick is back.
#
# Expected: ENOTCONN for both. EBADFD looks like a bug of the caller, so a program that retries when a server is unreachable gives
# up instead, between the rename of a file and the sync of its directory.
#
# Needs root, FUSE and Debian 12. It runs in namespaces of its own, with the packages laid over /usr.
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
mkdir packages brick mount
version=10.3-5
missing="$(apt-get install --simulate --no-install-recommends "glusterfs-client=$version" | awk '/^Inst/ && $2 !~ /gluster|libgf/ { print $2 }')"
# shellcheck disable=SC2086 # Each word is a package.
apt-get download -qq {glusterfs-client,glusterfs-common,libglusterfs0,libgfrpc0,libgfxdr0}="$version" $missing 2>/dev/null
for package in *.deb; do dpkg-deb --extract "$package" packages; done

cat >server.vol <<VOLUME
volume posix
    type storage/posix
    option directory $folder/brick
end-volume
volume brick
    type features/locks
    subvolumes posix
end-volume
volume server
    type protocol/server
    option transport-type tcp
    option transport.socket.bind-address 127.0.0.1
    option transport.socket.listen-port 24010
    option auth.addr.brick.allow 127.0.0.1
    option auth-path brick
    subvolumes brick
end-volume
VOLUME
cat >client.vol <<VOLUME
volume client
    type protocol/client
    option transport-type tcp
    option remote-host 127.0.0.1
    option remote-port 24010
    option remote-subvolume brick
end-volume
VOLUME
cat >outage.py <<'PYTHON'
import errno, os, subprocess, time

def outcome(call, argument):
    try:
        call(argument)
        return "ok"
    except OSError as error:
        return errno.errorcode[error.errno]

def start(program, name, *arguments):
    path = os.path.abspath(name)
    return subprocess.Popen([program, "--no-daemon", f"--volfile={path}.vol", f"--log-file={path}.log", *arguments])

def wait_until(listing):
    while not os.path.ismount("mount") and listing == "ok" or outcome(os.listdir, "mount") != listing:
        time.sleep(0.1)

def report(state):
    print(f"{state}: directory {outcome(os.fsync, directory)}, file {outcome(os.fsync, file)}")

server = start("glusterfsd", "server")
start("glusterfs", "client", os.path.abspath("mount"))
wait_until("ok")
directory, file = os.open("mount", os.O_RDONLY), os.open("mount/file", os.O_CREAT | os.O_WRONLY)
report("up")
server.terminate()
server.wait()
wait_until("ENOTCONN")
report("down")
start("glusterfsd", "server")
wait_until("ok")
report("back")
PYTHON
timeout --signal=KILL 120 unshare --net --mount --pid --fork --kill-child --mount-proc sh -ec '
    mount -t overlay -o lowerdir=packages/usr:/usr overlay /usr
    mount -t tmpfs tmpfs /run
    ip link set lo up
    python3 outage.py' | tee observed
diff - observed <<'OBSERVED'
up: directory ok, file ok
down: directory EBADFD, file ENOTCONN
back: directory ok, file ok
OBSERVED
