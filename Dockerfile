# The container image of the Millrace server. See docs/install.md. To build and run it:
#   docker build -t millrace .
#   docker run -d --name millrace -p 127.0.0.1:8420:8420 -v millrace:/data millrace
ARG SWIFT=swift:6.3-bookworm
ARG BASE=debian:bookworm-slim

# Uses the package from an earlier `make package` if there is one. Otherwise builds it for the target architecture.
FROM ${SWIFT} AS package
WORKDIR /source
COPY . .
# hadolint ignore=DL3008
RUN ls .build/packages/millrace_*_"$(dpkg --print-architecture)".deb || { \
    apt-get update && apt-get install -y --no-install-recommends make python3 && make package; }

FROM ${BASE}
# hadolint ignore=DL3008
RUN --mount=type=bind,from=package,source=/source/.build/packages,target=/packages \
  apt-get update \
  && apt-get install -y --no-install-recommends curl python3-venv \
    /packages/millrace_*_"$(dpkg --print-architecture)".deb \
  && rm -rf /var/lib/apt/lists/* /var/cache/apt/* /var/cache/debconf/*-old /var/lib/dpkg/*-old \
    /var/log/*.log /var/log/apt /etc/millrace/millrace.json \
  && useradd --system --uid 8420 --home-dir /data --shell /usr/sbin/nologin millrace \
  && install -d -o millrace -g millrace -m 700 /data
# The stop timeout is 8 s, because `docker stop` kills the container after 10 s.
ENV MILLRACE_DATA=/data MILLRACE_LISTEN=0.0.0.0:8420 MILLRACE_STOP_TIMEOUT=8s MILLRACE_CREATE_FIRST_TOKEN=true
USER 8420
VOLUME /data
EXPOSE 8420
HEALTHCHECK --start-period=5m --interval=15s --timeout=5s \
  CMD ["sh", "-c", "curl -fs http://127.0.0.1:8420/livez || curl -fsk https://127.0.0.1:8420/livez"]
ENTRYPOINT ["/usr/lib/millrace/with-connectors", "/etc/millrace/connectors", "millrace"]
CMD ["serve"]
