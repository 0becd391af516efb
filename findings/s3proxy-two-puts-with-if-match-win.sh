#!/usr/bin/env bash
# S3Proxy 4.1.0 over a folder (jclouds.provider=filesystem).
#
# It refuses a PUT whose If-Match does not hold, so a test with one request at a time takes it for a store with
# compare-and-swap. But it compares the ETag only when a request begins. If a second PUT with the same If-Match arrives
# while the body of the first is still on its way, both get 200, and the first overwrites the second. With
# If-None-Match: * only one of them wins.
#
# Expected: one winner for both conditions, as at Amazon. Tables and leases that commit by If-Match lose updates.
set -euo pipefail
work="$(mktemp -d)"
trap 'kill "${server:-}" 2>/dev/null || true; rm -rf "$work"' EXIT
cd "$work"

mvn --quiet --batch-mode org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy \
    -Dartifact=org.gaul:s3proxy:4.1.0:jar:jar-with-dependencies -DoutputDirectory=.
port="$(python3 -c 'import socket; s = socket.create_server(("127.0.0.1", 0)); print(s.getsockname()[1])')"
mkdir -p served/bucket
cat >s3proxy.properties <<END
s3proxy.endpoint=http://127.0.0.1:$port
s3proxy.authorization=none
jclouds.provider=filesystem
jclouds.filesystem.basedir=$work/served
END
java -cp s3proxy-*.jar org.gaul.s3proxy.Main --properties s3proxy.properties >server.log 2>&1 &
server=$!
curl --silent --fail --retry 120 --retry-delay 1 --retry-all-errors --output /dev/null "http://127.0.0.1:$port/bucket"

python3 - "$port" <<'END' | tee seen
import http.client, sys, time

def begin(key, headers):
    connection = http.client.HTTPConnection("127.0.0.1", int(sys.argv[1]), timeout=60)
    connection.request("PUT", f"/bucket/{key}", headers={"Content-Length": "4", **headers})
    return connection

def finish(connection, body):
    connection.send(body)
    return connection.getresponse()

etag = finish(begin("old", {}), b"base").headers["ETag"]
for key, name, value in ("new", "If-None-Match", "*"), ("old", "If-Match", etag):
    slow = begin(key, {name: value})
    slow.send(b"sl")
    time.sleep(3)
    second = finish(begin(key, {name: value}), b"fast").status
    first = finish(slow, b"ow").status
    alone = finish(begin(key, {name: value}), b"late").status
    print(f"{name}: one at a time {alone}; overlapping {first} and {second}, the object holds", open(f"served/bucket/{key}").read())
END
diff - seen <<'END'
If-None-Match: one at a time 412; overlapping 412 and 200, the object holds fast
If-Match: one at a time 412; overlapping 200 and 200, the object holds slow
END
