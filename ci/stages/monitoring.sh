# The alert rules and the dashboard's queries, on a Prometheus that scrapes a cluster.

prometheus="$tools/prometheus"

needs() {
    need_root
    [ -x "$prometheus/usr/bin/promtool" ] || provide "Prometheus, from Debian, into the cache" unpack_prometheus
}

run() {
    build_binary
    PATH="$prometheus/usr/bin:$PATH" run_unittests python3 control/deploy/monitoring/tests
}

unpack_prometheus() {
    mkdir -p "$prometheus"
    apt-get update -qq
    unpack_package prometheus "$prometheus"
    # Later releases of Debian have it in a package of its own.
    [ -x "$prometheus/usr/bin/promtool" ] || unpack_package promtool "$prometheus"
}

# unpack_package PACKAGE FOLDER: the files of a Debian package whose installation would start a service.
unpack_package() {
    (cd "$scratch" && apt-get download -qq "$1")
    dpkg-deb --extract "$scratch/$1"_*.deb "$2"
}
