# What ci/test and ci/release need and do not install themselves. They are written for Debian 12, which has Python 3.11.
FROM rust:1-bookworm

COPY --from=node:20-bookworm /usr/local /opt/node
COPY --from=golang:1.26-bookworm /usr/local/go /opt/go
COPY --from=mambaorg/micromamba:2 /bin/micromamba /usr/local/bin/
ENV PATH=/opt/node/bin:/opt/go/bin:$PATH LANG=C.UTF-8

RUN apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
    crun default-jdk-headless dpkg-dev fuse3 maven mmdebstrap podman procps python3-dev python3-pip python3-venv

# The checkout belongs to the runner's user, and the tests run as root.
RUN git config --system safe.directory /citius
WORKDIR /citius
