#!/usr/bin/env bash
# WsgiDAV 4.4.1: the etag of a file has quotes in the header of a GET, and none in a listing (PROPFIND).
#
# RFC 4918 (15.6) wants the same value in both, with quotes. Whoever compares the etag of a listing with that of the file that was then read finds
# that it has changed, although nobody touched it. In conditions (`If-Match`) the server accepts both forms.
#
# Expected: the value of the header, with its quotes.
# To compare the etags of such servers, remove the quotes on both sides.
set -euo pipefail
folder="$(mktemp -d)"
trap 'kill "${server:-}" 2>/dev/null || true; rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check wsgidav==4.4.1 cheroot==11.1.2
mkdir "$folder/served"
echo hello >"$folder/served/a.txt"
port="$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')"
"$folder/venv/bin/wsgidav" --host 127.0.0.1 --port "$port" --root "$folder/served" --auth anonymous --server cheroot >"$folder/log" 2>&1 &
server=$!
url="http://127.0.0.1:$port/a.txt"
for _ in $(seq 100); do curl --silent --output /dev/null "$url" && break; sleep 0.1; done

listed="$(curl --silent --request PROPFIND --header 'Depth: 0' "$url" | grep -oP 'getetag>\K[^<]+')"
served="$(curl --silent --dump-header - --output /dev/null "$url" | grep -oiP '^etag: \K[^\r]+')"
# status_with IF_MATCH: the status of a GET under this condition.
status_with() { curl --silent --output /dev/null --write-out '%{http_code}' --header "If-Match: $1" "$url"; }
statuses="$(status_with "$listed") $(status_with "\"$listed\"") $(status_with '"another"')"
echo "in the listing: $listed"
echo "in the header:  $served"
echo "GET with If-Match as listed, with quotes added, and for another version: $statuses"
[ "$served" = "\"$listed\"" ] && [ "$statuses" = "200 200 412" ]
