# What ci/test and ci/release need and do not install themselves. They are written for Debian 12.
FROM rust:1-bookworm

COPY --from=python:3.14-bookworm /usr/local /usr/local
COPY --from=node:26-bookworm /usr/local /opt/node
COPY --from=golang:1.27-bookworm /usr/local/go /opt/go
COPY --from=eclipse-temurin:25 /opt/java/openjdk /opt/java
COPY --from=maven:3.10 /usr/share/maven /opt/maven
COPY --from=mambaorg/micromamba:2 /bin/micromamba /usr/local/bin/
ENV PATH=/opt/node/bin:/opt/go/bin:/opt/java/bin:/opt/maven/bin:$PATH LANG=C.UTF-8

RUN ldconfig && apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
    crun dpkg-dev fuse3 mmdebstrap podman procps

# GCC 16, with the headers and libraries of the system.
RUN micromamba create --quiet --yes --prefix /opt/gcc --channel conda-forge gcc=16 gxx=16 && \
    for name in cc c++ gcc g++; do \
        printf '#!/bin/sh\nexec /opt/gcc/bin/%s --sysroot=/ "$@"\n' "$name" >"/usr/local/bin/$name" && chmod +x "/usr/local/bin/$name"; \
    done

# The checkout belongs to the runner's user, and the tests run as root.
RUN git config --system safe.directory /citius
WORKDIR /citius
