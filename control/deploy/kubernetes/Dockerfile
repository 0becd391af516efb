# The context is a folder with the binary `citius`. BASE needs a glibc at least as new as that of the machine that built it.
ARG BASE=debian:bookworm-slim
FROM ${BASE}
RUN test -e /etc/ssl/certs/ca-certificates.crt || \
    (apt-get update && apt-get install --yes --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/*)
RUN useradd --uid 7700 --user-group --create-home --home-dir /var/lib/citius citius
COPY citius /usr/bin/citius
USER 7700:7700
# The home is below the volume, whose root may belong to another user. A keeper would end with its container.
ENV CITIUS_HOME=/var/lib/citius/home CITIUS_KEEP_MEMORY=0
EXPOSE 7700 7701 7702 7703
ENTRYPOINT ["citius"]
